//! The replicated users, and the guard that keeps a write from taking effect by outdated rights.
//!
//! A node checks a request by its own copy of the users, which may be behind. So it logs a guard
//! before the request, with the user's name and version. Invariants: behind a guard, a request takes
//! effect only if the user still has that version; a script there runs with that user's rights.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::random::Random;
use super::{Effects, Keyspace};
use crate::command::table::Spec;
use crate::command::users::{self, Caller, DEFAULT, USERS_MAX, User, UsersChange, UsersFile};
use crate::command::{ClusterCommand, Command, Error, Operation, Reply, Request};

/// How many users files are remembered.
const FILES_MAX: usize = 1024;

static UNCHANGED_DEFAULT: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::unrestricted()));

/// All users of a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Users {
    /// Has `default` only once that was changed.
    pub(super) stored: BTreeMap<Bytes, Arc<User>>,
    /// The digests of the users files that took effect, the last one at the end.
    pub(crate) files: Vec<u64>,
}

impl Users {
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.stored.get(name).or_else(|| (name == b"default").then(|| &*UNCHANGED_DEFAULT))
    }

    /// The user `default`, which always exists.
    pub(crate) fn default_user(&self) -> &Arc<User> {
        self.stored.get(&b"default"[..]).unwrap_or_else(|| &UNCHANGED_DEFAULT)
    }

    /// All of them, in the order of their names.
    pub(crate) fn all(&self) -> BTreeMap<Bytes, Arc<User>> {
        let mut all = self.stored.clone();
        all.insert(DEFAULT, Arc::clone(self.default_user()));
        all
    }

    /// Tells whether there is any but an unchanged `default`.
    pub(crate) fn are_in_use(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Finds a caller's user, unless that has changed.
    pub(crate) fn for_caller(&self, caller: &Caller) -> Option<&Arc<User>> {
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
                return Ok(Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)));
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

/// The guard in effect while an entry is applied.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// For how many more requests it holds.
    remaining: u64,
    is_outdated: bool,
    /// The caller with its user, if that lacks any right.
    restricted: Option<(Caller, Arc<User>)>,
}

impl Guard {
    /// The user of the current request, if that lacks any right.
    pub(super) fn user(&self) -> Option<&Arc<User>> {
        self.restricted.as_ref().map(|(_, user)| user)
    }

    /// The error for a script's call that its user may not make.
    pub(super) fn permission_error(&self, spec: &'static Spec, args: &[Bytes]) -> Option<Error> {
        let (caller, user) = self.restricted.as_ref()?;
        let denial = user.check(spec, args).err()?;
        Some(Error::Text(denial.error_in_script(caller.name()).into()))
    }
}

impl Keyspace {
    /// The users. Each change makes a new allocation, so equal pointers mean equal users.
    pub(crate) const fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(super) fn change_users(&mut self, change: &UsersChange) -> Result<Reply, Error> {
        // Not a counter: a node that goes over to another cluster must not find its versions there.
        let version = Random::new(self.revision ^ self.now.as_millis().rotate_left(32)).bits() | 1;
        let mut users = Users::clone(&self.users);
        let reply = users.change(change, version)?;
        self.replace_users(users);
        Ok(reply)
    }

    /// Answers a guard, and a request behind a guard that is outdated.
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
            // It is logged as it came, and every node refuses it here.
            run.results.push_back(None);
        }
        Some(users::outdated())
    }
}
