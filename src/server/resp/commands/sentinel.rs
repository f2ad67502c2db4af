//! SENTINEL: tells clients which node to use, as Redis Sentinel does, but on the data port.
//!
//! `discovery.rs` chooses the node. Invariant: the named master accepts writes, and reports itself
//! as master (ROLE, INFO). Reply formats were recorded from Redis 7.0.15.

use bytes::Bytes;
use quorate_data::command::unknown_command;
use quorate_data::resp::Encoder;

use super::super::connection::Connection;
use super::super::discovery::{host, live_endpoints};
use super::super::server::Shared;
use super::{PortCommand, help, word};
use crate::node::RedisEndpoint;

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("sentinel|get-master-addr-by-name", 0, |connection, words| {
        Box::pin(address(connection, words))
    }),
    PortCommand::later("sentinel|masters", 0, |connection, words| {
        Box::pin(masters(connection, words))
    }),
    PortCommand::later("sentinel|master", 0, |connection, words| {
        Box::pin(master(connection, words))
    }),
    PortCommand::later("sentinel|replicas", 0, |connection, words| {
        Box::pin(list_peers(connection, words, "slave"))
    }),
    PortCommand::later("sentinel|slaves", 0, |connection, words| {
        Box::pin(list_peers(connection, words, "slave"))
    }),
    PortCommand::later("sentinel|sentinels", 0, |connection, words| {
        Box::pin(list_peers(connection, words, "sentinel"))
    }),
    PortCommand::later("sentinel|ckquorum", 0, |connection, words| {
        Box::pin(quorum(connection, words))
    }),
    PortCommand::now("sentinel|myid", 0, |connection, _| my_id(connection)),
    PortCommand::now("sentinel|help", 0, sentinel_help),
];

/// Names and values of one node, in Redis' order.
type Fields = Vec<(&'static str, String)>;

/// Pads a node id to Redis' 40 digits.
pub(super) fn long_id(node: impl std::fmt::Display) -> String {
    format!("{:0>40}", node.to_string())
}

fn write(reply: &mut Encoder<'_>, fields: &Fields) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.field(name, value);
    }
}

/// Replies with an error and returns `false` if the master name is unknown.
fn check_master_name(connection: &mut Connection, words: &[Bytes]) -> bool {
    let name = words.get(2).cloned().unwrap_or_default();
    let is_known = connection.shared.masters.is_known(&connection.shared.config, &name);
    if !is_known {
        connection.error("ERR No such master with that name");
    }
    is_known
}

async fn address(connection: &mut Connection, words: &[Bytes]) {
    let name = words.get(2).cloned().unwrap_or_default();
    let is_known = connection.shared.masters.is_known(&connection.shared.config, &name);
    let endpoints = if is_known { live_endpoints(&connection.shared).await } else { Vec::new() };
    let master = endpoints.first().map(|it| (host(&connection.shared, it), it.address));
    let mut reply = connection.reply();
    match master {
        Some((host, address)) => reply.bulk_array([host, address.port().to_string()].iter()),
        None => reply.nil_array(),
    }
}

/// Lists the master under every name that clients have queried.
///
/// `StackExchange.Redis` sends this to every server after CONFIG GET, and treats any that answers
/// as a Sentinel without data. Real Sentinels lack CONFIG GET, so a client that has used it gets
/// "unknown command", as it would from a plain Redis.
async fn masters(connection: &mut Connection, words: &[Bytes]) {
    if connection.has_read_config {
        return connection.error(&unknown_command(words));
    }
    let endpoints = live_endpoints(&connection.shared).await;
    let names = connection.shared.masters.names(&connection.shared.config);
    let all: Vec<Fields> =
        names.iter().filter_map(|name| master_fields(connection, name, &endpoints)).collect();
    let mut reply = connection.reply();
    reply.array(all.len());
    all.iter().for_each(|fields| write(&mut reply, fields));
}

async fn master(connection: &mut Connection, words: &[Bytes]) {
    if !check_master_name(connection, words) {
        return;
    }
    let endpoints = live_endpoints(&connection.shared).await;
    match master_fields(connection, word(words, 2), &endpoints) {
        Some(fields) => write(&mut connection.reply(), &fields),
        None => connection.error("ERR No node serves: the majority of the cluster is gone"),
    }
}

fn master_fields(
    connection: &Connection,
    name: &[u8],
    endpoints: &[RedisEndpoint],
) -> Option<Fields> {
    let node = connection.shared.backend.node_info();
    let down_after = connection.shared.backend.session_timeout().as_millis().to_string();
    let others = endpoints.len().saturating_sub(1).to_string();
    let mut fields = node_fields(
        &connection.shared,
        endpoints.first()?,
        String::from_utf8_lossy(name).into(),
        "master",
    );
    fields.extend([
        ("down-after-milliseconds", down_after.clone()),
        ("info-refresh", "0".to_owned()),
        ("role-reported", "master".to_owned()),
        ("role-reported-time", "0".to_owned()),
        ("config-epoch", node.term.to_string()),
        ("num-slaves", others.clone()),
        ("num-other-sentinels", others),
        ("quorum", (node.voters / 2).saturating_add(1).to_string()),
        ("failover-timeout", down_after),
        ("parallel-syncs", "1".to_owned()),
    ]);
    Some(fields)
}

