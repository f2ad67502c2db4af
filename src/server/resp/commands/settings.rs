//! CONFIG: the Redis parameters that clients commonly read or set.
//!
//! Changes apply to this node until it stops, except that `maxmemory`, its policy and
//! `notify-keyspace-events` are cluster-wide. Invariant: SET accepts only values that take effect
//! or make no difference here.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_data::command::arguments::parse_integer;
use quorate_data::command::entry::DATABASES;
use quorate_data::command::eviction::EvictionPolicy;
use quorate_data::command::glob;
use quorate_data::command::settings::Setting;
use quorate_data::command::{ClusterCommand, Command, Error, Operation, Reply, Request};
use quorate_data::keyspace::{Flags, UnknownFlag};
use quorate_net::pubsub::QueueLimits;

use super::super::connection::Connection;
use super::super::server::Shared;
use super::saving::path_part;
use super::{PortCommand, help};
use crate::node;
use crate::node::traffic::slow_log::ENTRIES_MAX;

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::now("config|get", 0, get),
    PortCommand::later("config|set", 0, |connection, words| Box::pin(set(connection, words))),
    PortCommand::now("config|resetstat", 0, reset_stats),
    PortCommand::now("config|help", 0, config_help),
];

/// A parameter's name, getter and setter.
struct Parameter(&'static str, fn(&Shared) -> String, Setter);

enum Setter {
    /// Accepts any value that this function parses.
    Parse(fn(&str) -> Result<Change, String>),
    /// Accepts only the current value. The text is the error for any other.
    Fixed(&'static str),
}

/// A validated CONFIG SET change.
enum Change {
    Notify(Flags),
    SlowerThan(i64),
    SlowEntries(usize),
    Inert(&'static str, String),
    /// A cluster-wide setting.
    Shared(Setting, u64),
}

const IMMUTABLE: Setter = Setter::Fixed("can't set immutable config");
const PROTECTED: Setter = Setter::Fixed("can't set protected config");
const STORAGE: Setter =
    Setter::Fixed("what is kept on disk is set by data_dir in the configuration file");

/// In Redis, the time after which `SCRIPT KILL` is allowed; here it is always allowed. Not mapped
/// to `scripts.time_max`, because Redis does not abort a script at this threshold.
const BUSY_THRESHOLD: &str = "busy-reply-threshold";
const SET_BUSY_THRESHOLD: Setter = Setter::Parse(|value| match number(value)? {
    millis @ 0.. => Ok(Change::Inert(BUSY_THRESHOLD, millis.to_string())),
    _ => Err(format!("argument must be between 0 and {} inclusive", i64::MAX)),
});

fn busy_threshold(shared: &Shared) -> String {
    shared.inert_settings.lock().get(BUSY_THRESHOLD).map_or("5000", String::as_str).to_owned()
}

const PARAMETERS: &[Parameter] = &[
    Parameter("appendfsync", |_| "no".to_owned(), STORAGE),
    Parameter("appendonly", |_| "no".to_owned(), STORAGE),
    Parameter("bind", |shared| shared.address.ip().to_string(), IMMUTABLE),
    Parameter(BUSY_THRESHOLD, busy_threshold, SET_BUSY_THRESHOLD),
    Parameter(
        "client-output-buffer-limit",
        output_limits,
        Setter::Fixed(
            "set resp.output_max and resp.output_pubsub_hard_max in the configuration file",
        ),
    ),
    Parameter(
        "cluster-enabled",
        |shared| if shared.config.cluster { "yes" } else { "no" }.to_owned(),
        IMMUTABLE,
    ),
    Parameter("databases", |_| DATABASES.to_string(), IMMUTABLE),
    Parameter(
        "dbfilename",
        |shared| path_part(shared, |it| it.file_name().map(Path::new)),
        PROTECTED,
    ),
    Parameter("dir", |shared| path_part(shared, Path::parent), PROTECTED),
    Parameter("latency-monitor-threshold", |_| "0".to_owned(), Setter::Fixed("use SLOWLOG")),
    Parameter("lua-time-limit", busy_threshold, SET_BUSY_THRESHOLD),
    Parameter(
        "maxclients",
        |shared| shared.config.clients_max.to_string(),
        Setter::Fixed("set resp.clients_max in the configuration file"),
    ),
    Parameter(
        "maxmemory",
        |shared| shared.backend.usage().limit.unwrap_or(0).to_string(),
        Setter::Parse(|value| {
            let size = parse_size(value).map(|size| Change::Shared(Setting::StateMax, size));
            size.ok_or_else(|| "argument must be a memory value".to_owned())
        }),
    ),
    Parameter(
        "maxmemory-policy",
        |shared| shared.backend.eviction_policy().to_string(),
        Setter::Parse(|value| {
            let policy = EvictionPolicy::find(value);
            let change = policy.map(|it| Change::Shared(Setting::EvictionPolicy, it as u64));
            change.ok_or_else(|| format!("argument(s) must be {}", EvictionPolicy::ALLOWED))
        }),
    ),
    Parameter("min-replicas-to-write", |_| "0".to_owned(), IMMUTABLE),
    Parameter(
        "notify-keyspace-events",
        |shared| shared.backend.notify_flags().to_string(),
        Setter::Parse(|value| {
            value.parse().map(Change::Notify).map_err(|error: UnknownFlag| error.to_string())
        }),
    ),
    Parameter("port", |shared| shared.address.port().to_string(), IMMUTABLE),
    Parameter(
        "proto-max-bulk-len",
        |shared| shared.config.bulk_max.as_u64().to_string(),
        Setter::Fixed("set resp.bulk_max in the configuration file"),
    ),
    Parameter("replica-read-only", |_| "yes".to_owned(), IMMUTABLE),
    Parameter("save", |_| String::new(), STORAGE),
    Parameter("slave-read-only", |_| "yes".to_owned(), IMMUTABLE),
    Parameter(
        "slowlog-log-slower-than",
        |shared| shared.traffic.slow_log.slower_than().to_string(),
        Setter::Parse(|value| number(value).map(Change::SlowerThan)),
    ),
    Parameter(
        "slowlog-max-len",
        |shared| shared.traffic.slow_log.entries_max().to_string(),
        Setter::Parse(|value| {
            let count = usize::try_from(number(value)?).ok().filter(|count| *count <= ENTRIES_MAX);
            let text = || format!("argument must be between 0 and {ENTRIES_MAX}");
            count.map(Change::SlowEntries).ok_or_else(text)
        }),
    ),
    Parameter(
        "tcp-keepalive",
        |shared| shared.config.keepalive_seconds().to_string(),
        Setter::Fixed("set resp.tcp_keepalive in the configuration file"),
    ),
    Parameter(
        "tls-port",
        |shared| shared.config.tls.as_ref().map_or(0, |_| shared.address.port()).to_string(),
        IMMUTABLE,
    ),
    Parameter(
        "unixsocket",
        |shared| shared.config.unix_socket.clone().unwrap_or_default().display().to_string(),
        IMMUTABLE,
    ),
    Parameter(
        "timeout",
        |shared| shared.config.timeout_idle.as_secs().to_string(),
        Setter::Fixed("set resp.timeout_idle in the configuration file"),
    ),
];

/// Redis tuning parameters that have no effect here, with their defaults. Clients may set them and
/// read the values back.
const INERT_PARAMETERS: &[(&str, &str)] = &[
    ("activedefrag", "no"),
    ("activerehashing", "yes"),
    ("aof-use-rdb-preamble", "yes"),
    ("auto-aof-rewrite-min-size", "67108864"),
    ("auto-aof-rewrite-percentage", "100"),
    ("dynamic-hz", "yes"),
    ("hash-max-listpack-entries", "512"),
    ("hash-max-listpack-value", "64"),
    ("hash-max-ziplist-entries", "512"),
    ("hash-max-ziplist-value", "64"),
    ("hz", "10"),
    ("lazyfree-lazy-eviction", "no"),
    ("lazyfree-lazy-expire", "no"),
    ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"),
    ("lazyfree-lazy-user-flush", "no"),
    ("list-max-listpack-size", "-2"),
    ("list-max-ziplist-size", "-2"),
    ("maxmemory-samples", "5"),
    ("no-appendfsync-on-rewrite", "no"),
    ("rdbchecksum", "yes"),
    ("rdbcompression", "yes"),
    ("set-max-intset-entries", "512"),
    ("set-max-listpack-entries", "128"),
    ("stop-writes-on-bgsave-error", "yes"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "64"),
    ("zset-max-ziplist-entries", "128"),
    ("zset-max-ziplist-value", "64"),
];

/// The values that clients have set for [`INERT_PARAMETERS`].
pub(in crate::server::resp) type InertSettings = Mutex<BTreeMap<&'static str, String>>;

fn number(value: &str) -> Result<i64, String> {
    let number = parse_integer(value.as_bytes());
    number.ok_or_else(|| "argument couldn't be parsed into an integer".to_owned())
}

/// Formats `class hard-bytes soft-bytes soft-seconds` for each client class; 0 means no limit.
fn output_limits(shared: &Shared) -> String {
    let QueueLimits { hard, soft, soft_time } = shared.config.queue_limits();
    format!(
        "normal {} 0 0 slave 0 0 0 pubsub {} {} {}",
        shared.config.output_max.as_u64(),
        hard.as_u64(),
        soft.as_u64(),
        soft_time.as_secs()
    )
}

fn get(connection: &mut Connection, words: &[Bytes]) {
    connection.has_read_config = true;
    let patterns: Vec<Vec<u8>> =
        words.iter().skip(2).map(|pattern| pattern.to_ascii_lowercase()).collect();
    let is_wanted =
        |name: &str| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()));
    let shared = &connection.shared;
    let known = PARAMETERS.iter().filter(|Parameter(name, ..)| is_wanted(name));
    let known = known.map(|Parameter(name, read, _)| (*name, read(shared)));
    let overrides = shared.inert_settings.lock().clone();
    let inert = INERT_PARAMETERS.iter().filter(|(name, _)| is_wanted(name));
    let inert = inert.map(|(name, default)| {
        (*name, overrides.get(name).map_or_else(|| (*default).to_owned(), Clone::clone))
    });
    let matching: Vec<_> = known.chain(inert).collect();
    let mut reply = connection.reply();
    reply.map(matching.len());
    for (name, value) in matching {
        reply.field(name, value);
    }
}

/// Validates an assignment. Returns `None` for an unknown parameter, `Some(Ok(None))` for a no-op.
fn parse_change(
    shared: &Shared,
    name: &str,
    value: &str,
) -> Option<Result<Option<Change>, String>> {
    if let Some((name, default)) = INERT_PARAMETERS.iter().find(|(known, _)| *known == name) {
        let is_switch = ["yes", "no"].contains(default);
        return Some(match is_switch {
            true if !["yes", "no"].contains(&value) => {
                Err("argument must be 'yes' or 'no'".to_owned())
            }
            true => Ok(Some(Change::Inert(name, value.to_owned()))),
            false => number(value).map(|number| Some(Change::Inert(name, number.to_string()))),
        });
    }
    let Parameter(_, read, set) = PARAMETERS.iter().find(|Parameter(known, ..)| *known == name)?;
    Some(match set {
        Setter::Parse(parse) => parse(value).map(Some),
        Setter::Fixed(_) if read(shared).eq_ignore_ascii_case(value) => Ok(None),
        Setter::Fixed(_) if name == "client-output-buffer-limit" && has_limits(shared, value) => {
            Ok(None)
        }
        Setter::Fixed(reason) => Err((*reason).to_owned()),
    })
}

/// Returns `true` if `text`, such as `pubsub 32mb 8mb 60`, matches the current output limits.
fn has_limits(shared: &Shared, text: &str) -> bool {
    let current = output_limits(shared);
    let current: Vec<_> = current.split(' ').collect();
    let words: Vec<_> = text.split_whitespace().collect();
    let (classes, rest) = words.as_chunks::<4>();
    rest.is_empty()
        && !classes.is_empty()
        && classes.iter().all(|[class, limits @ ..]| {
            let class = if *class == "replica" { "slave" } else { class };
            let mut current = current.chunks(4).filter(|current| current.first() == Some(&class));
            current.any(|current| {
                let pairs = current.iter().skip(1).zip(limits);
                pairs.into_iter().all(|(current, limit)| {
                    parse_size(current).is_some() && parse_size(current) == parse_size(limit)
                })
            })
        })
}

/// Parses a size in Redis' syntax: `32mb` is 32 MiB, `32m` is 32 million bytes.
fn parse_size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let units = [("gb", 1 << 30), ("mb", 1 << 20), ("kb", 1 << 10)];
    let units = units.into_iter().chain([("g", 1_000_000_000), ("m", 1_000_000), ("k", 1000)]);
    let units = units.chain([("b", 1), ("", 1)]);
    let mut numbers = units.filter_map(|(unit, factor)| Some((text.strip_suffix(unit)?, factor)));
    let (number, factor) = numbers.next()?;
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Changes cluster-wide settings. On failure, writes the error and returns `false`.
async fn set_shared(connection: &mut Connection, changes: Vec<(Setting, u64)>) -> bool {
    let backend = &connection.shared.backend;
    // A reset to the defaults that changes nothing needs no log entry.
    let is_default = changes.iter().all(|(_, value)| *value == 0);
    let has_none = || {
        backend.usage().limit.is_none() && backend.eviction_policy() == EvictionPolicy::NoEviction
    };
    if changes.is_empty() || is_default && has_none() {
        return true;
    }
    replicate(connection, ClusterCommand::Set(changes)).await
}

/// Like [`set_shared`], for notification flags. A backend without a log keeps them itself.
async fn set_notify_flags(connection: &mut Connection, flags: Flags) -> bool {
    let backend = &connection.shared.backend;
    if !backend.shares_notify_flags() {
        backend.set_notify_flags(flags);
        return true;
    }
    replicate(connection, ClusterCommand::Notify(flags.bits())).await
}

async fn replicate(connection: &mut Connection, command: ClusterCommand) -> bool {
    let request = Request::One(Operation::new(0, Command::Cluster(command)));
    let reply = connection.shared.backend.execute(vec![request]).await.pop();
    match reply.unwrap_or(Err(node::Error::Stopped)) {
        Ok(Reply::Error(error)) => connection.error(&error.to_string()),
        Ok(_) => return true,
        Err(error) => connection.node_error(&error),
    }
    false
}

async fn set(connection: &mut Connection, words: &[Bytes]) {
    let (pairs, odd) = words.get(2..).unwrap_or_default().as_chunks::<2>();
    if !odd.is_empty() {
        return connection.error(&Error::WrongArity("config|set".to_owned()).to_string());
    }
    let mut changes = Vec::new();
    for [name, value] in pairs {
        let shown = String::from_utf8_lossy(name);
        let value = String::from_utf8_lossy(value);
        match parse_change(&connection.shared, &shown.to_ascii_lowercase(), &value) {
            None => {
                return connection.error(&format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"
                ));
            }
            Some(Err(reason)) => {
                return connection.error(&format!(
                    "ERR CONFIG SET failed (possibly related to argument '{shown}') - {reason}"
                ));
            }
            Some(Ok(change)) => changes.extend(change),
        }
    }
    // Apply the fallible changes first, so that an error leaves the local settings untouched.
    let as_shared = |change: &Change| {
        if let Change::Shared(setting, value) = change { Some((*setting, *value)) } else { None }
    };
    if !set_shared(connection, changes.iter().filter_map(as_shared).collect()).await {
        return;
    }
    for change in &changes {
        if let Change::Notify(flags) = change
            && !set_notify_flags(connection, *flags).await
        {
            return;
        }
    }
    let shared = &connection.shared;
    for change in changes {
        match change {
            Change::SlowerThan(micros) => shared.traffic.slow_log.set_slower_than(micros),
            Change::SlowEntries(count) => shared.traffic.slow_log.set_entries_max(count),
            Change::Inert(name, value) => drop(shared.inert_settings.lock().insert(name, value)),
            Change::Notify(_) | Change::Shared(..) => {}
        }
    }
    connection.ok();
}

fn reset_stats(connection: &mut Connection, _: &[Bytes]) {
    connection.shared.traffic.counts.reset();
    connection.shared.stats.reset(connection.shared.backend.key_stats());
    connection.ok();
}

fn config_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "CONFIG <subcommand> [<arg> ...]. Subcommands are:",
            "GET <pattern> [<pattern> ...]",
            "    The parameters that match, with their values.",
            "SET <parameter> <value> [...]",
            "    Changes maxmemory, maxmemory-policy and notify-keyspace-events for the cluster, or slowlog-* on this node. Accepts values that change nothing. Set all others in the configuration file.",
            "RESETSTAT",
            "    Sets the counters of INFO to zero.",
        ],
    );
}
