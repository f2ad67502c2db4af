//! Sessions: one per running process, each with a cache of its latest replies.
//!
//! Provides exactly-once semantics: each batch of requests has a serial number and is applied once,
//! and a duplicate gets the original replies (Raft dissertation, section 6.3). Invariant: a session
//! caches only unacknowledged replies, for at most [`CACHED_MAX`] batches.
//!
//! The cache is what makes a repeated `INCR` count once. Its replies take memory, and are part of
//! every snapshot. Batches count only in the order of their serials, so a node must still send a
//! batch whose callers have given up.
//!
//! A session's id is the log index of the entry that opened it. A late copy of that entry gets
//! another index, and so cannot revive a session that has ended.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_base::ids::{NodeId, Placement, SessionId, WaitId};
use serde::{Deserialize, Serialize};

use super::{Effects, Event, Keyspace, Removed};
use crate::command::entry::{SessionChange, SessionRole};
use crate::command::{Level, Reply};

/// Maximum number of batches with cached replies per session. A node has fewer in flight.
pub(crate) const CACHED_MAX: usize = 1024;

/// The replicated state of one running process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    /// The node that opened the session.
    pub node: NodeId,
    /// The node's address and failure domains.
    pub placement: Placement,
    /// Random number chosen by the node, which identifies a duplicate `Open`.
    pub(crate) nonce: u64,
    pub role: SessionRole,
    last_serial: u64,
    replies: VecDeque<(u64, Arc<[Reply]>)>,
    /// The replies to this session's blocking commands, the oldest first.
    served: VecDeque<ServedWait>,
}

/// The reply to a blocking command. Kept until its node acknowledges a later serial: entries are
/// applied in order, so the node has then seen this reply too.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ServedWait {
    pub(crate) wait: WaitId,
    /// The last serial of the session when the wait was served.
    pub(crate) after: u64,
    pub(crate) reply: Reply,
}

/// How to handle a batch, based on its serial.
#[derive(Debug, PartialEq)]
pub(crate) enum SerialStatus {
    /// The next serial in sequence.
    Apply,
    /// A duplicate, with its cached replies.
    Repeat(Arc<[Reply]>),
    /// A duplicate whose replies are no longer cached.
    Stale,
    /// An earlier serial is still missing.
    Gap,
}

pub(crate) type Sessions = BTreeMap<SessionId, Session>;

impl Session {
    pub const fn new(node: NodeId, placement: Placement, nonce: u64) -> Self {
        Self {
            node,
            placement,
            nonce,
            role: SessionRole::Pinned,
            last_serial: 0,
            replies: VecDeque::new(),
            served: VecDeque::new(),
        }
    }

    /// Returns `true` if the session was opened with `nonce`.
    #[must_use]
    pub const fn is_opened_by(&self, nonce: u64) -> bool {
        self.nonce == nonce
    }

    /// Drops acknowledged replies and classifies `serial`.
    pub(crate) fn check_serial(
        &mut self,
        serial: u64,
        acknowledged: u64,
        removed: &mut Removed,
    ) -> SerialStatus {
        while let Some((_, replies)) =
            self.replies.pop_front_if(|(cached, _)| *cached <= acknowledged)
        {
            removed.add_replies(replies);
        }
        while self.served.front().is_some_and(|served| served.after < acknowledged) {
            self.served.pop_front();
        }
        let next = self.last_serial.saturating_add(1);
        if serial >= next {
            return if serial == next { SerialStatus::Apply } else { SerialStatus::Gap };
        }
        let repeated = self.replies.iter().find(|(cached, _)| *cached == serial);
        repeated
            .map_or(SerialStatus::Stale, |(_, replies)| SerialStatus::Repeat(Arc::clone(replies)))
    }

    pub(crate) fn cache_replies(&mut self, serial: u64, replies: Arc<[Reply]>) {
        self.last_serial = serial;
        self.replies.push_back((serial, replies));
        if self.replies.len() > CACHED_MAX {
            self.replies.pop_front();
        }
    }

    pub(crate) fn cache_served(&mut self, served: ServedWait) {
        self.served.push_back(served);
        if self.served.len() > CACHED_MAX {
            self.served.pop_front();
        }
    }

