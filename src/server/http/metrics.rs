//! The status as Prometheus text.
//!
//! Dashboards read the names, so a new name needs an upgrade step. Invariants: each name begins
//! with `quorate_`; label values are escaped, so no name can forge a line.
//! Source: Prometheus text exposition format 0.0.4.

use std::fmt::{Display, Write as _};
use std::time::Duration;

use quorate_cluster::StoreStatus;

use crate::node::game_rooms::census::{Census, Count};
use crate::node::monitoring::meter::CLASSES;
use crate::node::monitoring::system;
use crate::node::status::{
    MessagesStatus, PeerStreamStatus, RequestsStatus, Role, State, Status, SubscribersStatus,
};
use crate::node::traffic::counts;

pub(super) fn render(status: &Status) -> String {
    let mut out = String::with_capacity(2_048);
    let Status { node, cluster, .. } = status;
    let labels = [
        ("id", node.id.to_string()),
        ("name", node.name.clone()),
        ("cluster", cluster.id.to_string()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    let labels: Vec<String> =
        labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
    let info = format!("quorate_node_info{{{}}}", labels.join(","));
    let help = "The id, name, cluster and version of this node, as labels; always 1.";
    gauge(&mut out, &info, help, 1);
    let is_ready = u64::from(node.state == State::Ready);
    let help = "1 if this node is in sync and can serve requests, else 0.";
    gauge(&mut out, "quorate_ready", help, is_ready);
    if let Some(expires) = node.certificate_expires_ms {
        let name = "quorate_certificate_expiry_timestamp_seconds";
        let help = "When the certificate of this node expires, in Unix seconds.";
        gauge(&mut out, name, help, expires / 1_000);
    }
    log(&mut out, status);
    let help = "Nodes of the cluster that vote in Raft.";
    gauge(&mut out, "quorate_voters", help, count(status.voters.len()));
    members(&mut out, status);
    let help = "Processes with an open session in the cluster.";
    gauge(&mut out, "quorate_sessions", help, status.sessions);
    let bound =
        "Keys, fields, members and counter shares that are removed when their session ends.";
    gauge(&mut out, "quorate_bound", bound, status.bound);
    let help = "Clients in the whole cluster that wait in a blocking command such as BLPOP.";
    gauge(&mut out, "quorate_waiting", help, status.waiting);
    let help = "The epoch of the cluster; it grows with each recovery from a lost majority.";
    gauge(&mut out, "quorate_cluster_epoch", help, cluster.epoch);
    let help = "Warnings and critical notices in this node's verdict, which /status describes.";
    gauge(&mut out, "quorate_problems", help, count(status.problems.len()));
    requests(&mut out, &status.requests);
    let MessagesStatus { published, unreliable, delivered } = status.messages;
    let help = "Messages published on this node, not counting unreliable ones.";
    counter(&mut out, "quorate_messages_published_total", help, published);
    let help = "Unreliable messages published on this node.";
    counter(&mut out, "quorate_messages_unreliable_total", help, unreliable);
    let help = "Messages delivered to subscriptions on this node.";
    counter(&mut out, "quorate_messages_delivered_total", help, delivered);
    state(&mut out, status);
    if let Some(status) = &status.store {
        store(&mut out, status);
    }
    peer_streams(&mut out, &status.lanes);
    subscribers(&mut out, &status.subscribers);
    process(&mut out);
    out
}

/// Returns the metrics of the fleet's rooms, which the status does not have.
pub(super) fn rooms(census: &Census) -> String {
    let mut out = String::new();
    let mut gauges = |name, help, value: fn(&Count) -> u64| {
        header(&mut out, "gauge", name, help);
        for (kind, count) in census.iter() {
            sample(&mut out, &format!("{name}{{type=\"{}\"}}", escaped(kind)), value(count));
        }
    };
    gauges("quorate_rooms", "Rooms in the whole cluster, by type.", |it| it.rooms);
    let help = "Players and reserved seats in the whole cluster, by the type of their room.";
    gauges("quorate_players", help, |it| it.players);
    out
}

/// Returns the number of calls of each command that has been used on this node.
pub(super) fn commands(counts: &counts::Counts) -> String {
    let mut out = String::new();
    let name = "quorate_commands_total";
    header(&mut out, "counter", name, "Commands of this node's game and clients, through any API.");
    for (command, stats) in counts.used() {
        sample(&mut out, &format!("{name}{{command=\"{command}\"}}"), stats.calls.get());
    }
    out
}

fn members(out: &mut String, Status { node, counts, .. }: &Status) {
    let help = "Members that this node believes to be alive.";
    gauge(out, "quorate_members_alive", help, count(counts.alive));
    let help = "Members that this node knows, alive or not.";
    gauge(out, "quorate_members", help, count(counts.members));
    let help = "Members with a session and a copy of the state.";
    gauge(out, "quorate_replicas", help, count(counts.replicas));
    let help = "Replicas that this node believes to be alive.";
    gauge(out, "quorate_replicas_alive", help, count(counts.replicas_alive));
    let help = "Members with a session and no copy of the state.";
    gauge(out, "quorate_light_nodes", help, count(counts.light));
    let help = "Light nodes whose gateway this node is.";
    gauge(out, "quorate_light_nodes_served", help, count(counts.served));
    let help = "1 if this node is a replica, 0 if it is a light node.";
    gauge(out, "quorate_has_copy", help, u64::from(node.copy));
}

fn log(out: &mut String, status: &Status) {
    let raft = &status.raft;
    let is_leader = u64::from(raft.role == Role::Leader);
    let help = "1 if this node is the Raft leader, else 0.";
    gauge(out, "quorate_raft_is_leader", help, is_leader);
    let help = "1 if this node knows a leader that a majority follows, else 0.";
    gauge(out, "quorate_raft_has_leader", help, has_leader(status));
    let help = "The current Raft term; it grows with each election.";
    gauge(out, "quorate_raft_term", help, raft.term);
    let help = "Index of the last log entry that this node has applied.";
    counter(out, "quorate_raft_applied_total", help, raft.applied);
    let help = "Log entries that this node holds and has not applied yet.";
    gauge(out, "quorate_raft_lag", help, raft.lag);
    let entries = "Raft log entries that this node holds in memory.";
    gauge(out, "quorate_raft_log_entries", entries, raft.log_entries);
    let help = "Bytes of the Raft log entries that this node holds in memory.";
    gauge(out, "quorate_raft_log_bytes", help, raft.log_bytes);
    let follow = &status.follow;
    let entries = "Committed log entries that this observer knows of and has not applied yet.";
    gauge(out, "quorate_follow_lag_entries", entries, follow.lag_entries);
    let delay = "Delay from the leader's timestamp on a log entry until this observer applies it: 99th percentile, in milliseconds.";
    gauge(out, "quorate_follow_delay_p99_ms", delay, follow.delay_p99_ms);
    let name = "quorate_follow_delay_p99_seconds";
    let delay = "Delay from the leader's timestamp on a log entry until this observer applies it: 99th percentile, in seconds.";
    header(out, "gauge", name, delay);
    let seconds = follow.delay_p99_ms / 1_000;
    let millis = follow.delay_p99_ms % 1_000;
    sample(out, name, format_args!("{seconds}.{millis:03}"));
    let help = "Observers to which this node relays the log.";
    gauge(out, "quorate_followers", help, follow.feeds);
}

fn state(out: &mut String, status: &Status) {
    header(out, "gauge", "quorate_keys", "Keys by type, in all databases.");
    for (kind, count) in &status.keys {
        sample(out, &format!("quorate_keys{{type=\"{kind}\"}}"), count);
    }
    let help = "Size of the replicated state, as counted against cluster.state_max.";
    gauge(out, "quorate_state_bytes", help, status.state_bytes);
    if let Some(limit) = status.state_max_bytes {
        let help = "Limit on the size of the replicated state (cluster.state_max).";
        gauge(out, "quorate_state_max_bytes", help, limit);
    }
    let help = "1 if a write at the limit would find a key to evict (cluster.eviction_policy).";
    gauge(out, "quorate_state_evictable", help, status.state_is_evictable.into());
    let help = "Keys that the cluster has evicted, as far as this process has applied that.";
    counter(out, "quorate_evicted_keys_total", help, status.evicted_keys);
}

fn store(out: &mut String, store: &StoreStatus) {
    if let Some(age) = store.copy_age_ms {
        let name = "quorate_store_copy_age_seconds";
        header(out, "gauge", name, "Time since the copy in the store was last known complete.");
        sample(out, name, Duration::from_millis(age).as_secs_f64());
    }
    let name = "quorate_store_requests_total";
    header(out, "counter", name, "Requests of this process to the store, by kind.");
    for (kind, count) in [
        ("read", store.reads),
        ("write", store.writes),
        ("list", store.lists),
        ("delete", store.deletes),
    ] {
        sample(out, &format!("{name}{{kind=\"{kind}\"}}"), count);
    }
    let help = "Bytes of the objects that this process has sent to the store.";
    counter(out, "quorate_store_sent_bytes_total", help, store.sent_bytes);
    let help = "Bytes of the objects that this process has read from the store.";
    counter(out, "quorate_store_received_bytes_total", help, store.received_bytes);
}

/// Returns 0 on a halted node, whose last known leader may have died with the majority.
fn has_leader(status: &Status) -> u64 {
    u64::from(status.raft.leader.is_some() && status.node.state != State::Halted)
}

fn requests(out: &mut String, stats: &RequestsStatus) {
    let name = "quorate_request_duration_seconds";
    let help = "Duration of requests on this node; each request of a pipeline counts with the time of its whole batch.";
    header(out, "histogram", name, help);
    let mut sum = 0;
    for (count, upper_bound) in stats.classes.iter().zip(CLASSES) {
        sum += count;
        let seconds = Duration::from_micros(upper_bound).as_secs_f64();
        sample(out, &format!("{name}_bucket{{le=\"{seconds}\"}}"), sum);
    }
    sample(out, &format!("{name}_bucket{{le=\"+Inf\"}}"), stats.count);
    sample(out, &format!("{name}_sum"), Duration::from_micros(stats.micros).as_secs_f64());
    sample(out, &format!("{name}_count"), stats.count);
    let failed = "Requests that failed because there was no leader or they timed out; some may have been applied.";
    counter(out, "quorate_requests_failed_total", failed, stats.failed);
}

/// Writes the metrics of the process. The standard names would clash with those of a game's own
/// client library, if both share a page.
fn process(out: &mut String) {
    if let Some(bytes) = system::Memory::read().resident {
        let help = "Resident memory of this process, in bytes.";
        gauge(out, "quorate_process_resident_memory_bytes", help, bytes);
    }
    if let Some([system, user]) = system::processor_time() {
        let name = "quorate_process_cpu_seconds_total";
        header(out, "counter", name, "User and system CPU time of this process, in seconds.");
        sample(out, name, (system + user).as_secs_f64());
    }
}

/// A metric of each peer stream: kind, name, help and getter.
type PeerMetric = (&'static str, &'static str, &'static str, fn(&PeerStreamStatus) -> u64);

const PEER_METRICS: [PeerMetric; 17] = [
    ("gauge", "quorate_lane_up", "1 if the message stream to the peer is up, else 0.", |peer| {
        u64::from(peer.up)
    }),
    ("gauge", "quorate_lane_queued_bytes", "Bytes of messages queued for the peer.", |peer| {
        peer.queued_bytes
    }),
    (
        "counter",
        "quorate_lane_dropped_total",
        "Messages to the peer that were dropped because its queue was full.",
        |peer| peer.dropped,
    ),
    ("counter", "quorate_lane_sent_total", "Messages sent to the peer.", |peer| peer.sent),
    ("counter", "quorate_lane_sent_bytes_total", "Bytes of messages sent to the peer.", |peer| {
        peer.sent_bytes
    }),
    (
        "counter",
        "quorate_lane_withheld_total",
        "Messages not sent to the peer because it has no subscriber for them.",
        |peer| peer.withheld,
    ),
    (
        "gauge",
        "quorate_lane_prunes_held",
        "Channels that this node does not send to the peer, which has no subscriber for them.",
        |peer| peer.prunes_held,
    ),
    (
        "gauge",
        "quorate_lane_prunes_made",
        "Channels that the peer does not send to this node, which has no subscriber for them.",
        |peer| peer.prunes_made,
    ),
    (
        "counter",
        "quorate_lane_grafts_total",
        "Times that this node asked the peer to resume sending channels.",
        |peer| peer.grafts,
    ),
    (
        "counter",
        "quorate_lane_reconnects_total",
        "Times that the message stream to the peer was reopened.",
        |peer| peer.reconnects,
    ),
    ("counter", "quorate_lane_received_total", "Messages received from the peer.", |peer| {
        peer.received
    }),
    (
        "counter",
        "quorate_lane_missed_total",
        "Messages from the peer that are known to be lost.",
        |peer| peer.missed,
    ),
    ("counter", "quorate_unreliable_sent_total", "Unreliable messages sent to the peer.", |peer| {
        peer.unreliable_sent
    }),
    (
        "counter",
        "quorate_unreliable_unsent_total",
        "Unreliable messages not sent because the link to the peer was down or too slow.",
        |peer| peer.unreliable_unsent,
    ),
    (
        "counter",
        "quorate_unreliable_received_total",
        "Unreliable messages received from the peer, not counting stale ones.",
        |peer| peer.unreliable_received,
    ),
    (
        "gauge",
        "quorate_unreliable_missing",
        "Unreliable messages from the peer that have not arrived.",
        |peer| peer.unreliable_missing,
    ),
    (
        "counter",
        "quorate_unreliable_stale_total",
        "Unreliable messages from the peer that were dropped because a newer one had arrived.",
        |peer| peer.unreliable_stale,
    ),
];

fn peer_streams(out: &mut String, peer_streams: &[PeerStreamStatus]) {
    for (kind, name, help, value) in PEER_METRICS {
        header(out, kind, name, help);
        for peer in peer_streams {
            sample(out, &format!("{name}{{peer=\"{}\"}}", peer.peer), value(peer));
        }
    }
}

fn subscribers(out: &mut String, stats: &SubscribersStatus) {
    let help = "Subscribers on this node: Redis clients and those of the program.";
    gauge(out, "quorate_subscribers", help, stats.count);
    let help = "Subscriptions to channels and patterns on this node.";
    gauge(out, "quorate_subscriptions", help, stats.subscriptions);
    let help = "Messages queued for subscribers on this node.";
    gauge(out, "quorate_subscribers_queued", help, stats.queued);
    let bytes = "Bytes of messages queued for subscribers on this node, with overhead.";
    gauge(out, "quorate_subscribers_queued_bytes", bytes, stats.queued_bytes);
    let name = "quorate_subscribers_lost_total";
    header(
        out,
        "counter",
        name,
        "Messages that subscribers on this node lost, by cause: a slow subscriber, or a link between nodes.",
    );
    sample(out, &format!("{name}{{cause=\"slow\"}}"), stats.lost_slow);
    sample(out, &format!("{name}{{cause=\"link\"}}"), stats.lost_link);
    let uncounted = "Times that subscribers on this node lost an unknown number of messages.";
    counter(out, "quorate_subscribers_lost_uncounted_total", uncounted, stats.lost_uncounted);
    let replaced =
        "Queued messages replaced by a newer one, for subscriptions that want only the latest.";
    counter(out, "quorate_subscribers_replaced_total", replaced, stats.replaced);
    let help = "Subscribers on this node that were disconnected for reading too slowly.";
    counter(out, "quorate_subscribers_cut_total", help, stats.cut);
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn gauge(out: &mut String, name: &str, help: &str, value: u64) {
    metric(out, "gauge", name, help, value);
}

fn counter(out: &mut String, name: &str, help: &str, value: u64) {
    metric(out, "counter", name, help, value);
}

fn metric(out: &mut String, kind: &str, name: &str, help: &str, value: u64) {
    header(out, kind, name.split('{').next().unwrap_or(name), help);
    sample(out, name, value);
}

fn header(out: &mut String, kind: &str, family: &str, help: &str) {
    writeln!(out, "# HELP {family} {help}\n# TYPE {family} {kind}")
        .expect("writing to a string cannot fail");
}

fn sample(out: &mut String, name: &str, value: impl Display) {
    writeln!(out, "{name} {value}").expect("writing to a string cannot fail");
}

fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
