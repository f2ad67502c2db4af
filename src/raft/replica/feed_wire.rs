//! The messages between a *light node*, which has no copy of the state, and the replica that serves
//! it (its *gateway*).
//!
//! ```text
//! light node:  Hello         Start          Ping, Ask, Cancel …
//! gateway:           Ready          Begin   Status, Applied, Roster, Answer …
//! ```
//!
//! Invariant: variants are never reordered, because the wire format encodes their index.
//!
//! The feed is the stream that carries them. An [`Excerpt`] is the part of the state that belongs
//! to one session: its cached replies, waits, claims and bound values. The roster is the list of
//! open sessions.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::{GroupId, NodeId, Placement, SessionId, WaitId};
use quorate_base::ordered::OrdSet;
use quorate_base::time::{Timestamp, UnixOffset};
use quorate_data::command::entry::SessionRole;
use quorate_data::command::{Level, Reply};
use quorate_data::keyspace::{Event, Excerpt, ExcerptChange, Owner, Size, Taken, Usage, Users};
use quorate_net::transport::{Error, FrameReceiver};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::budget::Demand;
use super::history::History;
use super::record::Position;
use super::settings::AdoptedSettings;

/// Marks the streams of a light node: its feed (`Class::Follow`) and its writes (`Class::Forward`).
pub const LIGHT_GROUP: GroupId = GroupId(1);
/// Maximum number of unanswered questions on one feed.
pub const QUESTIONS_MAX: usize = 16_384;
/// A message is sent in frames of this size. A shorter frame ends it.
const PIECE_LEN: usize = 32 * 1024;

/// A message from a light node to its gateway.
#[derive(Debug, Serialize, Deserialize)]
pub enum Up {
    /// With `is_urgent`, a gateway accepts even if it has no leader or is about to leave.
    Hello {
        is_urgent: bool,
    },
    Start(Cursor),
    /// With `is_late`, the node lacks processor time, so its next ping may be late too.
    Ping {
        is_late: bool,
    },
    Ask {
        id: u64,
        question: Question,
    },
    Cancel {
        id: u64,
    },
}

/// The state that a light node already has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// The gateway must have applied this entry.
    pub index: u64,
    /// The session that the node last saw open. If it has ended, the gateway sends its final state,
    /// provided that it remembers it.
    pub session: Option<SessionId>,
    /// The newest session in the node's roster.
    pub roster: SessionId,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// For the query handler of the gateway's node.
    Query(Bytes),
    /// Confirms a read and updates the roster. The answer is an `Option<Timestamp>`.
    Confirm,
    /// An encoded `Call` for the leader. The answer is an `Option<Answer>`.
    Leader { call: Bytes, timeout: Duration },
}

/// A message from a gateway to a light node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Down {
    Ready,
    Begin(Box<Beginning>),
    Status(GatewayStatus, Timestamp),
    Applied(Box<EntryOutcome>),
    Roster(RosterUpdate),
    Config(Box<ClusterConfig>),
    Position(Position),
    Figures(Figures),
    /// The answer reflects no entry after `index`.
    Answer {
        id: u64,
        index: u64,
        body: Bytes,
    },
}

/// The first message of a feed: the light node's session, claims and bound values at `index`.
///
/// The node may have missed entries since its last feed. It completes its pending calls from this
/// message, as a replica does from a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Beginning {
    pub index: u64,
    pub history: History,
    pub config: ClusterConfig,
    /// The last excerpt of the cursor's session, if that has ended and is still remembered.
    pub ended: Option<Excerpt>,
    pub excerpt: Excerpt,
    /// The open sessions up to the cursor's newest. The node removes the others that it knows, and
    /// `roster` adds the newer ones.
    pub kept: OrdSet<SessionId>,
    pub roster: RosterUpdate,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayStatus {
    /// The leader, if it has a quorum.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Whether the gateway can pass writes to the leader.
    pub has_route: bool,
    /// Whether the light node should move to another gateway.
    pub is_closing: bool,
    /// Whether the gateway is in another region than the leader.
    pub is_far: bool,
    pub halted: Option<String>,
    pub offset: Option<UnixOffset>,
}

/// The effect of one entry on one node's session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EntryOutcome {
    pub(crate) index: u64,
    pub(crate) event: Option<Event>,
    /// The replies to this node's blocked commands that the entry has completed.
    pub(crate) served: Vec<(WaitId, Reply)>,
    /// The bound values that the entry has removed with their owner.
    pub(crate) taken: Vec<(Owner, Vec<Taken>)>,
    /// Updates of the session's claims and bound values.
    pub(crate) changes: Vec<ExcerptChange>,
    pub(crate) role: Option<SessionRole>,
    /// Whether the entry is the node's own and has published messages.
    pub(crate) has_messages: bool,
}

/// The sessions that have opened and ended, and the complete list of those with a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RosterUpdate {
    pub(crate) opened: Vec<(SessionId, NodeId, Placement)>,
    pub(crate) ended: Vec<EndedSession>,
    pub(crate) replicas: Vec<SessionId>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct EndedSession {
    pub session: SessionId,
    pub node: NodeId,
    /// Number of bound values that were removed with the session.
    pub bound: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterConfig {
    pub(crate) level: Level,
    pub(crate) settings: AdoptedSettings,
    pub(crate) notify: Option<(u16, u64)>,
    pub(crate) users: Arc<Users>,
}

/// The size of the state, for a light node's status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    pub usage: Usage,
    pub demand: Demand,
    pub sizes: Vec<Size>,
    pub kinds: Vec<(String, usize)>,
    pub waiting: usize,
    pub is_evictable: bool,
}

/// Encodes `message` and appends its frames.
pub(crate) fn append_frames(frames: &mut Vec<Bytes>, message: &impl Serialize) {
    let mut rest = codec::encode(message);
    while rest.len() >= PIECE_LEN {
        frames.push(rest.split_to(PIECE_LEN));
    }
    frames.push(rest);
}

/// Reassembles messages from their frames.
#[derive(Debug)]
pub struct MessageReader {
    receiver: FrameReceiver,
    pieces: BytesMut,
}

impl MessageReader {
    pub fn new(receiver: FrameReceiver) -> Self {
        Self { receiver, pieces: BytesMut::new() }
    }

    /// Returns the next message, and calls `on_frame` for each of its frames. Cancel safe.
    pub async fn next<T: DeserializeOwned>(&mut self, on_frame: impl Fn()) -> Result<T, Error> {
        let malformed = || Error::Malformed { what: "message of a feed" };
        loop {
            let frame = self.receiver.receive().await?;
            let frame = frame.ok_or_else(|| closed("the peer has ended the feed"))?;
            on_frame();
            if self.pieces.is_empty() && frame.len() < PIECE_LEN {
                return codec::decode(&frame).map_err(|_| malformed());
            }
            if self.pieces.len() > codec::LIMIT {
                return Err(malformed());
            }
            self.pieces.extend_from_slice(&frame);
            if frame.len() < PIECE_LEN {
                return codec::decode(&std::mem::take(&mut self.pieces)).map_err(|_| malformed());
            }
        }
    }
}

pub fn closed(reason: &str) -> Error {
    Error::Closed { reason: reason.to_owned() }
}
