//! The command table: each command's name, arity, group and parser.
//!
//! Provides the data for `COMMAND`, and the errors for an unknown name or a wrong number of
//! arguments. Each row is defined beside its command; the rows of the Redis port's own commands are
//! in `port.rs`. A row named `config|get` is a subcommand. Invariant: each name occurs once.

use std::ops::Bound;
use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use quorate_base::ordered::{OrdMap, OrdSet};

use super::arguments::{Arguments, parse_integer};
use super::reply::Error;
use super::{
    Command, bits, blocking, cluster, counter, database, expire, field_expire, hash, inspect, key,
    lcs, list, port, script, set, set_algebra, sort, sorted_algebra, sorted_set, stream,
    stream_group, string, unknown_command,
};
use super::{conditional, geo, hyperloglog, removal};

/// A parser from a command's arguments to a [`Command`].
pub type Parse = fn(&mut Arguments<'_>) -> Result<Command, Error>;

/// A row of the command table. Source of arity, flags and key positions: Redis 7.2, `COMMAND INFO`.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The lowercase name; `config|get` for a subcommand.
    pub name: &'static str,
    /// The number of words in a request, including the name. `-n` means at least `n`.
    pub arity: i8,
    /// Space-separated flags as in `COMMAND INFO` (`write`, `readonly`, `fast`, `blocking`, …).
    pub flags: &'static str,
    /// The first key position, the last (negative counts from the end), and the step. All zero if
    /// there are no keys, or if they follow a `numkeys` argument (`movablekeys`).
    pub keys: (i8, i8, i8),
    /// The documentation group: `string`, `hash`, `pubsub`, …
    pub group: &'static str,
    /// One sentence, for `COMMAND DOCS`.
    pub summary: &'static str,
    /// The parser. `None` for commands that the Redis port handles, and for subcommand containers.
    pub parse: Option<Parse>,
}

/// A builder for the rows of one documentation group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows(pub(super) &'static str);

impl Rows {
    /// Builds the row of a command whose only key is its first argument.
    pub(super) const fn row(
        self,
        name: &'static str,
        arity: i8,
        flags: &'static str,
        summary: &'static str,
        parse: Parse,
    ) -> Spec {
        self.keyed(name, arity, flags, (1, 1, 1), summary, parse)
    }

    pub(super) const fn keyed(
        self,
        name: &'static str,
        arity: i8,
        flags: &'static str,
        keys: (i8, i8, i8),
        summary: &'static str,
        parse: Parse,
    ) -> Spec {
        Spec { name, arity, flags, keys, group: self.0, summary, parse: Some(parse) }
    }

    /// Builds the row of a command that has no keys at fixed positions.
    pub(super) const fn keyless(
        self,
        name: &'static str,
        arity: i8,
        flags: &'static str,
        summary: &'static str,
        parse: Parse,
    ) -> Spec {
        self.keyed(name, arity, flags, (0, 0, 0), summary, parse)
    }

    /// Builds the row of a command that only groups subcommands.
    pub(super) const fn container(self, name: &'static str, summary: &'static str) -> Spec {
        Spec { name, arity: -2, flags: "", keys: (0, 0, 0), group: self.0, summary, parse: None }
    }

    /// Builds the row of a subcommand whose first argument is its key.
    pub(super) const fn sub(
        self,
        name: &'static str,
        arity: i8,
        flags: &'static str,
        summary: &'static str,
        parse: Parse,
    ) -> Spec {
        self.keyed(name, arity, flags, (2, 2, 1), summary, parse)
    }

    pub(super) const fn help(self, name: &'static str, parse: Parse) -> Spec {
        self.keyless(name, 2, "readonly loading stale", "Explains the subcommands.", parse)
    }
}

impl Spec {
    /// Returns `true` if `flag` is among the flags.
    #[must_use]
    pub fn has(&self, flag: &str) -> bool {
        self.flags.as_bytes().split(|byte| *byte == b' ').any(|it| it == flag.as_bytes())
    }

