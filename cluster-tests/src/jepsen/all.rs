//! All families with three and with five nodes, each in a process of its own.
//!
//! The exit code is 0 only if every run passed. Skipped runs pass only with `--allow-missing`.

use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::Line;
use super::conclusion::command_line;
use super::nemesis::Family;
use super::results::{self, Figures, Row};
use super::verdict::RunStatus;
use crate::harness::failure::Outcome;
use crate::harness::figures::note;

struct RunResult {
    row: Row,
    end: RunStatus,
    /// The run's result line, or else its last line of output.
    summary: String,
}

/// Runs every family at both cluster sizes, and prints a summary table.
///
/// # Errors
/// When this program cannot be started again.
pub(super) async fn run(line: &Line) -> Outcome<ExitCode> {
    // Build the binary once, before the parallel runs need it.
    crate::harness::process::binary()?;
    // A run saves its figures only in a folder that it is given.
    let mut scratch = tempfile::tempdir()?;
    let out = line.out.clone().or_else(|| line.results.as_ref().map(|_| scratch.path().into()));
    let permits = Arc::new(Semaphore::new(line.parallel.max(1)));
    let mut runs = JoinSet::new();
    for nodes in [3, 5] {
        for family in Family::ALL {
            let (permits, out) = (Arc::clone(&permits), out.clone());
            let words = arguments(line, family, nodes);
            runs.spawn(async move {
                let _permit = permits.acquire_owned().await;
                ((family, nodes), run_child(family.name(), nodes, &words, out.as_deref()).await)
            });
        }
    }
    let mut ended = runs.join_all().await;
    ended.sort_by_key(|(order, _)| *order);
    let mut table = ended.into_iter().map(|(_, result)| result).collect::<Outcome<Vec<_>>>()?;
    if line.results.is_some() {
        let words = ["partitions", "--no-open"].map(str::to_owned);
        table.push(run_child("partitions", 5, &words, out.as_deref()).await?);
    }
    note("");
    let mut worst = RunStatus::Valid;
    for RunResult { row, end, summary } in &table {
        note(format!("{:16} {}  {:9} {summary}", row.name, row.nodes, row.verdict));
        if !(*end == RunStatus::Skipped && line.allow_missing) {
            worst = worst.max(*end);
        }
    }
    if let Some(path) = &line.results {
        scratch.disable_cleanup(worst > RunStatus::Skipped);
        let rows: Vec<Row> = table.into_iter().map(|result| result.row).collect();
        results::write(path, &command_line(), &rows)?;
    }
    Ok(worst.code())
}

fn arguments(line: &Line, family: Family, nodes: usize) -> Vec<String> {
    let Line { minutes, rate, .. } = line;
    let workloads = Vec::from_iter(line.workloads.iter().map(|it| it.name())).join(",");
    let mut words = format!(
        "jepsen --family {family} --nodes {nodes} --minutes {minutes} --rate {rate} --workloads {workloads}"
    );
    words.extend(line.rng_seed.map(|rng_seed| format!(" --rng-seed {rng_seed}")));
    for (is_given, flag) in [
        (line.in_memory, " --in-memory"),
        (line.no_embedded, " --no-embedded"),
        (line.light, " --light"),
        (line.brief, " --brief"),
    ] {
        words.extend(is_given.then_some(flag));
    }
    words.split(' ').map(str::to_owned).collect()
}

async fn run_child(
    name: &str,
    nodes: usize,
    words: &[String],
    out: Option<&Path>,
) -> Outcome<RunResult> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(words);
    let folder = out.map(|out| out.join(format!("{name}-{nodes}")));
    if let Some(folder) = &folder {
        Figures::remove(folder);
        command.arg("--out").arg(folder);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let (mut summary, mut last) = (None, String::new());
    if let Some(output) = child.stdout.take() {
        let mut lines = BufReader::new(output).lines();
        while let Some(text) = lines.next_line().await? {
            if text.starts_with("jepsen: ") || text.starts_with("left out: ") {
                summary = Some(text.clone());
            }
            note(format!("{name} {nodes}: {text}"));
            last = text;
        }
    }
    let end = match child.wait().await?.code() {
        Some(0) => RunStatus::Valid,
        Some(1) => RunStatus::Invalid,
        Some(3) => RunStatus::Skipped,
        Some(5) => RunStatus::Unknown,
        _ => RunStatus::Rejected,
    };
    let figures = folder.as_deref().and_then(Figures::load);
    let row = Row { name: name.to_owned(), nodes, figures, verdict: end.label() };
    Ok(RunResult { row, end, summary: summary.unwrap_or(last) })
}
