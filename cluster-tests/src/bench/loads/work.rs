//! Heavy workloads that a single client can put on a server.
//!
//! To keep this program's overhead low, requests are encoded in advance and replies are discarded.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::probe::KEY;
use crate::harness::client::{Arrival, Client, encode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::http_get;

const LOAD_TIMEOUT: Duration = Duration::from_secs(300);
const BATCH_LEN: usize = 1_000;
/// Echoed after the load, to mark the end of its replies.
const END_MARKER: &[u8] = b"that was the load";
/// Size of the value that the transaction load reads.
const LARGE_VALUE_LEN: usize = 15_000_000;
/// Number of GETs in the transaction load.
const READS: usize = 1_000;
/// Number of concurrent connections in [`Load::Clients`].
const CLIENTS: usize = 1_100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Pings,
    SetGrows,
    SetReply,
    SetDeleted,
    HashGrows,
    HashReply,
    HashUnlinked,
    Flush,
    SetUnion,
    SetIntersection,
    SetPopped,
    ListPopped,
    HugeSadd,
    HugeHset,
    HugeRpush,
    KeysDeleted,
    Transaction,
    Clients,
}

impl Load {
    /// All loads in run order. Some use the data of the previous load.
    pub(super) const ALL: [Self; 18] = [
        Self::Pings,
        Self::SetGrows,
        Self::SetReply,
        Self::SetDeleted,
        Self::HashGrows,
        Self::HashReply,
        Self::HashUnlinked,
        Self::Flush,
        Self::SetUnion,
        Self::SetIntersection,
        Self::SetPopped,
        Self::ListPopped,
        Self::HugeSadd,
        Self::HugeHset,
        Self::HugeRpush,
        Self::KeysDeleted,
        Self::Transaction,
        Self::Clients,
    ];

    /// Returns the load's label for `count` elements.
    pub(super) fn name(self, count: usize) -> String {
        match self {
            Self::Pings => format!("{count} PINGs in a pipeline"),
            Self::SetGrows => format!("a set grows to {count} members"),
            Self::SetReply => format!("SMEMBERS of {count}"),
            Self::SetDeleted => format!("DEL of a set of {count}"),
            Self::HashGrows => format!("a hash grows to {count} fields"),
            Self::HashReply => format!("HGETALL of {count}"),
            Self::HashUnlinked => format!("UNLINK of a hash of {count}"),
            Self::Flush => format!("FLUSHALL of a set of {count}"),
            Self::SetUnion => format!("SUNIONSTORE of {count}"),
            Self::SetIntersection => format!("SINTERSTORE of {count}"),
            Self::SetPopped => format!("SPOP of {}", count / 2),
            Self::ListPopped => format!("LPOP of {}", count / 2),
            Self::HugeSadd => format!("one SADD of {count}"),
            Self::HugeHset => format!("one HSET of {count}"),
            Self::HugeRpush => format!("one RPUSH of {count}"),
            Self::KeysDeleted => format!("one DEL of {count}"),
            Self::Transaction => format!("EXEC with {READS} GETs of 15 MB"),
            Self::Clients => format!("{CLIENTS} clients at once"),
        }
    }

    /// Writes the data that the load needs.
    pub(super) async fn prepare(self, address: SocketAddr, count: usize) -> Outcome {
        let mut request = encode(&[b"SET", KEY.as_bytes(), b"a small value"]);
        if matches!(self, Self::Flush | Self::SetUnion | Self::SetIntersection | Self::SetPopped) {
            request.extend(fill_requests(b"SADD", b"set", count));
            request.extend(encode(&[b"SADD", b"few", b"element:1", b"element:2", b"other"]));
        } else if self == Self::ListPopped {
            request.extend(fill_requests(b"RPUSH", b"list", count));
        } else if self == Self::Transaction {
            request.extend(encode(&[b"SET", b"large", "v".repeat(LARGE_VALUE_LEN).as_bytes()]));
        }
        exchange(address, request).await.map(drop)
    }

