//! One seed from beginning to end.
//!
//! Owns the two phases and the report. Does not own what happens in them. Invariant: a run uses nothing of the process that it
//! runs in but the processor: a process runs one seed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::autoscaler::convergence;
use super::clients::context::ClientCtx;
use super::fault::Kind;
use super::nemesis::Nemesis;
use super::scenario::Step;
use super::settle;
use super::setup::Setup;
use super::world::World;
use crate::check::history::{Head, Line, Outcome, Recorder};
use crate::check::{Rules, check};
use crate::harness::failure::Failure;

/// How much of a run, in hundredths, has faults.
const FAULT_PHASE_PERCENT: u32 = 65;
/// How many keys of each workload are in use at once.
const KEYS: usize = 3;

/// What a run gave.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// What must not be.
    pub findings: Vec<String>,
    /// How long it was, in virtual milliseconds.
    pub virtual_ms: u64,
    /// How long it took, in milliseconds. Not the same in every run.
    pub took_ms: u64,
    /// How many nodes it began with.
    pub nodes: usize,
    /// Operations by outcome.
    pub ok: u64,
    /// Those that surely had no effect.
    pub failed: u64,
    /// Those whose outcome is unknown.
    pub unknown: u64,
    /// Messages heard.
    pub heard: u64,
    /// Faults that happened, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Faults that could not happen.
    pub skipped: BTreeMap<String, u64>,
    /// What else happened in a fleet, and how often.
    pub counts: BTreeMap<String, u64>,
    /// How many terms had a leader.
    pub elections: u64,
    /// How many votes, entries and applications the invariants were held to.
    pub judged: u64,
    /// How many datagrams were sent.
    pub datagrams: u64,
    /// A hash of all datagrams' times, addresses, lengths and fates.
    pub trace: u64,
    /// A hash of all their bytes.
    pub contents: u64,
    /// A hash of the history.
    pub history: u64,
    /// A hash of what all nodes had at the end.
    pub state: u64,
    /// The last events, if something was found.
    pub events: Vec<String>,
}

impl Report {
    /// What must be equal when a seed is run again.
    #[must_use]
    pub const fn digests(&self) -> [u64; 4] {
        [self.trace, self.contents, self.history, self.state]
    }
}

/// FNV-1a.
#[must_use]
pub fn digest(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Runs a setup on a thread of its own, whose generators and clocks are then fresh. Gives the report and the history.
///
/// # Errors
/// When the thread cannot be had or has panicked.
pub fn run(
    setup: Setup,
    steps: Vec<Step>,
    is_verbose: bool,
) -> Result<(Report, Vec<Line>), Failure> {
    on_seeded_thread(setup.seed, move || simulate(setup, steps, is_verbose))
}

/// Runs `work` on a new thread whose randomness follows from `seed`, and adds the real time to its report.
#[expect(clippy::disallowed_methods, reason = "how long it took is told, and decides nothing")]
pub(super) fn on_seeded_thread<T: Send + 'static>(
    seed: u64,
    work: impl FnOnce() -> (Report, T) + Send + 'static,
) -> Result<(Report, T), Failure> {
    let start = Instant::now();
    let thread = std::thread::Builder::new().name("world".to_owned()).stack_size(16 << 20);
    let thread = thread.spawn(move || {
        seeded::seed(seed);
        work()
    })?;
    let (mut report, lines) = thread.join().map_err(|_| Failure::new("the run has panicked"))?;
    report.took_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
    Ok((report, lines))
}

