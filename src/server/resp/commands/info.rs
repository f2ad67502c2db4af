//! INFO: the sections and fields that clients and tools read.
//!
//! INFO replies at once even without a leader, because clients send it on connect. A field is
//! hard-coded to zero only if the event cannot happen here; unmeasured fields are omitted. Source:
//! <https://redis.io/commands/info>, Redis 7.2.

use std::fmt::Display;

use bytes::Bytes;
use quorate_data::keyspace::Size;
use quorate_net::pubsub::QueueReport;

use super::super::connection::Connection;
use super::super::server::REDIS_VERSION;
use super::super::slots::SlotShare;
use super::super::stats::RateCounter;
use super::cluster::mode;
use super::{PortCommand, is};
use crate::node::monitoring::system::{self, Memory};

pub(super) const ROWS: &[PortCommand] = &[PortCommand::now("info", 0, info)];

type Section = (&'static str, fn(&Connection, &mut Fields));

const SECTIONS: &[Section] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Pubsub", pubsub),
    ("Replication", replication),
    ("CPU", cpu),
    ("Commandstats", commands),
    ("Errorstats", errors),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
    ("Quorate", quorate),
];

struct Fields(String);

impl Fields {
    fn add(&mut self, name: &str, value: impl Display) {
        self.0.push_str(&format!("{name}:{value}\r\n"));
    }

    fn add_size(&mut self, name: &str, size: Option<u64>) {
        if let Some(size) = size {
            self.add(name, size);
            self.add(&format!("{name}_human"), human_size(size));
        }
    }
}

/// Writes a number of bytes as Redis does: `894.91K`.
fn human_size(size: u64) -> String {
    let Some(power) = size.checked_ilog2().map(|bits| bits / 10).filter(|power| *power > 0) else {
        return format!("{size}B");
    };
    let unit = ["", "K", "M", "G", "T", "P", "E"].get(power as usize).unwrap_or(&"");
    let unit_size = 1_u128 << (power * 10);
    let hundredths = (u128::from(size) * 100 + unit_size / 2) / unit_size;
    format!("{}.{:02}{unit}", hundredths / 100, hundredths % 100)
}

/// ```text
/// INFO [section …]
/// ```
fn info(connection: &mut Connection, words: &[Bytes]) {
    let requested = words.get(1..).unwrap_or_default();
    let is_requested = |name: &str| {
        let has = |names: &[&str]| requested.iter().any(|word| names.iter().any(|it| is(word, it)));
        let is_default = name != "Commandstats";
        has(&[name, "all", "everything"])
            || (is_default && (requested.is_empty() || has(&["default"])))
    };
    let mut fields = Fields(String::with_capacity(4_096));
    for (name, write) in SECTIONS.iter().filter(|(name, _)| is_requested(name)) {
        if !fields.0.is_empty() {
            fields.0.push_str("\r\n");
        }
        fields.0.push_str(&format!("# {name}\r\n"));
        write(connection, &mut fields);
    }
    connection.reply().verbatim(fields.0.as_bytes());
}

fn server(connection: &Connection, fields: &mut Fields) {
    let shared = &connection.shared;
    let uptime = shared.backend.uptime().as_secs();
    let millis = shared.clock.now().as_millis();
    fields.add("redis_version", REDIS_VERSION);
    fields.add("redis_git_sha1", "00000000");
    fields.add("redis_git_dirty", 0);
    fields.add("redis_build_id", "0");
    fields.add("redis_mode", mode(&shared.config));
    fields.add("quorate_version", env!("CARGO_PKG_VERSION"));
    fields.add("os", std::env::consts::OS);
    fields.add("arch_bits", usize::BITS);
    fields.add("process_id", std::process::id());
    // Padded to 40 hex digits. Like Redis' run id, the node id changes on every start.
    fields.add("run_id", format_args!("{:0>40}", shared.backend.node_info().node_id));
    fields.add("tcp_port", shared.address.port());
    fields.add("server_time_usec", millis.saturating_mul(1_000));
    fields.add("uptime_in_seconds", uptime);
    fields.add("uptime_in_days", uptime / 86_400);
    fields.add("hz", 10);
    fields.add("configured_hz", 10);
    fields.add("executable", "quorate");
    fields.add("config_file", "");
}

