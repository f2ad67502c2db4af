//! Keyspace notifications: records events under Redis' names while entries are applied.
//!
//! Defines the flags of `notify-keyspace-events` and the events. Publishes nothing. Invariants: the
//! records are not part of the state, so replicas with different flags stay equal; nothing is
//! recorded when no flag is set. Source:
//! <https://redis.io/docs/latest/develop/use/keyspace-notifications/>, Redis 7.2.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use quorate_base::ordered::OrdSet;
use serde::{Deserialize, Serialize};

use super::{KeyStats, Left, LoggedMessage, Taken, TakenWhat};
use crate::command::reply::Message;

/// The enabled events and channels, written as in Redis' `notify-keyspace-events`.
///
/// ```text
/// K  on __keyspace@<db>__:<key>, with the event's name       E  on __keyevent@<db>__:<event>, with the key
/// g  del, expire, rename_from …   $  strings   l  lists   s  sets   h  hashes   z  sorted sets   t  streams
/// x  expired   e  evicted   A  all of these, and d, of which there are no events
/// n  a key that was not there before   m  a read of a key that is not there   (neither is in A)
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Flags(u16);

/// All flag letters, in the order in which Redis prints them.
const LETTERS: &[u8] = b"g$lshzxetdKEmn";
/// The flags that `A` stands for: `g$lshzxetd`.
const ALL: u16 = (1 << 10) - 1;

/// A flag string contains an unknown letter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' has letters other than KEg$lshzxetdmnA")]
pub struct UnknownFlag(String);

const fn bit(letter: u8) -> u16 {
    let mut at = 0;
    while at < LETTERS.len() {
        if LETTERS[at] == letter {
            return 1 << at;
        }
        at += 1;
    }
    0
}

impl Flags {
    /// No events.
    pub const NONE: Self = Self(0);

    /// Returns `true` if events are published on `__keyspace@` channels.
    #[must_use]
    pub const fn by_key(self) -> bool {
        self.0 & const { bit(b'K') } != 0
    }

    /// Returns `true` if events are published on `__keyevent@` channels.
    #[must_use]
    pub const fn by_event(self) -> bool {
        self.0 & const { bit(b'E') } != 0
    }

    /// Returns `true` if at least one channel type and one event class are enabled.
    #[must_use]
    pub const fn is_any(self) -> bool {
        (self.by_key() || self.by_event()) && self.0 & const { ALL | bit(b'm') | bit(b'n') } != 0
    }

    /// Returns `true` if key misses are published.
    #[must_use]
    pub const fn has_misses(self) -> bool {
        self.is_any() && self.0 & What::Miss.bit() != 0
    }

    /// Returns the raw bits, e.g. to store them in an atomic.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Creates flags from the result of [`Flags::bits`].
    #[must_use]
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }
}

impl FromStr for Flags {
    type Err = UnknownFlag;

    fn from_str(text: &str) -> Result<Self, UnknownFlag> {
        let mut flags = 0;
        for letter in text.bytes() {
            flags |= match (letter, bit(letter)) {
                (b'A', _) => ALL,
                (_, 0) => return Err(UnknownFlag(text.to_owned())),
                (_, bit) => bit,
            };
        }
        Ok(Self(flags))
    }
}

impl TryFrom<String> for Flags {
    type Error = UnknownFlag;

    fn try_from(text: String) -> Result<Self, UnknownFlag> {
        text.parse()
    }
}

impl From<Flags> for String {
    fn from(flags: Flags) -> Self {
        flags.to_string()
    }
}

impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_all = self.0 & ALL == ALL;
        if is_all {
            f.write_str("A")?;
        }
        for letter in LETTERS {
            let is_implied = is_all && ALL & bit(*letter) != 0;
            if self.0 & bit(*letter) != 0 && !is_implied {
                write!(f, "{}", char::from(*letter))?;
            }
        }
        Ok(())
    }
}

