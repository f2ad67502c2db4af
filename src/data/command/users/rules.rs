//! Parses the rules of `ACL SETUSER` and of a users file.
//!
//! `user.rs` applies them. Passwords are hashed during parsing and never appear in an error.
//! Source: <https://redis.io/docs/management/security/acl>, Redis 7.2.

use std::fmt;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::categories::{BOTH, Category, READ, WRITE, acl_spec, is_container};
use super::user::{Selector, USER_BYTES_MAX};
use crate::command::Error;

const NAME_MAX: usize = 256;

const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";

/// The SHA-256 of a password, as in Redis. Compared in constant time.
#[derive(Clone, Copy, Eq, Serialize, Deserialize)]
pub struct PasswordHash(pub(super) [u8; 32]);

impl PasswordHash {
    /// Hashes a password.
    #[must_use]
    pub fn of(password: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, password).as_ref());
        Self(hash)
    }

    fn parse(text: &[u8]) -> Result<Self, &'static str> {
        let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
        let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok();
        let (pairs, rest) = text.as_chunks::<2>();
        let bytes: Option<Vec<u8>> = pairs.iter().map(byte).collect();
        bytes.filter(|_| rest.is_empty()).and_then(|bytes| bytes.try_into().ok()).map(Self).ok_or(
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        )
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        let differences = self.0.iter().zip(other.0).map(|(byte, other)| byte ^ other);
        differences.fold(0, |acc, diff| std::hint::black_box(acc | diff)) == 0
    }
}

impl fmt::Display for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// The rules of one `ACL SETUSER`, in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules(pub(super) Vec<Rule>);

/// A rule about a user as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Rule {
    Enable(bool),
    NoPassword,
    ResetPasswords,
    AddPassword(PasswordHash),
    RemovePassword(PasswordHash),
    SkipSanitizing(bool),
    Reset,
    ClearSelectors,
    AddSelector(Selector),
    Right(Permission),
}

/// A rule that is also valid inside a selector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Permission {
    AllKeys(bool),
    Keys(Bytes, u8),
    AllChannels(bool),
    Channels(Bytes),
    AllCommands(bool),
    Commands(bool, Commands),
}

/// The commands that a rule allows or forbids. Names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Commands {
    Category(Category),
    /// A command with its subcommands, or one subcommand.
    Named(String),
    /// A command with this first argument, as in `select|0`.
    WithArgument(String, Bytes),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RuleError {
    /// The redacted rule, and the reason.
    Rule(String, &'static str),
    /// The first word of an unclosed selector.
    Unmatched(String),
    TooLarge(usize),
}

impl From<RuleError> for Error {
    fn from(error: RuleError) -> Self {
        let text = match error {
            RuleError::Rule(rule, reason) => {
                format!("ERR Error in ACL SETUSER modifier '{rule}': {reason}")
            }
            RuleError::Unmatched(rule) => {
                format!("ERR Unmatched parenthesis in acl selector starting at '{rule}'.")
            }
            RuleError::TooLarge(size) => {
                format!("ERR rules of {size} bytes exceed the limit of {USER_BYTES_MAX} for a user")
            }
        };
        Self::Text(text.into())
    }
}

impl Rules {
    /// Parses the words after a user's name. A selector is one word, or several from `(` to `)`.
    ///
    /// # Errors
    /// Returns Redis' error for the first invalid rule.
    pub fn parse(words: &[Bytes]) -> Result<Self, Error> {
        Ok(Self::read(words)?)
    }

    pub(super) fn read(words: &[Bytes]) -> Result<Self, RuleError> {
        let size = words.iter().map(Bytes::len).fold(0, usize::saturating_add);
        if size > USER_BYTES_MAX {
            return Err(RuleError::TooLarge(size));
        }
        let mut rules = Vec::new();
        let mut words = words.iter();
        while let Some(first) = words.next() {
            let mut text = first.to_vec();
            while text.starts_with(b"(") && !text.ends_with(b")") {
                let next = words.next().ok_or_else(|| RuleError::Unmatched(redacted(first)))?;
                text.push(b' ');
                text.extend_from_slice(next);
            }
            if !text.is_empty() {
                rules.push(rule(&text).map_err(|reason| RuleError::Rule(redacted(&text), reason))?);
            }
        }
        Ok(Self(rules))
    }
}

fn rule(word: &[u8]) -> Result<Rule, &'static str> {
    Ok(match (&word.to_ascii_lowercase()[..], word) {
        (b"on", _) => Rule::Enable(true),
        (b"off", _) => Rule::Enable(false),
        (b"nopass", _) => Rule::NoPassword,
        (b"resetpass", _) => Rule::ResetPasswords,
        (b"sanitize-payload", _) => Rule::SkipSanitizing(false),
        (b"skip-sanitize-payload", _) => Rule::SkipSanitizing(true),
        (b"reset", _) => Rule::Reset,
        (b"clearselectors", _) => Rule::ClearSelectors,
        (_, [b'>', password @ ..]) => Rule::AddPassword(PasswordHash::of(password)),
        (_, [b'<', password @ ..]) => Rule::RemovePassword(PasswordHash::of(password)),
        (_, [b'#', hash @ ..]) => Rule::AddPassword(PasswordHash::parse(hash)?),
        (_, [b'!', hash @ ..]) => Rule::RemovePassword(PasswordHash::parse(hash)?),
        (_, [b'(', inner @ .., b')']) => {
            let mut selector = Selector::default();
            for word in inner.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
                selector.apply(&permission(word)?)?;
            }
            Rule::AddSelector(selector)
        }
        _ => Rule::Right(permission(word)?),
    })
}

