//! Faults that pause processes with SIGSTOP.
//!
//! Pauses range from less than an election timeout to several session timeouts. `heal` always
//! resumes every paused node.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::recovery::{await_recovery, names, node_state};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Signal, wait_for};
use crate::harness::rng::Rng;

const MODES: [(Mode, Target); 5] = [
    ("leader paused", Target::Leader),
    ("follower paused", Target::Follower),
    ("minority paused", Target::Minority),
    ("majority paused", Target::Majority),
    ("all paused", Target::All),
];
/// Timeout for a signal to change the process state.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause lengths below, around, between and above the election timeout (200 to 400 ms) and the
/// session timeout (2 s).
const PAUSE_RANGES_MS: [(u64, u64); 4] = [(20, 180), (200, 900), (1_000, 1_900), (2_500, 9_000)];

#[derive(Debug, Default)]
pub(super) struct Pause {
    stopped: Vec<usize>,
}

/// Returns a random pause length and the gap until the next pause.
fn random_timing(rng: &mut Rng) -> (Duration, Duration) {
    let (min, max) = rng.pick(&PAUSE_RANGES_MS).unwrap_or((20, 180));
    let length = rng.between(Duration::from_millis(min), Duration::from_millis(max));
    (length, rng.between(Duration::from_millis(10), Duration::from_millis(1_500)))
}

/// Returns `true` for a stopped process, `false` for a zombie, and an error for any other state.
fn is_stopped(state: Option<char>) -> Outcome<bool> {
    match state {
        Some('T') => Ok(true),
        Some('Z') => Ok(false),
        other => Err(Failure::new(format!("{other:?}"))),
    }
}

impl Pause {
    /// Pauses the nodes and returns the slots that did stop. Another fault, such as a full disk,
    /// may terminate a node meanwhile; that is checked after healing.
    async fn stop(&mut self, env: &mut FaultEnv, slots: &[usize]) -> Outcome<Vec<usize>> {
        for slot in slots {
            self.stopped.push(*slot);
            env.cluster.signal(*slot, Signal::Stop)?;
        }
        let mut paused = Vec::new();
        for slot in slots {
            let stopped = wait_for("the process to stop", SIGNAL_TIMEOUT, || {
                let stopped = is_stopped(node_state(env, *slot));
                async move { stopped }
            });
            if stopped.await.map_err(|failure| failure.during(format!("n{slot}")))? {
                paused.push(*slot);
            }
        }
        Ok(paused)
    }

    /// Resumes every paused node that is still alive.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        let mut result = Ok(());
        for slot in std::mem::take(&mut self.stopped) {
            // Another fault may have terminated the node meanwhile.
            if env.cluster.pid(slot).is_none() {
                continue;
            }
            result = env.cluster.signal(slot, Signal::Cont).and(result);
            let resumed = wait_for("the process to go on", SIGNAL_TIMEOUT, || {
                let state = node_state(env, slot);
                async move { if state == Some('T') { Err(Failure::new("stopped")) } else { Ok(()) } }
            });
            result =
                resumed.await.map_err(|failure| failure.during(format!("n{slot}"))).and(result);
        }
        result
    }
}

impl Injector for Pause {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.iter().map(|(mode, _)| *mode).collect()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = env.next_mode(Family::Pause, &MODES.map(|(mode, _)| mode));
        let target = MODES
            .iter()
            .find(|(other, _)| *other == mode)
            .map_or(Target::All, |(_, target)| *target);
        let mut slots = match target.choose(env).await {
            Ok(slots) => slots,
            Err(failure) => return Fault::skipped(Family::Pause, mode, failure.to_string()),
        };
        slots.extend(env.pick_bystanders().await);
        match self.stop(env, &slots).await {
            Ok(paused) if paused.is_empty() => {
                Fault::skipped(Family::Pause, mode, format!("{} ended before", names(&slots)))
            }
            Ok(paused) => Fault::installed(Family::Pause, mode, names(&paused)),
            Err(failure) => Fault::indeterminate(Family::Pause, mode, failure.to_string()),
        }
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        let until = Instant::now() + time;
        let slots = self.stopped.clone();
        loop {
            let (length, gap) = random_timing(&mut env.rng);
            sleep(length.min(until.saturating_duration_since(Instant::now()))).await;
            self.undo(env).await?;
            sleep(gap.min(until.saturating_duration_since(Instant::now()))).await;
            if Instant::now() >= until {
                return Ok(());
            }
            let live = super::recovery::running(env, &slots);
            self.stop(env, &live).await?;
        }
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::process::Process;
    use crate::jepsen::nemesis::recovery::process_state;

    #[tokio::test]
    async fn waiting_for_a_stop_ends_if_the_process_exits() {
        let folder = tempfile::tempdir().expect("a folder");
        let start = |name: &str, program: &str, arguments: &[&str]| {
            let mut command = std::process::Command::new(program);
            command.args(arguments);
            Process::start(name, command, folder.path()).expect("it starts")
        };
        let ended = start("ended", "true", &[]);
        let mut alive = start("lives", "sleep", &["60"]);
        alive.signal(Signal::Stop).expect("it is there");
        for (process, stopped) in [(&ended, false), (&alive, true)] {
            let seen = wait_for("it to stop or to end", SIGNAL_TIMEOUT, || async {
                is_stopped(process_state(process.pid()))
            });
            assert_eq!(seen.await.expect("either comes"), stopped, "{}", process.pid());
        }
    }

    #[test]
    fn pauses_are_below_and_above_each_timeout() {
        let mut rng = Rng::new(Some(3));
        let pauses: Vec<u128> = (0..200).map(|_| random_timing(&mut rng).0.as_millis()).collect();
        for (min, max) in [(20, 199), (200, 400), (401, 1_999), (2_001, 4_000), (4_001, 9_000)] {
            assert!(pauses.iter().any(|length| (min..=max).contains(length)), "{min}..{max}");
        }
    }
}
