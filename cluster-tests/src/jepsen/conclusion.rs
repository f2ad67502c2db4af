//! Turns the end of a run into its verdict, the lines for the terminal, and the report.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::time::Clock;

use super::janitor::KeyChecker;
use super::journal::Journal;
use super::nemesis::{Family, FaultEnv};
use super::results::Figures;
use super::run::Setup;
use super::verdict::{RunStatus, VerdictTotals};
use crate::check::report::{self, Judgement, RunSummary};
use crate::harness::failure::Outcome;

/// The result of a run.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) end: RunStatus,
    /// The summary to print: result, statistics and reasons.
    pub(super) lines: Vec<String>,
}

/// What a run collects for its verdict, besides the history.
#[derive(Debug)]
pub(super) struct Conclusion {
    /// Reasons to reject the run.
    pub(super) reasons: Vec<String>,
    /// Further lines of the summary.
    pub(super) remarks: Vec<String>,
    /// What this machine could not do, and why.
    pub(super) left_out: Vec<String>,
    /// How long the clients ran.
    pub(super) elapsed: Duration,
    name: String,
    nodes: usize,
    rng_seed: u64,
    folder: PathBuf,
    /// Whether the folder stays even if the run passes.
    is_kept: bool,
}

impl Conclusion {
    /// Creates the folder for the history.
    pub(super) fn new(setup: &Setup, nodes: usize) -> Outcome<Self> {
        let folder = match &setup.out {
            Some(folder) => folder.clone(),
            None => {
                // Process ids are not unique here, because each run has its own PID namespace.
                let now = Clock::system().now().as_millis();
                let name = setup.name.replace([' ', ','], "-");
                std::env::temp_dir().join(format!("jepsen-{name}-{nodes}-{}-{now}", setup.rng_seed))
            }
        };
        std::fs::create_dir_all(&folder)?;
        Ok(Self {
            reasons: Vec::new(),
            remarks: Vec::new(),
            left_out: Vec::new(),
            elapsed: Duration::ZERO,
            rng_seed: setup.rng_seed,
            name: setup.name.clone(),
            nodes,
            folder,
            is_kept: setup.out.is_some(),
        })
    }

    pub(super) fn history_file(&self) -> PathBuf {
        self.folder.join("history.jsonl")
    }

    /// Reaches the verdict. A run that has not passed keeps its history, its report and its logs.
    pub(super) fn reach(mut self, checker: &KeyChecker, env: &mut FaultEnv) -> Outcome<Report> {
        let journal = &checker.journal;
        self.reasons.extend(journal.errors());
        self.reasons.extend(panics(env.cluster.folder())?);
        self.reasons.extend(journal.recorder.flush().err().map(|failure| failure.to_string()));
        let totals = checker.take_totals();
        let end = match () {
            () if totals.finding_count() > 0 => RunStatus::Invalid,
            () if totals.verdict.unknown => RunStatus::Unknown,
            () if !self.reasons.is_empty() => RunStatus::Rejected,
            () => RunStatus::Valid,
        };
        let mut lines = self.remarks.clone();
        lines.extend(self.left_out.iter().map(|text| format!("left out: {text}")));
        lines.extend(totals.verdict.findings.iter().map(|finding| format!("FOUND: {finding}")));
        lines.extend(totals.verdict.undecided.iter().map(|text| format!("undecided: {text}")));
        if totals.finding_count() > 0 {
            lines.push(format!("FOUND: {} findings in all", totals.finding_count()));
        }
        lines.extend(self.reasons.iter().map(|reason| format!("REJECTED: {reason}")));
        lines.extend(figure_lines(journal));
        lines.push(self.result_line(journal, env, &totals, end));
        if end == RunStatus::Valid && !self.is_kept {
            std::fs::remove_dir_all(&self.folder)?;
        } else {
            let figures = Figures {
                operations: journal.counts().total(),
                faults: installed_faults(env),
                checked_writes: totals.checked_writes,
                lost_writes: totals.lost_writes,
                longest_outage: self.write_report(&totals, end, &env.cluster.program)?,
                left_out: self.left_out,
            };
            figures.save(&self.folder)?;
            lines.push(format!("history.jsonl and report.html are in {}", self.folder.display()));
        }
        if end != RunStatus::Valid {
            lines.extend(overload());
            lines.push(format!("logs and data are kept in {}", env.cluster.keep().display()));
        }
        Ok(Report { end, lines })
    }

