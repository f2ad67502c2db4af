//! Clock faults: wall clocks that jump, oscillate or run at the wrong rate.
//!
//! Faults are injected with `libfaketime` and confirmed through INFO. Jumps and oscillation leave
//! timers alone. A rate change affects timers too, and restarts the node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::time::Clock as WallClock;
use tokio::time::{Instant, sleep};

use super::recovery::{await_recovery, names, start_staggered};
use super::target::Target;
use super::{Ability, Family, Fault, FaultEnv, Injector, Mode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;
use crate::harness::rng::Rng;

const FAST_CLOCK: Mode = "fast clock on a follower";
const SLOW_CLOCK: Mode = "slow clock on a follower";
const MODES: [Mode; 6] = [
    "leader's clock bumped",
    "follower's clock bumped",
    "leader's clock swings",
    "follower's clock swings",
    FAST_CLOCK,
    SLOW_CLOCK,
];
/// Timeout for a clock shift to show in INFO.
const SHIFT_TIMEOUT: Duration = Duration::from_secs(3);
/// Tolerance of a clock reading, in addition to the round-trip time.
const TOLERANCE_MS: i64 = 2;
const DAY_MS: i64 = 24 * 3_600_000;

#[derive(Debug, Clone, PartialEq)]
enum ClockFault {
    /// The clocks of these nodes are shifted.
    Bump(Vec<usize>),
    /// The node's clock offset alternates between zero and `by_ms`.
    Swing { slot: usize, by_ms: i64, period: Duration },
    /// The node's clocks run fast or slow.
    Rate(usize),
}

#[derive(Debug, Default)]
pub(super) struct Clock {
    active: Option<ClockFault>,
    /// Skips rate faults, which restart a node. Set when other faults are active too.
    pub(super) avoid_restarts: bool,
}

/// Returns a random jump in milliseconds: a power of 1.5 from ±11 ms to ±288 s, or a day.
fn random_jump(rng: &mut Rng) -> i64 {
    let power = 6 + i32::try_from(rng.below(27)).unwrap_or(0);
    let size = 1.5_f64.powi(power);
    #[expect(clippy::cast_possible_truncation, reason = "at most 1.5^31, which is 288 s")]
    let size = if power == 32 { DAY_MS } else { size as i64 };
    if rng.below(2) == 0 { size } else { -size }
}

/// Formats milliseconds as signed seconds for `libfaketime`.
#[must_use]
pub(super) fn format_offset(millis: i64) -> String {
    let sign = if millis < 0 { '-' } else { '+' };
    let size = millis.unsigned_abs();
    format!("{sign}{}.{:03}", size / 1_000, size % 1_000)
}

fn clock_file(env: &FaultEnv, slot: usize) -> PathBuf {
    env.cluster.folder().join(format!("n{slot}.clock"))
}

/// Sets the offset of a node's clock from the machine's.
fn shift(env: &FaultEnv, slot: usize, millis: i64) -> Outcome {
    set_wall_clock(&clock_file(env, slot), millis)
}

/// Sets the offset, in milliseconds, of the wall clock that `file` controls.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn set_wall_clock(file: &Path, millis: i64) -> Outcome {
    // Rename into place so that no process reads a partial file.
    let next = file.with_extension("next");
    std::fs::write(&next, format_offset(millis) + "\n")?;
    Ok(std::fs::rename(next, file)?)
}

/// Returns the environment variables that tie a node's wall clock to its clock file.
fn node_faketime_vars(env: &FaultEnv, slot: usize) -> Outcome<BTreeMap<String, String>> {
    let library = env.abilities.get(Ability::Faketime).map_err(Failure::new)?;
    Ok(faketime_vars(library, &clock_file(env, slot)))
}

