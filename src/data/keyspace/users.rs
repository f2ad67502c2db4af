//! The replicated ACL users, and the guard that rejects writes authorized by stale permissions.
//!
//! A node checks a request against its own copy of the users, which may lag. It therefore logs a
//! *guard* with the user's name and version before the request. Invariants: a guarded request takes
//! effect only if the user still has that version; a guarded script runs with that user's
//! permissions.
//!
//! Every node skips a request whose guard is outdated. Asking the leader for the current
//! permissions first would cost each write a round trip. Published messages are not in the log and
//! have no guard, so a cluster with users stops them while it has no majority; see
//! `src/node/redis_clients/users.rs`.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

use super::random::Random;
use super::{Effects, Keyspace};
use crate::command::table::Spec;
use crate::command::users::{self, Caller, DEFAULT, USERS_MAX, User, UsersChange, UsersFile};
use crate::command::{ClusterCommand, Command, Error, Operation, Reply, Request};

/// Maximum length of [`Users::files`].
const FILES_MAX: usize = 1024;

static UNCHANGED_DEFAULT: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::unrestricted()));

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Users {
    /// Contains `default` only after it has been modified.
    pub(super) stored: OrdMap<Bytes, Arc<User>>,
    /// Digests of the users files applied so far, oldest first.
    pub files: Vec<u64>,
}

impl Users {
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.stored.get(name).or_else(|| (name == b"default").then(|| &*UNCHANGED_DEFAULT))
    }

    /// Returns the user `default`, which always exists.
    pub fn default_user(&self) -> &Arc<User> {
        self.stored.get(&b"default"[..]).unwrap_or_else(|| &UNCHANGED_DEFAULT)
    }

    /// Returns all users, including `default`.
    pub fn all(&self) -> OrdMap<Bytes, Arc<User>> {
        let mut all = self.stored.clone();
        all.insert(DEFAULT, Arc::clone(self.default_user()));
        all
    }

    /// Returns `true` if any user was added or `default` was modified.
    pub fn is_customized(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Returns `true` if a client may do everything without a password.
    pub fn is_open(&self) -> bool {
        let default = self.default_user();
        default.accepts(None, None) && default.is_unrestricted()
    }

    /// Returns the caller's user, or `None` if it has since been changed or deleted.
    pub fn for_caller(&self, caller: &Caller) -> Option<&Arc<User>> {
        self.get(caller.name()).filter(|user| user.version == caller.version)
    }

    fn change(&mut self, change: &UsersChange, version: u64) -> Result<Reply, Error> {
        match change {
            UsersChange::Set(name, rules) => {
                let user = match self.get(name) {
                    Some(user) => user.with(rules)?,
                    None => User::default().with(rules)?,
                };
                self.put(name, user, version);
            }
            UsersChange::Delete(names) => {
                if names.contains(&DEFAULT) {
                    return Err(Error::text("ERR The 'default' user cannot be removed"));
                }
                let count = names.iter().filter_map(|name| self.stored.remove(name)).count();
                return Ok(Reply::integer(count));
            }
            // A node that restarts with an old file must not bring old rights back.
            UsersChange::Configure(file) if self.files.contains(&file.digest) => {}
            UsersChange::Configure(file) => self.apply_file(file, version, false),
            UsersChange::Load(file) => self.apply_file(file, version, true),
        }
        let count = self.stored.len();
        if count > USERS_MAX {
            let text = format!("ERR {count} users exceed the limit of {USERS_MAX}");
            return Err(Error::Text(text.into()));
        }
        Ok(Reply::Ok)
    }

    fn put(&mut self, name: &[u8], mut user: User, version: u64) {
        user.id = self.get(name).map_or(version, |before| before.id);
        user.version = version;
        self.stored.insert(Bytes::copy_from_slice(name), Arc::new(user));
    }

    fn apply_file(&mut self, file: &UsersFile, version: u64, replaces_all: bool) {
        self.stored.retain(|name, user| {
            file.users.contains_key(name) || !(replaces_all || user.is_configured)
        });
        for (name, user) in &file.users {
            let mut user = user.clone();
            user.is_configured = true;
            self.put(name, user, version);
        }
        self.files.retain(|digest| *digest != file.digest);
        self.files.push(file.digest);
        if self.files.len() > FILES_MAX {
            self.files.remove(0);
        }
    }
}

/// ACL state for the next `remaining` requests of the entry being applied.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// The number of further requests that the guard covers.
    remaining: u64,
    is_outdated: bool,
    /// The caller and its user, or `None` if the user is unrestricted.
    restricted: Option<(Caller, Arc<User>)>,
}

impl Guard {
    /// Returns the user of the current request, unless it is unrestricted.
    pub(super) fn user(&self) -> Option<&Arc<User>> {
        self.restricted.as_ref().map(|(_, user)| user)
    }

    pub(super) fn permission_error(&self, spec: &'static Spec, args: &[Bytes]) -> Option<Error> {
        let (caller, user) = self.restricted.as_ref()?;
        let denial = user.check(spec, args).err()?;
        Some(Error::Text(denial.error_in_script(caller.name()).into()))
    }
}

impl Keyspace {
    /// Returns the users. Each change allocates a new `Arc`, so equal pointers mean equal users.
    pub const fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(super) fn change_users(&mut self, change: &UsersChange) -> Result<Reply, Error> {
        // Random, not a counter, so that a node that joins another cluster finds no matching
        // version.
        let version = Random::new(self.revision ^ self.now.as_millis().rotate_left(32)).bits() | 1;
        let mut users = Users::clone(&self.users);
        let reply = users.change(change, version)?;
        self.replace_users(users);
        Ok(reply)
    }

    /// Checks `request` against the current guard. Returns `None` if it is to run. Otherwise
    /// returns its reply: `OK` for a new guard, or an error if its user has changed.
    pub(super) fn guard(&self, request: &Request, effects: &mut Effects) -> Option<Reply> {
        let command = match request {
            Request::One(Operation { command, .. }) => Some(command),
            Request::Transaction { .. } => None,
        };
        if let Some(Command::Cluster(ClusterCommand::Guard { caller, count })) = command {
            let user = self.users.for_caller(caller);
            let restricted = user.filter(|user| !user.is_unrestricted());
            let restricted = restricted.map(|user| (caller.clone(), Arc::clone(user)));
            effects.guard = Guard { remaining: *count, is_outdated: user.is_none(), restricted };
            return Some(Reply::Ok);
        }
        match effects.guard.remaining.checked_sub(1) {
            Some(left) => effects.guard.remaining = left,
            None => effects.guard = Guard::default(),
        }
        if !effects.guard.is_outdated {
            return None;
        }
        if let (Some(Command::Script(script)), Some(run)) = (command, &mut effects.speculative_run)
            && script.needs_lua()
        {
            // The script is logged without being run, and every node rejects it here.
            run.results.push_back(None);
        }
        Some(users::outdated())
    }
}
