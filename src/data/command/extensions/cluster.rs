//! Commands that change the cluster itself: its shared settings, users and feature level.
//!
//! Their effect is in `keyspace/cluster.rs`. Invariant: none of them is logged below
//! [`Level::V0_3`], except the agreement that raises the level.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::eviction::UsedKey;
use super::session::SessionChange;
use super::settings::{Mistake, Setting, Settings};
use crate::command::arguments::Arguments;
use crate::command::table::{Rows, Spec};
use crate::command::users::{Caller, UsersChange};
use crate::command::{Command, Error, Level};

/// A command on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClusterCommand {
    /// Atomically changes shared settings on all nodes.
    ///
    /// ```text
    /// QUORATE.SET name value [name value ...]
    /// ```
    ///
    /// Reply: `OK`. Cost: one log entry. New heartbeat or election times also transfer leadership.
    Set(Vec<(Setting, u64)>),
    /// Raises the cluster to the given feature level now, or fails with the reason why it cannot.
    ///
    /// ```text
    /// QUORATE.UPGRADE
    /// ```
    ///
    /// Reply: the feature level.
    Upgrade(Level),
    /// Sets the keyspace notification flags on all nodes, from the next entry on.
    ///
    /// ```text
    /// CONFIG SET notify-keyspace-events letters
    /// ```
    ///
    /// Reply: `OK`. Cost: one log entry.
    Notify(u16),
    /// Changes the users of the Redis port.
    Users(Box<UsersChange>),
    /// Internal. Rejects the next `count` requests of the batch if their ACL user has changed.
    Guard {
        /// The user for whom the node authorized the requests.
        caller: Caller,
        /// The number of guarded requests.
        count: u64,
    },
    /// Internal. Tells all nodes which keys were read on one node, for LRU and LFU eviction.
    Used(Vec<UsedKey>),
    /// Internal. Opens a session or changes its role. Valid only in an entry of the leader.
    Session(Box<SessionChange>),
}

impl ClusterCommand {
    /// Returns the feature level that the command requires.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Set(_)
            | Self::Notify(_)
            | Self::Users(_)
            | Self::Guard { .. }
            | Self::Used(_) => Level::V0_3,
            Self::Session(change) if matches!(**change, SessionChange::SetStore(_)) => Level::V0_5,
            Self::Session(_) => Level::V0_4,
            Self::Upgrade(level) => Level::V0_3.max(*level),
        }
    }
}

/// The feature level, settings and capacity common to all members, as determined by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    /// The feature level from this entry on.
    pub level: Level,
    /// The last configuration that all members had.
    pub configured: Settings,
    /// The minimum capacity over all members.
    pub capacity: Capacity,
}

/// The size limits of one node, derived from its local settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The largest value that fits in the node's network frames, in bytes.
    pub value_max: u64,
    /// The largest state that fits in its memory, in bytes; `u64::MAX` if unknown.
    pub state_max: u64,
}

impl Capacity {
    pub fn intersect(self, other: Self) -> Self {
        Self {
            value_max: self.value_max.min(other.value_max),
            state_max: self.state_max.min(other.state_max),
        }
    }
}

const SERVER: Rows = Rows("server");
const FLAGS: &str = "write admin noscript";

pub(in crate::command) const SPECS: &[Spec] = &[
    SERVER.keyless("quorate.set", -3, FLAGS, "Changes shared settings.", set),
    SERVER.keyless("quorate.upgrade", 1, FLAGS, "Raises the feature level.", |_| {
        Ok(Command::Cluster(ClusterCommand::Upgrade(Level::NEWEST)))
    }),
];

fn set(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let error = |text: String| Error::Text(format!("ERR {text}").into());
    let mut changes: Vec<(Setting, u64)> = Vec::new();
    for (name, value) in arguments.pairs()? {
        let name = String::from_utf8_lossy(name.get(..64).unwrap_or(&name));
        let Some(setting) = Setting::find(&name) else {
            let all = Setting::all().map(Setting::name).collect::<Vec<_>>().join(", ");
            let name = name.escape_debug();
            return Err(error(format!("'{name}' is no shared setting; these are: {all}")));
        };
        if changes.iter().any(|(other, _)| *other == setting) {
            return Err(error(format!("{} is given twice", setting.key())));
        }
        let value = setting.parse(&String::from_utf8_lossy(&value));
        let value = value.and_then(|value| check_range(setting, value));
        changes.push((setting, value.map_err(|mistake| error(mistake.to_string()))?));
    }
    Ok(Command::Cluster(ClusterCommand::Set(changes)))
}

/// Rejects timeouts so extreme that the cluster might be unable to commit a correction.
fn check_range(setting: Setting, value: u64) -> Result<u64, Mistake> {
    let time = Duration::from_nanos(value);
    let allowed = if setting == Setting::ElectionTimeoutMax && time > Duration::from_secs(60) {
        "at most 60s"
    } else if setting == Setting::SessionTimeout && time < Duration::from_millis(200) {
        "at least 200ms"
    } else {
        return Ok(value);
    };
    Err(Mistake::Range { key: setting.key(), found: setting.show(value), allowed })
}
