//! The CLUSTER commands, which present the nodes as one Redis Cluster if `resp.cluster` is set.
//!
//! Every node has all keys and accepts any command, so no client is redirected (MOVED, ASK). The
//! slots are divided evenly among the serving nodes, in the same order on every node. Reply formats
//! were recorded from Redis 7.0.15.
//!
//! Cluster clients send some commands to every master, and add up the replies. To make those totals
//! right, each node answers only for its share, even to a client that is not in cluster mode:
//!
//! - `KEYS`, `SCAN`, `DBSIZE`, `PUBSUB NUMSUB`, `PUBSUB SHARDNUMSUB` and `PUBSUB SHARDCHANNELS`
//!   cover only the node's slots (`slots.rs`).
//! - `INFO keyspace` and `PUBSUB NUMPAT` report an equal share of the total.
//! - `FUNCTION LOAD`, `FUNCTION RESTORE` and `FUNCTION DELETE` take effect for the whole cluster at
//!   the first node that gets them. For the next minute, each other node answers the same command
//!   once with success (`src/data/keyspace/lua/repeats.rs`).

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::ordered::OrdSet;
use quorate_data::command::arguments::parse_integer;
use quorate_data::command::{Command, Error, Operation, Reply, Request};

use super::super::config::Config;
use super::super::connection::Connection;
use super::super::discovery::{host, host_name, live_endpoints};
use super::super::slots::{SLOTS, range, slot};
use super::sentinel::{long_id, my_id};
use super::{PortCommand, help, word};
use crate::node::RedisEndpoint;

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::now("asking", 0, reply_ok),
    PortCommand::now("readonly", 0, reply_ok),
    PortCommand::now("readwrite", 0, reply_ok),
    PortCommand::later("cluster|slots", 0, |connection, _| with_endpoints(connection, slots)),
    PortCommand::later("cluster|shards", 0, |connection, _| with_endpoints(connection, shards)),
    PortCommand::later("cluster|nodes", 0, |connection, _| with_endpoints(connection, nodes)),
    PortCommand::later("cluster|info", 0, |connection, _| with_endpoints(connection, info)),
    PortCommand::now("cluster|myid", 0, |connection, _| in_cluster_mode(connection, my_id)),
    PortCommand::now("cluster|myshardid", 0, |connection, _| in_cluster_mode(connection, my_id)),
    PortCommand::now("cluster|links", 0, |connection, _| {
        in_cluster_mode(connection, |connection| connection.reply().array(0));
    }),
    PortCommand::later("cluster|replicas", 0, replicas),
    PortCommand::later("cluster|slaves", 0, replicas),
    PortCommand::now("cluster|keyslot", 0, key_slot),
    PortCommand::later("cluster|countkeysinslot", 0, keys_in_slot),
    PortCommand::later("cluster|getkeysinslot", 0, keys_in_slot),
    PortCommand::now("cluster|reset", 0, |connection, _| {
        in_cluster_mode(connection, |connection| {
            connection
                .error("ERR CLUSTER RESET has no meaning here: nodes join and leave by themselves");
        });
    }),
    PortCommand::now("cluster|help", 0, cluster_help),
];

/// Returns the mode that HELLO and INFO report.
pub(super) const fn mode(config: &Config) -> &'static str {
    if config.cluster { "cluster" } else { "standalone" }
}

/// Runs the handler in cluster mode, and replies with an error otherwise.
fn in_cluster_mode(connection: &mut Connection, handler: fn(&mut Connection)) {
    if connection.shared.config.cluster {
        handler(connection);
    } else {
        connection.error("ERR This instance has cluster support disabled");
    }
}

/// Calls `write` with the live endpoints, if in cluster mode.
fn with_endpoints(
    connection: &mut Connection,
    write: fn(&mut Connection, &[RedisEndpoint]),
) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if !connection.shared.config.cluster {
            return in_cluster_mode(connection, |_| {});
        }
        let endpoints = live_endpoints(&connection.shared).await;
        write(connection, &endpoints);
    })
}

fn reply_ok(connection: &mut Connection, _: &[Bytes]) {
    in_cluster_mode(connection, Connection::ok);
}

/// Yields the first and last slot of each endpoint.
fn slot_ranges(
    endpoints: &[RedisEndpoint],
) -> impl Iterator<Item = (usize, usize, &RedisEndpoint)> {
    let count = endpoints.len().min(SLOTS);
    endpoints.iter().take(count).enumerate().map(move |(index, endpoint)| {
        let slots = range(index, count);
        (slots.start, slots.end.saturating_sub(1), endpoint)
    })
}