    /// Returns `true` if a request of `words` words, including the name, satisfies the arity.
    #[must_use]
    pub fn accepts(&self, words: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { words >= wanted } else { words == wanted }
    }

    /// Parses a request that [`resolve`] has matched to this row.
    pub fn parse_request(&self, words: &[Bytes]) -> Result<Command, Error> {
        let parse = self.parse.ok_or_else(|| Error::Text(unknown_command(words).into()))?;
        let name_words = if self.name.bytes().any(|byte| byte == b'|') { 2 } else { 1 };
        parse(&mut Arguments::new(self.name, words.get(name_words..).unwrap_or_default()))
    }
}

const GROUPS: &[&[Spec]] = &[
    string::SPECS,
    lcs::SPECS,
    conditional::SPECS,
    hyperloglog::SPECS,
    bits::SPECS,
    counter::SPECS,
    key::SPECS,
    expire::SPECS,
    database::SPECS,
    inspect::SPECS,
    set::SPECS,
    set_algebra::SPECS,
    sort::SPECS,
    hash::SPECS,
    field_expire::SPECS,
    list::SPECS,
    blocking::SPECS,
    sorted_set::SPECS,
    sorted_algebra::SPECS,
    geo::SPECS,
    stream::SPECS,
    stream_group::SPECS,
    removal::SPECS,
    script::SPECS,
    super::function::SPECS,
    cluster::SPECS,
    port::CONNECTION,
    port::SERVER,
    port::PUBSUB_AND_TRANSACTIONS,
];

/// A row, and whether it has subcommands.
type Row = (&'static Spec, bool);

fn rows() -> &'static OrdMap<&'static str, Row> {
    static ROWS: OnceLock<OrdMap<&'static str, Row>> = OnceLock::new();
    ROWS.get_or_init(|| {
        let all = || GROUPS.iter().copied().flatten();
        let containers: OrdSet<_> =
            all().filter_map(|spec| spec.name.split_once('|')).map(|(name, _)| name).collect();
        all().map(|spec| (spec.name, (spec, containers.contains(spec.name)))).collect()
    })
}

/// Hash index of the rows, for the lookup on each request.
static BY_NAME: LazyLock<hashbrown::HashMap<&[u8], Row>> =
    LazyLock::new(|| rows().iter().map(|(name, row)| (name.as_bytes(), *row)).collect());

/// The longest name that is looked up; every name in the table is shorter.
const NAME_MAX: usize = 40;

/// Finds a command by name, ignoring case. Subcommands are named like `config|get`.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    find_row(name).map(|(spec, _)| spec)
}

fn find_row(name: &[u8]) -> Option<Row> {
    if name.len() > NAME_MAX {
        return None;
    }
    let mut lower = [0u8; NAME_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

/// Resolves a request to its row and checks the arity. For a container such as `CONFIG`, returns
/// the subcommand's row, or the container's own if it may be used alone (`COMMAND`).
///
/// # Errors
/// Returns Redis' error for an unknown command or subcommand, or a wrong number of arguments.
pub fn resolve(words: &[Bytes]) -> Result<&'static Spec, Error> {
    let unknown = || Error::Text(unknown_command(words).into());
    let name = words.first().filter(|name| !name.contains(&b'|')).ok_or_else(unknown)?;
    let (mut spec, is_container) = find_row(name).ok_or_else(unknown)?;
    if is_container && let Some(second) = words.get(1) {
        let full_name = [name, &b"|"[..], second].concat();
        spec = find(&full_name).ok_or_else(|| {
            let excerpt = second.get(..second.len().min(128)).unwrap_or_default();
            let excerpt = String::from_utf8_lossy(excerpt).replace(['\r', '\n'], " ");
            let name = spec.name.to_ascii_uppercase();
            Error::Text(format!("ERR unknown subcommand '{excerpt}'. Try {name} HELP.").into())
        })?;
    }
    if !spec.accepts(words.len()) {
        return Err(Error::WrongArity(spec.name.to_owned()));
    }
    Ok(spec)
}

/// Returns the row for a request without checking the arity, or `None` if there is no such row.
#[must_use]
pub fn row_of(words: &[Bytes]) -> Option<&'static Spec> {
    let name = words.first().filter(|name| !name.contains(&b'|'))?;
    let (spec, is_container) = find_row(name)?;
    match words.get(1).filter(|_| is_container) {
        Some(second) => find(&[name, &b"|"[..], second].concat()),
        None => Some(spec),
    }
}

