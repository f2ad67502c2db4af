//! Users of the Redis port and their rights, as data: the access control lists of Redis 7.2.
//!
//! The rules include selectors, and also apply inside transactions and scripts. They restrict only
//! the Redis port. The Rust and Node.js APIs, the private port for a process's own clients, and
//! every holder of the cluster's secret keep full access.
//!
//! A cluster can have 4,096 users, each with 32 KiB of rules. Inside `MULTI`, `ACL SETUSER` takes
//! effect after the transaction's commands on keys. `QUORATE.REQUEST` needs permission for its
//! channel. `ACL LOG` shows a refusal inside a script only if that ended the script, and then
//! without the key or channel.
//!
//! Invariant: these types hold only unsalted SHA-256 hashes, never passwords.
//!
//! | Part | File |
//! |---|---|
//! | Parsing rules, and a users file | `rules.rs`, `file.rs` |
//! | Applying and formatting rules | `user.rs` |
//! | Authorizing a request | `check.rs`, `categories.rs` |
//! | The users in the replicated state | `src/data/keyspace/users.rs` |
//! | A node that may have missed a change | `src/node/redis_clients/users.rs` |
//! | What a change does to open connections | `src/server/resp/login.rs` |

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
pub fn outdated() -> Reply {
    Error::text(OUTDATED).into()
}

pub fn is_outdated(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(Error::Text(text)) if text == OUTDATED)
}