/// Returns the environment variables that let `file` control a process's wall clock, but not its
/// monotonic clock. `library` is the path of `libfaketime`.
#[must_use]
pub fn faketime_vars(library: &str, file: &Path) -> BTreeMap<String, String> {
    let file = file.display().to_string();
    let pairs = [
        ("LD_PRELOAD", library.to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", file),
        ("FAKETIME_NO_CACHE", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ("FAKETIME_DISABLE_SHM", "1".into()),
    ];
    pairs.map(|(name, value)| (name.to_owned(), value)).into()
}

fn now() -> i64 {
    i64::try_from(WallClock::system().now().as_millis()).unwrap_or(i64::MAX)
}

/// Returns lower and upper bounds for the offset of a node's clock, in milliseconds.
async fn offset(env: &FaultEnv, slot: usize) -> Outcome<(i64, i64)> {
    let endpoints = env.cluster.open();
    let endpoint = endpoints.iter().find(|endpoint| endpoint.slot == slot);
    let mut client =
        endpoint.ok_or_else(|| Failure::new(format!("n{slot} has no endpoint")))?.open().await?;
    let sent_at = now();
    // Use INFO, because TIME returns cluster time when the local clock is far off.
    let reply = client.call(&[b"INFO", b"server"]).await?;
    let received_at = now();
    let text = reply.bytes().and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default();
    let micros = text.lines().find_map(|line| line.strip_prefix("server_time_usec:"));
    let Some(time) = micros.and_then(|micros| micros.parse::<i64>().ok()).map(|it| it / 1_000)
    else {
        return Err(Failure::new(format!("INFO answers {reply}")));
    };
    Ok((time - received_at - TOLERANCE_MS, time - sent_at + TOLERANCE_MS))
}

/// Waits until a node's clock is observed to be off by `millis`.
async fn await_offset(env: &FaultEnv, slot: usize, millis: i64) -> Outcome {
    wait_for("the clock to be seen", SHIFT_TIMEOUT, || async {
        let (min, max) = offset(env, slot).await?;
        // A slow reply gives bounds too wide to prove that the clock moved.
        let is_conclusive = millis == 0 || max - min < millis.abs();
        if is_conclusive && (min..=max).contains(&millis) {
            return Ok(());
        }
        Err(Failure::new(format!("n{slot} is between {min} and {max} ms off, not {millis}")))
    })
    .await
}

/// Checks that a node's clock runs at about `percent` of the real rate.
async fn verify_rate(env: &FaultEnv, slot: usize, percent: i64) -> Outcome {
    let (start, first) = (now(), offset(env, slot).await?.0);
    sleep(Duration::from_secs(2)).await;
    let (end, last) = (now(), offset(env, slot).await?.0);
    let measured = (last - first) * 100 / (end - start).max(1) + 100;
    if (measured - percent).abs() <= 12 {
        return Ok(());
    }
    Err(Failure::new(format!("n{slot} runs at {measured} % of this clock, not at {percent} %")))
}

/// Gracefully restarts a node with the given environment variables.
async fn restart_with(
    env: &mut FaultEnv,
    slot: usize,
    environment: BTreeMap<String, String>,
) -> Outcome {
    if env.cluster.pid(slot).is_some() {
        env.cluster.leave(&[slot]).await?;
    }
    env.cluster.options_mut(slot).environment = environment;
    start_staggered(env, &[slot]).await
}

impl Clock {
    async fn bump(env: &mut FaultEnv, slots: &[usize]) -> Outcome<String> {
        let mut shifts = Vec::new();
        for slot in slots {
            let by_ms = random_jump(&mut env.rng);
            shift(env, *slot, by_ms)?;
            shifts.push((*slot, by_ms));
        }
        for (slot, by_ms) in &shifts {
            await_offset(env, *slot, *by_ms).await?;
        }
        let parts: Vec<String> = shifts
            .iter()
            .map(|(slot, by_ms)| format!("n{slot} by {} s", format_offset(*by_ms)))
            .collect();
        Ok(parts.join(", "))
    }

    async fn swing(env: &FaultEnv, slot: usize, by_ms: i64, period: Duration) -> Outcome<String> {
        shift(env, slot, by_ms)?;
        await_offset(env, slot, by_ms).await?;
        Ok(format!("n{slot} by {} s every {} ms", format_offset(by_ms), period.as_millis()))
    }

    /// Restarts a follower with a different clock rate. Leaders are excluded because their timers
    /// drive expiry, and the checker could not tell which keys expire early.
    async fn rate(env: &mut FaultEnv, slot: usize, percent: i64) -> Outcome<String> {
        let mut environment = node_faketime_vars(env, slot)?;
        environment.remove("FAKETIME_TIMESTAMP_FILE");
        environment.remove("FAKETIME_DONT_FAKE_MONOTONIC");
        let rate = format!("+0 x{}.{:02}", percent / 100, percent % 100);
        environment.insert("FAKETIME".into(), rate);
        restart_with(env, slot, environment).await?;
        verify_rate(env, slot, percent).await?;
        await_recovery(env).await?;
        Ok(format!("n{slot} at {percent} %"))
    }

    /// Restores all clocks.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        match self.active.take() {
            None => Ok(()),
            Some(ClockFault::Rate(slot)) => {
                shift(env, slot, 0)?;
                let environment = node_faketime_vars(env, slot)?;
                restart_with(env, slot, environment).await?;
                await_offset(env, slot, 0).await
            }
            Some(ClockFault::Bump(slots)) => {
                slots.iter().try_for_each(|slot| shift(env, *slot, 0))?;
                for slot in slots.iter().filter(|slot| env.cluster.pid(**slot).is_some()) {
                    await_offset(env, *slot, 0).await?;
                }
                Ok(())
            }
            Some(ClockFault::Swing { slot, .. }) => {
                shift(env, slot, 0)?;
                if env.cluster.pid(slot).is_some() {
                    await_offset(env, slot, 0).await
                } else {
                    Ok(())
                }
            }
        }
    }

    async fn begin(
        &mut self,
        env: &mut FaultEnv,
        mode: Mode,
        slots: Vec<usize>,
    ) -> Outcome<String> {
        let Some(slot) = slots.first().copied() else { return Err(Failure::new("no node")) };
        if mode == FAST_CLOCK || mode == SLOW_CLOCK {
            self.active = Some(ClockFault::Rate(slot));
            return Self::rate(env, slot, if mode == FAST_CLOCK { 150 } else { 70 }).await;
        }
        if mode.ends_with("swings") {
            let by_ms = random_jump(&mut env.rng);
            let period = env.rng.between(Duration::from_millis(4), Duration::from_secs(1));
            self.active = Some(ClockFault::Swing { slot, by_ms, period });
            return Self::swing(env, slot, by_ms, period).await;
        }
        self.active = Some(ClockFault::Bump(slots.clone()));
        Self::bump(env, &slots).await
    }
}

