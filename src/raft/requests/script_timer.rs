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

/// After [`TIMER_DELAY`], scripts on the node's own thread may take this much more processor time.
pub(super) const INLINE_TIME_MAX: Duration = Duration::from_millis(2);
/// Also limits those scripts, because one long step can come before their timer starts.
pub(super) const INLINE_ELAPSED_MAX: Duration = Duration::from_millis(20);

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
    /// Times the current pass instead, if it runs on the node's own thread.
    inline: Option<LateTimer>,
    script: LateTimer,
    instructions: u64,
    is_killed: bool,
}

/// Measures processor time from [`TIMER_DELAY`] after its creation.
#[derive(Debug)]
struct LateTimer {
    created_at: Instant,
    timer: Option<WorkTimer>,
}

impl LateTimer {
    fn new() -> Self {
        Self { created_at: Instant::now(), timer: None }
    }

    fn exceeds(&mut self, limit: Duration) -> bool {
        if self.timer.is_none() && self.created_at.elapsed() > TIMER_DELAY {
            self.timer = Some(WorkTimer::start());
        }
        self.timer.is_some_and(|timer| timer.exceeds(limit))
    }
}

impl ScriptTimer {
    pub(super) fn begin(&self, time_max: Duration) {
        *self.0.lock() = Some(Run {
            time_max,
            spent: Duration::ZERO,
            pass: None,
            inline: None,
            script: LateTimer::new(),
            instructions: 0,
            is_killed: false,
        });
    }

    /// Times one pass over the scripts that were not stopped. They run on the calling thread.
    pub(super) fn time_pass<T>(&self, scripts: impl FnOnce() -> T) -> T {
        if let Some(run) = &mut *self.0.lock() {
            run.pass = Some(WorkTimer::start());
        }
        let result = scripts();
        if let Some(run) = &mut *self.0.lock()
            && let Some(pass) = run.pass.take()
        {
            run.spent = run.spent.saturating_add(pass.cpu_time());
        }
        result
    }

    /// Like [`Self::time_pass`], but interrupts the scripts after a few milliseconds.
    pub(super) fn time_inline<T>(&self, scripts: impl FnOnce() -> T) -> T {
        let set = |timer| self.0.lock().as_mut().map(|run| run.inline = timer);
        set(Some(LateTimer::new()));
        let result = scripts();
        set(None);
        result
    }

    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }

    /// Spares the other scripts of the entry, once one has been stopped.
    pub(super) fn forget_kill(&self) {
        self.0.lock().iter_mut().for_each(|run| run.is_killed = false);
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
        (run.script, run.instructions) = (LateTimer::new(), 0);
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
        let is_late = run.script.exceeds(limit);
        // A batch may have begun again since the kill, and its short scripts were not meant.
        if run.is_killed && run.script.timer.is_some() {
            let error = Error::text("ERR Script killed by user with SCRIPT KILL; it had no effect");
            return Some(Stopped { error, is_late: false });
        }
        let millis = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let is_over = run.instructions > millis.saturating_mul(INSTRUCTIONS_PER_MS);
        if let Some(timer) = &mut run.inline
            && (timer.exceeds(INLINE_TIME_MAX) || timer.created_at.elapsed() > INLINE_ELAPSED_MAX)
        {
            return Some(Stopped::interrupted());
        }
        if !is_over && !is_late {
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
