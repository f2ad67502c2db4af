//! Remembers how the other processes have answered the status page's queries, to find those that
//! are slow or silent. Gossip needs some seconds to notice a silence, and never notices slowness.
//!
//! Invariant: only the answers of a running process count, and only while somebody keeps asking.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{ColdSort, OrdMap, OrdSet};
use tokio::time::Instant;

use crate::node::overview::REPLY_TIMEOUT;

const ANSWERS_MAX: usize = 8;
/// A process is slow if this many of its answers are.
const SLOW_ANSWERS: usize = 3;
/// An answer is slow if it takes longer than this, and [`SLOW_FACTOR`] times the usual time.
const FAST: Duration = Duration::from_millis(50);
const SLOW_FACTOR: u32 = 4;
/// Longer than the page's pause between two refreshes.
const KEPT_FOR: Duration = Duration::from_secs(8);

#[derive(Debug)]
struct Answers {
    times: VecDeque<Duration>,
    /// Whether the last query has waited in vain.
    is_silent: bool,
    at: Instant,
}

#[derive(Debug, Default)]
pub(in crate::node) struct Pings(Mutex<OrdMap<NodeId, Answers>>);

fn median(mut times: Vec<Duration>) -> Option<Duration> {
    times.cold_sort();
    times.get(times.len().checked_sub(1)? / 2).copied()
}

impl Pings {
    /// Records a query that has taken `time`. One that fails at once says nothing about the process.
    pub(in crate::node) fn record(&self, node: NodeId, time: Duration, is_answered: bool) {
        let at = Instant::now();
        let mut all = self.0.lock();
        let new = || Answers { times: VecDeque::new(), is_silent: false, at };
        let answers = all.entry(node).or_insert_with(new);
        (answers.is_silent, answers.at) = (!is_answered && time >= REPLY_TIMEOUT, at);
        answers.times.extend(is_answered.then_some(time));
        if answers.times.len() > ANSWERS_MAX {
            answers.times.pop_front();
        }
    }

    pub(in crate::node) fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Returns the processes that are silent, and those that are slow.
    pub(super) fn outliers(&self) -> (OrdSet<NodeId>, OrdSet<NodeId>) {
        let mut all = self.0.lock();
        all.retain(|_, it| it.at.elapsed() < KEPT_FOR);
        let medians = all.values().filter_map(|it| median(it.times.iter().copied().collect()));
        let limit = FAST.max(median(medians.collect()).unwrap_or_default() * SLOW_FACTOR);
        let those = |test: &dyn Fn(&Answers) -> bool| {
            all.iter().filter(|(_, it)| test(it)).map(|(id, _)| *id).collect()
        };
        let is_slow =
            |it: &Answers| it.times.iter().filter(|it| **it > limit).count() >= SLOW_ANSWERS;
        (those(&|it| it.is_silent), those(&is_slow))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn missed_answers_make_a_process_silent_but_never_slow() {
        let [fast, slow, away] = [1, 2, 3].map(NodeId::from_random);
        let pings = Pings::default();
        for _ in 0..SLOW_ANSWERS {
            pings.record(fast, Duration::from_millis(1), true);
            pings.record(slow, Duration::from_millis(300), true);
            pings.record(away, REPLY_TIMEOUT, false);
        }
        assert_eq!(pings.outliers(), ([away].into(), [slow].into()));
        pings.record(away, Duration::from_millis(1), true);
        assert_eq!(pings.outliers(), ([].into(), [slow].into()));
        tokio::time::advance(KEPT_FOR).await;
        assert_eq!(pings.outliers(), ([].into(), [].into()));
    }
}
