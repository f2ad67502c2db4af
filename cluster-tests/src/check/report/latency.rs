//! Draws the latency histogram of a run.
//!
//! The count axis is logarithmic, so that one outlier among millions is visible.

use super::bins::{Bins, LATENCY_BINS, OUTCOMES, PER_DECADE, edge};
use super::plot::{LEFT, RIGHT, Scale, Svg, Unit, WIDTH, legend};

const HEIGHT: f64 = 240.0;
const TOP: f64 = 36.0;
const BOTTOM: f64 = 32.0;
const BINS_PER_BAR: usize = PER_DECADE / 10;

pub(super) fn draw(bins: &Bins) -> String {
    let mut svg = Svg::new(WIDTH, HEIGHT);
    svg.text([LEFT, 16.0], "start", "title", "Operations by their latency");
    legend(&mut svg, 16.0, OUTCOMES.iter().map(|outcome| ((*outcome).to_owned(), *outcome)));
    let total = bins.total();
    let bars: Vec<Vec<u32>> = total
        .invoked
        .iter()
        .map(|counts| counts.chunks(BINS_PER_BAR).map(|bar| bar.iter().sum()).collect())
        .collect();
    let is_used = |bar: &usize| bars.iter().any(|counts| counts.get(*bar) > Some(&0));
    let lowest = (0..LATENCY_BINS / BINS_PER_BAR).find(is_used).unwrap_or(0);
    let highest = (0..LATENCY_BINS / BINS_PER_BAR).rev().find(is_used).unwrap_or(30) + 1;
    let x_axis = Scale::log(
        edge(lowest * BINS_PER_BAR),
        edge(highest * BINS_PER_BAR),
        [LEFT, WIDTH - RIGHT],
    );
    let max = bars.iter().flatten().copied().max().unwrap_or(1).max(1);
    let bottom = HEIGHT - BOTTOM;
    let y_axis = Scale::log(0.5, f64::from(max) * 1.3, [bottom, TOP]);
    for tick in y_axis.ticks(4.0, Unit::Count).into_iter().filter(|tick| *tick >= 1.0) {
        svg.line([LEFT, y_axis.at(tick)], [WIDTH - RIGHT, y_axis.at(tick)], "grid");
        svg.text([LEFT - 8.0, y_axis.at(tick) + 4.0], "end", "soft", &Unit::Count.text(tick));
    }
    for tick in x_axis.ticks(10.0, Unit::Seconds) {
        svg.text([x_axis.at(tick), bottom + 17.0], "middle", "soft", &Unit::Seconds.text(tick));
    }
    for (outcome, counts) in OUTCOMES.iter().zip(&bars) {
        for (bar, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            let (from, to) = (edge(bar * BINS_PER_BAR), edge((bar + 1) * BINS_PER_BAR));
            let (x, y) = (x_axis.at(from) + 0.5, y_axis.at(f64::from(*count)));
            let (low, high) = (Unit::Seconds.text(from), Unit::Seconds.text(to));
            let tooltip = format!("{count} {outcome}, {low} to {high}");
            svg.rect(
                [x, y],
                [x_axis.at(to) - x - 0.5, bottom - y],
                &format!("half {outcome}"),
                &tooltip,
            );
        }
    }
    svg.line([LEFT, bottom], [WIDTH - RIGHT, bottom], "axis");
    svg.finish("Operations by their latency")
}