fn clients(connection: &Connection, fields: &mut Fields) {
    let shared = &connection.shared;
    let all = shared.registry.all();
    let blocked = all.iter().filter(|client| client.is_blocked()).count();
    fields.add("connected_clients", all.len());
    fields.add("cluster_connections", 0);
    fields.add("maxclients", shared.config.clients_max);
    fields.add("blocked_clients", blocked);
    fields.add("pubsub_clients", all.iter().filter(|client| client.info().is_subscribed()).count());
    fields.add("tracking_clients", shared.backend.trackers().counts()[0]);
}

/// `used_memory` is the size of the state, which `maxmemory` limits. RSS and its peak cover the
/// whole process, including the embedding program.
fn memory(connection: &Connection, fields: &mut Fields) {
    let usage = connection.shared.backend.usage();
    let Memory { resident, resident_peak, machine } = Memory::read();
    fields.add_size("used_memory", Some(usage.used));
    fields.add_size("used_memory_rss", resident);
    fields.add_size("used_memory_peak", resident_peak);
    fields.add_size("total_system_memory", machine);
    fields.add_size("maxmemory", Some(usage.limit.unwrap_or(0)));
    fields.add("maxmemory_policy", connection.shared.backend.eviction_policy());
}

fn persistence(connection: &Connection, fields: &mut Fields) {
    let is_loading = connection.shared.backend.node_info().is_loading;
    fields.add("loading", u8::from(is_loading));
    if is_loading {
        fields.add("loading_eta_seconds", 1);
    }
    fields.add("async_loading", 0);
    for (name, value) in super::saving::fields(&connection.shared) {
        fields.add(name, value);
    }
    fields.add("aof_enabled", 0);
    fields.add("aof_rewrite_in_progress", 0);
    fields.add("aof_last_bgrewrite_status", "ok");
    fields.add("aof_last_write_status", "ok");
}

fn stats(connection: &Connection, fields: &mut Fields) {
    let stats = &connection.shared.stats;
    let kibibytes = |flow: &RateCounter| format_ratio(flow.per_second.get(), 1_024);
    fields.add("total_connections_received", stats.connections.get());
    fields.add("total_commands_processed", connection.shared.traffic.counts.total());
    fields.add("instantaneous_ops_per_sec", stats.commands.per_second.get());
    fields.add("total_net_input_bytes", stats.input.total.get());
    fields.add("total_net_output_bytes", stats.output.total.get());
    fields.add("instantaneous_input_kbps", kibibytes(&stats.input));
    fields.add("instantaneous_output_kbps", kibibytes(&stats.output));
    fields.add("total_reads_processed", stats.reads.get());
    fields.add("total_writes_processed", stats.writes.get());
    fields.add("total_error_replies", stats.errors.get());
    fields.add("rejected_connections", stats.rejected.get());
    let tally = stats.since_reset(connection.shared.backend.key_stats());
    fields.add("keyspace_hits", tally.hits);
    fields.add("keyspace_misses", tally.misses);
    fields.add("expired_keys", tally.expired);
    fields.add("evicted_keys", connection.shared.backend.evicted_keys());
    let subscribers = connection.shared.backend.subscribers();
    fields.add("pubsub_channels", subscribers.channels);
    fields.add("pubsub_patterns", subscribers.patterns);
    fields.add("pubsubshard_channels", subscribers.sharded);
    fields.add("client_output_buffer_limit_disconnections", subscribers.queues.counters.overflows);
    fields.add("total_forks", 0);
    fields.add("latest_fork_usec", 0);
    let [_, keys, prefixes] = connection.shared.backend.trackers().counts();
    fields.add("tracking_total_keys", keys);
    fields.add("tracking_total_prefixes", prefixes);
}

fn format_ratio(dividend: u64, divisor: u64) -> String {
    let hundredths = u128::from(dividend) * 100 / u128::from(divisor.max(1));
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}