/// An event on a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notification {
    /// The database of the key.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The kind of event.
    pub what: What,
}

macro_rules! events {
    ($($(#[$doc:meta])* $what:ident $letter:literal $name:literal,)*) => {
        /// The kinds of keyspace events, each documented with its Redis name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum What { $($(#[$doc])* #[doc = concat!(" `", $name, "`.")] $what,)* }

        impl What {
            /// Returns the event's name in Redis.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$what => $name,)* }
            }

            const fn bit(self) -> u16 {
                match self { $(Self::$what => const { bit($letter) },)* }
            }

            /// All events, for exhaustive tests.
            #[cfg(test)]
            pub(super) const ALL: &[Self] = &[$(Self::$what,)*];
        }
    };
}

events! {
    /// The key was deleted, by a command or because it became empty:
    Delete b'g' "del",
    /// The key's deadline was set:
    Expire b'g' "expire",
    /// The key's deadline was cleared:
    Persist b'g' "persist",
    /// The key was the source of a rename:
    RenameFrom b'g' "rename_from",
    /// The key was the destination of a rename:
    RenameTo b'g' "rename_to",
    /// The key was moved to another database:
    MoveFrom b'g' "move_from",
    /// The key was moved here from another database:
    MoveTo b'g' "move_to",
    /// The key was the destination of a copy:
    CopyTo b'g' "copy_to",
    /// The key was restored from a dump:
    Restore b'g' "restore",
    /// A string was set:
    Set b'$' "set",
    /// A part of a string was overwritten:
    SetRange b'$' "setrange",
    /// A string was appended to:
    Append b'$' "append",
    /// Bits of a string were changed:
    SetBit b'$' "setbit",
    /// A HyperLogLog was changed:
    AddDistinct b'$' "pfadd",
    /// A counter was incremented by an integer:
    IncrementBy b'$' "incrby",
    /// A counter was incremented by a float:
    IncrementByFloat b'$' "incrbyfloat",
    /// Elements were pushed on the left:
    PushLeft b'l' "lpush",
    /// Elements were pushed on the right:
    PushRight b'l' "rpush",
    /// Elements were popped from the left:
    PopLeft b'l' "lpop",
    /// Elements were popped from the right:
    PopRight b'l' "rpop",
    /// An element was inserted next to another:
    Insert b'l' "linsert",
    /// An element was replaced:
    SetElement b'l' "lset",
    /// Elements of a list were removed:
    RemoveElements b'l' "lrem",
    /// A list was trimmed:
    Trim b'l' "ltrim",
    /// The result of `SORT` was stored:
    StoreInOrder b'l' "sortstore",
    /// Members were added to a set:
    AddMembers b's' "sadd",
    /// Members of a set were removed:
    RemoveMembers b's' "srem",
    /// Members were popped from a set:
    PopMembers b's' "spop",
    /// An intersection was stored:
    StoreIntersection b's' "sinterstore",
    /// A union was stored:
    StoreUnion b's' "sunionstore",
    /// A difference was stored:
    StoreDifference b's' "sdiffstore",
    /// Fields of a hash were set:
    SetFields b'h' "hset",
    /// Fields of a hash were removed:
    DeleteFields b'h' "hdel",
    /// A field was incremented by an integer:
    IncrementField b'h' "hincrby",
    /// A field was incremented by a float:
    IncrementFieldByFloat b'h' "hincrbyfloat",
    /// Field deadlines were set:
    ExpireFields b'h' "hexpire",
    /// Field deadlines were cleared:
    PersistFields b'h' "hpersist",
    /// Fields expired:
    FieldsExpired b'h' "hexpired",
    /// Members of a sorted set were added or updated:
    AddScored b'z' "zadd",
    /// The score of a member was incremented:
    IncrementScore b'z' "zincr",
    /// Members of a sorted set were removed:
    RemoveScored b'z' "zrem",
    /// The members in a rank range were removed:
    RemoveRanks b'z' "zremrangebyrank",
    /// The members in a score range were removed:
    RemoveScores b'z' "zremrangebyscore",
    /// The members in a lexicographic range were removed:
    RemoveNames b'z' "zremrangebylex",
    /// The members with the lowest scores were popped:
    PopLowest b'z' "zpopmin",
    /// The members with the highest scores were popped:
    PopHighest b'z' "zpopmax",
    /// A range of a sorted set was stored:
    StoreRange b'z' "zrangestore",
    /// An intersection of sorted sets was stored:
    StoreSortedIntersection b'z' "zinterstore",
    /// A union of sorted sets was stored:
    StoreSortedUnion b'z' "zunionstore",
    /// A difference of sorted sets was stored:
    StoreSortedDifference b'z' "zdiffstore",
    /// The members in an area were stored:
    StoreArea b'z' "geosearchstore",
    /// The members within a radius were stored:
    StoreRadius b'z' "georadiusstore",
    /// An entry was added to a stream:
    AddEntry b't' "xadd",
    /// Entries of a stream were removed:
    DeleteEntries b't' "xdel",
    /// The oldest entries of a stream were removed:
    TrimEntries b't' "xtrim",
    /// The last ID of a stream was set:
    SetStreamId b't' "xsetid",
    /// A consumer group was created:
    CreateGroup b't' "xgroup-create",
    /// The last delivered ID of a consumer group was set:
    SetGroupId b't' "xgroup-setid",
    /// A consumer group was removed:
    DestroyGroup b't' "xgroup-destroy",
    /// A consumer was created:
    CreateConsumer b't' "xgroup-createconsumer",
    /// A consumer was removed:
    DeleteConsumer b't' "xgroup-delconsumer",
    /// The key expired:
    Expired b'x' "expired",
    /// The key was created:
    New b'n' "new",
    /// A read did not find the key:
    Miss b'm' "keymiss",
    /// The key was evicted:
    Evicted b'e' "evicted",
}

impl Notification {
    /// Returns `true` if `flags` enable this event.
    #[must_use]
    pub const fn is_in(&self, flags: Flags) -> bool {
        flags.0 & self.what.bit() != 0
    }
}

/// Recorded notifications and messages that the node has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Notifications {
    /// The events to record. Empty if no channel type is enabled.
    flags: Flags,
    pending: Vec<Notification>,
    published: Vec<LoggedMessage>,
    pub(super) stats: KeyStats,
}

