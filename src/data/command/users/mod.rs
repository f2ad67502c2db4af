//! Users of the Redis port and their rights, as data: Redis' access control lists.
//!
//! `rules.rs` parses rules, `user.rs` applies and formats them, and `check.rs` authorizes requests.
//! `keyspace/users.rs` stores the users. Invariant: these types hold only hashes, never passwords.
//!
//! # Rules
//!
//! The rules are those of Redis 7.2, including selectors, and they also apply inside transactions
//! and scripts. They restrict only the Redis port. The Rust and Node.js APIs, the private port for
//! a process's own clients, and every holder of the cluster's secret keep full access. Rules do not
//! limit what the HTTP port shows either, but once `default` is restricted, the status page asks
//! for a login even on its own machine.
//!
//! - As in Redis, key patterns do not restrict `KEYS`, `SCAN` or `FLUSHALL`, and `SORT` with a
//!   pattern needs permission to read all keys.
//! - Passwords are stored as unsalted SHA-256 hashes.
//! - `ACL CAT` includes quorate's own commands. `QUORATE.SET` and `QUORATE.UPGRADE` are in `@admin`
//!   and `@dangerous`, and `QUORATE.REQUEST` needs permission for its channel.
//! - Users survive `FLUSHALL`. They are in backups, but not in RDB files.
//! - A cluster can have up to 4,096 users, each with up to 32 KiB of rules.
//!
//! `users_file` in `config/node.toml` describes how users are loaded from a file.
//!
//! # The user `default`
//!
//! A new connection starts as the user `default`, which has all permissions until it is changed. If
//! a node has `resp.password` or `resp.password_file`, that is a password of `default` on that node
//! only.
//!
//! | `ACL SETUSER default` with | Effect |
//! |---|---|
//! | `>new` | Adds a password on all nodes. A node's configured password stays valid. |
//! | `resetpass >new` | Only the new password is valid. |
//! | `nopass` | Each node goes back to its configured password. A node that has one never admits clients without it. |
//! | `off` | Only named users can log in. |
//!
//! # When a change takes effect
//!
//! A command that changes a user returns when all nodes have applied it, or after 2 s. From then
//! on, no node accepts a login or a command on keys under the old permissions. Open connections are
//! affected too:
//!
//! - The connections of a removed user are closed. So is a subscriber that loses access to one of
//!   its channels, and a monitor that loses `MONITOR`.
//! - A blocked client that loses a permission it needs gets `NOPERM` at once. An element that it
//!   was about to pop goes back to its list. A `BLMOVE` or `XREADGROUP` that was served at that
//!   moment keeps its effect.
//!
//! A node that has lost contact with the leader does not hear of the change. For 1 s plus
//! `consensus.request_timeout`, it may still use the old permissions for pub/sub, for `MONITOR`,
//! for commands that it answers by itself, and for commands that it forwards as a bridge.
//!
//! After that time, it closes its subscribers and monitors, and answers only commands about the
//! connection and its own health. A node that has not caught up yet answers only those too. The
//! exception is a node that has never seen a user. It keeps serving pub/sub and the other commands
//! above to `default` until it is in contact again.
//!
//! # Differences from Redis
//!
//! - Error messages redact passwords and hashes.
//! - `ACL LOG` covers only the node that is asked. It records a refusal inside a script only if
//!   that ends the script, and then without the key or channel.
//! - `ACL SAVE` does nothing. `ACL LOAD` keeps the connections of users that still exist.
//! - Removing a password of `default` logs out those of its connections that have not yet sent a
//!   command on keys.
//! - Inside `MULTI`, `ACL SETUSER` takes effect after the transaction's commands on keys.
//! - To run a script through a bridge, a user needs all permissions, because Redis would run it as
//!   the bridge's own user.

mod categories;
mod check;
mod file;
mod rules;
#[cfg(test)]
mod tests;
mod user;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::categories::Category;
pub use self::check::Denial;
pub use self::file::UsersFile;
pub use self::rules::{PasswordHash, Rules};
#[doc(hidden)]
pub use self::rules::{check_name, printable};
pub use self::user::{Selector, User};
use super::{ClusterCommand, Command, Error, Operation, Reply, Request};

/// The user that always exists, and the initial user of every connection.
pub const DEFAULT: Bytes = Bytes::from_static(b"default");

/// The maximum number of users in a cluster.
pub const USERS_MAX: usize = 4096;

/// A change of the users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UsersChange {
    /// Creates or changes a user: all rules take effect, or none.
    ///
    /// ```text
    /// ACL SETUSER name [rule …]
    /// ```
    ///
    /// Reply: `OK`. Source: <https://redis.io/commands/acl-setuser>, Redis 7.2.
    Set(Bytes, Rules),
    /// Removes users.
    ///
    /// ```text
    /// ACL DELUSER name [name …]
    /// ```
    ///
    /// Reply: the number of users removed. Source: <https://redis.io/commands/acl-deluser>, Redis
    /// 7.2.
    Delete(Vec<Bytes>),
    /// Applies a node's users file in place of the previous one, unless it was applied before.
    Configure(UsersFile),
    /// Replaces all users by those of a file.
    ///
    /// ```text
    /// ACL LOAD
    /// ```
    ///
    /// Reply: `OK`. Source: <https://redis.io/commands/acl-load>, Redis 7.2.
    Load(UsersFile),
}

impl From<UsersChange> for Request {
    fn from(change: UsersChange) -> Self {
        Self::One(Operation::new(0, Command::Cluster(ClusterCommand::Users(Box::new(change)))))
    }
}

/// The name and version of the user for whom a node authorized requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// `None` for the `default` user, which keeps most log entries short.
    name: Option<Bytes>,
    pub(crate) version: u64,
}

#[doc(hidden)]
impl Caller {
    pub fn new(name: &Bytes, user: &User) -> Self {
        Self { name: (**name != *b"default").then(|| name.clone()), version: user.version }
    }

    pub(crate) fn name(&self) -> &[u8] {
        self.name.as_deref().unwrap_or(b"default")
    }

    pub const fn is_default(&self) -> bool {
        self.name.is_none()
    }

    /// Returns the request that precedes `count` requests of this caller in the log. It makes all
    /// nodes reject them if the user has changed since the permission check.
    pub fn guard(&self, count: usize) -> Request {
        let guard = ClusterCommand::Guard { caller: self.clone(), count: count as u64 };
        Request::One(Operation::new(0, Command::Cluster(guard)))
    }
}

const OUTDATED: &str = "TRYAGAIN the user has changed meanwhile; the command had no effect";

/// Returns the reply to a request that was authorized for an earlier version of its user.
#[doc(hidden)]
pub fn outdated() -> Reply {
    Error::text(OUTDATED).into()
}

#[doc(hidden)]
pub fn is_outdated(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(Error::Text(text)) if text == OUTDATED)
}