fn slots(connection: &mut Connection, endpoints: &[RedisEndpoint]) {
    let shared = Arc::clone(&connection.shared);
    let mut reply = connection.reply();
    reply.array(endpoints.len());
    for (first, last, endpoint) in slot_ranges(endpoints) {
        reply.array(3);
        reply.unsigned(first);
        reply.unsigned(last);
        reply.array(4);
        reply.bulk(host(&shared, endpoint).as_bytes());
        reply.integer(endpoint.address.port().into());
        reply.bulk(long_id(endpoint.node).as_bytes());
        reply.array(0);
    }
}

fn shards(connection: &mut Connection, endpoints: &[RedisEndpoint]) {
    let shared = Arc::clone(&connection.shared);
    let applied = shared.backend.node_info().applied;
    let mut reply = connection.reply();
    reply.array(endpoints.len());
    for (first, last, endpoint) in slot_ranges(endpoints) {
        let host = host(&shared, endpoint);
        let name = host_name(&shared, endpoint);
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2);
        reply.unsigned(first);
        reply.unsigned(last);
        reply.bulk(b"nodes");
        reply.array(1);
        let tls_port = shared.config.tls.as_ref().map(|_| "tls-port");
        reply.map(7 + usize::from(name.is_some()) + usize::from(tls_port.is_some()));
        reply.field("id", long_id(endpoint.node));
        for name in std::iter::once("port").chain(tls_port) {
            reply.unsigned_field(name, endpoint.address.port());
        }
        reply.field("ip", endpoint.address.ip().to_string());
        reply.field("endpoint", host);
        if let Some(name) = name.as_deref() {
            reply.field("hostname", name);
        }
        reply.field("role", "master");
        reply.unsigned_field("replication-offset", applied);
        reply.field("health", "online");
    }
}

/// ```text
/// <id> <ip>:<port>@<cluster port>[,<host name>] <flags> - <ping sent> <pong received> <epoch> connected <first>-<last>
/// ```
fn nodes(connection: &mut Connection, endpoints: &[RedisEndpoint]) {
    let node = connection.shared.backend.node_info();
    let now = connection.shared.clock.now().as_millis();
    let line = |(first, last, endpoint): (usize, usize, &RedisEndpoint)| {
        let id = long_id(endpoint.node);
        let address = endpoint.address;
        let port = endpoint.cluster.port();
        let flags = if endpoint.is_own { "myself,master" } else { "master" };
        let ip = address.ip();
        let epoch = node.term;
        let name = host_name(&connection.shared, endpoint).map(|name| format!(",{name}"));
        let location = format!("{ip}:{}@{port}{}", address.port(), name.unwrap_or_default());
        format!("{id} {location} {flags} - 0 {now} {epoch} connected {first}-{last}\n")
    };
    let text: String = slot_ranges(endpoints).map(line).collect();
    connection.reply().verbatim(text.as_bytes());
}

fn info(connection: &mut Connection, endpoints: &[RedisEndpoint]) {
    let count = endpoints.len();
    let node = connection.shared.backend.node_info();
    let (state, slots) = if count > 0 { ("ok", SLOTS) } else { ("fail", 0) };
    let epoch = node.term;
    let text = format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\ncluster_size:{count}\r\n\
         cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\n\
         cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n"
    );
    connection.reply().verbatim(text.as_bytes());
}

/// Replies with an empty list, because every node is a master with its own slots.
fn replicas<'a>(connection: &'a mut Connection, words: &'a [Bytes]) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if !connection.shared.config.cluster {
            return in_cluster_mode(connection, |_| {});
        }
        let requested = word(words, 2);
        let endpoints = live_endpoints(&connection.shared).await;
        if endpoints.iter().any(|endpoint| long_id(endpoint.node).as_bytes() == requested) {
            connection.reply().array(0);
        } else {
            connection.error(&format!("ERR Unknown node {}", String::from_utf8_lossy(requested)));
        }
    })
}

fn key_slot(connection: &mut Connection, words: &[Bytes]) {
    if !connection.shared.config.cluster {
        return in_cluster_mode(connection, |_| {});
    }
    connection.reply().unsigned(slot(word(words, 2)));
}

