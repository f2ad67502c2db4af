//! Runs many seeds, each in its own process, and sums up their reports.
//!
//! A hang, crash or panic counts as a finding of that seed and affects no other.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::job::{self, Job};
use super::run::{Report, require_assertions};
use super::scenario::{self, Scenario};
use super::{platform, restarts};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::{exit_code, figure, note};
use crate::jepsen::nemesis::faketime;

/// How much address space a seed may use, in KiB.
const MEMORY_MAX: u64 = 4 * 1024 * 1024;
/// Lets glibc's allocator keep freed memory at hand, which saves a seed about an eighth of its time.
const ALLOCATOR_SETTINGS: &str = "glibc.malloc.tcache_count=4096:\
    glibc.malloc.trim_threshold=268435456:glibc.malloc.mmap_threshold=33554432";
/// Speedup of the real clocks in the second run of `--twice`.
const CLOCK_SPEEDUP: u32 = 100_000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Number of slowest seeds to report.
const SLOWEST_COUNT: usize = 5;
/// The arguments that select seeds.
const SELECTORS: [&str; 9] =
    ["from", "count", "seeds", "scenarios", "fleet", "restarts", "platform", "light", "seconds"];

/// Runs whole clusters in one thread each, from seeds.
#[derive(Debug, Args)]
pub struct SimArgs {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// How many seeds
    #[arg(long, default_value_t = 100)]
    count: u64,
    /// Seeds as A..B, without B
    #[arg(long, value_parser = range, conflicts_with_all = ["from", "count"])]
    seeds: Option<Range<u64>>,
    /// Run all scenarios instead, each once
    #[arg(long, conflicts_with_all = ["from", "count", "seeds"])]
    scenarios: bool,
    /// Run the seeds and plans that have ever failed, which sim/failed.txt lists
    #[arg(long, conflicts_with_all = SELECTORS)]
    failed: bool,
    /// Run fresh seeds of every kind until the budget ends, and add those that fail to that list
    #[arg(long, requires = "budget", conflicts_with = "failed", conflicts_with_all = SELECTORS)]
    search: bool,
    /// Fleets under an autoscaler; with --scenarios, only their scenarios
    #[arg(long)]
    fleet: bool,
    /// Fleets whose machines restart with their folders; with --scenarios, the named plans
    #[arg(long, conflicts_with_all = ["fleet", "seconds"])]
    restarts: bool,
    /// With --restarts: every order of stops and starts, or the sample that --seeds selects
    #[arg(long, requires = "restarts", conflicts_with_all = ["scenarios", "from", "count"])]
    orders: bool,
    /// With --restarts: fleets that lack processor time, and are cut, stalled or starved
    #[arg(long, requires = "restarts", conflicts_with_all = ["scenarios", "orders"])]
    overloads: bool,
    /// With --restarts: deploys in a row, with kills without notice and faults of DNS
    #[arg(long, requires = "restarts", conflicts_with_all = ["scenarios", "orders", "overloads", "store"])]
    deploys: bool,
    /// With --restarts: long drains, during which machines fail and draining processes are killed
    #[arg(long, requires = "restarts", conflicts_with_all = ["scenarios", "orders", "overloads", "deploys", "store"])]
    drains: bool,
    /// With --restarts: fleets with a store, which has faults too
    #[arg(long, requires = "restarts", conflicts_with_all = ["orders", "overloads"])]
    store: bool,
    /// With --restarts: only these plans
    #[arg(long, requires = "restarts", conflicts_with_all = ["scenarios", "orders", "overloads"])]
    #[arg(value_delimiter = ',', value_name = "NAMES")]
    plans: Vec<String>,
    /// A game with a store on a hosting platform, with deploys, crashes, previews and bad keys
    #[arg(long, conflicts_with_all = ["scenarios", "fleet", "restarts", "light", "seconds"])]
    platform: bool,
    /// With --platform: games that need long to start, on a share of a core
    #[arg(long, requires = "platform")]
    starts: bool,
    /// With --starts: plant a game that analyzes its code only once its node is ready
    #[arg(long, requires = "starts")]
    late_analysis: bool,
    /// Light nodes in every seed; with --restarts --scenarios, the named plans that have them
    #[arg(long)]
    light: bool,
    /// Virtual seconds per seed
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How many seeds run in parallel
    #[arg(long, default_value_t = 4)]
    jobs: usize,
    /// Start no new seed after this many real seconds
    #[arg(long, value_name = "SECONDS")]
    budget: Option<u64>,
    /// Run each seed twice and compare; a plain seed gets 100,000 times faster real clocks then
    #[arg(long)]
    twice: bool,
    /// How many processes keep the processor busy meanwhile
    #[arg(long, default_value_t = 0)]
    hogs: usize,
    /// How many real seconds a seed may take
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    patience: u64,
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("two numbers with .. between them")?;
    let number = |text: &str| text.parse().map_err(|error| format!("{text}: {error}"));
    Ok(number(from)?..number(to)?)
}

