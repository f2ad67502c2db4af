//! An ACL user: passwords and selectors, applying rules to them, and formatting them.
//!
//! `check.rs` authorizes requests. Applying a rule does not consult the command table, so every
//! release gets the same result. A formatted user parses back to the same permissions.

use bytes::Bytes;
use quorate_base::codec;
use serde::{Deserialize, Serialize};

use super::categories::{READ, WRITE};
use super::rules::{Commands, PasswordHash, Permission, Rule, RuleError, Rules, printable};
use crate::command::Error;

/// Maximum size of one user's rules, in bytes.
pub(super) const USER_BYTES_MAX: usize = 32 * 1024;

/// An ACL user. The `Default` value is disabled and has no passwords or permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Distinguishes this user from an earlier one with the same name.
    pub id: u64,
    /// Changes on every modification.
    pub version: u64,
    /// Whether the user was defined by a users file.
    pub(crate) is_configured: bool,
    is_enabled: bool,
    needs_no_password: bool,
    /// Whether the Redis port's password is also accepted. Applies only to `default`.
    takes_port_password: bool,
    passwords: Vec<PasswordHash>,
    /// For display only: `RESTORE` always validates its payload.
    skips_sanitizing: bool,
    pub(super) root: Selector,
    pub(super) selectors: Vec<Selector>,
}

/// One set of permissions. A single selector must allow a request's command, keys and channels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    pub(super) has_all_keys: bool,
    pub(super) keys: Vec<(Bytes, u8)>,
    pub(super) has_all_channels: bool,
    pub(super) channels: Vec<Bytes>,
    /// The default for commands that no rule matches.
    pub(super) has_all_commands: bool,
    /// Rules as `(is_allowed, commands)`. The last matching rule wins.
    pub(super) commands: Vec<(bool, Commands)>,
}

impl User {
    /// Returns the initial `default` user, which has every permission.
    #[must_use]
    pub fn unrestricted() -> Self {
        let root = Selector {
            has_all_keys: true,
            has_all_channels: true,
            has_all_commands: true,
            ..Selector::default()
        };
        Self {
            is_enabled: true,
            needs_no_password: true,
            takes_port_password: true,
            root,
            ..Self::default()
        }
    }

    /// Returns a copy of the user with `rules` applied.
    ///
    /// # Errors
    /// Fails if a rule conflicts with earlier rules, or if the user exceeds the size limit.
    pub fn with(&self, rules: &Rules) -> Result<Self, Error> {
        Ok(self.with_rules(rules)?)
    }

    pub(super) fn with_rules(&self, rules: &Rules) -> Result<Self, RuleError> {
        let mut user = self.clone();
        rules.0.iter().try_for_each(|rule| user.apply(rule))?;
        let size = codec::size_of(&user);
        if size > USER_BYTES_MAX { Err(RuleError::TooLarge(size)) } else { Ok(user) }
    }

    fn apply(&mut self, rule: &Rule) -> Result<(), RuleError> {
        match rule {
            Rule::Enable(is_enabled) => self.is_enabled = *is_enabled,
            Rule::NoPassword | Rule::ResetPasswords => {
                self.needs_no_password = *rule == Rule::NoPassword;
                self.takes_port_password = self.needs_no_password;
                self.passwords.clear();
            }
            Rule::AddPassword(hash) => {
                self.needs_no_password = false;
                if !self.passwords.contains(hash) {
                    self.passwords.push(*hash);
                }
            }
            Rule::RemovePassword(hash) => {
                if !self.passwords.contains(hash) {
                    let reason =
                        "The password you are trying to remove from the user does not exist";
                    return Err(RuleError::Rule("<(redacted)".to_owned(), reason));
                }
                self.passwords.retain(|stored| stored != hash);
            }
            Rule::SkipSanitizing(skips) => self.skips_sanitizing = *skips,
            Rule::Reset => {
                *self = Self { id: self.id, is_configured: self.is_configured, ..Self::default() };
            }
            Rule::ClearSelectors => self.selectors.clear(),
            Rule::AddSelector(selector) => self.selectors.push(selector.clone()),
            Rule::Right(permission) => {
                let to_error = |reason| RuleError::Rule(printable(&permission.text()), reason);
                self.root.apply(permission).map_err(to_error)?;
            }
        }
        Ok(())
    }

    /// Returns `true` if a client may log in with `password`. `port` is the port's password, which
    /// applies to `default`; if it is set, `nopass` does not allow a login without a password.
    ///
    /// The port's password stays valid beside those that `>password` adds. `resetpass` revokes it,
    /// and `nopass` makes it valid again.
    #[must_use]
    pub fn accepts(&self, password: Option<PasswordHash>, port: Option<PasswordHash>) -> bool {
        let all = self.passwords(port);
        // Compare every hash without short-circuiting, so that timing reveals nothing.
        let matching = all.iter().filter(|stored| Some(**stored) == password).count();
        self.is_enabled && (matching > 0 || self.is_open(port))
    }

    /// Returns `true` if the user needs no password.
    #[must_use]
    pub const fn is_open(&self, port: Option<PasswordHash>) -> bool {
        self.needs_no_password && port.is_none()
    }

    /// Returns the accepted password hashes. See [`User::accepts`] for `port`.
    #[must_use]
    pub fn passwords(&self, port: Option<PasswordHash>) -> Vec<PasswordHash> {
        let port = port.filter(|port| self.takes_port_password && !self.passwords.contains(port));
        port.into_iter().chain(self.passwords.iter().copied()).collect()
    }

