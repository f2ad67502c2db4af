//! The state of a run, its time, and its report.
//!
//! The simulator's invariants and the players' answers are checked after each step.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quorate::Config;
use quorate_disk::object_store::Memory;
use quorate_net::transport::{Link, MemoryNetwork};
use tokio::sync::watch;

use super::containers::{Container, Rollout};
use super::ledger::Ledger;
use super::plan::{Event, Habits, Plan, Platform};
use super::players::Players;
use super::surroundings::{Outage, Zone};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::note;
use crate::harness::rng::Rng;
use crate::sim::host::EPOCH;
use crate::sim::invariants::Invariants;
use crate::sim::node_log;
use crate::sim::run::{Report, digest};
use crate::sim::view::View;
use crate::sim::world::INITIAL_UPTIME;

/// The length of a step of the nodes, which is also the round trip between two of them.
const TICK: Duration = Duration::from_millis(10);
/// The platform, the games and the players act once in this many steps.
const TICKS_PER_ROUND: usize = 10;

#[derive(Debug)]
pub(super) struct World {
    pub(super) platform: Platform,
    pub(super) habits: Habits,
    pub(super) now: Duration,
    pub(super) rng: Rng,
    pub(super) root: PathBuf,
    /// The containers that have not ended, and how many there have been.
    pub(super) containers: BTreeMap<usize, Container>,
    pub(super) created: usize,
    /// The rollout that gets the traffic.
    pub(super) live: Rollout,
    pub(super) network: MemoryNetwork,
    pub(super) zone: watch::Sender<Zone>,
    pub(super) bucket: Memory,
    /// The generation of the key that the bucket accepts.
    pub(super) key: usize,
    pub(super) outages: Vec<Outage>,
    pub(super) crash_at: Option<Duration>,
    /// When the faults so far are over.
    pub(super) faults_end: Duration,
    pub(super) players: Players,
    pub(super) ledger: Ledger,
    pub(super) invariants: Invariants,
    events: Vec<Event>,
    is_verbose: bool,
}

impl World {
    /// Returns a platform without containers, whose folders will be in `root`.
    pub(super) fn new(plan: Plan, root: PathBuf, mut rng: Rng, is_verbose: bool) -> Self {
        let Plan { platform, habits, events } = plan;
        let network = MemoryNetwork::stepped(rng.next());
        network.set_default(Link { delay: Duration::ZERO, ..Link::default() });
        seeded::set_clocks(Duration::from_millis(EPOCH), INITIAL_UPTIME);
        let mut invariants = Invariants::new(Config::default().cluster.session_timeout);
        // A node that has lost the lease drops its log, as one does that yields after a split.
        invariants.allow_splits();
        Self {
            platform,
            habits,
            now: Duration::ZERO,
            rng,
            root,
            containers: BTreeMap::new(),
            created: 0,
            live: Rollout::default(),
            network,
            zone: watch::Sender::default(),
            bucket: Memory::default(),
            key: 0,
            outages: Vec::new(),
            crash_at: None,
            faults_end: Duration::ZERO,
            players: Players::new(),
            ledger: Ledger::new(platform.request_time),
            invariants,
            events,
            is_verbose,
        }
    }