impl SimArgs {
    fn select(&self) -> Outcome<Box<dyn Iterator<Item = Job>>> {
        let count = self.from..self.from.saturating_add(self.count);
        let seeds = self.seeds.clone().unwrap_or(count);
        let (seconds, is_fleet, is_light) = (self.seconds, self.fleet, self.light);
        Ok(if self.search {
            Box::new(job::fresh())
        } else if self.failed {
            Box::new(job::read_failed()?.into_iter())
        } else if self.platform {
            let family = match (self.starts, self.late_analysis) {
                (false, _) => platform::Family::Usual,
                (true, false) => platform::Family::Starts,
                (true, true) => platform::Family::LateAnalysis,
            };
            Box::new(seeds.map(move |seed| Job::Plan { name: family.plan_name(seed), is_light }))
        } else if self.restarts {
            let names = self.plan_names(seeds).into_iter();
            Box::new(names.map(move |name| Job::Plan { name, is_light }))
        } else if self.scenarios {
            ensure(!is_light, || "scenario files have no light nodes; add --restarts".to_owned())?;
            let mut files = scenario::files()?;
            files.retain(|file| {
                !is_fleet || Scenario::read(file).is_ok_and(|it| it.fleet.is_some())
            });
            Box::new(files.into_iter().map(Job::Scenario))
        } else {
            Box::new(seeds.map(move |seed| Job::Seed { seed, seconds, is_fleet, is_light }))
        })
    }

    fn plan_names(&self, seeds: Range<u64>) -> Vec<String> {
        if !self.plans.is_empty() {
            self.plans.clone()
        } else if self.store {
            restarts::store_plans((!self.scenarios).then_some(seeds))
        } else if self.scenarios {
            restarts::named_plans(self.light)
        } else if self.overloads {
            restarts::overload_plans(seeds)
        } else if self.deploys {
            restarts::deploy_plans(seeds)
        } else if self.drains {
            restarts::drain_plans(seeds)
        } else if self.orders {
            restarts::order_plans(self.seeds.clone().unwrap_or(0..u64::MAX))
        } else {
            restarts::random_plans(seeds)
        }
    }
}

/// Totals over all seeds.
#[derive(Debug, Default)]
struct Tally {
    seeds: u64,
    failed_jobs: Vec<String>,
    divergent_jobs: Vec<String>,
    virtual_ms: u64,
    took_ms: u64,
    ok: u64,
    failed: u64,
    unknown: u64,
    received: u64,
    elections: u64,
    checked: u64,
    datagrams: u64,
    nodes: BTreeMap<usize, u64>,
    faults: BTreeMap<String, u64>,
    skipped: BTreeMap<String, u64>,
    counts: BTreeMap<String, u64>,
    slowest: Vec<(u64, u64)>,
}