    /// Returns the flags shown by `ACL GETUSER`.
    #[must_use]
    pub fn flags(&self, port: Option<PasswordHash>) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend(self.is_open(port).then_some("nopass"));
        flags.push(if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        });
        flags
    }

    /// Returns the root permissions and the additional selectors.
    #[must_use]
    pub fn rights(&self) -> (&Selector, &[Selector]) {
        (&self.root, &self.selectors)
    }

    /// Formats the user's rules as in `ACL LIST`, without the name.
    #[must_use]
    pub fn describe(&self, port: Option<PasswordHash>) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = self.flags(port).into_iter().map(Vec::from).collect();
        words.extend(self.passwords(port).iter().map(|hash| format!("#{hash}").into_bytes()));
        words.push(self.root.describe());
        words.extend(self.selectors.iter().map(|it| [b"(", &it.describe()[..], b")"].concat()));
        words.join(&b' ')
    }
}

impl Selector {
    pub(super) fn apply(&mut self, permission: &Permission) -> Result<(), &'static str> {
        match permission {
            Permission::AllKeys(has_all) => (self.has_all_keys, self.keys) = (*has_all, Vec::new()),
            Permission::Keys(..) if self.has_all_keys => {
                return Err(
                    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns",
                );
            }
            Permission::Keys(pattern, access) => {
                match self.keys.iter_mut().find(|(existing, _)| existing == pattern) {
                    Some((_, granted)) => *granted |= access,
                    None => self.keys.push((pattern.clone(), *access)),
                }
            }
            Permission::AllChannels(has_all) => {
                (self.has_all_channels, self.channels) = (*has_all, Vec::new());
            }
            Permission::Channels(_) if self.has_all_channels => {
                return Err(
                    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels",
                );
            }
            Permission::Channels(pattern) if self.channels.contains(pattern) => {}
            Permission::Channels(pattern) => self.channels.push(pattern.clone()),
            Permission::AllCommands(has_all) => {
                (self.has_all_commands, self.commands) = (*has_all, Vec::new());
            }
            Permission::Commands(is_allowed, commands) => {
                self.commands.retain(|(_, earlier)| !commands.replaces(earlier));
                self.commands.push((*is_allowed, commands.clone()));
            }
        }
        Ok(())
    }

    /// Returns the command, key and channel rules, as shown by `ACL GETUSER`.
    #[must_use]
    pub fn texts(&self) -> [Vec<u8>; 3] {
        let joined = |first: Option<Permission>, rest: Vec<Permission>| {
            first.iter().chain(&rest).map(Permission::text).collect::<Vec<_>>().join(&b' ')
        };
        let commands =
            self.commands.iter().cloned().map(|(allow, it)| Permission::Commands(allow, it));
        let keys =
            self.keys.iter().cloned().map(|(pattern, access)| Permission::Keys(pattern, access));
        let channels = self.channels.iter().cloned().map(Permission::Channels);
        [
            joined(Some(Permission::AllCommands(self.has_all_commands)), commands.collect()),
            joined(self.has_all_keys.then_some(Permission::AllKeys(true)), keys.collect()),
            joined(
                self.has_all_channels.then_some(Permission::AllChannels(true)),
                channels.collect(),
            ),
        ]
    }

    fn describe(&self) -> Vec<u8> {
        let [commands, keys, channels] = self.texts();
        let reset = Vec::from(if self.has_all_channels { "" } else { "resetchannels" });
        let parts = [keys, reset, channels, commands].into_iter();
        parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(&b' ')
    }
}

impl Commands {
    /// Returns `true` if this rule fully overrides `earlier`.
    fn replaces(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Named(command), Self::Named(name) | Self::WithArgument(name, _)) => {
                covers(command, name)
            }
            _ => self == earlier,
        }
    }
}

/// Returns `true` if `name` is `command` or one of its subcommands.
pub(super) fn covers(command: &str, name: &str) -> bool {
    name.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

impl Permission {
    fn text(&self) -> Vec<u8> {
        let sign = |is_allowed: &bool| if *is_allowed { '+' } else { '-' };
        let (prefix, rest): (String, &[u8]) = match self {
            Self::AllKeys(true) => ("~*".to_owned(), &[]),
            Self::AllKeys(false) => ("resetkeys".to_owned(), &[]),
            Self::Keys(pattern, READ) => ("%R~".to_owned(), pattern),
            Self::Keys(pattern, WRITE) => ("%W~".to_owned(), pattern),
            // `~*` would parse back as `allkeys`, which rejects further patterns.
            Self::Keys(pattern, _) if **pattern == *b"*" => ("%RW~".to_owned(), pattern),
            Self::Keys(pattern, _) => ("~".to_owned(), pattern),
            Self::AllChannels(true) => ("&*".to_owned(), &[]),
            Self::AllChannels(false) => ("resetchannels".to_owned(), &[]),
            Self::Channels(pattern) => ("&".to_owned(), pattern),
            Self::AllCommands(allow) => (format!("{}@all", sign(allow)), &[]),
            Self::Commands(allow, Commands::Category(category)) => {
                (format!("{}@", sign(allow)), category.name().as_bytes())
            }
            Self::Commands(allow, Commands::Named(name)) => {
                (sign(allow).to_string(), name.as_bytes())
            }
            Self::Commands(allow, Commands::WithArgument(name, argument)) => {
                (format!("{}{name}|", sign(allow)), argument)
            }
        };
        [prefix.as_bytes(), rest].concat()
    }
}