    pub(super) fn requests(self, count: usize) -> Vec<u8> {
        match self {
            Self::Pings => encode(&[b"PING"]).repeat(count),
            Self::SetGrows => fill_requests(b"SADD", b"set", count),
            Self::SetReply => encode(&[b"SMEMBERS", b"set"]),
            Self::SetDeleted => encode(&[b"DEL", b"set"]),
            Self::HashGrows => fill_requests(b"HSET", b"hash", count),
            Self::HashReply => encode(&[b"HGETALL", b"hash"]),
            Self::HashUnlinked => encode(&[b"UNLINK", b"hash"]),
            Self::Flush => encode(&[b"FLUSHALL"]),
            Self::SetUnion => encode(&[b"SUNIONSTORE", b"stored", b"set", b"few"]),
            Self::SetIntersection => encode(&[b"SINTERSTORE", b"stored", b"set", b"stored"]),
            Self::SetPopped => {
                let half = (count / 2).to_string();
                [encode(&[b"SPOP", b"set", half.as_bytes()]), encode(&[b"FLUSHALL"])].concat()
            }
            Self::ListPopped => {
                let half = (count / 2).to_string();
                [encode(&[b"LPOP", b"list", half.as_bytes()]), encode(&[b"FLUSHALL"])].concat()
            }
            Self::HugeSadd => elements(&[b"SADD", b"set"], 0..count, false),
            Self::HugeHset => elements(&[b"HSET", b"hash"], 0..count, true),
            Self::HugeRpush => elements(&[b"RPUSH", b"list"], 0..count, false),
            Self::KeysDeleted => elements(&[b"DEL", b"set", b"hash", b"list"], 0..count, false),
            Self::Transaction => {
                let reads = encode(&[b"GET", b"large"]).repeat(READS);
                [encode(&[b"MULTI"]), reads, encode(&[b"EXEC"])].concat()
            }
            Self::Clients => Vec::new(),
        }
    }

    /// Runs the load and returns a summary. `http` is the server's health endpoint, if any.
    pub(super) async fn run(
        self,
        address: SocketAddr,
        http: Option<SocketAddr>,
        requests: Vec<u8>,
    ) -> Outcome<String> {
        if self == Self::Clients {
            connect_many(address, http).await
        } else {
            exchange(address, requests).await
        }
    }
}

/// Requests that fill a collection.
fn fill_requests(command: &[u8], key: &[u8], count: usize) -> Vec<u8> {
    let has_values = command == b"HSET";
    let batches = (0..count).step_by(BATCH_LEN).map(|first| first..count.min(first + BATCH_LEN));
    batches.flat_map(|batch| elements(&[command, key], batch, has_values)).collect()
}

/// Encodes one request: `words`, followed by generated elements.
fn elements(words: &[&[u8]], numbers: Range<usize>, has_values: bool) -> Vec<u8> {
    let names: Vec<String> = numbers.map(|number| format!("element:{number}")).collect();
    let mut words = words.to_vec();
    for name in &names {
        words.push(name.as_bytes());
        if has_values {
            words.push(b"value");
        }
    }
    encode(&words)
}

/// Sends `requests`, discards the replies, and returns a summary of their size.
async fn exchange(address: SocketAddr, mut requests: Vec<u8>) -> Outcome<String> {
    requests.extend(encode(&[b"ECHO", END_MARKER]));
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = stream.into_split();
    let writing = tokio::spawn(async move {
        // A server that ends the connection is noticed by the reader.
        drop(writer.write_all(&requests).await);
        writer
    });
    let last = [END_MARKER, b"\r\n"].concat();
    let reading = async {
        let (mut buffer, mut end, mut size) = (vec![0; 1 << 20], Vec::new(), 0);
        while !end.ends_with(&last) {
            let count = reader.read(&mut buffer).await.unwrap_or(0);
            if count == 0 {
                return format!("closed after {} MB", size / 1_000_000);
            }
            size += count;
            let chunk = buffer.get(..count).unwrap_or_default();
            end.extend_from_slice(chunk.get(count.saturating_sub(last.len())..).unwrap_or(chunk));
            end.drain(..end.len().saturating_sub(last.len()));
        }
        format!("{} MB of replies", size / 1_000_000)
    };
    let summary = timeout(LOAD_TIMEOUT, reading).await;
    let summary =
        summary.map_err(|_| Failure::new(format!("no end of the load within {LOAD_TIMEOUT:?}")))?;
    drop(writing.await);
    Ok(summary)
}

/// Opens many connections. Each must be served or refused, and `/healthz` must still answer.
async fn connect_many(address: SocketAddr, http: Option<SocketAddr>) -> Outcome<String> {
    let (mut accepted, mut refused) = (Vec::new(), 0);
    for number in 0..CLIENTS {
        let mut client = Client::connect(address).await?;
        client.send(&encode(&[b"PING"])).await?;
        match client.next(crate::harness::client::REPLY_DEADLINE).await? {
            Arrival::Reply(reply) if reply.error_text().is_none() => accepted.push(client),
            Arrival::Reply(reply) if reply.to_string().contains("max number of clients") => {
                refused += 1;
            }
            other @ (Arrival::Reply(_) | Arrival::Closed | Arrival::Nothing) => {
                return Err(Failure::new(format!("client {number} got {other:?}")));
            }
        }
    }
    if let Some(http) = http {
        http_get(http, "/healthz").await?;
    }
    Ok(format!("{} served, {refused} refused", accepted.len()))
}