impl Notifications {
    pub(super) const fn set_flags(&mut self, flags: Flags) {
        self.flags = if flags.is_any() { flags } else { Flags::NONE };
    }

    /// Returns `true` if `what` is recorded, so that callers can skip a costly lookup otherwise.
    pub(super) const fn is_enabled(&self, what: What) -> bool {
        self.flags.0 & what.bit() != 0
    }

    #[inline]
    pub(super) fn emit(&mut self, database: u8, key: &Bytes, what: What) {
        self.stats.expired += u64::from(what == What::Expired);
        if self.flags.0 != 0 && self.is_enabled(what) {
            self.pending.push(Notification { database, key: key.clone(), what });
        }
    }

    /// Records the events for removed bound state: each kind once per key, as after a single
    /// command, plus `del` for keys that became empty.
    pub(super) fn emit_released<'a>(&mut self, taken: impl IntoIterator<Item = &'a Taken>) {
        if self.flags.0 == 0 {
            return;
        }
        let mut seen = OrdSet::new();
        for Taken { database, key, what, left } in taken {
            let part = match what {
                TakenWhat::Key { .. } => What::Delete,
                TakenWhat::Field { .. } | TakenWhat::TimedField { .. } => What::DeleteFields,
                TakenWhat::Member { .. } => What::RemoveMembers,
                TakenWhat::Scored { .. } => What::RemoveScored,
                TakenWhat::Share { .. } => What::IncrementBy,
                TakenWhat::FieldShare { .. } => What::IncrementField,
            };
            let (part, whole) = match left {
                Left::All => (None, None),
                Left::Others | Left::Less => (Some(part), None),
                Left::Nothing => (Some(part), (part != What::Delete).then_some(What::Delete)),
            };
            for what in part.into_iter().chain(whole) {
                if seen.insert((*database, key, what)) {
                    self.emit(*database, key, what);
                }
            }
        }
    }

    /// Records a message, ordered after the events so far.
    pub(super) fn publish(&mut self, message: Message) {
        self.published.push(LoggedMessage { after: self.pending.len(), message });
    }

    pub(super) fn take_published(&mut self) -> Vec<LoggedMessage> {
        std::mem::take(&mut self.published)
    }

    pub(super) fn take(&mut self) -> Vec<Notification> {
        std::mem::take(&mut self.pending)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn flags_parse_and_print_as_in_redis() {
        for (text, printed) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$lshzxetd", "AK"),
            ("hK", "hK"),
            ("Kx", "xK"),
            ("AKEmn", "AKEmn"),
            ("KKK", "K"),
        ] {
            assert_eq!(text.parse::<Flags>().unwrap().to_string(), printed);
        }
        let refused = "KEq".parse::<Flags>().unwrap_err();
        assert_eq!(refused.to_string(), "'KEq' has letters other than KEg$lshzxetdmnA");
    }

    #[test]
    fn nothing_is_recorded_without_a_channel_and_an_event_class() {
        for text in ["", "K", "E", "KE", "A", "g$lshxnm", "Kg", "KEA", "En"] {
            let flags: Flags = text.parse().unwrap();
            let mut notifications = Notifications::default();
            notifications.set_flags(flags);
            for what in What::ALL {
                notifications.emit(0, &"k".into(), *what);
            }
            let events = notifications.take();
            assert_eq!(events.is_empty(), !flags.is_any(), "{text}");
            assert!(events.iter().all(|notification| notification.is_in(flags)));
            assert!(notifications.take().is_empty(), "they are given once");
        }
    }

    #[test]
    fn events_have_distinct_names_and_a_letter() {
        let names: BTreeSet<_> = What::ALL.iter().map(|what| what.name()).collect();
        assert_eq!(names.len(), What::ALL.len());
        assert!(What::ALL.iter().all(|what| what.bit().count_ones() == 1));
    }

    #[test]
    fn released_state_emits_one_event_per_key_and_kind() {
        let taken =
            |key: &str, what, left| Taken { database: 0, key: key.to_owned().into(), what, left };
        let field =
            |field: &'static str| TakenWhat::Field { field: field.into(), value: "v".into() };
        let member = TakenWhat::Member { member: "m".into() };
        let all = [
            taken("h", field("a"), Left::Others),
            taken("h", field("b"), Left::Nothing),
            taken("i", field("a"), Left::Others),
            taken("k", TakenWhat::Key { value: "v".into(), deadline: None }, Left::Nothing),
            taken("s", member.clone(), Left::All),
            taken("t", member, Left::Others),
            taken("n", TakenWhat::Share { amount: 2 }, Left::Less),
            taken("o", TakenWhat::Share { amount: 2 }, Left::Nothing),
            taken("g", TakenWhat::FieldShare { field: "f".into(), amount: 1 }, Left::Less),
        ];
        let mut notifications = Notifications::default();
        notifications.emit_released(&all);
        assert!(notifications.take().is_empty());
        notifications.set_flags("KA".parse().unwrap());
        notifications.emit_released(&all);
        let events = notifications.take().into_iter().map(|notification| {
            let Notification { key, what, .. } = notification;
            format!("{} {}", what.name(), String::from_utf8_lossy(&key))
        });
        let expected = [
            "hdel h",
            "del h",
            "hdel i",
            "del k",
            "srem t",
            "incrby n",
            "incrby o",
            "del o",
            "hincrby g",
        ];
        assert_eq!(events.collect::<Vec<_>>(), expected);
    }
}
