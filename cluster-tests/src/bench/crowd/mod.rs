//! A large fleet on real sockets, many nodes in each process, beside a small one.
//!
//! This file has the phases. `fleet` controls the processes, `worker` is one of them, and `game`
//! makes the calls at one node. `cluster-tests/docs/tools.md` explains the figures.

mod fleet;
mod game;
mod worker;

use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::fleet::{Fleet, SOLO_NODES, Usage};
pub use self::worker::run as run_worker;
use self::worker::{Load, Order, Report, Tally};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures::{exit_code, failed, note, quantile};
use crate::harness::table::Table;

/// Five voters and two spares.
const REPLICAS: usize = 7;
/// The leader wants [`REPLICAS`] machines with a copy. The copies of the oldest node and of a new
/// one come on top if they share a machine with another, or if the others are pinned.
const REPLICAS_MAX: usize = REPLICAS + 2;
/// Lets the nodes with a process of their own take the seeds' ports.
const HEAD_START: Duration = Duration::from_millis(100);
/// How long the roles must stay the same before a measurement.
const STABLE_PERIOD: Duration = Duration::from_secs(3);
/// Longer than a light node keeps its session without a gateway.
const DEATH_PERIOD: Duration = Duration::from_secs(8);
/// Lets as many matches end as begin.
const WARM_UP: Duration = Duration::from_secs(3);
const RAMP_WARM_UP: Duration = Duration::from_secs(1);
const RAMP_STEP: Duration = Duration::from_secs(2);
/// A rate counts as sustained if this share of it succeeds, with a p99 below [`RAMP_P99_MAX`].
const RAMP_SHARE_MIN: f64 = 0.9;
const RAMP_P99_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Phase {
    /// The start, which every run includes
    Form,
    /// An idle second, a join and a save
    Cost,
    /// The kill of a gateway, and then of the leader
    Deaths,
    /// The highest rates of joins and of saves
    Ramp,
}

/// The command line.
#[derive(Debug, clap::Args)]
pub struct Line {
    /// How many nodes start at once
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(12..))]
    nodes: u16,
    /// Leave out the fleet of 16 nodes to which the start and the costs are compared
    #[arg(long)]
    no_baseline: bool,
    /// Only these phases
    #[arg(long, value_enum, value_delimiter = ',', default_value = "form,cost,deaths,ramp")]
    only: Vec<Phase>,
    /// How many processes the nodes share, apart from nine that have one each
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    processes: u16,
    /// Joins or saves per second; a ramp begins at twice that
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    rate: u16,
    /// For how many seconds each cost is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..3_600))]
    time: u64,
    /// How many seconds the fleet may take to form or to settle
    #[arg(long, default_value_t = 120, value_name = "SECONDS")]
    patience: u64,
}

/// Measures both fleets, and prints the table.
///
/// # Errors
/// Fails if the processes cannot be started.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let (mut table, mut failures) = (Table::default(), 0);
    let baseline = (!line.no_baseline).then_some((16, true));
    for (count, is_baseline) in baseline.into_iter().chain([(usize::from(line.nodes), false)]) {
        let mut folder = tempfile::tempdir()?;
        let (fleet, column) = (Fleet::spawn(line, count, folder.path())?, format!("{count} nodes"));
        let mut run = Run { line, fleet, column, table: &mut table };
        let outcome = run.all_phases(is_baseline).await;
        if outcome.is_err() || std::env::var_os("QUORATE_TEST_KEEP").is_some() {
            folder.disable_cleanup(true);
            note(format!("logs are kept in {}", folder.path().display()));
        }
        failures += failed(&run.column, outcome);
        run.fleet.kill_all().await?;
    }
    table.print();
    Ok(exit_code(failures))
}

/// The result of a period under constant load.
struct Sample {
    per_second: Usage,
    /// Successful joins and saves per second.
    rate: f64,
    p99: Duration,
    tally: Tally,
}

struct Run<'a> {
    line: &'a Line,
    fleet: Fleet,
    column: String,
    table: &'a mut Table,
}

fn joins(rate: f64) -> Load {
    Load { joins: rate, saves: 0.0 }
}

