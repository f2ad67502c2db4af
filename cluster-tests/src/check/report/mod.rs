//! Renders a run as a self-contained HTML page with plots.
//!
//! A page loads no external resources, and all outside text is escaped.

mod bins;
mod collect;
mod latency;
mod nodes;
mod page;
pub mod plot;
mod resources;
mod summary;
mod timeline;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::collect::ReportData;
pub use self::summary::{Judgement, ReportFinding, RunSummary};
use crate::check;
use crate::check::history;
use crate::harness::failure::{Failure, Outcome};

/// The command line.
#[derive(Debug, Clone, clap::Args)]
pub struct Line {
    /// The history, as `sim` and `jepsen` write it
    #[arg(value_name = "HISTORY.jsonl")]
    history: PathBuf,
    /// Where to write the page
    #[arg(short, long, default_value = "report.html", value_name = "FILE")]
    output: PathBuf,
    /// The title of the page; defaults to the history's path
    #[arg(long)]
    title: Option<String>,
    /// The command that reproduces the run, shown on the page
    #[arg(long, default_value = "")]
    command: String,
    /// Also check the history with the default rules; it must then fit in memory
    #[arg(long)]
    check: bool,
}

/// Writes the report for a history file.
///
/// # Errors
/// When reading the history or writing the report fails.
#[expect(clippy::print_stdout, reason = "a tool for a terminal")]
pub fn run(line: &Line) -> Outcome {
    let title = line.title.clone().unwrap_or_else(|| line.history.display().to_string());
    let mut summary = RunSummary { title, command: line.command.clone(), ..RunSummary::default() };
    if line.check {
        let verdict = check::check(&history::read(&line.history)?, &check::Rules::default());
        summary = summary.with_verdict(&verdict);
    }
    write_from_file(&line.output, &line.history, &summary)?;
    println!("{} shows {}", line.output.display(), line.history.display());
    Ok(())
}

/// Streams the history file `source` and writes its report to `path`. Returns the longest time in
/// which no write was acknowledged.
///
/// # Errors
/// When reading the history or writing the report fails.
pub fn write_from_file(path: &Path, source: &Path, summary: &RunSummary) -> Outcome<Duration> {
    let with_path = |failure: Failure| failure.during(source.display());
    let file = std::fs::File::open(source).map_err(|error| with_path(error.into()))?;
    let mut run = ReportData::default();
    for text in BufReader::new(file).lines() {
        history::parse(&text?).map_err(with_path)?.iter().for_each(|line| run.add(line));
    }
    run.sort();
    std::fs::write(path, page::render(&run, summary))?;
    Ok(Duration::from_secs_f64(run.longest_outage))
}

/// Writes the report of a run to a file.
///
/// # Errors
/// When the file cannot be written.
pub fn write(path: &Path, history: &[history::Line], summary: &RunSummary) -> Outcome {
    Ok(std::fs::write(path, html(history, summary))?)
}

/// Renders the report of a run as HTML.
#[must_use]
pub fn html(history: &[history::Line], summary: &RunSummary) -> String {
    let mut run = ReportData::from_lines(history);
    run.sort();
    page::render(&run, summary)
}

/// Wraps HTML or SVG fragments in a page.
#[must_use]
pub fn page(title: &str, parts: &[String]) -> String {
    let title = plot::escape(title);
    let parts = parts.join("\n");
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\"/>\n\
         <meta name=\"viewport\" content=\"width=device-width\"/>\n<title>{title}</title>\n<style>{PAGE_STYLE}</style>\n\
         </head>\n<body>\n<h1>{title}</h1>\n{parts}\n</body>\n</html>\n"
    )
}

const PAGE_STYLE: &str = "
:root{color-scheme:light dark;--ink:#1f2430;--soft:#5d6472;--grid:#e3e6ec;--page:#fff;--bad:#b3263e;--good:#178a63}
@media(prefers-color-scheme:dark){:root{--ink:#e6e9f0;--soft:#a0a8b8;--grid:#2d3340;--page:#14171d;--bad:#f0738a;--good:#5cc9a0}}
body{font:14px/1.5 system-ui,sans-serif;color:var(--ink);background:var(--page);max-width:1100px;margin:24px auto;padding:0 16px}
h1{font-size:20px}h2{font-size:16px;margin-top:28px}code,pre{font:12px/1.5 ui-monospace,monospace}
pre{white-space:pre-wrap;border:1px solid var(--grid);padding:8px;border-radius:4px}
table{border-collapse:collapse}td,th{text-align:left;padding:3px 12px 3px 0;border-bottom:1px solid var(--grid);vertical-align:top}
td.n,th.n{text-align:right;font-variant-numeric:tabular-nums}.soft{color:var(--soft)}.bad{color:var(--bad)}.good{color:var(--good)}
.verdict{font-size:18px;font-weight:600;border:2px solid;border-radius:6px;padding:10px 14px}summary{cursor:pointer;margin:6px 0}
td.n{white-space:nowrap}svg{display:block;margin:8px 0}.scroll{max-height:420px;overflow:auto}
";

#[cfg(test)]
mod tests;
