//! Recognizes the keys of Colyseus, to warn of data that a presence with the default options would
//! not see.
//!
//! A Redis client may have a database number or a key prefix. A game that replaces it with a
//! presence must pass the same options, or it finds neither its rooms nor its keys.

use std::fmt::Write as _;

use quorate_base::ordered::{OrdMap, OrdSet};

/// The hash of listings by room id. Source: `@colyseus/redis-driver` 0.14 to 0.18.
pub const ROOMS_KEY: &str = "roomcaches";
/// The hashes that Colyseus has while a game runs. Whatever precedes such a name is a key prefix.
const KEYS_OF_COLYSEUS: [&str; 2] = [ROOMS_KEY, "roomcount"];
/// The most prefixes that are named for one database.
const PREFIXES_MAX: usize = 4;
/// A longer start of a key is not taken for a prefix.
const PREFIX_LEN_MAX: usize = 128;

#[derive(Default)]
struct Database<'a> {
    /// What precedes the keys of Colyseus.
    prefixes: OrdSet<&'a [u8]>,
    /// The start that all keys share.
    common: Option<&'a [u8]>,
}

impl<'a> Database<'a> {
    fn add(&mut self, key: &'a [u8]) {
        let prefix = KEYS_OF_COLYSEUS.iter().find_map(|name| key.strip_suffix(name.as_bytes()));
        let has_space = self.prefixes.len() < PREFIXES_MAX;
        let is_kept = |it: &&[u8]| it.is_empty() || has_space && it.len() <= PREFIX_LEN_MAX;
        self.prefixes.extend(prefix.filter(is_kept));
        let common = self.common.unwrap_or(key);
        let shared = common.iter().zip(key).take(PREFIX_LEN_MAX).take_while(|(a, b)| a == b);
        self.common = common.get(..shared.count());
    }

    /// Returns a description of each group of keys that needs options, with those options.
    fn findings(&self, number: u8) -> Vec<String> {
        let options = |prefix: &[u8]| {
            let database = (number != 0).then(|| format!("db: {number}"));
            let text = serde_json::Value::from(String::from_utf8_lossy(prefix));
            let prefix = (!prefix.is_empty()).then(|| format!("keyPrefix: {text}"));
            database.into_iter().chain(prefix).collect::<Vec<_>>().join(", ")
        };
        if !self.prefixes.is_empty() {
            // Beside keys without a prefix, `chatroomcount` is more likely the game's own key.
            let has_plain = self.prefixes.contains(b"".as_slice());
            let is_word = |it: &[u8]| it.last().is_some_and(u8::is_ascii_alphanumeric);
            let unseen = self.prefixes.iter().filter(|it| number != 0 || !it.is_empty());
            let likely = unseen.filter(|it| !(has_plain && is_word(it)));
            return likely.map(|it| format!("Colyseus' keys need {{ {} }}", options(it))).collect();
        }
        // A game that has stopped leaves only its own keys, whose prefix is a guess.
        let common = self.common.unwrap_or_default();
        let guess = common.iter().rposition(|it| *it == b':').and_then(|end| common.get(..=end));
        let of_database = (number != 0)
            .then(|| format!("the keys of database {number} need {{ {} }}", options(b"")));
        let of_prefix = guess.map(|prefix| {
            let options = options(prefix);
            format!("the keys of database {number} may need {{ {options} }}")
        });
        of_database.into_iter().chain(of_prefix).collect()
    }
}

/// Returns a warning if some of `keys`, each with its database, need options of the presence.
pub fn warning_of_unseen<'a>(keys: impl Iterator<Item = (u8, &'a [u8])>) -> Option<String> {
    let mut databases = OrdMap::<u8, Database<'a>>::new();
    keys.for_each(|(database, key)| databases.entry(database).or_default().add(key));
    let mut findings = databases.iter().flat_map(|(number, it)| it.findings(*number));
    let mut text = format!(
        "a ClusterPresence sees only its own database and key prefix, so give it those of the Redis client that it replaces: {}",
        findings.next()?
    );
    findings.for_each(|finding| _ = write!(text, "; {finding}"));
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Keys<'a> = &'a [(u8, &'a str)];

    #[test]
    fn the_warning_names_the_options_that_the_keys_need() {
        let cases: [(Keys<'_>, Option<&str>); 8] = [
            (&[], None),
            (&[(0, "roomcaches"), (0, "chatroomcount")], None),
            (&[(0, "roomcount"), (0, "user:1"), (0, "user:2")], None),
            (&[(0, "banned"), (0, "user:1")], None),
            (&[(2, "roomcount"), (2, "banned")], Some("Colyseus' keys need { db: 2 }")),
            (
                &[(0, "roomcount"), (0, "a\"-roomcaches"), (3, "b:roomcount")],
                Some(
                    r#"Colyseus' keys need { keyPrefix: "a\"-" }; Colyseus' keys need { db: 3, keyPrefix: "b:" }"#,
                ),
            ),
            (
                &[(0, "roomcount"), (5, "banned"), (5, "scores")],
                Some("the keys of database 5 need { db: 5 }"),
            ),
            (
                &[(0, "prod:banned"), (0, "prod:best")],
                Some(r#"the keys of database 0 may need { keyPrefix: "prod:" }"#),
            ),
        ];
        for (keys, expected) in cases {
            let warning = warning_of_unseen(keys.iter().map(|(db, key)| (*db, key.as_bytes())));
            let findings = warning.as_deref().and_then(|it| it.split_once("replaces: "));
            assert_eq!(findings.map(|(_, findings)| findings), expected, "{keys:?}");
        }
    }
}