fn permission(word: &[u8]) -> Result<Permission, &'static str> {
    Ok(match (&word.to_ascii_lowercase()[..], word) {
        (b"allkeys" | b"~*", _) => Permission::AllKeys(true),
        (b"resetkeys", _) => Permission::AllKeys(false),
        (b"allchannels" | b"&*", _) => Permission::AllChannels(true),
        (b"resetchannels", _) => Permission::AllChannels(false),
        (b"allcommands" | b"+@all", _) => Permission::AllCommands(true),
        (b"nocommands" | b"-@all", _) => Permission::AllCommands(false),
        ([b'+', name @ ..], _) => Permission::Commands(true, commands(name, true)?),
        ([b'-', name @ ..], _) => Permission::Commands(false, commands(name, false)?),
        (_, [b'&', rest @ ..]) => Permission::Channels(pattern(rest)?),
        (_, [b'~', rest @ ..]) => Permission::Keys(pattern(rest)?, BOTH),
        (_, [b'%', rest @ ..]) => {
            let mut parts = rest.splitn(2, |byte| *byte == b'~');
            let letters = parts.next().filter(|letters| !letters.is_empty()).ok_or(SYNTAX)?;
            let access = letters.iter().try_fold(0, |access, letter| match letter {
                b'r' | b'R' => Ok(access | READ),
                b'w' | b'W' => Ok(access | WRITE),
                _ => Err(SYNTAX),
            })?;
            Permission::Keys(pattern(parts.next().unwrap_or_default())?, access)
        }
        _ => return Err(SYNTAX),
    })
}

fn commands(name: &[u8], is_allowed: bool) -> Result<Commands, &'static str> {
    if let [b'@', category @ ..] = name {
        return Category::find(category).map(Commands::Category).ok_or(UNKNOWN);
    }
    let known = |name: &[u8]| {
        let name = std::str::from_utf8(name).ok().filter(|name| acl_spec(name).is_some());
        name.map(str::to_owned).ok_or(UNKNOWN)
    };
    if let Ok(name) = known(name) {
        return Ok(Commands::Named(name));
    }
    let mut parts = name.rsplitn(2, |byte| *byte == b'|');
    let (Some(argument), Some(command), true) = (parts.next(), parts.next(), is_allowed) else {
        return Err(UNKNOWN);
    };
    let command = known(command)?;
    if command.contains('|') {
        Err("Allowing first-arg of a subcommand is not supported")
    } else if argument.is_empty() {
        Err(SYNTAX)
    } else if is_container(&command) {
        Err(UNKNOWN)
    } else {
        Ok(Commands::WithArgument(command, pattern(argument)?))
    }
}

/// Copies a pattern, so that it does not keep a client's buffer alive.
fn pattern(text: &[u8]) -> Result<Bytes, &'static str> {
    if has_space(text) { Err(SYNTAX) } else { Ok(Bytes::copy_from_slice(text)) }
}

fn has_space(text: &[u8]) -> bool {
    text.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
}

pub fn check_name(name: &[u8]) -> Result<(), Error> {
    if has_space(name) {
        return Err(Error::text("ERR Usernames can't contain spaces or null characters"));
    }
    if name.len() > NAME_MAX {
        let text = format!("ERR user name of {} bytes exceeds the limit of {NAME_MAX}", name.len());
        return Err(Error::Text(text.into()));
    }
    Ok(())
}

/// Truncates a client's argument and replaces line breaks, for use in a message.
pub fn printable(word: &[u8]) -> String {
    String::from_utf8_lossy(word.get(..NAME_MAX).unwrap_or(word)).replace(['\r', '\n'], " ")
}

/// Cuts a rule off where a password may start. An invalid `#` or `!` hash may be a password too.
fn redacted(rule: &[u8]) -> String {
    let rule = printable(rule);
    let begin = rule.find(['>', '<']).or_else(|| rule.starts_with(['#', '!']).then_some(0));
    let prefix = begin.and_then(|begin| rule.get(..=begin));
    prefix.map_or_else(|| rule.clone(), |prefix| format!("{prefix}(redacted)"))
}
