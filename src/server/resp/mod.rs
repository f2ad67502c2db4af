//! The Redis port, through which any Redis client can use any node.
//!
//! This module handles connections, limits, authentication and the commands that need no replicated
//! data. `src/data/resp` parses the protocol, and `src/data/command` and `src/data/keyspace` define
//! the other commands. Invariant: a client's input is bounded and answered in order, as by a
//! standalone Redis 7.2.
//!
//! # Differences from Redis
//!
//! `docs/redis/commands.md` lists the commands, and the differences that most programs can meet.
//! These are the finer ones:
//!
//! | Command or area | In quorate |
//! |---|---|
//! | TLS | A node has one TCP port for Redis clients, which is either TLS or plain. |
//! | Floats | Hexadecimal floats are not accepted. `INCRBYFLOAT` adds decimal numbers exactly. |
//! | `PFCOUNT`, `PFADD` | The count is not cached in the value. A corrupt value is left unchanged. |
//! | The `GEO` commands | Coordinates have 17 decimals, as in Redis 7. Results at equal distances stay in the order in which the search found them. Scores from `STOREDIST` can differ in their last bits. |
//! | `XADD` with `*` | The ID comes from the cluster's clock, not from that of the node. |
//! | `XACK`, `XCLAIM`, `XDEL`, `XDELEX`, `XACKDEL` | An invalid ID is an error even if the key or the group does not exist. |
//! | `XREADGROUP` | It counts as a write even when it only waits. |
//! | `DUMP`, `RESTORE` | They use the format of Redis. A payload may hold up to 64 MiB and 4,194,304 elements. |
//! | `CLIENT LIST`, `CLIENT KILL`, `CLIENT UNBLOCK` | They cover the clients of all nodes. A node that does not answer within 10 s is left out, with a warning in the log. Client ids are large numbers, but below 2^53. |
//! | `INFO` | The statistics leave out the commands that scripts call. A command in a transaction is counted when it is queued, and its error is counted for `EXEC`. `used_memory` is the size of the state, and `used_memory_rss` is the memory of the process. |
//! | `SLOWLOG` | A pipeline is logged as its first command. |
//! | `MONITOR` | Arguments are truncated at 1,024 bytes. A script's commands appear after it has taken effect, up to 64 KiB of them, and a `quorate.lost` line counts the rest. |
//! | `CONFIG SET` | `lua-time-limit`, `busy-reply-threshold` and Redis' tuning parameters, such as `hz` and `maxmemory-samples`, are accepted but have no effect. Parameters that a node cannot change are accepted only with the value that they already have. |
//! | `MEMORY` | Besides the subcommands that clients use when they connect, it has `MEMORY USAGE`. |
//! | `PSYNC` | It is always refused, because a Redis cannot be a replica of a node. |
//!
//! Larger topics are described at the top of the file that implements them:
//!
//! | Topic | File |
//! |---|---|
//! | Scripts and functions | `src/data/lua/mod.rs` |
//! | Users, and when a change of permissions takes effect | `src/data/command/users/mod.rs` |
//! | Commands at the memory limit | `src/data/keyspace/cost/quota.rs` |
//! | Eviction, `OBJECT IDLETIME` and `OBJECT FREQ` | `src/data/keyspace/eviction/mod.rs` |
//! | Keys that survive a flush | `src/data/keyspace/protected.rs` |
//! | Client-side caching | `src/server/resp/tracking.rs` |
//! | Blocking pops whose client dies | `src/data/keyspace/waits/unconfirmed.rs` |
//! | Messages of scripts and transactions | `src/data/keyspace/messages.rs` |
//! | `SAVE`, `BGSAVE` and `redis-cli --rdb` | `src/server/resp/commands/saving.rs` |
//! | The contents of RDB files | `src/data/rdb/mod.rs` |
//! | Keyspace notifications | the key `notify_keyspace_events` in `config/node.toml` |
//!
//! # Commands that Redis does not have
//!
//! | Command | Purpose |
//! |---|---|
//! | `QUORATE.BIND ON`, `QUORATE.BIND OFF` | Binds the connection's later writes to the connection, or stops doing so. With `ON NODE`, they are bound to the node that the client is connected to, and outlive the connection. |
//! | `QUORATE.SUBSCRIBER` | Sets or reports the options of a subscriber; see below. |
//! | `QUORATE.REQUEST channel payload timeout-ms` | Sends a request that one responder on any node answers. |
//! | `QUORATE.SET` | Changes settings of the whole cluster; see `config/node.toml`. |
//! | `QUORATE.UPGRADE` | Raises the feature level after an upgrade. |
//!
//! A bound `XREADGROUP`, `XCLAIM` or `XAUTOCLAIM` binds the consumer. When its connection or node
//! ends, its pending entries count as idle for an infinite time, so the next `XAUTOCLAIM` of
//! another worker gets them. Nothing is deleted. The binding ends if a client reads as that
//! consumer without binding.
//!
//! ## Subscribers
//!
//! A subscriber's queue holds up to `resp.output_pubsub_hard_max`, which is 32 MiB by default.
//! `QUORATE.SUBSCRIBER POLICY name` chooses what happens to a client that does not keep up. It
//! applies to the subscriptions that the client makes afterwards.
//!
//! | Policy | Effect |
//! |---|---|
//! | `disconnect` (the default) | When the queue is full, the client is disconnected, as with Redis' `client-output-buffer-limit pubsub`. |
//! | `oldest` | When the queue is full, its oldest messages are dropped. The connection stays open. |
//! | `latest` | A new message replaces the queued message of the same channel, even if the queue is not full. |
//!
//! A RESP3 client learns of lost messages by a `quorate.lost` push before the next message. The
//! push has the cause (`slow`, `link` or `keyspace`), the count and the id of the publisher's node.
//! The count is nil if it cannot be known: a process died with unsent messages, or this node was
//! out of the cluster for `cluster.session_timeout`. The option `LOSSES`, with `on` or `off`,
//! controls these pushes.
//!
//! A RESP2 client gets no such push. It reads its counts from `QUORATE.SUBSCRIBER` without
//! arguments, or from `lost=` in `CLIENT LIST`. `INFO pubsub` has the totals of the node.
//!
//! After `QUORATE.SUBSCRIBER CAUSAL on`, a client gets a message only when its node has everything
//! that the publisher's node wrote before publishing. If that takes longer than
//! `pubsub.causal_wait_max`, the message is delivered anyway.
//!
//! # The order of commands
//!
//! If a client waits for a reply before it sends the next command, the order holds across all
//! nodes. Every node reads a write that was acknowledged, and a confirmed `SUBSCRIBE` gets every
//! later `PUBLISH` from any node. When `PUBLISH` returns, however, the message may still be on its
//! way, so a subscriber on another node can get the reply to a later command first.
//!
//! Like Redis, a single node also starts the commands of different connections in the order in
//! which they arrive:
//!
//! | Sent first | Sent later on another connection | Result |
//! |---|---|---|
//! | `SUBSCRIBE` | `PUBLISH` | The message arrives. |
//! | A write or a blocking pop | A write or a blocking pop | They take effect in that order. |
//! | A write | A read of its keys | The read waits for the write. It may see later writes too. |
//! | A write | `PUBLISH` | The message may come first, because it needs no majority. A subscriber that then reads at this node sees the write. |
//!
//! There are three exceptions:
//!
//! - A command waits for the earlier commands of its own connection, and other connections can
//!   overtake it meanwhile. Only a `SUBSCRIBE` does not wait for an earlier `SUBSCRIBE`.
//! - Other connections can overtake a long pipeline after about its first 250 commands.
//! - With `--threads` above 1, or in a Rust program whose runtime has several worker threads, only
//!   the first row of the table holds.
//!
//! # Sentinel mode
//!
//! Every node answers `SENTINEL` on its ordinary port. All nodes report the one that has served
//! longest as the master, and announce a change on `+switch-master`. They list the other nodes as
//! replicas, but each of those calls itself a master when it is asked. So clients that insist on a
//! replica find none, such as ioredis with `role: "slave"` and redis-rs with
//! `SentinelServerType::Replica`.
//!
//! # Cluster mode
//!
//! With `resp.cluster`, the hash slots are divided evenly among the nodes. Every node still serves
//! every key, and never answers `MOVED` or `ASK`.
//!
//! Cluster clients send some commands to every master, and add up the replies. To make those totals
//! right, each node answers only for its share, even to a client that is not in cluster mode:
//!
//! - `KEYS`, `SCAN`, `DBSIZE`, `PUBSUB NUMSUB`, `PUBSUB SHARDNUMSUB` and `PUBSUB SHARDCHANNELS`
//!   cover only the node's slots. `DBSIZE` must walk all keys for that. A `SCAN` can miss or repeat
//!   keys if a node joins or leaves meanwhile.
//! - `INFO keyspace` and `PUBSUB NUMPAT` report an equal share of the total.
//! - `FUNCTION LOAD`, `FUNCTION RESTORE` and `FUNCTION DELETE` take effect for the whole cluster at
//!   the first node that gets them. For the next minute, each other node answers the same command
//!   once with success.
//!
//! `FLUSHDB`, `FLUSHALL`, `RANDOMKEY`, `PUBSUB CHANNELS`, scripts and the APIs of embedded nodes
//! always cover the whole cluster.
//!
//! # When the node stops
//!
//! A node that leaves first hands over its leadership and its vote. The port then begins no more
//! commands, and closes each connection as follows:
//!
//! | The client | Its connection closes |
//! |---|---|
//! | Waits for a write, also in a pipeline, a transaction or a script | After the reply, or after the error at `consensus.request_timeout` (10 s). |
//! | Is idle, or blocked in a pop | At once. An element that was popped meanwhile is put back. |
//! | Is blocked in `BLMOVE` or `XREADGROUP` | When the cluster has ended the wait, with a reply if the client was served. Without a majority it closes after a second, unless the command is younger than `consensus.request_timeout`. |
//! | Waits for a read, or does not read its replies | After at most a second. |
//!
//! So after a clean stop, a client that reads its replies can safely send its unanswered writes to
//! another node.

mod access;
mod accounts;
mod admit;
mod amend;
mod backend;
mod batch;
mod binding;
mod blocking;
mod bridged;
mod closing;
mod commands;
mod config;
mod connection;
mod denials;
mod discovery;
mod driver;
mod fd_limit;
mod handshake;
mod instrumentation;
mod keepalive;
mod login;
mod monitor;
mod output;
mod pause;
mod pending_writes;
mod pop_delivery;
mod publishing;
mod read_write;
mod recheck;
mod registry;
mod reply;
mod restore;
mod server;
mod slots;
mod slow_log;
mod socket;
mod stats;
mod subscriptions;
#[cfg(test)]
mod tests;
mod ticket_queue;
mod time_slice;
mod tracking;
mod transaction;
mod unix;
mod wait;
mod wire;

pub use self::config::{Config, Password};
pub use self::server::{Error, Server};