    pub(crate) fn cached_served(&self) -> impl Iterator<Item = &ServedWait> {
        self.served.iter()
    }

    /// Returns the reply to a served wait, if it is still cached.
    #[must_use]
    pub fn served(&self, wait: WaitId) -> Option<&Reply> {
        self.served.iter().find(|served| served.wait == wait).map(|served| &served.reply)
    }

    pub(crate) fn cached_replies(&self) -> impl Iterator<Item = &(u64, Arc<[Reply]>)> {
        self.replies.iter()
    }

    pub(crate) const fn set_last_serial(&mut self, last: u64) {
        self.last_serial = last;
    }

    pub(crate) fn restore_replies(&mut self, serial: u64, replies: Arc<[Reply]>) {
        self.replies.push_back((serial, replies));
    }

    /// Returns the replies to `serial`, if they are still cached.
    #[must_use]
    pub fn replies_to(&self, serial: u64) -> Option<&Arc<[Reply]>> {
        self.replies.iter().find(|(cached, _)| *cached == serial).map(|(_, replies)| replies)
    }

    /// Returns the last serial that was applied.
    #[must_use]
    pub const fn last_serial(&self) -> u64 {
        self.last_serial
    }
}

impl Keyspace {
    /// Returns the open session of `node`. Cost: O(sessions).
    pub(super) fn session_of(&self, node: NodeId) -> Option<(SessionId, &Session)> {
        self.sessions.iter().find(|(_, open)| open.node == node).map(|(id, open)| (*id, open))
    }

    pub(super) fn open_session(
        &mut self,
        index: u64,
        (nonce, node, placement): (u64, NodeId, &Placement),
        role: SessionRole,
        effects: &mut Effects,
    ) -> Event {
        let existing = self.session_of(node).map(|(id, open)| (id, open.nonce));
        // The same nonce marks a retried `Open`; another nonce replaces the old session.
        let retried = existing.filter(|(_, old_nonce)| *old_nonce == nonce).map(|(id, _)| id);
        let replaced = if retried.is_some() { None } else { existing.map(|(id, _)| id) };
        if let Some(earlier) = replaced {
            self.end_session(earlier, effects);
        }
        let session = retried.unwrap_or(SessionId(index));
        self.sessions
            .entry(session)
            .or_insert_with(|| Session { role, ..Session::new(node, placement.clone(), nonce) });
        Event::Opened { session, node, nonce, replaced }
    }

    pub(super) fn change_session(
        &mut self,
        index: u64,
        change: &SessionChange,
        effects: &mut Effects,
    ) -> Event {
        if self.level < Level::V0_4 {
            return Event::Nothing;
        }
        match change {
            SessionChange::Open { nonce, node, placement, role } => {
                self.open_session(index, (*nonce, *node, placement), *role, effects)
            }
            SessionChange::SetStore(attachment) => {
                self.set_attachment(attachment.clone());
                Event::Nothing
            }
            SessionChange::SetRole { session, from, to } => {
                if let Some(open) = self.sessions.get_mut(session).filter(|it| it.role == *from) {
                    open.role = *to;
                }
                Event::Nothing
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_is_applied_once_and_repeated_until_acknowledged() {
        let placement = Placement::new("a", "127.0.0.1:1".parse().unwrap());
        let mut session = Session::new(NodeId::from_random(1), placement, 1);
        assert_eq!(session.check_serial(1, 0, &mut Removed::default()), SerialStatus::Apply);
        session.cache_replies(1, vec![Reply::Integer(1)].into());
        assert_eq!(
            session.check_serial(1, 0, &mut Removed::default()),
            SerialStatus::Repeat(vec![Reply::Integer(1)].into())
        );
        assert_eq!(
            session.check_serial(3, 1, &mut Removed::default()),
            SerialStatus::Gap,
            "two is missing"
        );
        assert_eq!(session.check_serial(2, 1, &mut Removed::default()), SerialStatus::Apply);
        session.cache_replies(2, vec![Reply::Ok].into());
        assert_eq!(session.check_serial(1, 1, &mut Removed::default()), SerialStatus::Stale);
        assert_eq!(session.check_serial(3, 2, &mut Removed::default()), SerialStatus::Apply);
    }
}
