//! The command table: each command's name, arity, group and parser.
//!
//! Provides the data for `COMMAND`, and the errors for an unknown name or a wrong number of
//! arguments. Each row is defined beside its command; the rows of the Redis port's own commands are
//! in `port.rs`. A row named `config|get` is a subcommand. Invariant: each name occurs once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{LazyLock, OnceLock};

use super::arguments::{Arguments, parse_integer};
use super::reply::Error;
use super::{
    Command, bits, blocking, cluster, counter, database, expire, field_expire, hash, inspect, key,
    lcs, list, port, script, set, set_algebra, sort, sorted_algebra, sorted_set, stream,
    stream_group, string, unknown_command,
};
use super::{conditional, geo, hyperloglog, removal};
use bytes::Bytes;

/// How a command's arguments become a [`Command`].
pub type Parse = fn(&mut Arguments<'_>) -> Result<Command, Error>;

/// One row: a command that exists. Source of arity, flags and key positions: Redis 7.2, `COMMAND INFO`.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Its name in lower case; `config|get` for a subcommand.
    pub name: &'static str,
    /// How many words a request has, name included; negative means at least so many.
    pub arity: i8,
    /// Space-separated flags as `COMMAND INFO` gives them (`write`, `readonly`, `fast`, `blocking`, …).
    pub flags: &'static str,
    /// Position of the first key, of the last (negative from the end) and the step between; zeros for none, and for a
    /// command with the flag `movablekeys`, whose keys stand behind their number.
    pub keys: (i8, i8, i8),
    /// The documentation group: `string`, `hash`, `pubsub`, …
    pub group: &'static str,
    /// One sentence, for `COMMAND DOCS`.
    pub summary: &'static str,
    /// Who parses it; `None` for a command that the Redis port answers by itself, and for a container of subcommands.
    pub parse: Option<Parse>,
}

/// Writes the rows of one documentation group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows(pub(super) &'static str);

impl Rows {
    /// A command on the one key that is its first argument.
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

    /// A command on other keys, or none.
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
}

impl Spec {
    /// Tells whether `flag` is among the flags.
    #[must_use]
    pub fn has(&self, flag: &str) -> bool {
        self.flags.split(' ').any(|candidate| candidate == flag)
    }

    /// Tells whether a request of `words` words, name included, is the right length.
    #[must_use]
    pub fn accepts(&self, words: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { words >= wanted } else { words == wanted }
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

fn rows() -> &'static BTreeMap<&'static str, Row> {
    static ROWS: OnceLock<BTreeMap<&'static str, Row>> = OnceLock::new();
    ROWS.get_or_init(|| {
        let all = || GROUPS.iter().copied().flatten();
        let containers: BTreeSet<_> =
            all().filter_map(|spec| spec.name.split_once('|')).map(|(name, _)| name).collect();
        all().map(|spec| (spec.name, (spec, containers.contains(spec.name)))).collect()
    })
}

/// The same rows, for the search of each request.
static BY_NAME: LazyLock<hashbrown::HashMap<&[u8], Row>> =
    LazyLock::new(|| rows().iter().map(|(name, row)| (name.as_bytes(), *row)).collect());

/// The longest name that is looked up; every name in the table is shorter.
const NAME_MAX: usize = 40;

/// Finds a command by its name, whatever its case; a subcommand as `config|get`.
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

/// Finds what a request means by its first words, and checks the number of words. A container such as `CONFIG` gives
/// the row of the subcommand (`config|get`); alone it gives its own row, where that is allowed (`COMMAND`).
///
/// # Errors
/// With Redis' text when the name or the subcommand is unknown or the number of words is wrong.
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

/// Finds the row that a request is about, however many words it has; none when the command or the subcommand is unknown.
#[must_use]
pub fn row_of(words: &[Bytes]) -> Option<&'static Spec> {
    let name = words.first().filter(|name| !name.contains(&b'|'))?;
    let (spec, is_container) = find_row(name)?;
    match words.get(1).filter(|_| is_container) {
        Some(second) => find(&[name, &b"|"[..], second].concat()),
        None => Some(spec),
    }
}

/// All commands and subcommands in the order of their names.
pub fn everything() -> impl Iterator<Item = &'static Spec> {
    rows().values().map(|(spec, _)| *spec)
}

/// All commands in the order of their names, without subcommands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    rows().values().map(|(spec, _)| *spec).filter(|spec| !spec.name.contains('|'))
}

/// The subcommands of a container in the order of their names; none for any other command.
pub fn subcommands(container: &str) -> impl Iterator<Item = &'static Spec> + use<'_> {
    let is_child =
        move |name: &str| name.strip_prefix(container).is_some_and(|rest| rest.starts_with('|'));
    let following = rows().range::<str, _>((Bound::Excluded(container), Bound::Unbounded));
    following
        .map(|(_, (spec, _))| *spec)
        .take_while(move |spec| spec.name.starts_with(container))
        .filter(move |spec| is_child(spec.name))
}

/// The keys in a request, in their order, as `COMMAND GETKEYS` gives them; none if it is no valid request.
#[must_use]
pub fn keys_of(words: &[Bytes]) -> Vec<Bytes> {
    let Ok(spec) = resolve(words) else {
        return Vec::new();
    };
    let index = |index: i8| usize::try_from(index).unwrap_or(0);
    let (first, last, step) = spec.keys;
    if spec.group == "stream" && spec.has("movablekeys") {
        return stream_keys(words);
    }
    if spec.name == "msetex" {
        return conditional::keys_of_msetex(words);
    }
    if spec.group == "geo" && spec.has("movablekeys") {
        return geo::keys_of_radius(words, usize::from(spec.arity.unsigned_abs()));
    }
    if spec.name == "sort" {
        return words.get(1).into_iter().chain(sort::destination(words)).cloned().collect();
    }
    if spec.has("movablekeys") {
        // The time-out of a blocking command, a script, or a destination stands before the number.
        let has_leading_arg = spec.has("blocking") || spec.group == "scripting";
        let numkeys_at = 1 + index(last) + usize::from(has_leading_arg);
        let count = words.get(numkeys_at).and_then(|count| parse_integer(count));
        let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        let sources = words.get(numkeys_at + 1..).and_then(|rest| rest.get(..count));
        let Some(sources) = sources.filter(|_| count > 0) else {
            return Vec::new();
        };
        return words.iter().skip(1).take(index(last)).chain(sources).cloned().collect();
    }
    if first == 0 {
        return Vec::new();
    }
    let end = match last < 0 {
        true => words.len().saturating_sub(usize::from(last.unsigned_abs()) - 1),
        false => index(last) + 1,
    };
    let keys = words.iter().take(end).skip(index(first));
    keys.step_by(index(step).max(1)).cloned().collect()
}

/// The keys of `XREAD` and `XREADGROUP`: they stand behind `STREAMS`, and as many IDs behind them.
fn stream_keys(words: &[Bytes]) -> Vec<Bytes> {
    let mut rest = words.iter().skip(1);
    while let Some(word) = rest.next().filter(|word| !word.eq_ignore_ascii_case(b"streams")) {
        // A group or a consumer may have that name too.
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
