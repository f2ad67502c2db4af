//! Samples each node's memory, log and disk usage, and checks that they stay bounded.
//!
//! A restart resets memory, so leaks are also checked within the longest-lived process. A node that
//! is down yields no sample.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::journal::Journal;
use crate::check::history::{Line, Nanos};
use crate::harness::endpoint::Endpoint;
use crate::harness::process::{Cluster, ProcessLog};
use crate::harness::sampler::{SampleTarget, sample};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Limit on the last quarter's median, as a percentage of the second quarter's.
const GROWTH_MAX: u64 = 130;
/// Additional growth that is tolerated as noise.
const SLACK_BYTES: u64 = 16 * 1024 * 1024;
/// Minimum lifetime for a process's memory to be checked. Before that, it is still warming up.
const MIN_LIFETIME: Duration = Duration::from_secs(30 * 60);
/// Like [`GROWTH_MAX`], but for the memory of a single process and without slack.
const LIFE_GROWTH_MAX: u64 = 110;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    at: Nanos,
    resident: u64,
    processor_ms: u64,
    log: Option<u64>,
    data: Option<u64>,
}

type Metric = fn(&Usage) -> Option<u64>;

/// The samples of each node, in time order.
pub(super) type Samples = BTreeMap<u8, Vec<Line>>;

/// Takes samples until `stop`.
pub(super) fn start(
    journal: &Arc<Journal>,
    cluster: &Cluster,
    slots: &[usize],
    stop: &Arc<AtomicBool>,
) -> JoinHandle<Samples> {
    let (journal, stop) = (Arc::clone(journal), Arc::clone(stop));
    let (events, endpoints) = (cluster.process_log(), cluster.endpoints());
    let folders: BTreeMap<usize, PathBuf> = slots
        .iter()
        .filter(|_| cluster.is_durable())
        .map(|slot| (*slot, cluster.data_folder(*slot)))
        .collect();
    tokio::spawn(async move {
        let mut samples = Samples::new();
        while !stop.load(Ordering::Relaxed) {
            for target in targets(&events, &endpoints, &folders) {
                // The process may have just exited.
                if let Ok(line) = sample(&target, journal.now()).await {
                    journal.recorder.record(line.clone());
                    samples.entry(target.node).or_default().push(line);
                }
            }
            let next = Instant::now() + SAMPLE_INTERVAL;
            while Instant::now() < next && !stop.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(100)).await;
            }
        }
        samples
    })
}

fn targets(
    events: &ProcessLog,
    endpoints: &watch::Receiver<Vec<Endpoint>>,
    folders: &BTreeMap<usize, PathBuf>,
) -> Vec<SampleTarget> {
    let endpoints = endpoints.borrow();
    let to_target = |(slot, pid): (usize, u32)| {
        let endpoint = endpoints.iter().find(|endpoint| endpoint.slot == slot)?;
        Some(SampleTarget {
            node: u8::try_from(slot).ok()?,
            pid,
            http: Some(endpoint.http),
            data: folders.get(&slot).cloned(),
        })
    };
    events.pids().into_iter().filter_map(to_target).collect()
}

/// Compares early and late usage per node. Returns the statistics and the excessive growths.
pub(super) fn check_growth(samples: &Samples) -> (Vec<String>, Vec<String>) {
    let (mut figures, mut leaks) = (Vec::new(), Vec::new());
    for (node, lines) in samples {
        let measures: [(&str, Metric); 3] = [
            ("memory", |usage| Some(usage.resident)),
            ("log", |usage| usage.log),
            ("disk", |usage| usage.data),
        ];
        for (resource, measure) in measures {
            let Some(quarters) = quarters(lines, measure) else { continue };
            let text = format!("n{node} {resource}: {quarters}");
            if quarters.late > quarters.early.saturating_mul(GROWTH_MAX) / 100 + SLACK_BYTES {
                leaks.push(format!("grows: {text}"));
            }
            figures.push(format!("figure: {text}"));
        }
        let (lives, longest) = longest_life(lines);
        let Some(quarters) = quarters(longest, |usage| Some(usage.resident)) else { continue };
        let uptime = time_span(longest);
        let text = format!("n{node} memory in a life of {} s: {quarters}", uptime.as_secs());
        if uptime < MIN_LIFETIME {
            figures.push(format!("figure: {text}; the longest of {lives}, too short to be judged"));
            continue;
        }
        if quarters.late > quarters.early.saturating_mul(LIFE_GROWTH_MAX) / 100 {
            leaks.push(format!("grows: {text}"));
        }
        figures.push(format!("figure: {text}"));
    }
    (figures, leaks)
}

