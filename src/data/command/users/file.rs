//! Parses a users file, which has the format of Redis' `aclfile`.
//!
//! `node/redis_clients/users.rs` reads it from disk. Errors give the line number but never quote a rule, because
//! a mistyped rule may contain a password.

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

use super::USERS_MAX;
use super::rules::{PasswordHash, RuleError, Rules, check_name, printable};
use super::user::User;
use crate::command::Error;

/// The users that a file defines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsersFile {
    /// A hash of `users`, equal for equivalent files.
    pub digest: u64,
    pub users: OrdMap<Bytes, User>,
}

impl UsersFile {
    /// Parses lines of the form `user name [rule …]`, skipping empty lines and `#` comments.
    ///
    /// # Errors
    /// Returns the number of the first invalid line, and the reason.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut users = OrdMap::new();
        // With a lone CR as the line end, a comment would otherwise swallow the whole file.
        let lines = text.lines().flat_map(|line| line.split('\r'));
        for (number, line) in (1_u64..).zip(lines) {
            if !line.trim().is_empty() && !line.trim().starts_with('#') {
                parse_line(line, &mut users)
                    .map_err(|reason| format!("line {number}: {reason}"))?;
            }
        }
        let hash = PasswordHash::of(&codec::encode(&users)).0;
        let digest = hash.iter().take(8).fold(0, |all: u64, byte| (all << 8) | u64::from(*byte));
        Ok(Self { digest, users })
    }
}

fn parse_line(line: &str, users: &mut OrdMap<Bytes, User>) -> Result<(), String> {
    let words: Vec<Bytes> = line.split_ascii_whitespace().map(|it| it.to_owned().into()).collect();
    let (name, rules) = match &words[..] {
        [first, name, rules @ ..] if **first == *b"user" => (name, rules),
        _ => return Err("it must begin with `user` and a name".to_owned()),
    };
    let message = |error: Error| error.to_string().replacen("ERR ", "", 1);
    check_name(name).map_err(message)?;
    let user = Rules::read(rules).and_then(|rules| User::default().with_rules(&rules));
    let user = user.map_err(|error| match error {
        RuleError::Rule(_, reason) => format!("a rule is wrong: {reason}"),
        RuleError::Unmatched(_) => "a selector lacks its `)`".to_owned(),
        RuleError::TooLarge(_) => message(error.into()),
    })?;
    if users.insert(name.clone(), user).is_some() {
        return Err(format!("the user '{}' is defined twice", printable(name)));
    }
    if users.len() > USERS_MAX {
        return Err(format!("the number of users exceeds the limit of {USERS_MAX}"));
    }
    Ok(())
}
