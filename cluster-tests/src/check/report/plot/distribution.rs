//! Distribution plots: empirical CDF and histogram.

use super::line::{LEFT, RIGHT, WIDTH, grid, legend};
use super::scale::{Scale, Unit};
use super::svg::Svg;

/// A named set of measurements.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// The name in the legend.
    pub name: String,
    /// The measured values.
    pub values: Vec<f64>,
}

const HEIGHT: f64 = 320.0;
const TOP: f64 = 56.0;
const BOTTOM: f64 = 36.0;

fn highest(samples: &[Sample]) -> f64 {
    samples.iter().flat_map(|sample| &sample.values).copied().fold(0.0, f64::max)
}

fn draw_x_axis(svg: &mut Svg, x_axis: &Scale, unit: Unit) {
    let bottom = HEIGHT - BOTTOM;
    for tick in x_axis.ticks(10.0, unit) {
        let x = x_axis.at(tick);
        svg.line([x, TOP], [x, bottom], "grid");
        svg.text([x, bottom + 17.0], "middle", "soft", &unit.text(tick));
    }
    svg.line([LEFT, bottom], [WIDTH - RIGHT, bottom], "axis");
}

/// Draws the empirical cumulative distribution function of each sample.
#[must_use]
pub fn ecdf(title: &str, unit: Unit, samples: &[Sample]) -> String {
    let mut svg = Svg::new(WIDTH, HEIGHT);
    svg.text([LEFT, 16.0], "start", "title", title);
    let x_axis = Scale::linear(0.0, highest(samples) * 1.03, [LEFT, WIDTH - RIGHT]);
    let y_axis = Scale::linear(0.0, 100.0, [HEIGHT - BOTTOM, TOP]);
    grid(&mut svg, &y_axis, Unit::Percent, [LEFT, WIDTH - RIGHT], 4.0);
    draw_x_axis(&mut svg, &x_axis, unit);
    for (number, sample) in samples.iter().enumerate() {
        let mut values = sample.values.clone();
        values.sort_unstable_by(f64::total_cmp);
        let mut path = format!("M{:.1} {:.1}", x_axis.at(0.0), y_axis.at(0.0));
        let step = 100.0 / f64::from(u32::try_from(values.len().max(1)).unwrap_or(u32::MAX));
        let mut share = 0.0;
        for value in values {
            share += step;
            path.push_str(&format!("H{:.1}V{:.1}", x_axis.at(value), y_axis.at(share)));
        }
        path.push_str(&format!("H{:.1}", WIDTH - RIGHT));
        svg.path(&path, &format!("line stroke k{}", number % 8), &sample.name);
    }
    legend(
        &mut svg,
        36.0,
        samples.iter().enumerate().map(|(i, sample)| (format!("k{}", i % 8), &*sample.name)),
    );
    svg.finish(title)
}

/// Draws a histogram with equal-width bins, with the samples side by side.
#[must_use]
pub fn histogram(title: &str, unit: Unit, samples: &[Sample]) -> String {
    const BINS: usize = 40;
    let mut svg = Svg::new(WIDTH, HEIGHT);
    svg.text([LEFT, 16.0], "start", "title", title);
    let high = highest(samples).max(f64::MIN_POSITIVE) * 1.000_001;
    let width = high / 40.0;
    let counts: Vec<[u32; BINS]> = samples
        .iter()
        .map(|sample| {
            let mut counts = [0; BINS];
            for value in &sample.values {
                // Find the first bin whose upper edge is at least the value.
                let mut edge = width;
                let bin = counts.iter_mut().find(|_| {
                    let is_in = *value <= edge;
                    edge += width;
                    is_in
                });
                if let Some(count) = bin {
                    *count += 1;
                }
            }
            counts
        })
        .collect();
    let max = counts.iter().flatten().copied().max().unwrap_or(1).max(1);
    let x_axis = Scale::linear(0.0, high, [LEFT, WIDTH - RIGHT]);
    let y_axis = Scale::linear(0.0, f64::from(max) * 1.05, [HEIGHT - BOTTOM, TOP]);
    grid(&mut svg, &y_axis, Unit::Count, [LEFT, WIDTH - RIGHT], 4.0);
    draw_x_axis(&mut svg, &x_axis, unit);
    let bars_per_bin = f64::from(u32::try_from(samples.len().max(1)).unwrap_or(1));
    let bar = ((x_axis.at(width) - LEFT - 2.0) / bars_per_bin).max(0.5);
    let mut shift = 1.0;
    for (number, (sample, counts)) in samples.iter().zip(&counts).enumerate() {
        let mut from = 0.0;
        for count in counts {
            let (x, y) = (x_axis.at(from) + shift, y_axis.at(f64::from(*count)));
            if *count > 0 {
                let tooltip = format!(
                    "{}: {count} from {} to {}",
                    sample.name,
                    unit.text(from),
                    unit.text(from + width)
                );
                let class = format!("bar k{}", number % 8);
                svg.rect([x, y], [bar, HEIGHT - BOTTOM - y], &class, &tooltip);
            }
            from += width;
        }
        shift += bar;
    }
    legend(
        &mut svg,
        36.0,
        samples.iter().enumerate().map(|(i, sample)| (format!("k{}", i % 8), &*sample.name)),
    );
    svg.finish(title)
}