    /// Performs the plan up to its first finding.
    pub(super) fn run(mut self) -> Report {
        self.log(format_args!("{:?}\n{:?}\n{:?}", self.platform, self.habits, self.events));
        let mut begun = Vec::new();
        let findings = self.perform_all(&mut begun).err().map(|finding| {
            let Platform { provider, size, routing, .. } = self.platform;
            vec![
                format!("at {:.2?}, {finding}", self.now),
                format!("{size} on {provider:?}, {routing:?}, after {}", begun.join(", ")),
                self.describe(),
            ]
        });
        let mut faults = BTreeMap::new();
        for kind in begun.iter().filter_map(|it| it.split(['(', ' ']).next()) {
            *faults.entry(kind.to_owned()).or_default() += 1;
        }
        let Ledger { kept, lost, old_sides, .. } = &self.ledger;
        let counts = [
            (format!("on {:?}", self.platform.provider), 1),
            ("writes lost within the promise".to_owned(), lost.len() as u64),
            ("splits excused by the assumption".to_owned(), old_sides.len() as u64),
        ];
        let trace = self.network.trace();
        Report {
            findings: findings.unwrap_or_default(),
            virtual_ms: u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX),
            nodes: self.platform.size,
            ok: (kept.len() + lost.len()) as u64,
            faults,
            counts: counts.into(),
            judged: self.invariants.checked(),
            datagrams: trace.sent,
            trace: trace.digest,
            contents: trace.contents,
            history: digest(format!("{kept:?}").as_bytes()),
            ..Report::default()
        }
    }

    fn perform_all(&mut self, begun: &mut Vec<String>) -> Outcome {
        self.begin()?;
        for event in self.events.clone() {
            if !matches!(event, Event::Wait(_) | Event::Settle) {
                self.log(format_args!("{event:?}    [{}]", self.describe()));
                begun.push(format!("{event:?}"));
            }
            self.perform(event)?;
        }
        self.finish()
    }

    pub(super) fn log(&self, text: fmt::Arguments<'_>) {
        if self.is_verbose {
            note(format!("{:>9.3} {text}", self.now.as_secs_f64()));
        }
    }

    fn describe(&self) -> String {
        let nodes = self.containers.iter().filter_map(|(number, it)| {
            let status = it.host.status()?;
            let detail = status.node.reason.unwrap_or_else(|| status.problems.join("; "));
            let live = if it.is_production() && it.rollout == self.live { " (live)" } else { "" };
            Some(format!("n{number}{live} {:?}: {detail}", status.node.state))
        });
        nodes.collect::<Vec<_>>().join(" | ")
    }

    /// Returns production's containers that have a process.
    pub(super) fn running(&self) -> impl Iterator<Item = &Container> {
        self.containers.values().filter(|it| it.is_production() && it.host.is_alive())
    }

    pub(super) fn of_rollout(&self, rollout: Rollout) -> impl Iterator<Item = &Container> {
        self.containers.values().filter(move |it| it.is_production() && it.rollout == rollout)
    }

    pub(super) fn pick_running(&mut self) -> Option<usize> {
        let all: Vec<_> = self.running().map(|it| it.host.number).collect();
        self.rng.pick(&all)
    }

    /// Records a fault of production's containers that lasts for `time`.
    pub(super) fn record_fault(&mut self, time: Duration) {
        self.faults_end = self.faults_end.max(self.now + time);
        self.players.disturb(self.faults_end);
    }

    pub(super) fn wait(&mut self, time: Duration) -> Outcome {
        self.wait_until(time, |_| false).map(drop)
    }

    /// Returns `true` as soon as `is_done` does, or `false` after `timeout`.
    pub(super) fn wait_until(
        &mut self,
        timeout: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Outcome<bool> {
        let end = self.now + timeout;
        while self.now < end && !is_done(self) {
            self.round()?;
        }
        Ok(is_done(self))
    }

    fn round(&mut self) -> Outcome {
        if self.crash_at.take_if(|it| self.now >= *it).is_some()
            && let Some(number) = self.pick_running()
        {
            self.end(number)?;
        }
        self.update_dns();
        self.update_network();
        for number in self.containers.keys().copied().collect::<Vec<_>>() {
            self.update_access(number);
            self.supervise(number)?;
        }
        self.send_players();
        self.check_waiting()?;
        (0..TICKS_PER_ROUND).try_for_each(|_| self.tick())
    }

    fn tick(&mut self) -> Outcome {
        self.now += TICK;
        seeded::set_clocks(Duration::from_millis(EPOCH) + self.now, INITIAL_UPTIME + self.now);
        self.network.advance_to(self.now);
        for (number, container) in &mut self.containers {
            node_log::set_current_host(self.now, *number);
            if let Some(game) = container.game.as_ref().filter(|_| self.habits.analysis.is_some()) {
                let is_paused = self.now <= container.paused_until || game.is_throttled(self.now);
                container.host.pause(is_paused);
            }
            container.host.step_by(TICK);
        }
        let hosts = self.containers.values().map(|it| it.host.view()).collect();
        let findings = self.invariants.observe(&View { now: self.now, hosts });
        for finding in findings {
            ensure(finding.is_about_a_lost_lease(), || finding.to_string())?;
            self.check_old_side(finding.host, &finding.to_string())?;
            self.invariants.excuse_finding();
        }
        self.check_answers()
    }
}
