//! Users of the Redis port and their rights, as data: Redis' access control lists.
//!
//! `rules.rs` parses rules, `user.rs` applies and shows them, and `check.rs` judges a request.
//! `keyspace/users.rs` stores the users. Invariant: no type here holds a password, only its hash.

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
pub(crate) use self::rules::{check_name, printable};
pub use self::user::{Selector, User};
use super::{ClusterCommand, Command, Error, Operation, Reply, Request};

/// The user that always exists, and that a connection begins as.
pub const DEFAULT: Bytes = Bytes::from_static(b"default");

/// How many users a cluster may have.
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
    /// Reply: how many there were. Source: <https://redis.io/commands/acl-deluser>, Redis 7.2.
    Delete(Vec<Bytes>),
    /// Puts a node's file in the place of the file before, unless the cluster has had it.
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

/// The user for whom a node has checked requests, and which version of that user it had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// None for `default`, which keeps most entries short.
    name: Option<Bytes>,
    pub(crate) version: u64,
}

impl Caller {
    pub(crate) fn new(name: &Bytes, user: &User) -> Self {
        Self { name: (**name != *b"default").then(|| name.clone()), version: user.version }
    }

    pub(crate) fn name(&self) -> &[u8] {
        self.name.as_deref().unwrap_or(b"default")
    }

    /// The request that stands in the log before `count` requests of this caller.
    pub(crate) fn guard(&self, count: usize) -> Request {
        let guard = ClusterCommand::Guard { caller: self.clone(), count: count as u64 };
        Request::One(Operation::new(0, Command::Cluster(guard)))
    }
}

const OUTDATED: &str = "TRYAGAIN the user has changed meanwhile; the command had no effect";

/// The reply to a request that was checked for an earlier version of its user.
pub(crate) fn outdated() -> Reply {
    Error::text(OUTDATED).into()
}

/// Tells whether a reply is [`outdated`].
pub(crate) fn is_outdated(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(Error::Text(text)) if text == OUTDATED)
}