impl Injector for Clock {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.to_vec()
    }

    async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        for slot in env.serving_slots() {
            shift(env, slot, 0)?;
            env.cluster.options_mut(slot).environment = node_faketime_vars(env, slot)?;
        }
        Ok(())
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let last = if self.avoid_restarts { MODES.len() - 2 } else { MODES.len() };
        let mut mode = env.next_mode(Family::Clock, MODES.get(..last).unwrap_or(&MODES));
        while self.avoid_restarts && (mode == FAST_CLOCK || mode == SLOW_CLOCK) {
            mode = env.next_mode(Family::Clock, MODES.get(..last).unwrap_or(&MODES));
        }
        let target = if mode.starts_with("leader") { Target::Leader } else { Target::Follower };
        let mut slots = match target.choose(env).await {
            Ok(slots) => slots,
            Err(failure) => return Fault::skipped(Family::Clock, mode, failure.to_string()),
        };
        // Half the time, also shift a second node's clock by a different amount.
        if mode.ends_with("bumped") && env.rng.below(2) == 0 {
            let other = env.pick_slots(1, &slots);
            slots.extend(super::recovery::running(env, &other));
            slots.extend(env.pick_bystanders().await);
        }
        match self.begin(env, mode, slots.clone()).await {
            Ok(detail) => Fault::installed(Family::Clock, mode, detail),
            Err(failure) => {
                Fault::indeterminate(Family::Clock, mode, format!("{}: {failure}", names(&slots)))
            }
        }
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        let until = Instant::now() + time;
        if let Some(ClockFault::Swing { slot, by_ms, period }) = self.active.clone() {
            let mut is_shifted = true;
            while Instant::now() + period < until {
                sleep(period).await;
                is_shifted = !is_shifted;
                shift(env, slot, if is_shifted { by_ms } else { 0 })?;
            }
        }
        sleep(until.saturating_duration_since(Instant::now())).await;
        Ok(())
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jumps_reach_from_milliseconds_to_a_day_both_ways() {
        let mut rng = Rng::new(Some(1));
        let jumps: Vec<i64> = (0..2_000).map(|_| random_jump(&mut rng)).collect();
        assert!(
            jumps
                .iter()
                .all(|by_ms| (11..=288_000).contains(&by_ms.abs()) || by_ms.abs() == DAY_MS)
        );
        for expected in [11, -11, 287_626, -287_626, DAY_MS, -DAY_MS] {
            assert!(jumps.contains(&expected), "{expected}");
        }
    }

    #[test]
    fn milliseconds_are_written_as_seconds() {
        assert_eq!(format_offset(0), "+0.000");
        assert_eq!(format_offset(-11), "-0.011");
        assert_eq!(format_offset(287_626), "+287.626");
        assert_eq!(format_offset(-DAY_MS), "-86400.000");
    }
}
