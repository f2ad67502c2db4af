//! Decides which scripts run *inline*, on the node's own thread. Most take less time than a change
//! of threads.
//!
//! That thread also sends the heartbeats, and a script cannot be interrupted at every step. So it
//! runs inline only after it has proved short on another thread, and only on little data. If it is
//! stopped there, as after a few milliseconds or before a long command, `order.rs` runs its whole
//! batch again on a new fork and another thread.

use std::time::Duration;

use quorate_base::ordered::OrdSet;
use quorate_data::command::script::ScriptName;
use quorate_data::command::{Command, Request, ScriptCommand};
use tokio::time::Instant;

use super::script_timer::{INLINE_ELAPSED_MAX, INLINE_TIME_MAX};

/// How long no script runs inline after one was too long. Each stop costs a round of agreement.
const PAUSE: Duration = Duration::from_secs(10);
const BATCH_BYTES_MAX: usize = 128 * 1024;
const SHORT_SCRIPTS_MAX: usize = 500;

#[derive(Debug, Default)]
pub(super) struct InlineScripts {
    short: OrdSet<ScriptName>,
    paused_at: Option<Instant>,
}

/// Returns the script of each command that needs Lua, or `None` for one that loads code, or that
/// calls a function. A stopped function would lose the local variables of all libraries.
fn scripts(requests: &[Request]) -> impl Iterator<Item = Option<ScriptName>> {
    requests.iter().flat_map(Request::as_slice).filter_map(|operation| {
        let Command::Script(command) = &operation.command else { return None };
        let name = if let ScriptCommand::Run(run) = command { Some(run.name) } else { None };
        command.needs_lua().then_some(name.filter(|name| *name != ScriptName::FUNCTION))
    })
}

/// Returns `true` unless a script was refused or skipped, as with `NOSCRIPT`.
pub(super) fn have_all_run(effects: &[Request]) -> bool {
    effects.iter().flat_map(Request::as_slice).all(|operation| {
        let Command::Script(command) = &operation.command else { return true };
        !command.needs_lua()
            && !matches!(command, ScriptCommand::Ran(ran) if ran.revision.is_none())
    })
}

impl InlineScripts {
    pub(super) fn allows(&self, requests: &[Request], bytes: usize) -> bool {
        bytes <= BATCH_BYTES_MAX
            && self.paused_at.is_none_or(|at| at.elapsed() >= PAUSE)
            && scripts(requests).all(|name| name.is_some_and(|name| self.short.contains(&name)))
    }

    /// Records a batch that has run to its end in the time `took`.
    pub(super) fn record_done(&mut self, requests: &[Request], took: Duration, is_inline: bool) {
        if is_inline && took > INLINE_ELAPSED_MAX {
            self.record_stopped(is_inline);
        } else if !is_inline && took <= INLINE_TIME_MAX {
            if self.short.len() >= SHORT_SCRIPTS_MAX {
                self.short.clear();
            }
            self.short.extend(scripts(requests).flatten());
        }
    }

    /// Records that a script was stopped. That discards all compiled code, so no script is short.
    pub(super) fn record_stopped(&mut self, is_inline: bool) {
        self.short.clear();
        if is_inline {
            self.paused_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_data::command::Operation;

    use super::*;

    fn batch(words: [&'static str; 3]) -> [Request; 1] {
        [Request::One(Operation::new(0, Command::parse(&words.map(Bytes::from)).unwrap()))]
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_script_that_has_proved_short_runs_inline() {
        let mut inline = InlineScripts::default();
        let (script, function) = (batch(["EVAL", "return 1", "0"]), batch(["FCALL", "f", "0"]));
        inline.record_done(&script, Duration::from_secs(1), false);
        assert!(!inline.allows(&script, 1));
        for requests in [&script, &function] {
            inline.record_done(requests, Duration::ZERO, false);
        }
        assert!(inline.allows(&script, 1));
        assert!(!inline.allows(&script, BATCH_BYTES_MAX + 1) && !inline.allows(&function, 1));

        inline.record_done(&script, Duration::from_secs(1), true);
        inline.record_done(&script, Duration::ZERO, false);
        assert!(!inline.allows(&script, 1));
        tokio::time::advance(PAUSE).await;
        assert!(inline.allows(&script, 1));
    }
}
