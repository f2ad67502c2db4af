//! The intervals and timeouts from which start, roles, leaving and recovery derive theirs.
//!
//! A wait in one module often has to outlast a wait in another, even on another node. As multiples
//! of the same constant, they keep that order when it changes. The timeouts of Raft and of sessions
//! are settings instead; see `consensus::Timing`.

use std::time::Duration;

/// How often a task checks a condition that no event signals, such as the silence of a node.
///
/// The longer intervals are multiples of this one, so that they share its wakeups; see `beat`.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Replaces [`POLL_INTERVAL`] while a node has just heard from its leader, so that no failure can
/// be due before the next check.
pub const REST_INTERVAL: Duration = POLL_INTERVAL.saturating_mul(2);
/// The pause before a failed dial or call is repeated.
pub const RETRY_INTERVAL: Duration = POLL_INTERVAL.saturating_mul(2);
/// How often a task checks a condition that rarely changes, and for which no caller is waiting.
pub const IDLE_INTERVAL: Duration = POLL_INTERVAL.saturating_mul(5);
/// How often a node updates its distances and problems, and looks up its seeds while it joins.
pub const REVIEW_INTERVAL: Duration = POLL_INTERVAL.saturating_mul(10);
/// How often a node checks for missing files and freed ports.
pub const UPKEEP_INTERVAL: Duration = POLL_INTERVAL.saturating_mul(20);

/// How often a task checks a condition for which a caller is waiting, such as a free file lock.
pub const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause between two steps while a role or a vote changes.
pub const STEP_INTERVAL: Duration = FAST_POLL_INTERVAL.saturating_mul(2);

/// How often a warning about a lasting problem is logged again.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How often unchanged files are written again, because cleaners remove old temporary files.
pub const TOUCH_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a process on the same machine may take to answer.
pub const LOCAL_CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a healthy node may take to answer on an open link. When voters are chosen, a node that
/// is silent for longer does not count towards a quorum.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a call may take that needs a handshake first, or the commit of an entry.
pub const CALL_TIMEOUT: Duration = RESPONSE_TIMEOUT.saturating_mul(2);
/// How long nodes that have just started need to find each other, and to be dialled by existing
/// members, which retry at least every 1.2 s. A node that began a cluster sooner could split the fleet.
pub const MEETING_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(2);
/// How long a seed or a leader must be silent before a node tries something else.
///
/// This is no proof of death, so whatever follows must be safe if the silent node returns.
pub const SILENCE_TIMEOUT: Duration = RESPONSE_TIMEOUT.saturating_mul(5);
/// How long a node that is about to lead may take to fetch the entries that it lacks.
pub const CATCH_UP_TIMEOUT: Duration = RESPONSE_TIMEOUT.saturating_mul(10);
/// How long a node may take to receive the state before another one is tried too. It ends no
/// transfer, since a large state may need longer.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

// A seed that is merely slow must not count as silent.
const _: () =
    assert!(SILENCE_TIMEOUT.as_millis() > MEETING_TIME.saturating_add(CALL_TIMEOUT).as_millis());
