//! After a split, turns the changes of the cluster that gave up its log into requests for the
//! winning cluster, or into text for an operator.
//!
//! `merge.rs` chooses the items. Invariant: no request replaces a key or a library of the winner.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::command::expire::Expiry;
use crate::command::function::{FunctionCommand, Policy};
use crate::command::settings::Setting;
use crate::command::users::{Caller, DEFAULT, Rules, User, UsersChange};
use crate::command::{ClusterCommand, Command, KeyCommand, Operation, Request};
use crate::keyspace::cost::footprint::{FUNCTION_COST, KEY_COST, cost_of};
use crate::keyspace::cost::growth::Growth;
use crate::keyspace::edits::Item;
use crate::keyspace::keys::dump::payload;
use crate::keyspace::{Flags, Keyspace, Users};
use crate::rdb;

/// A merge leaves `limit / HEADROOM_DIVISOR` bytes free, twice the margin at which eviction starts.
const HEADROOM_DIVISOR: u64 = 64;
/// Maximum number of bytes of a name in a report.
const DISPLAY_NAME_MAX: usize = 64;

/// How an item gets into the winning cluster.
#[derive(Debug)]
pub enum Carry {
    Request(Request),
    /// Take the name and release it with `state`. Without a state, finish it.
    Claim {
        name: Bytes,
        keep: Duration,
        state: Option<Bytes>,
    },
}

