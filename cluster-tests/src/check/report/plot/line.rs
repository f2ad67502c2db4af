//! Time-series plots with shaded bands.

use super::scale::{Scale, Unit};
use super::svg::Svg;

/// One line of a plot.
#[derive(Debug, Clone, Default)]
pub struct Series {
    /// The name in the legend.
    pub name: String,
    /// Time and value of each point. A non-finite value leaves a gap.
    pub points: Vec<(f64, f64)>,
}

/// A shaded time interval.
#[derive(Debug, Clone, Default)]
pub struct Band {
    /// The start, in seconds.
    pub from: f64,
    /// The end, in seconds.
    pub to: f64,
    /// Index into the colour palette.
    pub colour: usize,
    /// The text shown on hover.
    pub tooltip: String,
}

/// A time-series plot.
#[derive(Debug, Clone)]
pub struct LinePlot {
    /// The heading above the plot.
    pub title: String,
    /// The unit of the values.
    pub unit: Unit,
    /// The end of the time axis, in seconds from 0.
    pub end: f64,
    /// Whether the value axis is logarithmic.
    pub is_log: bool,
    /// The lines to draw.
    pub series: Vec<Series>,
    /// The intervals to shade.
    pub bands: Vec<Band>,
}

/// The width of all plots, in pixels.
pub(crate) const WIDTH: f64 = 1100.0;
const HEIGHT: f64 = 230.0;
pub(crate) const LEFT: f64 = 150.0;
pub(crate) const RIGHT: f64 = 16.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 34.0;

impl LinePlot {
    /// Renders the plot as SVG.
    #[must_use]
    pub fn draw(&self) -> String {
        let mut svg = Svg::new(WIDTH, HEIGHT);
        let x_axis = Scale::linear(0.0, self.end, [LEFT, WIDTH - RIGHT]);
        let y_axis = self.y_axis();
        svg.text([LEFT, 16.0], "start", "title", &self.title);
        for band in &self.bands {
            let (from, to) = (x_axis.at(band.from), x_axis.at(band.to));
            let class = format!("band k{}", band.colour % 8);
            svg.rect(
                [from, TOP],
                [(to - from).max(1.0), HEIGHT - TOP - BOTTOM],
                &class,
                &band.tooltip,
            );
        }
        grid(&mut svg, &y_axis, self.unit, [LEFT, WIDTH - RIGHT], 4.0);
        time_axis(&mut svg, &x_axis, [TOP, HEIGHT - BOTTOM]);
        for (number, series) in self.series.iter().enumerate() {
            let class = format!("line stroke k{}", number % 8);
            svg.path(&path(&series.points, &x_axis, &y_axis), &class, &series.name);
        }
        let names = self.series.iter().map(|series| series.name.as_str());
        if self.series.len() > 1 {
            legend(
                &mut svg,
                16.0,
                names.enumerate().map(|(at, name)| (format!("k{}", at % 8), name)),
            );
        }
        svg.finish(&self.title)
    }

    fn y_axis(&self) -> Scale {
        let values = || {
            let points = self.series.iter().flat_map(|series| &series.points);
            points.map(|(_, value)| *value).filter(|value| value.is_finite())
        };
        let high = values().fold(0.0, f64::max);
        let pixels = [HEIGHT - BOTTOM, TOP];
        if self.is_log {
            let low = values().filter(|value| *value > 0.0).fold(f64::INFINITY, f64::min);
            let low = if low.is_finite() { 10f64.powf(low.log10().floor()) } else { 1e-3 };
            Scale::log(low, 10f64.powf(high.max(low * 10.0).log10().ceil()), pixels)
        } else {
            Scale::linear(0.0, if high > 0.0 { high * 1.08 } else { 1.0 }, pixels)
        }
    }
}

/// Draws labelled horizontal grid lines.
pub(super) fn grid(svg: &mut Svg, y_axis: &Scale, unit: Unit, [left, right]: [f64; 2], count: f64) {
    for tick in y_axis.ticks(count, unit) {
        let y = y_axis.at(tick);
        svg.line([left, y], [right, y], "grid");
        svg.text([left - 8.0, y + 4.0], "end", "soft", &unit.text(tick));
    }
}

/// Draws the time axis and vertical grid lines.
pub(super) fn time_axis(svg: &mut Svg, x_axis: &Scale, [top, bottom]: [f64; 2]) {
    for tick in x_axis.ticks(10.0, Unit::Seconds) {
        let x = x_axis.at(tick);
        svg.line([x, top], [x, bottom], "grid");
        svg.text([x, bottom + 16.0], "middle", "soft", &Unit::Seconds.text(tick));
    }
    svg.line([LEFT, bottom], [WIDTH - RIGHT, bottom], "axis");
}

/// Draws a right-aligned legend with its baseline at `y`.
pub(crate) fn legend<'a>(svg: &mut Svg, y: f64, names: impl Iterator<Item = (String, &'a str)>) {
    let names: Vec<_> = names.collect();
    let mut x = WIDTH - RIGHT;
    for (class, name) in names.iter().rev() {
        // A letter is about 6.6 pixels wide at this size.
        let letters = u32::try_from(name.chars().count()).unwrap_or(u32::MAX);
        x -= f64::from(letters) * 6.6 + 6.0;
        svg.text([x, y], "start", "soft", name);
        x -= 16.0;
        svg.rect([x, y - 9.0], [11.0, 11.0], &format!("fill {class}"), "");
        x -= 12.0;
    }
}

/// Draws the title, grid and time axis of one panel.
pub(crate) fn frame(
    svg: &mut Svg,
    x_axis: &Scale,
    (y_axis, unit): (&Scale, Unit),
    title: &str,
    [top, bottom]: [f64; 2],
) {
    svg.text([LEFT, top - 6.0], "start", "soft", title);
    grid(svg, y_axis, unit, [LEFT, WIDTH - RIGHT], 4.0);
    time_axis(svg, x_axis, [top, bottom]);
}

/// Returns SVG path data through `points`. A non-finite value leaves a gap.
pub(crate) fn path(points: &[(f64, f64)], x_axis: &Scale, y_axis: &Scale) -> String {
    let mut path = String::new();
    let mut after_gap = true;
    for (time, value) in points {
        if !value.is_finite() {
            after_gap = true;
            continue;
        }
        let letter = if after_gap { 'M' } else { 'L' };
        after_gap = false;
        path.push_str(&format!("{letter}{:.1} {:.1}", x_axis.at(*time), y_axis.at(*value)));
    }
    path
}
