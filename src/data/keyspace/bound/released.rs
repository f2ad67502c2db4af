//! Describes the state that was removed with its owner.
//!
//! Plain data that names the owner and the values, with everything needed to restore them.

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::command::score::Score;

/// The session or client whose end removes a piece of bound state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    /// The session. When it ends, the state of all its clients is removed too.
    pub session: SessionId,
    /// A client of the session's node, or 0 for the node itself.
    pub client: u64,
}

/// A piece of bound state that was, or would be, removed with its owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// The database of the key.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The bound value, with everything needed to restore it.
    pub what: TakenWhat,
    /// The state of the key after the removal.
    pub left: Left,
}

/// The kind and contents of a bound value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TakenWhat {
    /// A string key.
    Key {
        /// The string.
        value: Bytes,
        /// The key's deadline, if any.
        deadline: Option<Timestamp>,
    },
    /// A field of a hash.
    Field {
        /// The field.
        field: Bytes,
        /// The field's value.
        value: Bytes,
    },
    /// A member of a set.
    Member {
        /// The member.
        member: Bytes,
    },
    /// The owner's share of a counter.
    Share {
        /// The amount subtracted from the counter.
        amount: i64,
    },
    /// The owner's share of a counter in a hash field.
    FieldShare {
        /// The field.
        field: Bytes,
        /// The amount subtracted from the field.
        amount: i64,
    },
    /// A member of a sorted set.
    Scored {
        /// The member.
        member: Bytes,
        /// The member's score.
        score: Score,
    },
    /// A hash field with a deadline.
    TimedField {
        /// The field.
        field: Bytes,
        /// The field's value.
        value: Bytes,
        /// The field's deadline.
        deadline: Timestamp,
    },
}

/// The state of a key after a bound value was removed from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Left {
    /// The key was deleted.
    Nothing,
    /// The field or member was removed, but others remain.
    Others,
    /// The counter remains, minus the owner's share.
    Less,
    /// The key is unchanged: other owners hold the member, or nothing was removed yet.
    All,
}