fn saves(rate: f64) -> Load {
    Load { joins: 0.0, saves: rate }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

impl Run<'_> {
    async fn all_phases(&mut self, is_baseline: bool) -> Outcome {
        let only = &self.line.only;
        self.form().await?;
        if only.contains(&Phase::Cost) {
            self.costs().await?;
        }
        if only.contains(&Phase::Deaths) && !is_baseline {
            self.death("a gateway dies", false).await?;
            self.death("the leader dies", true).await?;
        }
        if only.contains(&Phase::Ramp) && !is_baseline {
            self.ramp("ramp of joins", joins).await?;
            self.ramp("ramp of saves", saves).await?;
        }
        Ok(())
    }

    fn add(&mut self, phase: &str, figures: &[(&str, f64)]) {
        for (name, value) in figures {
            note(format!("{}, {phase}: {name}: {value:.2}", self.column));
            self.table.add(&format!("{phase}: {name}"), &self.column, *value);
        }
    }

    fn add_usage(&mut self, phase: &str, Usage { cpu_ms, leader_ms, packets, bytes }: Usage) {
        self.add(phase, &[("CPU, ms", cpu_ms), ("leader's CPU, ms", leader_ms)]);
        self.add(phase, &[("packets", packets), ("bytes", bytes)]);
    }

    fn add_failures(&mut self, phase: &str, tally: &Tally) {
        self.add(phase, &[("failed calls", tally.failed_calls as f64)]);
        self.add(phase, &[("sessions lost", tally.lost_sessions as f64)]);
        tally.first_failure.iter().for_each(|text| note(format!("one of the failures: {text}")));
    }

    async fn tally(&mut self) -> Outcome<Tally> {
        Ok(self.fleet.ask(|_| Order::Tally).await?.tally)
    }

    async fn form(&mut self) -> Outcome {
        let start = Instant::now();
        self.fleet.start(|it| it < SOLO_NODES).await?;
        sleep(HEAD_START).await;
        self.fleet.start(|it| it >= SOLO_NODES).await?;
        self.fleet.wait_for("all nodes", |_| true).await?;
        self.add("start", &[("until all serve, s", start.elapsed().as_secs_f64())]);
        let (roles, tally) = (self.settle().await?, self.tally().await?);
        let term = self.fleet.terms.iter().map(|(_, term)| *term).max().unwrap_or(0);
        self.add(
            "start",
            &[("elections won", self.fleet.terms.len() as f64), ("term", term as f64)],
        );
        self.add(
            "start",
            &[("replicas", roles.replicas.len() as f64), ("voters", roles.voters() as f64)],
        );
        self.add_failures("start", &tally);
        Ok(())
    }

    /// Waits until surplus copies are dropped and the roles stay the same.
    async fn settle(&mut self) -> Outcome<Report> {
        let (mut last, mut since) = (Vec::new(), Instant::now());
        let is_stable = |report: &Report| {
            let roles: Vec<_> = report.replicas.iter().map(|it| (it.number, it.is_voter)).collect();
            if roles != last {
                (last, since) = (roles, Instant::now());
            }
            last.len() <= REPLICAS_MAX && since.elapsed() >= STABLE_PERIOD
        };
        self.fleet.wait_for("stable roles", is_stable).await
    }

    /// Moves the votes to nodes with a process of their own, which can be measured and killed.
    ///
    /// One copy stays in a shared process, because the leader keeps one among the newest nodes.
    async fn isolate_voters(&mut self) -> Outcome<Report> {
        let mut report = self.fleet.wait_for("a leader", |_| true).await?;
        for _ in 0..SOLO_NODES {
            let replicas: Vec<_> = report.replicas.iter().map(|it| it.number).collect();
            if report.replicas.iter().all(|it| it.number < SOLO_NODES || !it.is_voter) {
                return Ok(report);
            }
            note(format!("moving the copies of {replicas:?} out of the shared processes"));
            let mut chosen: Vec<_> = self.fleet.nodes.range(..SOLO_NODES).map(|it| *it.0).collect();
            chosen.sort_by_key(|it| !replicas.contains(it));
            chosen.truncate(REPLICAS - 1);
            let order = |it| if chosen.contains(&it) { Order::KeepCopy } else { Order::Survey };
            self.fleet.ask(order).await?;
            let copies =
                |it: &Report| it.replicas.iter().filter(|it| it.number < SOLO_NODES).count();
            self.fleet.wait_for("the new copies", |it| copies(it) >= chosen.len()).await?;
            self.fleet.start(|it| it >= SOLO_NODES && replicas.contains(&it)).await?;
            report = self.settle().await?;
        }
        Err(Failure::new("the leader keeps choosing voters in shared processes"))
    }

    /// Ends the load, waits for the calls in flight, and returns what has not been tallied yet.
    async fn drain(&mut self) -> Outcome<Tally> {
        self.fleet.set_load(Load::default()).await?;
        self.fleet.wait_for("the calls in flight", |it| it.in_flight == 0).await?;
        self.tally().await
    }

    async fn sample(&mut self, load: Load, warm_up: Duration, time: Duration) -> Outcome<Sample> {
        let roles = self.fleet.wait_for("a leader", |_| true).await?;
        let leader = roles.leader().map_or(0, |leader| leader.number);
        self.fleet.set_load(load).await?;
        sleep(warm_up).await;
        let mut sum = self.fleet.ask(|_| Order::Tally).await?;
        // Only the failures of the warm-up count.
        (sum.tally.joins, sum.tally.saves) = Default::default();
        let (before, start) = (self.fleet.usage(leader)?, Instant::now());
        sleep(time).await;
        sum.merge(self.fleet.ask(|_| Order::Tally).await?);
        let (after, seconds) = (self.fleet.usage(leader)?, start.elapsed().as_secs_f64());
        let mut times = [&sum.tally.joins[..], &sum.tally.saves].concat();
        times.sort_unstable();
        sum.merge(Report { tally: self.drain().await?, ..Report::default() });
        let (rate, p99) =
            (times.len() as f64 / seconds, quantile(&times, 0.99).unwrap_or_default());
        Ok(Sample { per_second: after.above(before, seconds), rate, p99, tally: sum.tally })
    }

    async fn costs(&mut self) -> Outcome {
        self.isolate_voters().await?;
        let (rate, time) = (f64::from(self.line.rate), Duration::from_secs(self.line.time));
        let idle = self.sample(Load::default(), WARM_UP, time).await?;
        let nodes = self.fleet.nodes.len() as f64;
        self.add_usage("an idle second", idle.per_second);
        self.add("an idle second", &[("CPU per node, ms", idle.per_second.cpu_ms / nodes)]);
        self.add_failures("idling", &idle.tally);
        for (phase, load, warm_up) in
            [("a save of 10 kB", saves(rate), RAMP_WARM_UP), ("a join", joins(rate), WARM_UP)]
        {
            let sample = self.sample(load, warm_up, time).await?;
            self.add_usage(phase, sample.per_second.above(idle.per_second, sample.rate));
            self.add(phase, &[("per second", sample.rate), ("p99, ms", millis(sample.p99))]);
            self.add_failures(phase, &sample.tally);
        }
        Ok(())
    }

    async fn death(&mut self, phase: &str, is_leader: bool) -> Outcome {
        let before = self.isolate_voters().await?;
        let solo = before.replicas.iter().filter(|it| it.number < SOLO_NODES);
        let candidates = solo.filter(|it| it.leads.is_some() == is_leader);
        let victim =
            candidates.max_by_key(|it| before.gateways.iter().filter(|id| **id == it.id).count());
        let victim = victim.ok_or_else(|| Failure::new("there is no such replica"))?;
        let (rate, terms) = (f64::from(self.line.rate) / 2.0, self.fleet.terms.len());
        self.fleet.set_load(Load { joins: rate, saves: rate }).await?;
        sleep(RAMP_WARM_UP).await;
        note(format!("killing {victim:?}"));
        let start = Instant::now();
        self.fleet.kill(victim.number).await?;
        self.fleet.wait_for("a new replica", |it| it.replicas.len() >= REPLICAS).await?;
        self.add(phase, &[("until its copy is replaced, s", start.elapsed().as_secs_f64())]);
        self.fleet.wait_for("a new voter", |it| it.voters() >= before.voters()).await?;
        self.add(phase, &[("until all votes are held too, s", start.elapsed().as_secs_f64())]);
        sleep(DEATH_PERIOD.saturating_sub(start.elapsed())).await;
        let tally = self.drain().await?;
        let longest = |times: &[Duration]| millis(times.iter().copied().max().unwrap_or_default());
        self.add(phase, &[("longest save, ms", longest(&tally.saves))]);
        self.add(phase, &[("longest join, ms", longest(&tally.joins))]);
        self.add(phase, &[("elections won", (self.fleet.terms.len() - terms) as f64)]);
        self.add(phase, &[("joins and saves given up", tally.given_up as f64)]);
        self.add_failures(phase, &tally);
        Ok(())
    }

    /// Doubles the rate until the fleet falls behind, and then tries one rate in between.
    async fn ramp(&mut self, phase: &str, load: fn(f64) -> Load) -> Outcome {
        self.isolate_voters().await?;
        let (mut offered, mut best, mut is_last) = (2.0 * f64::from(self.line.rate), None, false);
        let mut lost_sessions = 0;
        loop {
            let sample = self.sample(load(offered), RAMP_WARM_UP, RAMP_STEP).await?;
            let Sample { per_second: Usage { cpu_ms, leader_ms, .. }, rate, p99, .. } = sample;
            note(format!(
                "{phase}: {rate:.0} of {offered:.0} per second, p99 {p99:.0?}, {} failed calls; \
                 the leader uses {leader_ms:.0} of {cpu_ms:.0} ms of CPU per second",
                sample.tally.failed_calls
            ));
            lost_sessions += sample.tally.lost_sessions;
            let is_sustained = rate >= RAMP_SHARE_MIN * offered && p99 < RAMP_P99_MAX;
            best = is_sustained.then_some(sample).or(best);
            if is_last {
                break;
            }
            is_last = !is_sustained;
            offered *= if is_sustained { 2.0 } else { 0.7 };
        }
        self.add(phase, &[("sessions lost", lost_sessions as f64)]);
        self.add(phase, &[("sustained per second", best.as_ref().map_or(0.0, |it| it.rate))]);
        if let Some(Sample { per_second: Usage { cpu_ms, leader_ms, .. }, rate, .. }) = best {
            self.add(phase, &[("cores of all", cpu_ms / 1e3), ("of the leader", leader_ms / 1e3)]);
            self.add(phase, &[("leader's CPU for each, ms", leader_ms / rate)]);
            self.add(phase, &[("rate that fills its core, extrapolated", rate * 1e3 / leader_ms)]);
        }
        Ok(())
    }
}
