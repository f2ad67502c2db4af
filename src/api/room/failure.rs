//! Keeps a game room that panics again and again from being retried for ever.
//!
//! A failure takes the room back to its last save, and offers it to the hosts again. The save
//! records the recent failures. Invariant: one release of the game tries a failing room only a few
//! times, and the save stays for another release.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::crash_marker::CrashMarker;
use super::wire::shorten;
use crate::api::{Error, ErrorKind, Result};

/// How often a release tries a room that panics. The last try is without the inputs of its seats.
pub(super) const TRIES_MAX: usize = 3;
const FAILURES_MAX: usize = 12;
/// A room that has run this long has got over its failures.
pub(super) const PROBATION: Duration = Duration::from_secs(10);
/// Two restores within this time may have the same cause.
const RELAPSE_WITHIN: Duration = Duration::from_secs(60 * 60);
/// Ends the reason of a seat that has not caused the failure. Its client then waits for a fix.
pub(super) const OF_WHOLE_ROOM: &str = "; the whole room has failed";

/// What has lately gone wrong with a room.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    failures: Vec<Failure>,
    /// When the room was last restored, unless it has been left without a host in good order since.
    pub(super) restored_at: Option<Duration>,
    /// Whether that restore followed another.
    is_repeated: bool,
    /// Is set while the room catches up.
    #[serde(rename = "trial")]
    pub(super) crash_marker: Option<CrashMarker>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Failure {
    release: u64,
    at: Duration,
    /// Whether the process has ended.
    is_fatal: bool,
    reason: String,
}

impl History {
    pub(super) fn record(&mut self, release: u64, at: Duration, is_fatal: bool, reason: &str) {
        if self.failures.len() == FAILURES_MAX {
            self.failures.remove(0);
        }
        self.failures.push(Failure { release, at, is_fatal, reason: shorten(reason) });
        self.restored_at = None;
        self.crash_marker = None;
    }

    /// Records that five hosts in a row have died before they could save the room. They may have
    /// died for another reason, so a release gets a second chance.
    pub(super) fn record_given_up(&mut self, release: u64, at: Duration, room: &str) {
        let reason = "each process that took it has died";
        tracing::error!(room, reason, "a room has failed; its last save remains");
        self.record(release, at, self.count(release) > 0, reason);
    }

    pub(super) const fn note_restore(&mut self, is_repeated: bool, now: Duration) {
        self.restored_at = Some(now);
        self.is_repeated = is_repeated;
    }

    pub(super) fn has_relapsed(&self, now: Duration) -> bool {
        self.restored_at.is_some_and(|at| now < at + RELAPSE_WITHIN)
    }

    /// Returns `true` if two hosts of the room have lately died.
    pub(super) fn is_watched(&self, now: Duration) -> bool {
        self.is_repeated && self.has_relapsed(now)
    }

    /// Forgets what is over, in a room that has run for [`PROBATION`].
    pub(super) fn forget(&mut self, now: Duration) {
        self.failures.clear();
        if !self.has_relapsed(now) {
            self.restored_at = None;
            self.is_repeated = false;
        }
    }

    /// Returns `true` if the room's last release has given up on it.
    pub(super) fn is_stopped(&self) -> bool {
        let is_final = |last: &Failure| last.is_fatal || self.count(last.release) >= TRIES_MAX;
        self.restored_at.is_none() && self.failures.last().is_some_and(is_final)
    }

    /// Returns how often the room has failed on `release`.
    pub(super) fn count(&self, release: u64) -> usize {
        self.failures.iter().filter(|failure| failure.release == release).count()
    }

    pub(super) fn last_reason(&self) -> Option<&str> {
        self.failures.last().map(|failure| failure.reason.as_str())
    }

    /// Fails if a host of `release` that has run since `started` is not to try the room again.
    ///
    /// A restart may have changed the settings, so it allows new tries. It does not after a fatal
    /// failure, because that itself causes a restart.
    pub(super) fn check(&self, release: u64, started: Duration) -> Result<()> {
        let own = || self.failures.iter().filter(|failure| failure.release == release);
        let fatal = own().find(|failure| failure.is_fatal);
        match fatal.or_else(|| own().filter(|failure| failure.at >= started).nth(TRIES_MAX - 1)) {
            Some(failure) => Err(failed(&failure.reason)),
            None => Ok(()),
        }
    }
}

/// Returns the error of a room that has failed for `reason`.
pub(super) fn failed(reason: &str) -> Error {
    Error::new(ErrorKind::Refused, format!("FAILED {reason}"))
}
