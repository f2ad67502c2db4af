//! Decides from the configuration which writes are *bound*: deleted automatically when the client
//! or process that made them goes away.
//!
//! A `[[bind]]` rule names such keys by a glob pattern, so that an unchanged Redis client leaves no
//! stale entries behind when it crashes. This file matches a command's keys against the patterns,
//! and the caller chooses the owner. Without patterns, commands are not inspected at all.

use std::sync::Arc;

use bytes::Bytes;
use quorate_data::command::entry::Binding;
use quorate_data::command::glob::Glob;
use quorate_data::command::{Command, Request, ScriptCommand, made};
use serde::{Deserialize, Serialize};

/// A `[[bind]]` rule: data written to matching keys is removed when its writer ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bind {
    /// A Redis glob pattern (`*`, `?`, `[…]`, `\`). Required.
    ///
    /// It applies in all databases, and is matched against the whole key, including any prefix that
    /// a client adds. A command that writes several keys is bound only if all of them match a
    /// pattern.
    pub key: String,
    /// The owner of a Redis client's writes; by default, its connection. Writes through
    /// [`Db`](crate::Db) are always bound to the node.
    #[serde(default)]
    pub to: BindTo,
}

/// The owner of a bound write. The write is removed when its owner ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BindTo {
    /// The client's connection, which also ends with its node.
    #[default]
    Connection,
    /// The session of the node that received the write.
    Node,
}

impl Bind {
    /// Returns a description of the expected value if the pattern is invalid.
    pub(crate) fn pattern_error(&self, key_max: u64) -> Option<&'static str> {
        let bytes = self.key.as_bytes();
        if bytes.is_empty() || bytes.len() as u64 > key_max {
            return Some("a pattern of 1 to cluster.key_max bytes");
        }
        let mut index = 0usize;
        let mut in_brackets = false;
        while let Some(byte) = bytes.get(index) {
            match byte {
                b'\\' => index = index.saturating_add(1),
                b'[' => in_brackets = true,
                b']' => in_brackets = false,
                _ => {}
            }
            index = index.saturating_add(1);
        }
        if index > bytes.len() {
            return Some("a pattern, because nothing follows its last '\\'");
        }
        in_brackets.then_some("a pattern, because its '[' is not closed")
    }
}

/// The patterns of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Patterns(Arc<[(Box<[u8]>, BindTo)]>);

impl Patterns {
    pub(crate) fn new(rules: &[Bind]) -> Self {
        Self(rules.iter().map(|rule| (rule.key.as_bytes().into(), rule.to)).collect())
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns every pattern with its owner, in order. Scripts match their keys as they run.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Bytes, BindTo)> {
        self.0.iter().map(|(pattern, to)| (Bytes::copy_from_slice(pattern), *to))
    }

    /// Returns the owner given by the first pattern that matches the key written by `command`.
    ///
    /// A multi-key write such as `MSET` is bound only if all keys match, because removing a key
    /// wrongly is worse than leaving one behind. Its first key decides the owner. Takes O(patterns)
    /// for a bindable write.
    #[must_use]
    pub fn to(&self, command: &Command) -> Option<BindTo> {
        if self.is_empty() {
            return None;
        }
        made::matching(command, self.0.iter().map(|(pattern, to)| (&**pattern, *to)))
    }

    /// Returns `true` if a pattern matches `key`.
    pub(in crate::node) fn has(&self, key: &[u8]) -> bool {
        self.0.iter().any(|(pattern, _)| Glob::of_names(pattern).matches(key))
    }

    /// Binds to the node each unbound operation that matches a pattern.
    pub(in crate::node) fn bind_to_node(&self, requests: &mut [Request]) {
        if self.is_empty() {
            return;
        }
        for operation in requests.iter_mut().flat_map(Request::as_mut_slice) {
            let is_unbound = operation.binding == Binding::None;
            if let Command::Script(ScriptCommand::Run(run)) = &mut operation.command {
                let to_node = |(pattern, _)| (pattern, Binding::Node);
                run.bindings = self.all().filter(|_| is_unbound).map(to_node).collect();
            }
            if let Some(BindTo::Connection | BindTo::Node) =
                is_unbound.then(|| self.to(&operation.command)).flatten()
            {
                operation.binding = Binding::Node;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(key: &str, to: BindTo) -> Bind {
        Bind { key: key.to_owned(), to }
    }

    fn owner_of(patterns: &Patterns, request: &str) -> Option<BindTo> {
        let words: Vec<_> = request.split(' ').map(|word| word.to_owned().into()).collect();
        patterns.to(&Command::parse(&words).unwrap())
    }

    #[test]
    fn the_first_pattern_that_matches_the_written_key_decides() {
        let patterns = Patterns::new(&[
            rule("roomcaches", BindTo::Connection),
            rule("room*", BindTo::Node),
            rule("n:[0-9]", BindTo::Node),
        ]);
        let connection = Some(BindTo::Connection);
        let node = Some(BindTo::Node);
        for (request, expected) in [
            ("HSET roomcaches f v", connection),
            ("HSETNX roomcaches f v", connection),
            ("HINCRBY roomcount f 1", node),
            ("HDEL roomcaches f", None),
            ("HGETALL roomcaches", None),
            ("SET n:1 v", node),
            ("SET n:x v", None),
            ("GETSET n:1 v", node),
            ("SETEX n:1 9 v", node),
            ("APPEND n:1 v", node),
            ("INCR n:1", node),
            ("INCRBYFLOAT n:1 1", None),
            ("SADD roomcaches m", connection),
            ("SMOVE a roomcaches m", connection),
            ("SUNIONSTORE roomcaches a b", connection),
            ("RPUSH roomcaches e", None),
            ("ZADD roomcaches 1 m", connection),
            ("ZINCRBY roomcaches 1 m", connection),
            ("ZUNIONSTORE roomcaches 1 a", connection),
            ("ZREM roomcaches m", None),
            ("DEL roomcaches", None),
            ("SET n:1 v IFNE w", node),
            ("DELEX n:1 IFEQ v", None),
            ("MSETEX 2 n:1 v n:2 v EX 9", node),
            ("PFMERGE n:1 a", node),
            ("GEOADD roomcaches 1 2 m", connection),
            ("GEORADIUS a 1 2 3 m STORE roomcaches", connection),
            ("MSET roomcaches 1 rooms 2", connection),
            ("MSET rooms 1 other 2", None),
            ("MSETNX other 1 rooms 2", None),
        ] {
            assert_eq!(owner_of(&patterns, request), expected, "{request}");
        }
        assert_eq!(owner_of(&Patterns::default(), "SET n:1 v"), None);
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for good in ["a", "*", "a[bc]?", "\\[a", "a\\\\", "[\\]]"] {
            assert_eq!(rule(good, BindTo::Node).pattern_error(64), None, "{good}");
        }
        for bad in ["", "a[b", "a\\", &"x".repeat(65)] {
            assert!(rule(bad, BindTo::Node).pattern_error(64).is_some(), "{bad}");
        }
    }
}
