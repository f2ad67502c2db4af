//! Lays out the HTML page of one run, and escapes its text.

use super::bins::{OUTCOMES, quantile, seconds};
use super::collect::{Fault, OUTAGE_MIN, ReportData};
use super::plot::{Unit, escape};
use super::summary::{Judgement, ReportFinding, RunSummary};
use super::{latency, nodes, resources, timeline};
use crate::check::history::FaultOutcome;

/// Maximum number of rows in a list. Further rows are only counted.
const ROWS_MAX: usize = 3000;
const FINDINGS_MAX: usize = 50;
const LINES_MAX: usize = 60;

/// The promise that each checker tests.
const PROMISES: [(&str, &str); 8] = [
    (
        "linearizable",
        "Each key behaves as if it had one copy: no read is stale, and no write is lost.",
    ),
    ("counter", "A counter counts each acknowledged increment once."),
    ("sets", "A whole set or hash has no lost, stale or invented element."),
    ("index", "Each answer agrees with the log entry that it names."),
    ("expiry", "A key expires on time, and does not come back."),
    ("bound", "State that is bound to a process vanishes with it, and only then."),
    ("pubsub", "A message arrives once and in order, or the subscriber is told of its loss."),
    (
        "matchmaking",
        "No Colyseus room is overfilled, listed twice or lost from its listing, and players get in once a fault has ended.",
    ),
];

pub(super) fn render(run: &ReportData, summary: &RunSummary) -> String {
    let mut parts = vec![header(run, summary)];
    parts.extend(findings(summary));
    parts.extend(checkers(summary));
    parts.push(figures(run, summary));
    parts.push("<h2>Faults and latencies</h2>".to_owned());
    parts.push(timeline::draw(run, &marks(summary)));
    parts.extend(faults(run));
    parts.push(latency::draw(&run.bins));
    parts.push(calls(run));
    parts.extend(resources::draw(run));
    parts.extend(events(run));
    super::page(&summary.title, &parts)
}

fn header(run: &ReportData, summary: &RunSummary) -> String {
    let (class, verdict) = match summary.judgement {
        Judgement::None => ("soft", "Not judged."),
        Judgement::Passed if summary.left_out.is_empty() => {
            ("good", "Passed: each checked promise was kept.")
        }
        Judgement::Passed => ("good", "Passed, but a part of the test was left out."),
        Judgement::Broken => ("bad", "Failed: a promise was broken."),
        Judgement::Unknown => ("bad", "No verdict: the run was incomplete."),
    };
    let mut text = format!("<p class=\"verdict {class}\">{verdict}</p>\n");
    for reason in &summary.left_out {
        text += &format!("<p><strong>Left out:</strong> {}</p>\n", escape(reason));
    }
    for remark in &summary.remarks {
        text += &format!("<p class=\"bad\">{}</p>\n", escape(remark));
    }
    if run.overflow > 0 {
        let lines = run.overflow;
        text += &format!("<p class=\"bad\">{lines} lines of the history were not kept.</p>\n");
    }
    if let Some(head) = &run.head {
        let [workloads, faults] =
            [&head.workload, &head.faults].map(|names| escape(&names.replace(',', ", ")));
        text += &format!(
            "<p>{} nodes ran for {:.0} s, with the seed {}. Faults: {faults}. Workloads: {workloads}.</p>\n",
            head.nodes, run.end, head.rng_seed
        );
    }
    if !summary.command.is_empty() {
        text += &format!("<p>To repeat it:</p>\n<pre>{}</pre>\n", escape(&summary.command));
    }
    text
}

/// Lays out a table of escaped texts. The columns from `numbers_from` on are aligned right.
fn table<const N: usize>(
    heads: [&str; N],
    numbers_from: usize,
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let row = |tag: &str, cells: [String; N]| {
        let cell = |(index, text): (usize, &String)| {
            let class = if index >= numbers_from { " class=\"n\"" } else { "" };
            format!("<{tag}{class}>{}</{tag}>", escape(text))
        };
        format!("<tr>{}</tr>\n", cells.iter().enumerate().map(cell).collect::<String>())
    };
    let has_heads = heads.iter().any(|head| !head.is_empty());
    let head = if has_heads { row("th", heads.map(str::to_owned)) } else { String::new() };
    let rows: String = rows.into_iter().map(|cells| row("td", cells)).collect();
    format!("<table>\n{head}{rows}</table>\n")
}

/// Returns a timeline marker for each history line of the findings.
fn marks(summary: &RunSummary) -> Vec<(f64, String)> {
    let mut marks = Vec::new();
    for (number, finding) in summary.findings.iter().take(FINDINGS_MAX).enumerate() {
        for line in finding.lines.iter().take(LINES_MAX) {
            marks.push((seconds(line.at()), format!("finding {}: {}", number + 1, finding.text)));
        }
    }
    marks
}

fn findings(summary: &RunSummary) -> Option<String> {
    let mut text = String::new();
    for (number, ReportFinding { text: heading, lines }) in
        summary.findings.iter().take(FINDINGS_MAX).enumerate()
    {
        let open = if number == 0 { " open=\"\"" } else { "" };
        let heading = format!("{}. {}", number + 1, escape(heading));
        text += &format!("<details{open}><summary class=\"bad\">{heading}</summary><pre>");
        for line in lines.iter().take(LINES_MAX) {
            text += &escape(&line.to_string());
            text += "\n";
        }
        if lines.len() > LINES_MAX {
            text += &format!("and {} more\n", lines.len() - LINES_MAX);
        }
        text += "</pre>\n</details>\n";
    }
    let intro = "<p>These are the first findings, each with the operations that show it. \
         Times are seconds since the start.</p>";
    (!text.is_empty())
        .then(|| format!("<h2>Findings</h2>\n{intro}\n<div class=\"scroll\">{text}</div>"))
}