/// Returns all commands and subcommands, sorted by name.
pub fn everything() -> impl Iterator<Item = &'static Spec> {
    rows().values().map(|(spec, _)| *spec)
}

/// Returns all top-level commands, sorted by name.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    rows().values().map(|(spec, _)| *spec).filter(|spec| !spec.name.contains('|'))
}

/// Returns the subcommands of `container`, if any, sorted by name.
pub fn subcommands(container: &str) -> impl Iterator<Item = &'static Spec> + use<'_> {
    let is_child =
        move |name: &str| name.strip_prefix(container).is_some_and(|rest| rest.starts_with('|'));
    let following = rows().range::<str, _>((Bound::Excluded(container), Bound::Unbounded));
    following
        .map(|(_, (spec, _))| *spec)
        .take_while(move |spec| spec.name.starts_with(container))
        .filter(move |spec| is_child(spec.name))
}

/// Returns the keys of a request, as `COMMAND GETKEYS` does. Empty if the request is invalid.
#[must_use]
pub fn keys_of(words: &[Bytes]) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for_each_key(words, |key| keys.push(key.clone()));
    keys
}

/// Like [`keys_of`], but allocates nothing for a command whose keys have fixed positions.
pub fn for_each_key(words: &[Bytes], visit: impl FnMut(&Bytes)) {
    let Ok(spec) = resolve(words) else { return };
    if let Some(keys) = movable_keys(spec, words) {
        return keys.iter().for_each(visit);
    }
    let index = |index: i8| usize::try_from(index).unwrap_or(0);
    let (first, last, step) = spec.keys;
    let end = match last {
        _ if first == 0 => 0,
        ..0 => words.len().saturating_sub(usize::from(last.unsigned_abs()) - 1),
        0.. => index(last) + 1,
    };
    words.iter().take(end).skip(index(first)).step_by(index(step).max(1)).for_each(visit);
}

/// Returns the keys of a command whose other arguments decide where they are.
fn movable_keys(spec: &Spec, words: &[Bytes]) -> Option<Vec<Bytes>> {
    if spec.name == "msetex" {
        return Some(conditional::keys_of_msetex(words));
    }
    if spec.name == "sort" {
        return Some(words.get(1).into_iter().chain(sort::destination(words)).cloned().collect());
    }
    if !spec.has("movablekeys") {
        return None;
    }
    if spec.group == "stream" {
        return Some(stream_keys(words));
    }
    if spec.group == "geo" {
        return Some(geo::keys_of_radius(words, usize::from(spec.arity.unsigned_abs())));
    }
    // A timeout, a script or a destination key may precede `numkeys`.
    let has_leading_arg = spec.has("blocking") || spec.group == "scripting";
    let destinations = usize::try_from(spec.keys.1).unwrap_or(0);
    let numkeys_at = 1 + destinations + usize::from(has_leading_arg);
    let count = words.get(numkeys_at).and_then(|count| parse_integer(count));
    let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    let sources = words.get(numkeys_at + 1..).and_then(|rest| rest.get(..count));
    let Some(sources) = sources.filter(|_| count > 0) else {
        return Some(Vec::new());
    };
    Some(words.iter().skip(1).take(destinations).chain(sources).cloned().collect())
}

