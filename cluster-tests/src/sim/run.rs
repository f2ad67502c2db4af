//! Runs one seed: a fault phase, a recovery phase and the report.
//!
//! A run must not depend on other state in its process, so each process runs one seed.

use std::collections::BTreeMap;
use std::sync::OnceLock;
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
use crate::harness::failure::{Failure, ensure};

/// How many keys of each workload are in use at once.
const KEYS: usize = 3;

/// The results of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The violations found.
    pub findings: Vec<String>,
    /// Simulated duration, in milliseconds.
    pub virtual_ms: u64,
    /// Real duration, in milliseconds. Not deterministic.
    pub took_ms: u64,
    /// Initial number of nodes.
    pub nodes: usize,
    /// Number of successful operations.
    pub ok: u64,
    /// Number of operations that definitely had no effect.
    pub failed: u64,
    /// Number of operations with an unknown outcome.
    pub unknown: u64,
    /// Number of messages received by subscribers.
    pub heard: u64,
    /// Faults that happened, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Faults that could not be injected, by kind.
    pub skipped: BTreeMap<String, u64>,
    /// Counts of other events, by name.
    pub counts: BTreeMap<String, u64>,
    /// How many terms had a leader.
    pub elections: u64,
    /// Number of votes, log entries and applied entries checked against the invariants.
    pub judged: u64,
    /// How many datagrams were sent.
    pub datagrams: u64,
    /// A hash of every datagram's time, addresses, length and delivery outcome.
    pub trace: u64,
    /// A hash of all datagram payloads.
    pub contents: u64,
    /// A hash of the history.
    pub history: u64,
    /// A hash of the final state.
    pub state: u64,
    /// The most recent events, if there are findings.
    pub events: Vec<String>,
}

impl Report {
    /// Returns the hashes that must match when a seed is run again.
    #[must_use]
    pub const fn digests(&self) -> [u64; 4] {
        [self.trace, self.contents, self.history, self.state]
    }
}

/// Returns the FNV-1a hash of `bytes`.
#[must_use]
pub fn digest(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Runs a setup on a new thread, for fresh generators and clocks. Returns the report and history.
///
/// # Errors
/// Fails if the thread cannot be spawned or panics.
pub fn run(
    setup: Setup,
    steps: Vec<Step>,
    is_verbose: bool,
) -> Result<(Report, Vec<Line>), Failure> {
    on_seeded_thread(setup.seed, move || simulate(setup, steps, is_verbose))
}

/// Fails in a build that would skip the assertions of the nodes and of their engine.
pub(super) fn require_assertions() -> Result<(), Failure> {
    ensure(cfg!(debug_assertions), || {
        "the simulator needs debug assertions; build it with `--profile sim`".to_owned()
    })
}

/// The first panic in this process. A runtime catches the panics of its tasks, and a node that
/// stops for one may have an excuse, so nothing else is sure to report it.
static FIRST_PANIC: OnceLock<String> = OnceLock::new();

fn record_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        FIRST_PANIC.get_or_init(|| panic.to_string().replace('\n', " "));
        print(panic);
    }));
}

/// Runs `work` on a new thread whose randomness follows from `seed`, and adds the real time and any
/// panic to its report.
#[expect(clippy::disallowed_methods, reason = "real time is only reported")]
pub(super) fn on_seeded_thread<T: Send + 'static>(
    seed: u64,
    work: impl FnOnce() -> (Report, T) + Send + 'static,
) -> Result<(Report, T), Failure> {
    require_assertions()?;
    record_panics();
    let start = Instant::now();
    let thread = std::thread::Builder::new().name("world".to_owned()).stack_size(16 << 20);
    let thread = thread.spawn(move || {
        seeded::seed(seed);
        work()
    })?;
    let (mut report, lines) = thread.join().map_err(|_| Failure::new("the run has panicked"))?;
    if let Some(panic) = FIRST_PANIC.get() {
        report.findings.insert(0, panic.clone());
    }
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
    world.run_until(world.setup.fault_phase(), |world| {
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
    report.counts.extend(world.ctx.views().counts());
    (report, lines)
}

fn at_seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

/// Reports hosts that spawned a thread, which makes the seed non-reproducible.
fn check_no_threads(world: &mut World) {
    let with_threads =
        world.hosts.iter().filter(|host| host.has_threads() && host.folder.is_none());
    let numbers: Vec<_> = with_threads.map(|host| host.number).collect();
    for number in numbers {
        world.report(format!("n{number} has started a thread, which no seed governs"));
    }
}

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

/// Returns the checker rules for the guarantees that this setup gives.
fn rules(setup: &Setup) -> Rules {
    let times = &setup.times;
    let has = |kind: &Kind| setup.faults.contains(kind);
    let has_wall_skew = [Kind::Skew, Kind::Strobe].iter().any(has);
    // Expiry times are unbounded if a leader's monotonic clock drifts or freezes, or if the first
    // leader after a full restart adopts a skewed wall clock.
    let is_unbounded = has(&Kind::Rate) || has(&Kind::Freeze) || setup.is_durable && has_wall_skew;
    // A light node gets three session timeouts while its gateway is silent.
    let session = times.session * if setup.light.is_some() { 3 } else { 1 };
    Rules {
        expiry_epsilon_ms: if is_unbounded {
            400_000_000
        } else {
            Rules::default().expiry_epsilon_ms
        },
        bound_gone_within_ms: session + 10 * times.election_max + 2_000,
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
        // A line that fails to serialize is skipped in every run, so digests stay comparable.
        bytes.extend(serde_json::to_vec(line).unwrap_or_default());
    }
    report.history = digest(&bytes);
    if !report.findings.is_empty() {
        report.events = world.events();
    }
    report
}
