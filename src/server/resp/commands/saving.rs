//! SAVE, BGSAVE and LASTSAVE, and REPLCONF and SYNC as `redis-cli --rdb` sends them.
//!
//! `node/redis_clients/dumps.rs` writes the file. Invariants: the file includes every write acknowledged before
//! the command; only a few chunks are in memory at once; other clients never wait for it.
//!
//! # Differences from Redis
//!
//! `SAVE`, `BGSAVE`, `redis-cli --rdb` and `redis-cli --functions-rdb` produce an RDB file, and a
//! node makes one at a time. It never saves or loads such a file by itself.
//!
//! `SAVE` and `BGSAVE` write `dump.rdb` into the data folder. Without one, they write
//! `dump-NODE_ID.rdb` beside the journals, or else into `node.lock_dir`. `CONFIG GET dir`
//! returns the folder, and clients cannot change it. A save fails if it would replace a file that
//! quorate has not written, such as the `dump.rdb` of a Redis.
//!
//! `LASTSAVE` and `INFO persistence` describe the node that is asked, and count each logged
//! operation as one change.
//!
//! A download must finish within `resp.timeout_write` plus 4 s for each MiB, because the node keeps
//! overwritten values in memory until it ends.

use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_base::task;
use quorate_data::command::Error;
use quorate_data::command::function::error_quoting;
use quorate_data::command::script::ScriptName;
use quorate_data::rdb::FileWriter;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::super::backend::HeldCopy;
use super::super::connection::Connection;
use super::super::driver::{CloseReason, Driver};
use super::super::server::Shared;
use super::{PortCommand, UNQUEUED, is};
use crate::node::redis_clients::dumps::Permit;
use crate::node::{self};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("save", UNQUEUED, |connection, _| Box::pin(save(connection))),
    PortCommand::later("bgsave", 0, |connection, words| {
        Box::pin(save_in_background(connection, words))
    }),
    PortCommand::now("lastsave", 0, |connection, _| {
        let seconds = connection.shared.backend.dumps().status().saved_at.as_millis() / 1_000;
        connection.reply().unsigned(seconds);
    }),
    PortCommand::now("replconf", 0, configure),
    // The driver intercepts SYNC if REPLCONF asked for just an RDB file.
    PortCommand::now("sync", UNQUEUED, refuse_replica),
    PortCommand::now("psync", UNQUEUED, refuse_replica),
];

/// Minimum average download rate in bytes per second, after a grace period of `resp.timeout_write`.
const RATE_MIN: u64 = 256 * 1024;

/// The options set by REPLCONF.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server::resp) struct SyncOptions {
    /// `capa eof`: the client accepts a delimited file of unknown length.
    supports_eof: bool,
    /// `rdb-only`: the client wants no replication stream after the file.
    is_file_only: bool,
    is_filtered: bool,
    /// Whether `rdb-filter-only` asked for functions.
    has_functions: bool,
}

impl SyncOptions {
    fn with(mut self, words: &[Bytes]) -> Result<Self, Error> {
        let (pairs, []) = words.as_chunks::<2>() else { return Err(Error::Syntax) };
        for [option, value] in pairs {
            if is(option, "capa") {
                self.supports_eof |= is(value, "eof");
            } else if is(option, "rdb-only") {
                if value != "0" && value != "1" {
                    return Err(Error::text(
                        "ERR value is out of range, value must between 0 and 1",
                    ));
                }
                self.is_file_only = value == "1";
            } else if is(option, "rdb-filter-only") {
                if !value.is_empty() && !is(value, "functions") {
                    return Err(error_quoting("Unsupported rdb-filter-only option: ", value, ""));
                }
                (self.is_filtered, self.has_functions) = (true, !value.is_empty());
            } else if !IGNORED.iter().any(|known| is(option, known)) {
                return Err(error_quoting("Unrecognized REPLCONF option: ", option, ""));
            }
        }
        Ok(self)
    }
}

/// REPLCONF options with no effect: replicas are refused, and files are never compressed.
const IGNORED: [&str; 4] = ["listening-port", "ip-address", "version", "rdb-no-compress"];

fn configure(connection: &mut Connection, words: &[Bytes]) {
    match connection.sync_options.with(words.get(1..).unwrap_or_default()) {
        Ok(options) => {
            connection.sync_options = options;
            connection.ok();
        }
        Err(error) => connection.error(&error.to_string()),
    }
}

/// Replies with an error and returns `true` if a transaction is open.
fn reject_in_multi(connection: &mut Connection) -> bool {
    let Some(transaction) = &mut connection.transaction else { return false };
    transaction.refuse();
    connection.error("ERR Command not allowed inside a transaction");
    true
}

fn refuse_replica(connection: &mut Connection, _: &[Bytes]) {
    if !reject_in_multi(connection) {
        connection.error(
            "ERR quorate feeds no replicas: take one RDB file with `redis-cli --rdb` (REPLCONF capa eof rdb-only 1, then SYNC), or keep a Redis up to date with `quorate follow --write-back`",
        );
    }
}

/// Starts generating an RDB file, or replies with an error.
async fn begin_dump(
    connection: &mut Connection,
    has_keys: bool,
) -> Option<(HeldCopy, Permit, mpsc::Receiver<Bytes>)> {
    let copy = connection.shared.backend.require_copy().await;
    let copy = copy.map_err(|text| connection.error(&text)).ok()?;
    let Some(permit) = connection.shared.backend.dumps().permit() else {
        connection.error("ERR Background save already in progress");
        return None;
    };
    let chunks = connection.shared.backend.rdb_file(has_keys).await;
    let chunks = chunks.map_err(|error| connection.node_error(&error)).ok()?;
    Some((copy, permit, chunks))
}