/// ```text
/// CLUSTER COUNTKEYSINSLOT slot
/// CLUSTER GETKEYSINSLOT slot count
/// ```
/// Scans database 0, because keys are not indexed by slot.
fn keys_in_slot<'a>(connection: &'a mut Connection, words: &'a [Bytes]) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if !connection.shared.config.cluster {
            return in_cluster_mode(connection, |_| {});
        }
        let Some(requested) = parse_integer(word(words, 2)) else {
            return connection.error(&Error::NotInteger.to_string());
        };
        let requested = u16::try_from(requested).ok().filter(|slot| usize::from(*slot) < SLOTS);
        let limit = words.get(3).map(|count| parse_integer(count).map(usize::try_from));
        let (slot, limit) = match (requested, limit) {
            (Some(slot), None) => (slot, usize::MAX),
            (Some(slot), Some(Some(Ok(limit)))) => (slot, limit),
            (None, None) => return connection.error("ERR Invalid slot"),
            (_, Some(None)) => return connection.error(&Error::NotInteger.to_string()),
            (_, Some(Some(_))) => return connection.error("ERR Invalid slot or number of keys"),
        };
        match find_keys(connection, slot, limit).await {
            Err(text) => connection.error(&text),
            Ok(keys) if words.len() == 3 => connection.reply().unsigned(keys.len()),
            Ok(keys) => connection.reply().bulk_array(keys.iter()),
        }
    })
}

async fn find_keys(
    connection: &Connection,
    wanted: u16,
    limit: usize,
) -> Result<OrdSet<Bytes>, String> {
    let mut matching = OrdSet::new();
    let mut cursor = Bytes::from_static(b"0");
    while matching.len() < limit {
        let words =
            [Bytes::from_static(b"SCAN"), cursor, "COUNT".into(), Bytes::from_static(b"1000")];
        let command = Command::parse(&words).map_err(|error| error.to_string())?;
        let request = Request::One(Operation::new(0, command));
        let reply = connection.shared.backend.execute(vec![request]).await.pop();
        let Some(Ok(Reply::Array(page))) = reply else {
            let error = reply.and_then(Result::err).unwrap_or(crate::node::Error::Stopped);
            return Err(error.to_string());
        };
        let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { break };
        for key in keys {
            if let Reply::Bulk(key) = key
                && slot(key) == wanted
                && matching.len() < limit
            {
                matching.insert(key.clone());
            }
        }
        if next == "0" {
            break;
        }
        cursor = next.clone();
    }
    Ok(matching)
}

fn cluster_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "CLUSTER <subcommand> [<arg> ...]. Subcommands are:",
            "SLOTS, SHARDS, NODES",
            "    The nodes that serve, with the slots that clients use each for. Any node takes any key.",
            "INFO, MYID, MYSHARDID, LINKS, REPLICAS <node-id>",
            "    The state of the cluster; the id of this node; no links and no replicas.",
            "KEYSLOT <key>, COUNTKEYSINSLOT <slot>, GETKEYSINSLOT <slot> <count>",
            "    The slot of a key; the keys of a slot.",
        ],
    );
}

#[cfg(test)]
mod tests {
    use quorate_base::ids::NodeId;

    use super::super::super::slots::crc16;
    use super::*;

    #[test]
    fn keys_have_the_slots_that_redis_gives_them() {
        // From CLUSTER KEYSLOT of Redis 7.0.15.
        for (key, expected) in
            [("foo", 12182), ("{foo}.bar", 12182), ("a{}b", 13694), ("", 0), ("123456789", 12739)]
        {
            assert_eq!(slot(key.as_bytes()), expected, "{key}");
        }
        assert_eq!(slot(b"{a}{b}"), slot(b"a"));
        assert_eq!(slot(b"x}{a"), crc16(b"x}{a") % 16_384);
    }

    #[test]
    fn slots_are_spread_without_a_gap() {
        let address = "127.0.0.1:1".parse().unwrap();
        for count in [1, 2, 3, 7, 100] {
            let endpoint = |n| RedisEndpoint {
                node: NodeId::from_random(n),
                is_own: false,
                address,
                cluster: address,
            };
            let endpoints: Vec<_> = (0..count).map(endpoint).collect();
            let mut next = 0;
            for (first, last, _) in slot_ranges(&endpoints) {
                assert!(first == next && last >= first);
                next = last + 1;
            }
            assert_eq!(next, SLOTS);
        }
        assert_eq!(slot_ranges(&[]).count(), 0);
    }
}
