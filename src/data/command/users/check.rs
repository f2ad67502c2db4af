//! Decides whether a user may run a request, for the Redis port and for scripts.
//!
//! `table::keys_of` finds the keys. Invariant: a command without ACL metadata gets the strictest
//! treatment. Source: Redis 7.2, `ACLCheckAllUserCommandPerm`.

use bytes::Bytes;

use super::categories::{AclSpec, BOTH, READ, acl_spec};
use super::rules::{Commands, printable};
use super::user::{Selector, User, covers};
use crate::command::table::{self, Spec};
use crate::command::{Command, SortCommand, glob};

/// The permission that a user lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// Permission to run this command.
    Command(&'static str),
    /// Permission to use this key.
    Key(Bytes),
    /// Permission to use this channel or pattern.
    Channel(Bytes),
    /// Permission to read every key, which this option of `SORT` needs.
    Sort(&'static str),
}

impl Denial {
    /// Returns Redis' message without its error code. Omits the key or channel name.
    fn message(&self, user: &[u8]) -> String {
        match self {
            Self::Command(name) => {
                format!("User {} has no permissions to run the '{name}' command", printable(user))
            }
            Self::Key(_) => "No permissions to access a key".to_owned(),
            Self::Channel(_) => "No permissions to access a channel".to_owned(),
            Self::Sort(option) => {
                format!("{option} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }

    /// Returns the error for a client.
    #[must_use]
    pub fn error(&self, user: &[u8]) -> String {
        let code = if matches!(self, Self::Sort(_)) { "ERR" } else { "NOPERM" };
        format!("{code} {}", self.message(user))
    }

    /// Returns the error for a script.
    #[must_use]
    pub fn error_in_script(&self, user: &[u8]) -> String {
        let prefix =
            if matches!(self, Self::Sort(_)) { "ERR" } else { "ERR ACL failure in script:" };
        format!("{prefix} {}", self.message(user))
    }

    /// Returns the error in the reply to `EXEC`, for a command that was queued.
    #[must_use]
    pub fn error_in_exec(&self, user: &[u8]) -> String {
        let reason = match self {
            Self::Command(_) => "execute the command or subcommand",
            Self::Key(_) => "touch the specified keys",
            Self::Channel(_) => "access one of the channels used as arguments",
            Self::Sort(_) => return self.error(user),
        };
        format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: no permission to {reason}"
        )
    }

    /// Returns the reply to `ACL DRYRUN`.
    #[must_use]
    pub fn explanation(&self, user: &[u8]) -> String {
        let (name, kind) = match self {
            Self::Key(key) => (printable(key), "key"),
            Self::Channel(channel) => (printable(channel), "channel"),
            Self::Command(_) | Self::Sort(_) => return self.message(user),
        };
        format!("User {} has no permissions to access the '{name}' {kind}", printable(user))
    }
}

struct AclRequest<'a> {
    spec: &'static Spec,
    acl: Option<AclSpec>,
    words: &'a [Bytes],
    keys: Vec<Bytes>,
}

impl User {
    /// Returns `true` if the user has every permission, so that checks can be skipped.
    #[must_use]
    pub const fn is_unrestricted(&self) -> bool {
        let root = &self.root;
        root.has_all_commands
            && root.commands.is_empty()
            && root.has_all_keys
            && root.has_all_channels
    }

    /// Checks a request for the command `spec`. Cost: O(rules + keys × patterns).
    ///
    /// As in Redis, key patterns do not restrict `KEYS`, `SCAN` or `FLUSHALL`, which name no keys.
    ///
    /// # Errors
    /// Returns the denial of the selector that passed the most checks.
    pub fn check(&self, spec: &'static Spec, words: &[Bytes]) -> Result<(), Denial> {
        if self.is_unrestricted() || spec.has("no_auth") {
            return Ok(());
        }
        // Shard channels occupy key positions in the table, but are not keys.
        let keys = if spec.group == "pubsub" { Vec::new() } else { table::keys_of(words) };
        let request = AclRequest { spec, acl: acl_spec(spec.name), words, keys };
        let mut closest = (0, Denial::Command(spec.name));
        for selector in self.all_selectors() {
            match selector.check(&request) {
                Ok(()) => return Ok(()),
                Err(denial) if denial.0 > closest.0 => closest = denial,
                Err(_) => {}
            }
        }
        Err(closest.1)
    }

    /// Returns `true` if the user may stay subscribed to a channel or pattern.
    #[must_use]
    pub fn may_listen(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.has_channel(name, is_pattern))
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }
}

impl Selector {
    /// On denial, also returns the number of checks that passed.
    fn check(&self, request: &AclRequest<'_>) -> Result<(), (usize, Denial)> {
        if !self.has_command(request) {
            return Err((0, Denial::Command(request.spec.name)));
        }
        let (first, others) = request.access();
        for (at, key) in request.keys.iter().enumerate() {
            if !self.has_key(key, if at == 0 { first } else { others }) {
                return Err((at + 1, Denial::Key(key.clone())));
            }
        }
        let is_pattern = request.spec.name == "psubscribe";
        for (at, channel) in request.channels().iter().enumerate() {
            if !self.has_channel(channel, is_pattern) {
                return Err((at + 1, Denial::Channel(channel.clone())));
            }
        }
        match request.sort_pattern() {
            Some(option) if !self.reads_all_keys() => Err((usize::MAX, Denial::Sort(option))),
            _ => Ok(()),
        }
    }

    fn has_command(&self, request: &AclRequest<'_>) -> bool {
        let name = request.spec.name;
        let applies = |(is_allowed, commands): &&(bool, Commands)| match commands {
            // Fail closed: a command without metadata matches only rules that deny a category.
            Commands::Category(it) => request.acl.map_or(!*is_allowed, |acl| acl.is_in(*it)),
            Commands::Named(command) => covers(command, name),
            Commands::WithArgument(command, argument) => {
                command == name
                    && request.words.get(1).is_some_and(|it| it.eq_ignore_ascii_case(argument))
            }
        };
        self.commands.iter().rev().find(applies).map_or(self.has_all_commands, |rule| rule.0)
    }

    fn has_key(&self, key: &[u8], needed: u8) -> bool {
        let allows = |(pattern, access): &(Bytes, u8)| {
            access & needed == needed && glob::matches(pattern, key)
        };
        self.has_all_keys || self.keys.iter().any(allows)
    }

    fn reads_all_keys(&self) -> bool {
        self.has_all_keys
            || self.keys.iter().any(|(it, access)| **it == *b"*" && access & READ != 0)
    }

    /// A subscription pattern covers many channels, so it must equal a rule instead of matching it.
    fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows =
            |rule: &Bytes| if is_pattern { **rule == *name } else { glob::matches(rule, name) };
        self.has_all_channels || self.channels.iter().any(allows)
    }
}

impl AclRequest<'_> {
    /// Returns the permissions required on the first key, and on the other keys.
    fn access(&self) -> (u8, u8) {
        let has = |from: usize, options: &[&str]| {
            let is_option =
                |word: &Bytes| options.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
            self.words.iter().skip(from).any(is_option)
        };
        match self.spec.name {
            "set" if has(3, &["get", "ifeq", "ifne", "ifdeq", "ifdne"]) => (BOTH, BOTH),
            "delex" if self.words.len() > 2 => (BOTH, BOTH),
            "bitfield" if !has(2, &["set", "incrby"]) => (READ, READ),
            _ => self.acl.map_or((BOTH, BOTH), |acl| acl.keys),
        }
    }

    fn channels(&self) -> &[Bytes] {
        let channels = match self.spec.name {
            "publish" | "spublish" | "quorate.request" => self.words.get(1..2),
            "subscribe" | "psubscribe" | "ssubscribe" => self.words.get(1..),
            _ => None,
        };
        channels.unwrap_or_default()
    }

    /// Returns the `SORT` option, if any, that reads keys not named in the request.
    fn sort_pattern(&self) -> Option<&'static str> {
        if !matches!(self.spec.name, "sort" | "sort_ro") {
            return None;
        }
        let Ok(Command::Sort(sort)) = Command::parse(self.words) else { return None };
        let (SortCommand::Give { query } | SortCommand::Store { query, .. }) = sort;
        if query.by.as_ref().is_some_and(|by| by.contains(&b'*')) {
            return Some("BY");
        }
        (!query.gets.is_empty()).then_some("GET")
    }
}