    /// Writes the report, and returns the longest outage.
    fn write_report(
        &self,
        totals: &VerdictTotals,
        end: RunStatus,
        program: &Path,
    ) -> Outcome<Duration> {
        let mut command = command_line();
        let has_own_seed = self.is_kept && !command.contains("--rng-seed");
        if has_own_seed {
            command += &format!(" --rng-seed {}", self.rng_seed);
        }
        let lost = format!("{} of {} to sets and lists", totals.lost_writes, totals.checked_writes);
        let build = program.parent().and_then(Path::file_name).unwrap_or_default().display();
        let summary = RunSummary {
            title: format!("quorate under faults, {} nodes", self.nodes),
            command,
            remarks: self.reasons.clone(),
            left_out: self.left_out.clone(),
            figures: vec![("lost writes".into(), lost), ("build".into(), build.to_string())],
            ..RunSummary::default()
        };
        let mut summary = summary.with_verdict(&totals.verdict);
        if end != RunStatus::Valid {
            summary.remarks.extend(overload());
        }
        if end == RunStatus::Rejected {
            summary.judgement = Judgement::Unknown;
        }
        report::write_from_file(&self.folder.join("report.html"), &self.history_file(), &summary)
    }

    fn result_line(
        &self,
        journal: &Journal,
        env: &FaultEnv,
        totals: &VerdictTotals,
        end: RunStatus,
    ) -> String {
        let Self { name, nodes, elapsed, .. } = self;
        let counts = journal.counts();
        let rate = counts.ok as f64 / elapsed.as_secs_f64().max(0.001);
        let faults = env.modes.to_string();
        let faults = if faults.is_empty() { "none".to_owned() } else { faults };
        format!(
            "jepsen: {name} {nodes} nodes {:.1} min: {} operations ({}/{}/{}), {rate:.0} ops/s, faults: {faults}; \
             {} keys checked by {}: {}",
            elapsed.as_secs_f64() / 60.0,
            counts.total(),
            counts.ok,
            counts.failed,
            counts.unknown,
            totals.keys,
            totals.checkers(),
            end.label()
        )
    }
}

/// Returns the command that has started this run.
pub(super) fn command_line() -> String {
    let is_release =
        std::env::current_exe().is_ok_and(|it| it.iter().any(|part| part == "release"));
    let run = if is_release { "cluster-tests/run --release" } else { "cluster-tests/run" };
    std::env::args().skip(1).fold(run.to_owned(), |line, word| format!("{line} {word}"))
}

/// Describes the load of the machine, if it has had over three times the work that its cores can do.
fn overload() -> Option<String> {
    let text = std::fs::read_to_string("/proc/loadavg").ok()?;
    let load: f64 = text.split(' ').next()?.parse().ok()?;
    let cores = std::thread::available_parallelism().ok()?.get();
    (load > 3.0 * cores as f64).then(|| {
        format!(
            "The machine was overloaded, with a load of {load} on {cores} cores. That can make \
             things late, but it excuses no wrong answer."
        )
    })
}

/// Counts the faults whose effect was seen. A mix counts by its parts.
fn installed_faults(env: &FaultEnv) -> usize {
    let is_part = |family| !matches!(family, Family::Mixed | Family::MixedAlive);
    env.modes.counts().filter(|(family, ..)| is_part(*family)).map(|it| it.2.installed).sum()
}

fn figure_lines(journal: &Journal) -> Vec<String> {
    let mut lines = Vec::new();
    for (workload, counts) in journal.by_workload() {
        lines.push(format!(
            "figure: {workload}: {} operations, {} failed, {} unknown",
            counts.total(),
            counts.failed,
            counts.unknown
        ));
    }
    lines.push(format!(
        "figure: latency: half within {:.1} ms, 99 % within {:.1} ms, 99.9 % within {:.1} ms",
        journal.latency(500),
        journal.latency(990),
        journal.latency(999)
    ));
    lines
}

/// Returns the first panic line of each node log.
fn panics(folder: &Path) -> Outcome<Vec<String>> {
    let mut lines = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_none_or(|ending| ending != "log") {
            continue;
        }
        let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
        let panic = text.lines().find(|line| line.contains("panicked at"));
        lines.extend(panic.map(|line| format!("{}: {line}", path.display())));
    }
    lines.sort();
    Ok(lines)
}
