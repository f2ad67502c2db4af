//! Time limits of scripts.
//!
//! Times the scripts of one entry, and handles `SCRIPT KILL`. Invariants: only a script's own work
//! counts against its limit; an instruction budget ends it even if the clock is frozen.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::time::work::WorkTimer;
use quorate_data::command::Error;
use quorate_data::keyspace::Stopped;
use quorate_data::lua::Watch;
use tokio::time::Instant;

/// Instruction budget per millisecond of the limit. No real machine reaches this rate.
const INSTRUCTIONS_PER_MS: u64 = 1_000_000;

/// Most scripts finish within this time, and so avoid the system call that starts a timer.
const TIMER_DELAY: Duration = Duration::from_millis(1);

/// Enforces the time limit on the scripts of one entry.
#[derive(Debug, Default)]
pub(super) struct ScriptTimer(Mutex<Option<Run>>);

#[derive(Debug)]
struct Run {
    time_max: Duration,
    /// Time used by earlier passes over the entry.
    spent: Duration,
    /// Times the current pass.
    pass: Option<WorkTimer>,
    script_start: Instant,
    /// Times the current script once it has run for [`TIMER_DELAY`].
    script: Option<WorkTimer>,
    instructions: u64,
    is_killed: bool,
}

impl ScriptTimer {
    pub(super) fn begin(&self, time_max: Duration) {
        *self.0.lock() = Some(Run {
            time_max,
            spent: Duration::ZERO,
            pass: None,
            script_start: Instant::now(),
            script: None,
            instructions: 0,
            is_killed: false,
        });
    }

    /// Times one pass over the scripts that were not stopped. They run on the calling thread.
    pub(super) fn time_pass<T>(&self, scripts: impl FnOnce() -> T) -> T {
        if let Some(run) = &mut *self.0.lock() {
            (run.pass, run.is_killed) = (Some(WorkTimer::start()), false);
        }
        let result = scripts();
        if let Some(run) = &mut *self.0.lock()
            && let Some(pass) = run.pass.take()
        {
            run.spent = run.spent.saturating_add(pass.cpu_time());
        }
        result
    }

    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }

    /// Marks the running script as killed. Returns `true` if there is one.
    pub(super) fn kill(&self) -> bool {
        let mut run = self.0.lock();
        run.as_mut().map(|run| run.is_killed = true).is_some()
    }
}

impl Watch for ScriptTimer {
    fn admit(&self) -> Result<(), Error> {
        let mut run = self.0.lock();
        let Some(run) = run.as_mut() else { return Ok(()) };
        let limit = run.time_max;
        if run.pass.is_some_and(|pass| pass.exceeds(limit)) {
            let text = format!(
                "BUSY the scripts that were sent before this one took more than {limit:?} together (scripts.time_max); this one was not run"
            );
            return Err(Error::Text(text.into()));
        }
        (run.script_start, run.script, run.instructions) = (Instant::now(), None, 0);
        Ok(())
    }

    fn look(&self, instructions: u64) -> Option<Stopped> {
        let mut run = self.0.lock();
        let Some(run) = run.as_mut() else {
            // The request was cancelled. No client waits, and nothing else would stop the script.
            let error = Error::text("ERR the script was given up; it had no effect");
            return Some(Stopped { error, is_late: true });
        };
        run.instructions = run.instructions.saturating_add(instructions);
        let limit = run.time_max;
        if run.is_killed {
            let error = Error::text("ERR Script killed by user with SCRIPT KILL; it had no effect");
            return Some(Stopped { error, is_late: false });
        }
        let millis = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let is_over = run.instructions > millis.saturating_mul(INSTRUCTIONS_PER_MS);
        if run.script.is_none() && run.script_start.elapsed() > TIMER_DELAY {
            run.script = Some(WorkTimer::start());
        }
        if !is_over && !run.script.is_some_and(|script| script.exceeds(limit)) {
            return None;
        }
        let text = format!(
            "ERR the script ran longer than the {limit:?} that scripts may take (scripts.time_max); it had no effect"
        );
        Some(Stopped { error: Error::Text(text.into()), is_late: true })
    }

    fn is_late(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|run| {
            let pass = run.pass.map_or(Duration::ZERO, |pass| pass.cpu_time());
            run.spent.saturating_add(pass) > run.time_max
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_script_stops_at_once() {
        let timer = ScriptTimer::default();
        timer.begin(Duration::from_secs(60));
        assert_eq!(timer.look(1000), None);
        timer.end();
        assert!(timer.look(1000).is_some());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn a_process_pause_does_not_count_as_script_time() {
        let timer = ScriptTimer::default();
        timer.begin(Duration::from_secs(60));
        timer.admit().unwrap();
        for _ in 0..3 {
            tokio::time::advance(Duration::from_secs(100)).await;
            assert_eq!(timer.look(1), None);
            assert!(!timer.is_late());
        }
    }

    #[test]
    fn a_running_script_is_not_charged_for_earlier_scripts() {
        let timer = ScriptTimer::default();
        timer.begin(Duration::from_millis(5));
        timer.time_pass(|| {
            timer.admit().unwrap();
            // The instruction limit bounds this loop.
            while timer.look(1).is_none() {}
            let refused = timer.admit().unwrap_err().to_string();
            assert!(refused.starts_with("BUSY ") && refused.contains("5ms"), "{refused}");
        });
        timer.time_pass(|| {
            assert!(timer.is_late());
            timer.admit().unwrap();
            assert_eq!(timer.look(1), None);
        });
    }
}
