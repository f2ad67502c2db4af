//! TIME, ROLE, WAIT, SCRIPT KILL, FUNCTION KILL, MONITOR, SLOWLOG, MODULE and LATENCY.
//!
//! Replies match a standalone server without modules or replicas; see `wait.rs` for WAIT.
//! Invariant: none of these commands needs a majority.

use bytes::Bytes;
use quorate_data::command::arguments::parse_integer;

use super::super::connection::Connection;
use super::super::wait;
use super::{PortCommand, help};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("time", 0, |connection, _| Box::pin(time(connection))),
    PortCommand::now("role", 0, role),
    PortCommand::later("wait", 0, |connection, words| Box::pin(wait::count(connection, words))),
    PortCommand::now("module|list", 0, empty_array),
    PortCommand::now("latency|latest", 0, empty_array),
    PortCommand::now("latency|help", 0, latency_help),
    PortCommand::later("script|kill", 0, |connection, _| Box::pin(kill_script(connection))),
    PortCommand::now("script|help", 0, script_help),
    PortCommand::later("function|kill", 0, |connection, _| Box::pin(kill_script(connection))),
    PortCommand::now("function|help", 0, function_help),
    PortCommand::now("monitor", 0, monitor),
    PortCommand::now("slowlog|get", 0, get),
    PortCommand::now("slowlog|len", 0, |connection, _| {
        let len = connection.shared.traffic.slow_log.len();
        connection.reply().unsigned(len);
    }),
    PortCommand::now("slowlog|reset", 0, |connection, _| {
        connection.shared.traffic.slow_log.reset();
        connection.ok();
    }),
    PortCommand::now("slowlog|help", 0, slow_log_help),
];

fn empty_array(connection: &mut Connection, _: &[Bytes]) {
    connection.reply().array(0);
}

async fn time(connection: &mut Connection) {
    let millis = connection.shared.backend.unix_time().await.as_millis();
    let mut reply = connection.reply();
    reply.array(2);
    reply.bulk((millis / 1_000).to_string().as_bytes());
    reply.bulk((millis % 1_000 * 1_000).to_string().as_bytes());
}

/// Every node accepts all commands, so each is a master. The offset is the applied log index.
fn role(connection: &mut Connection, _: &[Bytes]) {
    let applied = connection.shared.backend.node_info().applied;
    let mut reply = connection.reply();
    reply.array(3);
    reply.bulk(b"master");
    reply.unsigned(applied);
    reply.array(0);
}

fn latency_help(connection: &mut Connection, _: &[Bytes]) {
    let lines = [
        "LATENCY <subcommand>. Subcommands are:",
        "LATEST",
        "    No latency events are recorded, so the replies are empty.",
    ];
    help(connection, &lines);
}

async fn kill_script(connection: &mut Connection) {
    if connection.shared.backend.kill_script().await {
        connection.ok();
    } else {
        connection.error("NOTBUSY No scripts in execution right now.");
    }
}

fn script_help(connection: &mut Connection, _: &[Bytes]) {
    let lines = [
        "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "EXISTS <sha1> [<sha1> ...]",
        "    Tell which scripts are kept.",
        "FLUSH [ASYNC|SYNC]",
        "    Forget all scripts, on every node.",
        "KILL",
        "    End the script that runs; it has no effect.",
        "LOAD <script>",
        "    Keep a script for EVALSHA, on every node.",
        "HELP",
        "    Print this help.",
    ];
    help(connection, &lines);
}

fn function_help(connection: &mut Connection, _: &[Bytes]) {
    let lines = [
        "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "LOAD [REPLACE] <code>",
        "    Keep a library for FCALL, on every node.",
        "DELETE <library>, FLUSH [ASYNC|SYNC]",
        "    Remove one library; remove all.",
        "LIST [LIBRARYNAME <pattern>] [WITHCODE], STATS",
        "    Describe libraries and their functions; count them.",
        "DUMP, RESTORE <payload> [FLUSH|APPEND|REPLACE]",
        "    Give all libraries as a payload; load those of a payload.",
        "KILL",
        "    End the function or script that runs; it has no effect.",
        "HELP",
        "    Print this help.",
    ];
    help(connection, &lines);
}

fn monitor(connection: &mut Connection, _: &[Bytes]) {
    if connection.is_in_exec {
        return connection.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
    }
    if connection.monitor.is_none() {
        connection.monitor = Some(connection.shared.traffic.monitors.register());
    }
    connection.ok();
}

/// ```text
/// SLOWLOG GET [count]
/// ```
/// Replies with each entry's id, timestamp, duration in microseconds, arguments and client. A count
/// of -1 returns all. Source: <https://redis.io/commands/slowlog-get>, Redis 7.2.
fn get(connection: &mut Connection, words: &[Bytes]) {
    let count = match words.get(2).map(|count| parse_integer(count)) {
        None => 10,
        Some(Some(-1)) => usize::MAX,
        Some(Some(count @ 0..)) => usize::try_from(count).unwrap_or(usize::MAX),
        Some(_) => return connection.error("ERR count should be greater than or equal to -1"),
    };
    let entries = connection.shared.traffic.slow_log.latest(count);
    let mut reply = connection.reply();
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.unsigned(entry.id);
        reply.unsigned(entry.at.as_millis() / 1000);
        reply.unsigned(entry.duration.as_micros());
        reply.bulk_array(entry.words.iter());
        reply.bulk(entry.client.as_bytes());
        reply.bulk(entry.name.as_bytes());
    }
}

fn slow_log_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "SLOWLOG <subcommand> [<arg> ...]. Subcommands are:",
            "GET [<count>]",
            "    The latest slow commands of this node. Their time includes replication.",
            "LEN, RESET",
            "    Count the entries; clear the log.",
        ],
    );
}