/// Returns the `ACL SETUSER` rules that recreate `user`.
fn rules(user: &User) -> Vec<Bytes> {
    let text = [b"reset ", &user.describe(None)[..]].concat();
    text.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect()
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

impl Users {
    /// Returns the requests that protect a cluster which is open to all clients, and whose users
    /// are `open`. They install the `default` user of `self` and, if `with_others` is set, the
    /// users with a password that `open` lacks. They have no effect if that cluster's `default` has
    /// changed meanwhile.
    pub fn requests_to_close(&self, open: &Self, with_others: bool) -> Vec<Request> {
        let is_lacking = |(name, user): &(&Bytes, &Arc<User>)| {
            with_others && open.get(name).is_none() && !user.accepts(None, None)
        };
        let default = DEFAULT;
        let users = self.stored.iter().filter(is_lacking).chain([(&default, self.default_user())]);
        let set = |(name, user): (&Bytes, &Arc<User>)| {
            Some(UsersChange::Set(name.clone(), Rules::parse(&rules(user)).ok()?).into())
        };
        let mut requests: Vec<Request> = users.filter_map(set).collect();
        requests.insert(0, Caller::new(&default, open.default_user()).guard(requests.len()));
        requests
    }
}

impl Keyspace {
    /// Returns how many bytes a merge may add without causing an eviction.
    pub fn space_for_merge(&self) -> u64 {
        self.state_max().map_or(u64::MAX, |limit| self.space_below(limit))
    }

    fn space_below(&self, limit: u64) -> u64 {
        limit.saturating_sub(limit / HEADROOM_DIVISOR).saturating_sub(self.footprint().total)
    }

    /// Returns `true` if `item` of `yielded` is still safe to carry over into `self`. It was judged
    /// safe against `compared`, an earlier state of the winner.
    pub fn admits(&self, item: &Item, yielded: &Self, compared: &Self) -> bool {
        match item {
            Item::Key(database, key) => {
                !self.deletions.deleted_since(*database, key, compared.revision)
            }
            Item::User(name) => self.users.get(name) == compared.users.get(name),
            Item::Library(_) | Item::Claim(_) => self.identity(item) == compared.identity(item),
            Item::NotifyFlags => self.notify == compared.notify,
            Item::Setting(setting) => {
                let value = |state: &Self| state.shared.map(|it| it.in_effect.get(*setting));
                let evicts = if *setting == Setting::StateMax {
                    value(yielded).is_some_and(|limit| self.space_below(limit) == 0)
                } else {
                    *setting == Setting::EvictionPolicy && self.space_for_merge() == 0
                };
                value(self) == value(compared) && !evicts
            }
        }
    }

    /// Returns how to carry an item of this state over, and how many bytes that needs.
    pub fn carry(&self, item: &Item) -> Option<(Carry, u64)> {
        let (command, size): (Command, u64) = match item {
            Item::Key(database, key) => return self.carry_key(*database, key),
            Item::Claim(name) => {
                let claim = self.claims.get(name);
                let keep = claim.map_or(Duration::ZERO, |it| it.keep);
                let carry =
                    Carry::Claim { name: name.clone(), keep, state: self.claims.saved(name) };
                return Some((carry, claim.map_or(0, |it| it.footprint(name))));
            }
            Item::User(name) => {
                let change = match self.users.get(name) {
                    Some(user) => UsersChange::Set(name.clone(), Rules::parse(&rules(user)).ok()?),
                    None => UsersChange::Delete(vec![name.clone()]),
                };
                return Some((Carry::Request(change.into()), 0));
            }
            Item::Library(name) => match self.libraries.get(name) {
                Some(library) => {
                    let code = library.code.clone();
                    let policy = Policy::Append;
                    let size = cost_of(library.functions.len(), FUNCTION_COST, library.size());
                    (FunctionCommand::Load { code, policy }.into(), size)
                }
                None => (FunctionCommand::Delete { name: name.clone() }.into(), KEY_COST),
            },
            Item::Setting(setting) => {
                let change = (*setting, self.shared?.in_effect.get(*setting));
                (Command::Cluster(ClusterCommand::Set(vec![change])), 0)
            }
            Item::NotifyFlags => (Command::Cluster(ClusterCommand::Notify(self.notify?.0)), 0),
        };
        Some((Carry::Request(Request::One(Operation::new(0, command))), size))
    }

    fn carry_key(&self, database: u8, key: &Bytes) -> Option<(Carry, u64)> {
        let record = self.live(database, key)?;
        let clocks = self.clocks();
        let bytes = payload(&record.value, clocks);
        let value = Box::new(rdb::restore(&bytes, rdb::Limits::NONE).ok()?);
        let instant = record.deadline().map(|at| clocks.instant(at).as_millis());
        let expiry = instant.map(|at| Expiry::At(i64::try_from(at).unwrap_or(i64::MAX)));
        let restore = KeyCommand::Restore { key: key.clone(), value, expiry, replace: false };
        let operation = Operation::new(database, restore.into());
        // The leader evicts in advance by this estimate, so reserve at least that.
        let estimate = Growth { state: None, is_bound: false }.estimate(&operation.command);
        let size = record.footprint(key, self.level).max(estimate);
        let request = Request::One(operation);
        Some((Carry::Request(request), size))
    }

    /// Returns an item as one line in the syntax of `redis-cli`, or `None` for a key.
    pub fn cli_line(&self, item: &Item) -> Option<String> {
        Some(match item {
            Item::Key(..) => return None,
            Item::Claim(name) => match self.claims.saved(name) {
                Some(state) => format!("# claim {} {}", quoted(name), quoted(&state)),
                None => format!("# claim {} is finished", quoted(name)),
            },
            Item::User(name) => match self.users.get(name) {
                Some(user) => {
                    let words: Vec<_> = rules(user).iter().map(|word| quoted(word)).collect();
                    format!("ACL SETUSER {} {}", quoted(name), words.join(" "))
                }
                None => format!("ACL DELUSER {}", quoted(name)),
            },
            Item::Library(name) => match self.libraries.get(name) {
                Some(library) => format!("FUNCTION LOAD REPLACE {}", quoted(&library.code)),
                None => format!("FUNCTION DELETE {}", quoted(name)),
            },
            Item::Setting(setting) => {
                format!(
                    "QUORATE.SET {} \"{}\"",
                    setting.name(),
                    self.shared?.in_effect.show(*setting)
                )
            }
            Item::NotifyFlags => {
                format!(
                    "CONFIG SET notify-keyspace-events \"{}\"",
                    Flags::from_bits(self.notify?.0)
                )
            }
        })
    }
}

impl Item {
    /// Returns the commands that delete this item, in the syntax of `redis-cli`. Without
    /// `is_certain` they are commented out, because the item may not have been deleted.
    pub fn deletion_line(&self, is_certain: bool) -> String {
        let line = match self {
            Self::Key(0, key) => format!("DEL {}", quoted(key)),
            Self::Key(database, key) => format!("SELECT {database}\nDEL {}\nSELECT 0", quoted(key)),
            Self::Library(name) => format!("FUNCTION DELETE {}", quoted(name)),
            Self::Claim(name) => format!("claim {} is finished", quoted(name)),
            Self::User(_) | Self::Setting(_) | Self::NotifyFlags => self.to_string(),
        };
        if is_certain { line } else { format!("# perhaps: {}", line.replace('\n', "; ")) }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name): (_, &[u8]) = match self {
            Self::User(name) => ("user ", name),
            Self::Setting(setting) => ("setting ", setting.key().as_bytes()),
            Self::NotifyFlags => ("setting ", b"notify-keyspace-events"),
            Self::Library(name) => ("library ", name),
            Self::Key(_, name) => ("", name),
            Self::Claim(name) => ("claim ", name),
        };
        write!(f, "{kind}'{}'", name.get(..DISPLAY_NAME_MAX).unwrap_or(name).escape_ascii())
    }
}