fn commands(connection: &Connection, fields: &mut Fields) {
    for (name, it) in connection.shared.traffic.counts.used() {
        let calls = it.calls.get();
        let micros = it.nanos.get() / 1_000;
        let per_call = format_ratio(micros, calls);
        let rejected = it.rejected.get();
        let failed = it.failed.get();
        fields.add(
            &format!("cmdstat_{name}"),
            format_args!("calls={calls},usec={micros},usec_per_call={per_call},rejected_calls={rejected},failed_calls={failed}"),
        );
    }
}

fn errors(connection: &Connection, fields: &mut Fields) {
    for (code, count) in connection.shared.stats.error_codes() {
        fields.add(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// A quorate extension: queue sizes and losses of all subscribers on this node.
fn pubsub(connection: &Connection, fields: &mut Fields) {
    let report = connection.shared.backend.subscribers();
    let QueueReport { queued, queued_bytes, counters } = report.queues;
    fields.add("pubsub_subscribers", report.subscribers);
    fields.add("pubsub_subscriptions", report.subscriptions);
    fields.add("pubsub_queued", queued);
    fields.add("pubsub_queued_bytes", queued_bytes);
    fields.add("pubsub_lost_slow", counters.lost_slow);
    fields.add("pubsub_lost_link", counters.lost_link);
    fields.add("pubsub_lost_uncounted", counters.lost_uncounted);
    fields.add("pubsub_replaced", counters.replaced);
}

/// Every node takes writes, so every node says that it is a master.
fn replication(connection: &Connection, fields: &mut Fields) {
    let node = connection.shared.backend.node_info();
    fields.add("role", "master");
    fields.add("connected_slaves", 0);
    fields.add("master_failover_state", "no-failover");
    fields.add("master_replid", format_args!("{:0>40}", node.node_id));
    fields.add("master_replid2", "0".repeat(40));
    fields.add("master_repl_offset", node.applied);
    fields.add("second_repl_offset", -1);
    fields.add("repl_backlog_active", 0);
}

fn cpu(_: &Connection, fields: &mut Fields) {
    if let Some([system, user]) = system::processor_time() {
        fields.add("used_cpu_sys", format_args!("{:.6}", system.as_secs_f64()));
        fields.add("used_cpu_user", format_args!("{:.6}", user.as_secs_f64()));
    }
}

/// Lists non-empty databases. With `resp.cluster`, each node reports an equal share, because
/// counting by slot would be too slow.
fn keyspace(connection: &Connection, fields: &mut Fields) {
    let sizes = connection.shared.backend.sizes();
    let share = SlotShare::last(&connection.shared);
    let part = |Size { keys, expiring }| (share.part(keys as u64), share.part(expiring as u64));
    let parts = sizes.into_iter().map(part).enumerate();
    for (number, (keys, expiring)) in parts.filter(|(_, (keys, _))| *keys > 0) {
        fields.add(&format!("db{number}"), format_args!("keys={keys},expires={expiring}"));
    }
}

fn cluster(connection: &Connection, fields: &mut Fields) {
    fields.add("cluster_enabled", u8::from(connection.shared.config.cluster));
}

/// A quorate extension: the state of the cluster.
fn quorate(connection: &Connection, fields: &mut Fields) {
    let node = connection.shared.backend.node_info();
    fields.add("quorate_node_id", node.node_id);
    fields.add("quorate_node_name", node.node_name);
    fields.add("quorate_state", node.state);
    fields.add("quorate_cluster", node.cluster);
    fields.add("quorate_role", node.role);
    fields.add("quorate_term", node.term);
    fields.add("quorate_applied", node.applied);
    fields.add("quorate_voters", node.voters);
    fields.add("quorate_members", node.members);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn human_sizes_match_redis() {
        for (size, text) in [
            (0, "0B"),
            (1_023, "1023B"),
            (1_024, "1.00K"),
            (916_392, "894.91K"),
            (12_148_736, "11.59M"),
            (25_275_936_768, "23.54G"),
            (u64::MAX, "16.00E"),
        ] {
            assert_eq!(human_size(size), text);
        }
    }
}
