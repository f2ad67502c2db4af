//! Draws faults, nodes and operations of a run on a shared time axis.
//!
//! Every fault, leader change and process event gets a tooltip. Only marks too close to distinguish
//! are merged.

use super::bins::{Bins, LATENCY_BINS, OUTCOMES, edge, quantile};
use super::collect::{Fault, ReportData};
use super::nodes;
use super::plot::{LEFT, RIGHT, Scale, Svg, Unit, WIDTH, frame, legend, path};
use crate::check::history::FaultOutcome;

/// Above this many marks in a row, adjacent marks are merged.
pub(super) const MARKS_MAX: usize = 1500;
const ROW_HEIGHT: f64 = 18.0;
const HEATMAP_HEIGHT: f64 = 210.0;
const RATE_HEIGHT: f64 = 110.0;
const QUANTILE_HEIGHT: f64 = 130.0;
const GAP: f64 = 40.0;
const TOP: f64 = 30.0;

/// Draws the timeline. `marks` holds the time and description of each finding's operations.
pub(super) fn draw(run: &ReportData, marks: &[(f64, String)]) -> String {
    let families = run.families();
    let rows = families.len() + run.nodes.len() + usize::from(!marks.is_empty());
    let rows = rows as f64 * ROW_HEIGHT;
    let height = TOP + rows + HEATMAP_HEIGHT + RATE_HEIGHT + QUANTILE_HEIGHT + 4.0 * GAP;
    let mut svg = Svg::new(WIDTH, height);
    let x_axis = Scale::linear(0.0, run.end.max(1e-3), [LEFT, WIDTH - RIGHT]);
    svg.text([LEFT, 16.0], "start", "title", "The run");
    legend(&mut svg, 16.0, OUTCOMES.iter().map(|outcome| ((*outcome).to_owned(), *outcome)));
    let panels = [TOP + rows + 22.0, height - 26.0];
    shade_faults(&mut svg, run, &families, &x_axis, panels);
    let mut y = TOP;
    for (colour, family) in families.iter().enumerate() {
        let faults: Vec<&Fault> =
            run.faults.iter().filter(|fault| fault.family == *family).collect();
        fault_row(&mut svg, (&x_axis, run.end), y, (family, colour), &faults);
        y += ROW_HEIGHT;
    }
    y = nodes::draw(&mut svg, run, &x_axis, y, ROW_HEIGHT);
    if !marks.is_empty() {
        svg.text([LEFT - 8.0, y + 13.0], "end", "", "findings");
        for (at, tooltip) in marks {
            svg.dot([x_axis.at(*at), y + ROW_HEIGHT / 2.0], 4.0, "fill unknown", tooltip);
        }
        y += ROW_HEIGHT;
    }
    y += GAP;
    heatmap(&mut svg, &run.bins, &x_axis, y);
    y += HEATMAP_HEIGHT + GAP;
    rate(&mut svg, &run.bins, &x_axis, y);
    y += RATE_HEIGHT + GAP;
    quantiles(&mut svg, &run.bins, &x_axis, y);
    svg.finish("The run: faults, nodes, latencies and rates over time")
}

/// Draws each fault as a pale column behind the operation plots.
fn shade_faults(
    svg: &mut Svg,
    run: &ReportData,
    families: &[&str],
    x_axis: &Scale,
    [top, bottom]: [f64; 2],
) {
    let mut columns: Vec<Vec<[f64; 4]>> = vec![Vec::new(); families.len().min(8)];
    for fault in run.faults.iter().filter(|fault| fault.outcome != FaultOutcome::Skipped) {
        let colour = families.iter().position(|family| *family == fault.family).unwrap_or(0) % 8;
        let (from, to) = (x_axis.at(fault.from), x_axis.at(fault.until.unwrap_or(run.end)));
        if let Some(column) = columns.get_mut(colour) {
            column.push([from, top, (to - from).max(0.7), bottom - top]);
        }
    }
    for (colour, column) in columns.iter().enumerate() {
        svg.boxes(column, &format!("fill k{colour}"), 0.1);
    }
}

fn fault_row(
    svg: &mut Svg,
    (x_axis, end): (&Scale, f64),
    y: f64,
    (family, colour): (&str, usize),
    faults: &[&Fault],
) {
    let name: String = family.chars().take(22).collect();
    svg.text([LEFT - 8.0, y + 13.0], "end", "", &name);
    let mut drawn: Vec<(f64, f64, &str, String, usize)> = Vec::new();
    for fault in faults {
        let (from, to) = (x_axis.at(fault.from), x_axis.at(fault.until.unwrap_or(end)));
        let style = match fault.outcome {
            FaultOutcome::Installed => "bar",
            FaultOutcome::Skipped => "plain stroke dashed",
            FaultOutcome::Indeterminate => "half",
        };
        let tooltip = describe(fault);
        match drawn.last_mut() {
            Some(last) if faults.len() > MARKS_MAX && from - last.1 < 1.0 => {
                last.1 = last.1.max(to);
                last.4 += 1;
                last.3 = format!("{} faults of {family}, close together", last.4);
            }
            _ => drawn.push((from, to, style, tooltip, 1)),
        }
    }
    for (from, to, style, tooltip, _) in drawn {
        let class = if style.contains("dashed") {
            format!("{style} hollow")
        } else {
            format!("{style} k{}", colour % 8)
        };
        svg.rect([from, y + 3.0], [(to - from).max(1.5), ROW_HEIGHT - 6.0], &class, &tooltip);
    }
}

