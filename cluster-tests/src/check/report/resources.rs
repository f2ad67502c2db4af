//! Plots resource usage over time: memory, CPU, log and disk.
//!
//! A resource without samples gets no plot, because an empty plot could pass for a flat one.

use super::collect::{ReportData, ResourceSample};
use super::plot::{Band, LinePlot, Series, Unit};
use crate::check::history::FaultOutcome;

/// Draws one plot for each resource that has samples.
pub(super) fn draw(run: &ReportData) -> Vec<String> {
    let plots = [
        plot(run, "Memory that is resident", Unit::Bytes, |usage| {
            usage.iter().map(|usage| (usage.at, usage.resident as f64)).collect()
        }),
        plot(run, "Processor, of one core", Unit::Percent, cpu_percent),
        plot(run, "Log", Unit::Bytes, |usage| {
            usage.iter().filter_map(|usage| Some((usage.at, usage.log? as f64))).collect()
        }),
        plot(run, "Folder on disk", Unit::Bytes, |usage| {
            usage.iter().filter_map(|usage| Some((usage.at, usage.data? as f64))).collect()
        }),
    ];
    plots.into_iter().flatten().collect()
}

fn plot(
    run: &ReportData,
    title: &str,
    unit: Unit,
    points: impl Fn(&[ResourceSample]) -> Vec<(f64, f64)>,
) -> Option<String> {
    let series: Vec<Series> = run
        .samples
        .iter()
        .map(|(node, usage)| Series { name: format!("n{node}"), points: downsample(points(usage)) })
        .collect();
    if series.iter().all(|series| series.points.is_empty()) {
        return None;
    }
    let families = run.families();
    let injected = run.faults.iter().filter(|fault| fault.outcome != FaultOutcome::Skipped);
    let bands = injected.take(super::timeline::MARKS_MAX).map(|fault| Band {
        from: fault.from,
        to: fault.until.unwrap_or(run.end),
        colour: families.iter().position(|family| *family == fault.family).unwrap_or(0),
        tooltip: super::timeline::describe(fault),
    });
    let bands = bands.collect();
    Some(LinePlot { title: title.into(), unit, end: run.end, is_log: false, series, bands }.draw())
}

/// Returns the CPU percentage between consecutive samples, or NaN across a restart.
fn cpu_percent(usage: &[ResourceSample]) -> Vec<(f64, f64)> {
    let pairs = usage.windows(2).filter_map(|pair| match pair {
        [prev, next] if next.at > prev.at => {
            let used = next.processor_ms.checked_sub(prev.processor_ms);
            let share = used.map(|used| used as f64 / 10.0 / (next.at - prev.at));
            Some((next.at, share.unwrap_or(f64::NAN)))
        }
        _ => None,
    });
    pairs.collect()
}

/// Reduces to at most 1,000 points, keeping the maximum of each group so that peaks survive.
fn downsample(points: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    let step = points.len().div_ceil(1000).max(1);
    let largest = |group: &[(f64, f64)]| group.iter().copied().max_by(|a, b| a.1.total_cmp(&b.1));
    points.chunks(step).filter_map(largest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_leave_a_gap_and_downsampling_keeps_peaks() {
        let usage = |at, processor_ms| ResourceSample {
            at,
            resident: 1,
            processor_ms,
            log: None,
            data: None,
        };
        let shares =
            cpu_percent(&[usage(0.0, 100), usage(1.0, 600), usage(2.0, 10), usage(4.0, 2010)]);
        assert_eq!(shares.first(), Some(&(1.0, 50.0)));
        assert!(shares.get(1).is_some_and(|share| share.1.is_nan()));
        assert_eq!(shares.get(2), Some(&(4.0, 100.0)));
        let mut points: Vec<(f64, f64)> = (0..10_000).map(|at| (f64::from(at), 1.0)).collect();
        if let Some(point) = points.get_mut(7777) {
            point.1 = 9.0;
        }
        let points = downsample(points);
        assert!(points.len() <= 1000 && points.iter().any(|point| point.1 > 8.0));
    }
}