/// The medians of the second and of the last quarter of some samples, in bytes.
struct Quarters {
    early: u64,
    late: u64,
}

impl fmt::Display for Quarters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes early, {} bytes late", self.early, self.late)
    }
}

fn quarters(lines: &[Line], measure: Metric) -> Option<Quarters> {
    let usage: Vec<Usage> = lines.iter().filter_map(to_usage).collect();
    let quarter = |number: usize| {
        let part = usage.get(usage.len() * (number - 1) / 4..usage.len() * number / 4);
        median(part.unwrap_or_default().iter().filter_map(measure).collect())
    };
    Some(Quarters { early: quarter(2)?, late: quarter(4)? })
}

/// Returns the number of processes in a node's samples, and the samples of the longest-lived. A
/// drop in CPU time marks a restart.
fn longest_life(lines: &[Line]) -> (usize, &[Line]) {
    let cpu_ms = |line: &Line| to_usage(line).map_or(0, |usage| usage.processor_ms);
    let lives = || lines.chunk_by(|prev, next| cpu_ms(prev) <= cpu_ms(next));
    (lives().count(), lives().max_by_key(|life| time_span(life)).unwrap_or_default())
}

/// Returns the time between the first and the last sample.
fn time_span(life: &[Line]) -> Duration {
    let at = |line: Option<&Line>| line.and_then(to_usage).map_or(0, |usage| usage.at);
    Duration::from_nanos(at(life.last()).saturating_sub(at(life.first())))
}

fn to_usage(line: &Line) -> Option<Usage> {
    if let Line::Sample { at, resident, processor_ms, log, data, .. } = line {
        let (at, resident, processor_ms) = (*at, *resident, *processor_ms);
        Some(Usage { at, resident, processor_ms, log: *log, data: *data })
    } else {
        None
    }
}

fn median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// Generates 100 samples, 30 s apart, from functions of the sample number.
    fn run(resident: impl Fn(u64) -> u64, processor_ms: impl Fn(u64) -> u64) -> Samples {
        let line = |number| Line::Sample {
            at: number * 30_000_000_000,
            node: 1,
            resident: resident(number),
            processor_ms: processor_ms(number),
            log: None,
            data: Some(1000),
        };
        Samples::from([(1, (0..100).map(line).collect())])
    }

    #[test]
    fn growth_is_reported_and_fluctuation_is_not() {
        let swings = check_growth(&run(|number| (100 + number % 7) * MIB, |number| number));
        assert_eq!(swings.1, Vec::<String>::new());
        assert_eq!(swings.0.len(), 3, "{swings:?}");
        let (_, leaks) = check_growth(&run(|number| (100 + 2 * number) * MIB, |number| number));
        assert_eq!(leaks.len(), 2, "over the run and within a life: {leaks:?}");
        assert!(check_growth(&Samples::new()).0.is_empty());
    }

    #[test]
    fn a_slow_leak_in_a_long_lived_process_is_reported() {
        let leaking = |number| 50 * MIB + number * MIB / 4;
        let (_, leaks) = check_growth(&run(leaking, |number| number));
        assert_eq!(leaks.len(), 1, "{leaks:?}");
        assert!(leaks.iter().all(|text| text.contains("a life of 2970 s")), "{leaks:?}");
    }

    #[test]
    fn short_lives_are_counted_and_not_judged() {
        // Memory ramps up again after each of five starts.
        let ramp = |number: u64| (50 + number % 20) * MIB;
        let (figures, leaks) = check_growth(&run(ramp, |number| number % 20));
        assert_eq!(leaks, Vec::<String>::new());
        let line = "n1 memory in a life of 570 s";
        let line = figures.iter().find(|text| text.contains(line)).map_or("", |text| text);
        assert!(line.ends_with("the longest of 5, too short to be judged"), "{figures:?}");
    }
}