/// Returns a one-line description of a fault.
pub(super) fn describe(fault: &Fault) -> String {
    let outcome = match fault.outcome {
        FaultOutcome::Installed => "",
        FaultOutcome::Skipped => " (skipped)",
        FaultOutcome::Indeterminate => " (indeterminate)",
    };
    let until = fault.until.map_or_else(|| "the end".to_owned(), |until| format!("{until:.3} s"));
    format!("{}{outcome}, {:.3} s to {until}: {}", fault.family, fault.from, fault.text)
}

/// Draws a latency heat map. Failed and unknown operations are drawn on top.
fn heatmap(svg: &mut Svg, bins: &Bins, x_axis: &Scale, y: f64) {
    let total = bins.total();
    let is_used = |bin: &usize| total.invoked.iter().any(|counts| counts.get(*bin) > Some(&0));
    let lowest = (0..LATENCY_BINS).find(is_used).unwrap_or(0);
    let highest = (0..LATENCY_BINS).rev().find(is_used).unwrap_or(90) + 1;
    let y_axis = Scale::log(edge(lowest), edge(highest), [y + HEATMAP_HEIGHT, y]);
    frame(
        svg,
        x_axis,
        (&y_axis, Unit::Seconds),
        "latency, by when it began",
        [y, y + HEATMAP_HEIGHT],
    );
    let max = bins.spans().flat_map(|(_, span)| span.invoked.iter().flatten()).copied().max();
    let max = f64::from(max.unwrap_or(1).max(2)).ln();
    let width = x_axis.at(bins.width()) - x_axis.at(0.0);
    for (outcome, class) in OUTCOMES.iter().enumerate() {
        // Use few opacity levels, so that each needs only one SVG path.
        let mut levels: [Vec<[f64; 4]>; 6] = Default::default();
        for (at, span) in bins.spans() {
            let x = x_axis.at(at);
            let counts = span.invoked.get(outcome).into_iter().flatten().enumerate();
            for (bin, count) in counts.filter(|(_, count)| **count > 0) {
                let (low, high) = (y_axis.at(edge(bin)), y_axis.at(edge(bin + 1)));
                let share = f64::from(*count).ln() / max;
                let level = (1..6).filter(|step| share * 6.0 >= f64::from(*step)).count();
                if let Some(boxes) = levels.get_mut(level) {
                    boxes.push([x, high, width.max(1.0), (low - high).max(1.0)]);
                }
            }
        }
        let faintest = if outcome == 0 { 0.25 } else { 0.75 };
        let mut opacity = faintest;
        for boxes in &levels {
            svg.boxes(boxes, &format!("fill {class}"), opacity);
            opacity += (1.0 - faintest) / 5.0;
        }
    }
}

/// Draws how many operations ended in each second.
fn rate(svg: &mut Svg, bins: &Bins, x_axis: &Scale, y: f64) {
    let rate = |count: u32| f64::from(count) / bins.width();
    let max = bins.spans().flat_map(|(_, span)| span.ended).max().unwrap_or(0);
    let y_axis = Scale::linear(0.0, rate(max).max(1.0) * 1.05, [y + RATE_HEIGHT, y]);
    frame(
        svg,
        x_axis,
        (&y_axis, Unit::Count),
        "operations a second, by when they ended",
        [y, y + RATE_HEIGHT],
    );
    for (outcome, class) in OUTCOMES.iter().enumerate() {
        let points = bins.spans().flat_map(|(at, span)| {
            let count = span.ended.get(outcome).copied().unwrap_or(0);
            // A line at zero would only hide the others.
            let value = if count == 0 && outcome > 0 { f64::NAN } else { rate(count) };
            [(at, value), (at + bins.width(), value)]
        });
        let points: Vec<(f64, f64)> = points.collect();
        if points.iter().any(|(_, value)| *value > 0.0) {
            svg.path(&path(&points, x_axis, &y_axis), &format!("line stroke {class}"), class);
        }
    }
}

/// Draws latency quantiles of the successful operations.
fn quantiles(svg: &mut Svg, bins: &Bins, x_axis: &Scale, y: f64) {
    let shares = [("p50", 0.5), ("p99", 0.99), ("max", 1.0)];
    let lines: Vec<Vec<(f64, f64)>> = shares
        .iter()
        .map(|(_, share)| {
            let at = |(at, span): (f64, &super::bins::Span)| {
                let value = span.invoked.first().and_then(|counts| quantile(counts, *share));
                (at + bins.width() / 2.0, value.unwrap_or(f64::NAN))
            };
            bins.spans().map(at).collect()
        })
        .collect();
    let values = || lines.iter().flatten().map(|point| point.1).filter(|value| value.is_finite());
    let low = values().fold(f64::INFINITY, f64::min);
    let low = if low.is_finite() { low / 1.2 } else { 1e-3 };
    let y_axis =
        Scale::log(low, values().fold(low * 10.0, f64::max) * 1.2, [y + QUANTILE_HEIGHT, y]);
    frame(
        svg,
        x_axis,
        (&y_axis, Unit::Seconds),
        "latency of what went well",
        [y, y + QUANTILE_HEIGHT],
    );
    for ((name, _), (colour, points)) in shares.iter().zip(lines.iter().enumerate()) {
        svg.path(&path(points, x_axis, &y_axis), &format!("line stroke k{colour}"), name);
    }
    let names = shares.iter().enumerate().map(|(colour, (name, _))| (format!("k{colour}"), *name));
    legend(svg, y - 6.0, names);
}