/// Returns the keys of `XREAD` or `XREADGROUP`: the first half of the arguments after `STREAMS`.
fn stream_keys(words: &[Bytes]) -> Vec<Bytes> {
    let mut rest = words.iter().skip(1);
    while let Some(word) = rest.next().filter(|word| !word.eq_ignore_ascii_case(b"streams")) {
        // Skip the group and consumer names, either of which could be "streams".
        if word.eq_ignore_ascii_case(b"group") {
            rest.nth(1);
        }
    }
    let count = rest.len() / 2;
    rest.take(count).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_lowercase() {
        let all = GROUPS.concat();
        assert_eq!(all.len(), rows().len());
        for spec in all {
            assert_eq!(spec.name, spec.name.to_ascii_lowercase());
            assert!(!spec.summary.is_empty() && spec.summary.ends_with('.'), "{}", spec.name);
            let write_or_read = spec.has("write") || spec.has("readonly");
            let is_script = spec.group == "scripting";
            assert!(spec.parse.is_none() || write_or_read || is_script, "{}", spec.name);
            assert!(spec.name.len() < NAME_MAX && spec.arity != 0, "{}", spec.name);
        }
    }

    #[test]
    fn find_ignores_case_and_survives_any_name() {
        assert_eq!(find(b"HgEt").map(|spec| spec.name), Some("hget"));
        assert!(find(&[0xff; 300]).is_none());
        assert!(find(b"").is_none());
    }

    fn words(request: &str) -> Vec<Bytes> {
        request.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn requests_resolve_to_rows_or_to_the_errors_of_redis() {
        for (request, expected) in [
            ("GET k", "get"),
            ("config get save", "config|get"),
            ("COMMAND", "command"),
            ("command count", "command|count"),
            ("object ENCODING k", "object|encoding"),
            ("config", "ERR wrong number of arguments for 'config' command"),
            ("config get", "ERR wrong number of arguments for 'config|get' command"),
            ("CLIENT FOO", "ERR unknown subcommand 'FOO'. Try CLIENT HELP."),
            (
                "config|get save",
                "ERR unknown command 'config|get', with args beginning with: 'save' ",
            ),
            ("get", "ERR wrong number of arguments for 'get' command"),
            ("pzync masters", "ERR unknown command 'pzync', with args beginning with: 'masters' "),
            ("", "ERR unknown command '', with args beginning with: "),
        ] {
            let resolved = resolve(&words(request)).map(|spec| spec.name.to_owned());
            assert_eq!(resolved.unwrap_or_else(|e| e.to_string()), expected, "{request}");
        }
        assert!(all().all(|spec| !spec.name.contains('|')));
        assert_eq!(
            subcommands("memory").map(|spec| spec.name).collect::<Vec<_>>(),
            ["memory|help", "memory|usage"]
        );
        assert_eq!(subcommands("get").count(), 0, "getdel and getex are none");
    }

    #[test]
    fn keys_are_found_where_the_row_says() {
        for (request, expected) in [
            ("set k v", "k"),
            ("mset a 1 b 2", "a b"),
            ("del a b c", "a b c"),
            ("rename a b", "a b"),
            ("sunionstore a b c", "a b c"),
            ("object encoding k", "k"),
            ("memory usage k samples 5", "k"),
            ("eval x 2 a b c", "a b"),
            ("xread count 5 streams a b 0 0", "a b"),
            ("xreadgroup count 1 group streams c streams k >", "k"),
            ("xgroup create k g 0", "k"),
            ("msetex 2 a 1 b 2 ex 9", "a b"),
            ("msetex 3 a 1 b 2", ""),
            ("georadius k 1 2 3 m store store storedist b", "k store b"),
            ("georadiusbymember k store 3 m", "k"),
            ("ping", ""),
            ("nonsense k", ""),
            ("get", ""),
        ] {
            assert_eq!(keys_of(&words(request)), words(expected), "{request}");
        }
    }
}