fn node_fields(shared: &Shared, endpoint: &RedisEndpoint, name: String, flags: &str) -> Fields {
    let zero = || "0".to_owned();
    vec![
        ("name", name),
        ("ip", host(shared, endpoint)),
        ("port", endpoint.address.port().to_string()),
        ("runid", long_id(endpoint.node)),
        ("flags", flags.to_owned()),
        ("link-pending-commands", zero()),
        ("link-refcount", "1".to_owned()),
        ("last-ping-sent", zero()),
        ("last-ok-ping-reply", zero()),
        ("last-ping-reply", zero()),
    ]
}

/// Lists all nodes but the master as replicas, or all nodes but this one as Sentinels.
///
/// Each of those nodes calls itself a master when it is asked. So a client that insists on a
/// replica finds none, such as ioredis with `role: "slave"` or redis-rs with
/// `SentinelServerType::Replica`.
async fn list_peers(connection: &mut Connection, words: &[Bytes], flags: &'static str) {
    if !check_master_name(connection, words) {
        return;
    }
    let endpoints = live_endpoints(&connection.shared).await;
    let down_after = connection.shared.backend.session_timeout().as_millis().to_string();
    let shared = &connection.shared;
    let all: Vec<Fields> = match (flags, endpoints.split_first()) {
        ("slave", Some((master, others))) => others
            .iter()
            .map(|endpoint| replica_fields(shared, endpoint, master, &down_after))
            .collect(),
        _ => {
            let others = endpoints.iter().filter(|endpoint| !endpoint.is_own);
            others.map(|endpoint| sentinel_fields(shared, endpoint, &down_after)).collect()
        }
    };
    let mut reply = connection.reply();
    reply.array(all.len());
    all.iter().for_each(|fields| write(&mut reply, fields));
}

fn replica_fields(
    shared: &Shared,
    endpoint: &RedisEndpoint,
    master: &RedisEndpoint,
    down_after: &str,
) -> Fields {
    let mut fields = node_fields(shared, endpoint, endpoint.address.to_string(), "slave");
    fields.extend([
        ("down-after-milliseconds", down_after.to_owned()),
        ("info-refresh", "0".to_owned()),
        ("role-reported", "slave".to_owned()),
        ("role-reported-time", "0".to_owned()),
        ("master-link-down-time", "0".to_owned()),
        ("master-link-status", "ok".to_owned()),
        ("master-host", host(shared, master)),
        ("master-port", master.address.port().to_string()),
        ("slave-priority", "100".to_owned()),
        ("slave-repl-offset", "0".to_owned()),
        ("replica-announced", "1".to_owned()),
    ]);
    fields
}

fn sentinel_fields(shared: &Shared, endpoint: &RedisEndpoint, down_after: &str) -> Fields {
    let mut fields = node_fields(shared, endpoint, long_id(endpoint.node), "sentinel");
    fields.extend([
        ("down-after-milliseconds", down_after.to_owned()),
        ("last-hello-message", "0".to_owned()),
        ("voted-leader", "?".to_owned()),
        ("voted-leader-epoch", "0".to_owned()),
    ]);
    fields
}

async fn quorum(connection: &mut Connection, words: &[Bytes]) {
    if !check_master_name(connection, words) {
        return;
    }
    match live_endpoints(&connection.shared).await.len() {
        0 => connection.error(
            "NOQUORUM 0 usable Sentinels. Not enough available Sentinels to reach the majority and authorize a failover",
        ),
        count => connection.reply().status(&format!(
            "OK {count} usable Sentinels. Quorum and failover authorization can be reached"
        )),
    }
}

pub(super) fn my_id(connection: &mut Connection) {
    let id = long_id(connection.shared.backend.node_info().node_id);
    connection.reply().bulk(id.as_bytes());
}

fn sentinel_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
            "GET-MASTER-ADDR-BY-NAME <master-name>",
            "    The address of a node that serves; every node names the same one.",
            "MASTERS, MASTER <master-name>",
            "    That node, with what Redis Sentinel tells of it.",
            "REPLICAS <master-name>, SENTINELS <master-name>",
            "    The other nodes. All take writes, and all answer SENTINEL.",
            "CKQUORUM <master-name>",
            "    Whether the cluster has its majority.",
            "MYID",
            "    The id of this node.",
        ],
    );
}
