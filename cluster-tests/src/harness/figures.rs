//! Runs test rounds and prints their results for people and CI.
//!
//! A failed round is excluded from the statistics, but counts for the exit code.
#![expect(clippy::print_stdout, reason = "the lines are what the tools are for")]

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use crate::harness::failure::Outcome;

/// The results of repeated rounds.
#[derive(Debug)]
pub struct Rounds<T> {
    /// The results of the rounds that passed.
    pub passed: Vec<T>,
    /// The number of failed rounds.
    pub failed: usize,
}

/// Runs rounds `1..=count` one after the other, and prints a line for each.
pub async fn rounds<T: fmt::Display>(
    name: &str,
    count: usize,
    mut round: impl AsyncFnMut(usize) -> Outcome<T>,
) -> Rounds<T> {
    let mut rounds = Rounds { passed: Vec::new(), failed: 0 };
    for number in 1..=count {
        match round(number).await {
            Ok(result) => {
                println!("{name}, round {number}: {result}");
                rounds.passed.push(result);
            }
            Err(failure) => {
                rounds.failed += 1;
                println!("{name}, round {number}: FAILED: {failure}");
            }
        }
    }
    rounds
}

impl<T> Rounds<T> {
    /// Prints the median and maximum of one duration over the passed rounds.
    pub fn figure(&self, name: &str, time: impl Fn(&T) -> Option<Duration>) {
        let times: Vec<Duration> = self.passed.iter().filter_map(time).collect();
        spread(name, times);
    }
}

/// Prints the median and the worst of `times`, unless there are none.
pub fn spread(name: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    if let (Some(median), Some(worst)) = (quantile(&times, 0.5), times.last()) {
        let (median, worst) = (text(median), text(*worst));
        println!("figure: {name}: median {median}, worst {worst}, of {}", times.len());
    }
}

/// Prints a measurement, prefixed with `figure:`.
pub fn figure(line: impl fmt::Display) {
    println!("figure: {line}");
}

/// Prints a skipped check and the reason.
pub fn skipped(line: impl fmt::Display) {
    println!("left out: {line}");
}

/// Prints a line without a prefix.
pub fn note(line: impl fmt::Display) {
    println!("{line}");
}

/// Prints the failure of a single step, if any, and returns the number of failures.
pub fn failed(name: &str, outcome: Outcome) -> usize {
    match outcome {
        Ok(()) => 0,
        Err(failure) => {
            println!("{name}: FAILED: {failure}");
            1
        }
    }
}

/// Returns the exit code for a number of failures.
pub fn exit_code(failures: usize) -> ExitCode {
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the `share` quantile of the sorted `times`, or `None` if there are none.
#[must_use]
pub fn quantile(times: &[Duration], share: f64) -> Option<Duration> {
    // The length is far below 2^53, so its conversion is exact.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "a place in a list of some thousands"
    )]
    let index = (times.len() as f64 * share) as usize;
    times.get(index.min(times.len().checked_sub(1)?)).copied()
}

/// Formats a duration in milliseconds, with one decimal below 100 ms.
#[must_use]
pub fn text(time: Duration) -> String {
    let tenths = time.as_micros() / 100;
    if tenths < 1000 {
        format!("{}.{} ms", tenths / 10, tenths % 10)
    } else {
        format!("{} ms", tenths / 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_taken_from_the_upper_neighbour() {
        let times: Vec<Duration> = (1..=100).map(Duration::from_millis).collect();
        assert_eq!(quantile(&times, 0.5), Some(Duration::from_millis(51)));
        assert_eq!(quantile(&times, 0.99), Some(Duration::from_millis(100)));
        assert_eq!(quantile(&times, 1.0), Some(Duration::from_millis(100)));
        assert_eq!(quantile(&times[..1], 0.5), Some(Duration::from_millis(1)));
        assert_eq!(quantile(&[], 0.5), None);
    }

    #[test]
    fn short_times_have_one_decimal() {
        assert_eq!(text(Duration::from_micros(1_290)), "1.2 ms");
        assert_eq!(text(Duration::from_micros(250_900)), "250 ms");
    }

    #[tokio::test]
    async fn a_failed_round_is_counted_and_the_next_one_runs() {
        let rounds = rounds("a", 3, async |number| {
            if number == 2 { Err(crate::harness::failure::Failure::new("no")) } else { Ok(number) }
        })
        .await;
        assert_eq!((rounds.passed, rounds.failed), (vec![1, 3], 1));
        assert_eq!(exit_code(1), ExitCode::FAILURE);
    }
}