async fn begin_saving(connection: &mut Connection) -> Option<task::Blocking<std::io::Result<()>>> {
    let (_copy, permit, chunks) = begin_dump(connection, true).await?;
    let revision = connection.shared.backend.revision();
    Some(task::spawn_blocking(move || permit.save(chunks, revision)))
}

async fn save(connection: &mut Connection) {
    if reject_in_multi(connection) {
        return;
    }
    let Some(saving) = begin_saving(connection).await else { return };
    match saving.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(()) => connection.ok(),
        Err(error) => connection.error(&format!("ERR the RDB file was not saved: {error}")),
    }
}

async fn save_in_background(connection: &mut Connection, words: &[Bytes]) {
    if words.len() > 2 || words.get(1).is_some_and(|option| !is(option, "schedule")) {
        return connection.error(&Error::Syntax.to_string());
    }
    // The outcome is reported by INFO and the log.
    if begin_saving(connection).await.is_some() {
        let status = if connection.is_in_exec { "scheduled" } else { "started" };
        connection.reply().status(&format!("Background saving {status}"));
    }
}

/// Returns the directory or name of the RDB file for CONFIG GET, or `""` if there is no path.
pub(super) fn path_part(shared: &Shared, part: fn(&Path) -> Option<&Path>) -> String {
    let dumps = shared.backend.dumps();
    dumps.path.as_deref().and_then(part).map(|it| it.display().to_string()).unwrap_or_default()
}

pub(super) fn fields(shared: &Shared) -> [(&'static str, String); 8] {
    let report = shared.backend.dumps().status();
    let seconds = |time: Option<Duration>| {
        time.map_or_else(|| "-1".to_owned(), |it| it.as_secs().to_string())
    };
    let is_busy = u8::from(report.busy_since.is_some()).to_string();
    let changes = shared.backend.revision().saturating_sub(report.revision);
    [
        ("rdb_changes_since_last_save", changes.to_string()),
        ("rdb_bgsave_in_progress", is_busy.clone()),
        ("rdb_last_save_time", (report.saved_at.as_millis() / 1_000).to_string()),
        ("rdb_last_bgsave_status", if report.has_failed { "err" } else { "ok" }.to_owned()),
        ("rdb_last_bgsave_time_sec", seconds(report.last_duration)),
        ("rdb_current_bgsave_time_sec", seconds(report.busy_since.map(|since| since.elapsed()))),
        ("rdb_saves", report.saves.to_string()),
        ("bgsave_in_progress", is_busy),
    ]
}

impl Connection {
    pub(in crate::server::resp) fn expects_rdb(&self, row: &PortCommand) -> bool {
        let SyncOptions { supports_eof, is_file_only, is_filtered, has_functions } =
            self.sync_options;
        row.name == "sync"
            && supports_eof
            && is_file_only
            && (has_functions || !is_filtered)
            && self.transaction.is_none()
    }
}

impl Driver {
    /// Sends an RDB file between two equal delimiters, and ends the connection as Redis does.
    pub(in crate::server::resp) async fn send_file(&mut self) -> Result<(), CloseReason> {
        self.flush().await?;
        // The user may have changed while earlier commands ran.
        self.connection.refresh_user();
        if let Some(text) = self.connection.recheck_acl(&[Bytes::from_static(b"sync")], false) {
            self.connection.error(&text);
            return Ok(());
        }
        let has_keys = !self.connection.sync_options.is_filtered;
        let Some((_copy, permit, mut chunks)) = begin_dump(&mut self.connection, has_keys).await
        else {
            return Ok(());
        };
        // A random 40-digit delimiter, so that no stored value can be crafted to match it.
        let random = node::random()
            .map_err(|error| CloseReason::Io(std::io::Error::other(error.to_string())))?;
        let delimiter = ScriptName::of(&random).to_string();
        self.connection.out.add_bytes(format!("$EOF:{delimiter}\r\n").as_str().into());
        let started = Instant::now();
        let timeout = self.connection.shared.config.timeout_write;
        let mut sent = 0_u64;
        let mut is_complete = false;
        while let Some(chunk) = chunks.recv().await {
            (sent, is_complete) =
                (sent.saturating_add(chunk.len() as u64), FileWriter::is_end(&chunk));
            self.connection.out.add_bytes(BytesMut::from(chunk));
            // Bound the transfer time: the snapshot pins old values and blocks other saves.
            let allowed = timeout.saturating_add(Duration::from_secs(sent / RATE_MIN));
            match started.checked_add(allowed) {
                Some(end) => timeout_at(end, self.drain())
                    .await
                    .map_err(|_| CloseReason::Stalled(timeout))??,
                None => self.drain().await?,
            }
        }
        // Release before the closing delimiter, after which the client may request another file.
        drop(permit);
        if is_complete {
            self.connection.out.add_bytes(delimiter.as_str().into());
        }
        self.drain().await?;
        Err(CloseReason::Quit)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn replconf_succeeds_or_fails_with_one_line(
            words in prop::collection::vec("capa|eof|rdb-only|rdb-filter-only|functions|1|[\\x00-\\x7f]{0,4}", 0..5),
        ) {
            let is_asked = words.iter().any(|word| word == "rdb-only");
            match SyncOptions::default().with(&words.into_iter().map(Bytes::from).collect::<Vec<_>>()) {
                Ok(wanted) => prop_assert!(is_asked || !wanted.is_file_only),
                Err(error) => prop_assert!(!error.to_string().contains(['\r', '\n'])),
            }
        }
    }
}