/// Runs the selected seeds and prints the totals.
///
/// # Errors
/// Fails if a process cannot be started.
pub async fn run(args: &SimArgs) -> Outcome<ExitCode> {
    require_assertions()?;
    let mut jobs = args.select()?;
    let total = jobs.size_hint().1.map(|total| format!(" of {total}")).unwrap_or_default();
    // Under a fast clock, the timed waits of the threads that write journals never end.
    let has_threads =
        args.restarts || args.platform || args.scenarios || args.failed || args.search;
    let clock = args.twice.then(|| if has_threads { Vec::new() } else { fast_clock_env() });
    let hogs: Vec<Child> = (0..args.hogs).map(|_| spawn_cpu_hog()).collect::<Outcome<_>>()?;
    let start = Instant::now();
    let (mut tasks, mut tally, mut last_progress) = (JoinSet::new(), Tally::default(), start);
    loop {
        let is_time_left = args.budget.is_none_or(|budget| start.elapsed().as_secs() < budget);
        while is_time_left && tasks.len() < args.jobs.max(1) {
            let Some(job) = jobs.next() else { break };
            let time_limit = Duration::from_secs(args.patience);
            tasks.spawn(run_job(job, time_limit, clock.clone()));
        }
        let Some(ended) = tasks.join_next().await else { break };
        let (job, report, is_equal) = ended.map_err(|error| Failure::new(error.to_string()))?;
        tally.record(&job, &report, is_equal);
        if args.search && !report.findings.is_empty() {
            job::add_failed(&job)?;
        }
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            let (done, failed) = (tally.seeds, tally.failed_jobs.len());
            note(format!("{done}{total} seeds, {failed} with findings, {:?}", start.elapsed()));
        }
    }
    drop(hogs);
    tally.print(args, start.elapsed());
    Ok(exit_code(tally.failed_jobs.len() + tally.divergent_jobs.len()))
}

/// Runs a job, and with `twice` repeats it. The returned flag is `false` if the runs differ.
async fn run_job(job: Job, time_limit: Duration, twice: Option<ClockEnv>) -> (Job, Report, bool) {
    let failure_report = |failure: Failure| Report {
        seed: if let Job::Seed { seed, .. } = job { seed } else { 0 },
        findings: vec![failure.to_string()],
        ..Report::default()
    };
    let first = run_in_child(&job, time_limit, &[]).await.unwrap_or_else(failure_report);
    let mut is_equal = true;
    if let Some(clock) = twice {
        let second = run_in_child(&job, time_limit, &clock).await.unwrap_or_else(failure_report);
        is_equal = first.digests() == second.digests() && first.findings == second.findings;
    }
    (job, first, is_equal)
}

/// Environment variables that alter the real clocks of a child process.
type ClockEnv = Vec<(&'static str, String)>;

/// Returns an environment in which a run appears to take days, exposing any use of real time.
fn fast_clock_env() -> ClockEnv {
    match faketime() {
        Ok(library) => vec![("LD_PRELOAD", library), ("FAKETIME", format!("+0 x{CLOCK_SPEEDUP}"))],
        Err(reason) => {
            note(format!("left out: another clock for the second of two runs, because {reason}"));
            Vec::new()
        }
    }
}

/// Runs a seed in a process of its own.
async fn run_in_child(
    job: &Job,
    time_limit: Duration,
    clock: &[(&str, String)],
) -> Outcome<Report> {
    let program = std::env::current_exe()?;
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -v \"$0\" && exec \"$@\"", &MEMORY_MAX.to_string()]);
    command.arg(program).arg("sim-seed").args(job.arguments());
    command.env("GLIBC_TUNABLES", ALLOCATOR_SETTINGS);
    command.envs(clock.iter().map(|(name, value)| (name, value)));
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(time_limit, command.output());
    let output =
        output.await.map_err(|_| Failure::new(format!("not done after {time_limit:?}")))??;
    let text = String::from_utf8_lossy(&output.stdout);
    let report = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    report.ok_or_else(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<&str> = errors.lines().collect();
        let last = lines.get(lines.len().saturating_sub(12)..).unwrap_or_default().join(" / ");
        Failure::new(format!("no report, {}: {last}", output.status))
    })
}