fn simulate(setup: Setup, mut steps: Vec<Step>, is_verbose: bool) -> (Report, Vec<Line>) {
    let recorder = Recorder::new();
    recorder.record(Line::Head(Head {
        rng_seed: setup.seed,
        nodes: u8::try_from(setup.nodes).unwrap_or(u8::MAX),
        workload: format!("{:?}", setup.workloads),
        faults: setup.faults.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        started: String::new(),
    }));
    let ctx = ClientCtx::new(recorder.clone(), &setup.workloads, KEYS);
    let length = Duration::from_millis(setup.length_ms);
    steps.extend(setup.fleet.and_then(|plan| plan.first_cut()));
    let mut world = World::new(setup, ctx, is_verbose);
    let mut nemesis = Nemesis::new(&world);
    world.run_until(length * FAULT_PHASE_PERCENT / 100, |world| {
        while let Some(index) = steps.iter().position(|step| at_seconds(step.at) <= world.now) {
            let step = steps.remove(index);
            world.inject(step.fault, step.target, at_seconds(step.length));
        }
        world.upgrade_next();
        nemesis.tick(world);
        false
    });
    world.heal_all();
    if world.setup.fleet.is_some() {
        convergence::wait_for_one_cluster(&mut world);
    } else {
        settle::await_settled(&mut world);
        world.run_until(length, |_| false);
    }
    settle::end_load(&mut world);
    settle::run_final_checks(&mut world);
    let state = settle::compare_states(&mut world);
    let lines = recorder.lines();
    check_history(&mut world, &lines);
    check_no_threads(&mut world);
    let mut report = build_report(&world, &lines);
    report.state = state;
    (report, lines)
}

fn at_seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

/// Tells of machines on which something ran beside the simulation, so that the seed may give something else next time.
fn check_no_threads(world: &mut World) {
    let with_threads =
        world.hosts.iter().filter(|host| host.has_threads() && host.folder.is_none());
    let numbers: Vec<_> = with_threads.map(|host| host.number).collect();
    for number in numbers {
        world.report(format!("n{number} has started a thread, which no seed governs"));
    }
}

/// Has the history judged.
fn check_history(world: &mut World, lines: &[Line]) {
    let promised = world.setup.fleet.map(|_| world.guaranteed_ops(lines));
    if let Some(promised) = &promised {
        world.counts.insert("operations judged".to_owned(), promised.len() as u64);
    }
    let verdict = check(promised.as_deref().unwrap_or(lines), &rules(&world.setup));
    for finding in &verdict.findings {
        world.report(finding.to_string());
    }
    for text in &verdict.undecided {
        world.report(format!("undecided: {text}"));
    }
}

/// What a cluster with these settings promises.
fn rules(setup: &Setup) -> Rules {
    let times = &setup.times;
    let has = |kind: &Kind| setup.faults.contains(kind);
    let has_wall_skew = [Kind::Skew, Kind::Strobe].iter().any(has);
    // The first leader after a stop of all nodes takes its wall clock. One whose monotonic clock runs at another rate or stands
    // still takes the deadlines with it.
    let is_unbounded = has(&Kind::Rate) || has(&Kind::Freeze) || setup.is_durable && has_wall_skew;
    Rules {
        expiry_epsilon_ms: if is_unbounded {
            400_000_000
        } else {
            Rules::default().expiry_epsilon_ms
        },
        bound_gone_within_ms: times.session + 10 * times.election_max + 2_000,
        settle_ms: times.session + 4_000,
        findings_max: 3,
        ..Rules::default()
    }
}

fn build_report(world: &World, lines: &[Line]) -> Report {
    let trace = world.network.trace();
    let mut report = Report {
        seed: world.setup.seed,
        findings: world.findings().to_vec(),
        virtual_ms: u64::try_from(world.now.as_millis()).unwrap_or(u64::MAX),
        nodes: world.setup.nodes,
        faults: world.installed.clone(),
        skipped: world.skipped.clone(),
        counts: world.counts.clone(),
        elections: world.elections() as u64,
        judged: world.checked(),
        datagrams: trace.sent,
        trace: trace.digest,
        contents: trace.contents,
        ..Report::default()
    };
    let mut bytes = Vec::new();
    for line in lines {
        match line {
            Line::Operation(operation) => match &operation.outcome {
                Outcome::Ok(_) => report.ok += 1,
                Outcome::Failed(_) => report.failed += 1,
                Outcome::Unknown(_) => report.unknown += 1,
            },
            Line::Heard { .. } => report.heard += 1,
            _ => {}
        }
        // A line that cannot be written has no digest, in any run.
        bytes.extend(serde_json::to_vec(line).unwrap_or_default());
    }
    report.history = digest(&bytes);
    if !report.findings.is_empty() {
        report.events = world.events();
    }
    report
}