fn checkers(summary: &RunSummary) -> Option<String> {
    let rows = summary.counts.iter().map(|(name, count)| {
        let promise = PROMISES.iter().find(|(checker, _)| checker == name).map_or("", |it| it.1);
        [name.to_string(), promise.into(), count.operations.to_string(), count.findings.to_string()]
    });
    let table = table(["checker", "promise", "operations", "findings"], 2, rows);
    (!summary.counts.is_empty()).then(|| format!("<h2>What was checked</h2>\n{table}"))
}

fn figures(run: &ReportData, summary: &RunSummary) -> String {
    let [ok, failed, unknown] = run.bins.totals;
    let outcomes = format!("{ok} succeeded, {failed} failed, {unknown} had an unknown outcome");
    let installed = run.faults.iter().filter(|it| it.outcome == FaultOutcome::Installed).count();
    let outage = Unit::Seconds.text(run.longest_outage);
    let mut rows = vec![
        ["operations".to_owned(), outcomes],
        ["faults".to_owned(), installed.to_string()],
        ["longest outage".to_owned(), format!("{outage} in which no node acknowledged a write")],
    ];
    let sum = run.bins.total();
    let latency = |(name, share): (&str, f64)| {
        let value = quantile(sum.invoked.first()?, share)?;
        Some(format!("{name} within {}", Unit::Seconds.text(value)))
    };
    let shares = [("half", 0.5), ("99 %", 0.99), ("99.9 %", 0.999), ("all", 1.0)];
    let latencies: Vec<String> = shares.into_iter().filter_map(latency).collect();
    rows.push(["latency of those that succeeded".to_owned(), latencies.join(", ")]);
    if run.deliveries + run.losses > 0 {
        let text = format!("{} deliveries, {} notices of a loss", run.deliveries, run.losses);
        rows.push(["messages".to_owned(), text]);
    }
    rows.extend(summary.figures.iter().cloned().map(Into::into));
    format!("<h2>Figures</h2>\n{}", table(["", ""], 2, rows))
}

fn calls(run: &ReportData) -> String {
    let calls = run.calls.iter().map(|(name, [ok, failed, unknown])| {
        [name.to_string(), ok.to_string(), failed.to_string(), unknown.to_string()]
    });
    let [ok, failed, unknown] = OUTCOMES;
    let mut text = table(["call", ok, failed, unknown], 1, calls);
    if !run.reasons.is_empty() {
        let reasons = run.reasons.iter().map(|((outcome, reason), count)| {
            [outcome.to_string(), reason.clone(), count.to_string()]
        });
        text += &table(["outcome", "reason", "operations"], 2, reasons);
    }
    format!("<details><summary>Operations by kind, and why some failed</summary>\n{text}</details>")
}

fn faults(run: &ReportData) -> Option<String> {
    let row = |fault: &Fault| {
        let shortest = format!("under {}", Unit::Seconds.text(OUTAGE_MIN));
        let outage = run.outage_during(fault).map_or(shortest, |it| Unit::Seconds.text(it));
        [timeline::describe(fault), outage]
    };
    let rows = run.faults.iter().take(ROWS_MAX).map(row);
    let table = table(["fault, until the cluster had recovered", "outage"], 1, rows);
    let note = "<p>A cluster refuses writes while it has no majority. So a fault that hits a \
         majority causes an outage for as long as it lasts.</p>";
    let title = format!("{} faults", run.faults.len());
    details(&title, &format!("{note}{table}"), run.faults.len(), true)
}

fn events(run: &ReportData) -> Option<String> {
    let mut events: Vec<(f64, String)> = Vec::new();
    for (at, node, event) in &run.events {
        events.push((*at, format!("n{node}: {}", nodes::event_name(*event))));
    }
    for (at, node, term) in &run.leaders {
        let leader =
            node.map_or_else(|| "nobody leads".to_owned(), |node| format!("n{node} leads"));
        events.push((*at, format!("{leader} in term {term}")));
    }
    events.extend(run.notes.iter().cloned());
    events.sort_by(|a, b| a.0.total_cmp(&b.0));
    let row = |(at, text): &(f64, String)| format!("<li>{at:.3} s: {}</li>\n", escape(text));
    let rows: String = events.iter().take(ROWS_MAX).map(row).collect();
    details(&format!("{} events", events.len()), &format!("<ul>\n{rows}</ul>"), events.len(), false)
}

fn details(title: &str, rows: &str, count: usize, is_open: bool) -> Option<String> {
    let open = if is_open { " open=\"\"" } else { "" };
    let more = count.saturating_sub(ROWS_MAX);
    let more = if more > 0 { format!("<p>And {more} more.</p>\n") } else { String::new() };
    (count > 0).then(|| {
        format!(
            "<details{open}><summary>{title}</summary>\n<div class=\"scroll\">{rows}\n{more}</div></details>\n"
        )
    })
}