/// Spawns a process that keeps one CPU busy.
fn spawn_cpu_hog() -> Outcome<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", "while :; do :; done"]).stdin(Stdio::null()).kill_on_drop(true);
    Ok(command.spawn()?)
}

impl Tally {
    fn record(&mut self, job: &Job, report: &Report, is_equal: bool) {
        self.seeds += 1;
        if !report.findings.is_empty() {
            self.failed_jobs.push(job.to_string());
            note(format!("FAILED: cluster-tests replay {job}"));
            report.findings.iter().take(4).for_each(|finding| note(format!("  {finding}")));
        }
        if !is_equal {
            self.divergent_jobs.push(job.to_string());
            note(format!("two runs differ: {job}"));
        }
        self.virtual_ms += report.virtual_ms;
        self.took_ms += report.took_ms;
        self.ok += report.ok;
        self.failed += report.failed;
        self.unknown += report.unknown;
        self.received += report.heard;
        self.elections += report.elections;
        self.checked += report.judged;
        self.datagrams += report.datagrams;
        *self.nodes.entry(report.nodes).or_default() += 1;
        for (kind, count) in &report.faults {
            *self.faults.entry(kind.clone()).or_default() += count;
        }
        for (kind, count) in &report.skipped {
            *self.skipped.entry(kind.clone()).or_default() += count;
        }
        for (name, count) in &report.counts {
            *self.counts.entry(name.clone()).or_default() += count;
        }
        self.slowest.push((report.took_ms, report.seed));
        self.slowest.sort_unstable_by(|a, b| b.cmp(a));
        self.slowest.truncate(SLOWEST_COUNT);
    }

    fn print(&self, args: &SimArgs, took: Duration) {
        let list = |counts: &BTreeMap<String, u64>| {
            let texts: Vec<_> =
                counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
            texts.join(", ")
        };
        let nodes: Vec<_> = self.nodes.iter().map(|(nodes, n)| format!("{nodes}: {n}")).collect();
        let lengths_vary = args.restarts || args.platform || args.failed || args.search;
        let centihours = self.virtual_ms / 36_000;
        figure(format!(
            "seeds: {} of {} s, {} with findings",
            self.seeds,
            if lengths_vary { self.virtual_ms / self.seeds.max(1) / 1_000 } else { args.seconds },
            self.failed_jobs.len()
        ));
        figure(format!(
            "virtual hours: {}.{:02} in {took:.1?}",
            centihours / 100,
            centihours % 100
        ));
        let per_seed = self.took_ms / self.seeds.max(1);
        figure(format!("real time: {per_seed} ms a seed, slowest (ms, seed): {:?}", self.slowest));
        let (ok, failed, unknown) = (self.ok, self.failed, self.unknown);
        figure(format!("operations: {ok} ok, {failed} failed, {unknown} unknown"));
        figure(format!("messages heard: {}", self.received));
        figure(format!("datagrams: {}", self.datagrams));
        figure(format!("elections: {}", self.elections));
        figure(format!("votes, entries and applications judged: {}", self.checked));
        figure(format!("nodes at first (seeds): {}", nodes.join(", ")));
        figure(format!("faults: {}", list(&self.faults)));
        figure(format!("faults that could not be: {}", list(&self.skipped)));
        if !self.counts.is_empty() {
            figure(format!("events: {}", list(&self.counts)));
        }
        if args.twice {
            let (seeds, unequal) = (self.seeds, self.divergent_jobs.len());
            figure(format!("run twice: {seeds}, {unequal} of them not equal"));
        }
        if !self.failed_jobs.is_empty() {
            figure(format!("with findings: {:?}", self.failed_jobs));
        }
        if !self.divergent_jobs.is_empty() {
            figure(format!("whose runs differ: {:?}", self.divergent_jobs));
        }
    }
}
