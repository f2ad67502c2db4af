//! Lays out the HTML page of one run, and escapes its text.

use super::bins::{OUTCOMES, quantile, seconds};
use super::collect::ReportData;
use super::plot::{Unit, escape};
use super::summary::{Judgement, ReportFinding, RunSummary};
use super::{latency, nodes, resources, timeline};
use crate::check::history::FaultOutcome;

/// Maximum number of rows in a list. Further rows are only counted.
const ROWS_MAX: usize = 3000;
const FINDINGS_MAX: usize = 50;
const LINES_MAX: usize = 60;

pub(super) fn render(run: &ReportData, summary: &RunSummary) -> String {
    let mut parts = vec![header(run, summary)];
    parts.push(timeline::draw(run, &marks(summary)));
    parts.push(latency::draw(&run.bins));
    parts.extend(resources::draw(run));
    parts.extend(findings(summary));
    parts.push(figures(run, summary));
    parts.push(calls(run));
    parts.extend(faults(run));
    parts.extend(events(run));
    super::page(&summary.title, &parts)
}

fn header(run: &ReportData, summary: &RunSummary) -> String {
    let (class, verdict) = match summary.judgement {
        Judgement::None => ("soft", "not judged"),
        Judgement::Passed => ("good", "passed: every promise was kept"),
        Judgement::Broken => ("bad", "broken"),
        Judgement::Unknown => ("bad", "unknown: not everything could be decided"),
    };
    let mut text = format!("<p>Verdict: <strong class=\"{class}\">{verdict}</strong></p>\n<p>");
    if let Some(head) = &run.head {
        let (workload, faults) = (escape(&head.workload), escape(&head.faults));
        text += &format!("Seed {}, {} nodes, workload {workload}, ", head.rng_seed, head.nodes);
        text += &format!("faults: {faults}, {:.1} s", run.end);
        if !head.started.is_empty() {
            text += &format!(", began {}", escape(&head.started));
        }
    }
    text += "</p>\n";
    if run.overflow > 0 {
        let lines = run.overflow;
        text += &format!("<p class=\"bad\">{lines} lines of the history were not kept.</p>\n");
    }
    if !summary.command.is_empty() {
        text += &format!("<p>To repeat it:</p>\n<pre>{}</pre>\n", escape(&summary.command));
    }
    text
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
    for (number, ReportFinding { text: heading, lines, details: extra }) in
        summary.findings.iter().enumerate()
    {
        if number == FINDINGS_MAX {
            text += &format!("<p>And {} more.</p>\n", summary.findings.len() - FINDINGS_MAX);
            break;
        }
        let heading = escape(heading);
        text += &format!("<h3 class=\"bad\">{}. {heading}</h3>\n<pre>", number + 1);
        for line in lines.iter().take(LINES_MAX) {
            text += &escape(&line.to_string());
            text += "\n";
        }
        for detail in extra.iter().take(LINES_MAX) {
            text += &escape(detail);
            text += "\n";
        }
        if lines.len() > LINES_MAX {
            text += &format!("and {} more\n", lines.len() - LINES_MAX);
        }
        text += "</pre>\n";
    }
    for remark in &summary.remarks {
        text += &format!("<p>{}</p>\n", escape(remark));
    }
    (!text.is_empty()).then(|| format!("<h2>What the checkers say</h2>\n{text}"))
}

fn figures(run: &ReportData, summary: &RunSummary) -> String {
    let sum = run.bins.total();
    let mut rows: Vec<(String, String)> = Vec::new();
    for (outcome, total) in OUTCOMES.iter().zip(run.bins.totals) {
        rows.push((format!("operations {outcome}"), total.to_string()));
    }
    let total: u64 = run.bins.totals.iter().sum();
    if run.end > 0.0 {
        rows.push(("operations a second".into(), format!("{:.0}", total as f64 / run.end)));
    }
    for (name, share) in [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)]
    {
        if let Some(value) = sum.invoked.first().and_then(|counts| quantile(counts, share)) {
            rows.push((format!("latency {name} of what went well"), Unit::Seconds.text(value)));
        }
    }
    for family in run.families() {
        let count_of = |outcome| {
            let matches =
                |fault: &&super::collect::Fault| fault.family == family && fault.outcome == outcome;
            run.faults.iter().filter(matches).count()
        };
        let [installed, skipped, indeterminate] =
            [FaultOutcome::Installed, FaultOutcome::Skipped, FaultOutcome::Indeterminate]
                .map(count_of);
        let mut text = format!("{installed} installed");
        if skipped + indeterminate > 0 {
            text += &format!(", {skipped} skipped, {indeterminate} indeterminate");
        }
        rows.push((format!("faults: {family}"), text));
    }
    if run.deliveries + run.losses > 0 {
        rows.push(("messages heard".into(), run.deliveries.to_string()));
        rows.push(("losses told to subscribers".into(), run.losses.to_string()));
    }
    rows.extend(summary.figures.iter().cloned());
    let row = |(name, value): &(String, String)| {
        format!("<tr><td>{}</td><td class=\"n\">{}</td></tr>\n", escape(name), escape(value))
    };
    let rows: String = rows.iter().map(row).collect();
    format!("<h2>Figures</h2>\n<table>\n{rows}</table>\n")
}

fn calls(run: &ReportData) -> String {
    let mut text = "<h2>Operations by kind</h2>\n<table>\n<tr><th>call</th><th class=\"n\">ok</th>\
         <th class=\"n\">failed</th><th class=\"n\">unknown</th></tr>\n"
        .to_owned();
    for (name, [ok, failed, unknown]) in &run.calls {
        let cells = [ok, failed, unknown].map(|count| format!("<td class=\"n\">{count}</td>"));
        text += &format!("<tr><td>{name}</td>{}</tr>\n", cells.concat());
    }
    text += "</table>\n";
    if !run.reasons.is_empty() {
        text += "<table>\n<tr><th>why</th><th></th><th class=\"n\">how often</th></tr>\n";
        for ((outcome, reason), count) in &run.reasons {
            let reason = escape(reason);
            text += &format!(
                "<tr><td>{outcome}</td><td>{reason}</td><td class=\"n\">{count}</td></tr>\n"
            );
        }
        text += "</table>\n";
    }
    text
}

fn faults(run: &ReportData) -> Option<String> {
    let row = |fault| format!("<li>{}</li>\n", escape(&timeline::describe(fault)));
    let rows: String = run.faults.iter().take(ROWS_MAX).map(row).collect();
    details(&format!("{} faults", run.faults.len()), &rows, run.faults.len())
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
    details(&format!("{} events", events.len()), &rows, events.len())
}

fn details(title: &str, rows: &str, count: usize) -> Option<String> {
    let more = count.saturating_sub(ROWS_MAX);
    let more = if more > 0 { format!("<p>And {more} more.</p>\n") } else { String::new() };
    (count > 0).then(|| {
        format!(
            "<details><summary>{title}</summary>\n<div class=\"scroll\"><ul>\n{rows}</ul>\n{more}</div></details>\n"
        )
    })
}
