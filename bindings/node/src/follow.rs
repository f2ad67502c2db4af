//! Follows a hash or a set for `lib/client/follow.cjs`.
//!
//! JavaScript asks for each batch of changes, so a slow reader's backlog stays in the crate, which
//! bounds it. Invariants: every call is answered; a batch never ends in the middle of a write.

use std::sync::Arc;

use bytes::Bytes;
use napi::Result;
use napi_derive::napi;
use quorate::{Change, ErrorKind, Follower, Node};
use tokio::sync::mpsc;

use crate::classes::{NativeNode, Word, bytes};
use crate::port::Port;
use crate::value::{Failure, Value};

/// A batch takes no further write once it has this many changes.
const BATCH_LEN: usize = 1024;

/// A follower of one key. It ends when it is closed or garbage collected.
#[napi]
#[derive(Debug)]
pub struct NativeFollower {
    calls: Option<mpsc::Sender<u32>>,
}

#[napi]
impl NativeFollower {
    /// Resolves to the next changes, or to null at the end. A change is `[field, value]`, with null
    /// for a removal. A snapshot is `[null, [field, value, ...]]`.
    ///
    /// # Errors
    /// Fails if the follower is closed. The previous call must have been answered.
    #[napi]
    pub fn read(&self, call: u32) -> Result<()> {
        let sent = self.calls.as_ref().and_then(|calls| calls.try_send(call).ok());
        sent.ok_or_else(|| napi::Error::from_reason("the follower is closed"))
    }

    /// Stops following. A pending call resolves to null.
    #[napi]
    pub fn close(&mut self) {
        self.calls = None;
    }
}

#[napi]
impl NativeNode {
    /// Starts to follow `key`, and resolves `call` once the follower can be read.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn follow(&self, call: u32, key: Word, as_buffers: bool) -> Result<NativeFollower> {
        let key = bytes(key);
        let port = Arc::clone(&self.port);
        let (sender, mut calls) = mpsc::channel(1);
        self.with_node(call, async move |node| {
            let open = async {
                node.ready().await;
                node.db().follow_as::<Bytes, Bytes>(key).await
            };
            let opened = tokio::select! {
                opened = open => opened,
                _closed = calls.recv() => return Value::Null,
            };
            match opened {
                Ok(follower) => {
                    tokio::spawn(answer_calls(node, follower, calls, port, as_buffers));
                    Value::Null
                }
                Err(error) => error_value(&error),
            }
        })?;
        Ok(NativeFollower { calls: Some(sender) })
    }
}

async fn answer_calls(
    node: Node,
    mut follower: Follower<Bytes, Bytes>,
    mut calls: mpsc::Receiver<u32>,
    port: Arc<Port>,
    as_buffers: bool,
) {
    loop {
        let call = tokio::select! {
            biased;
            call = calls.recv() => call,
            () = node.has_left() => {
                // A call that has just come is still answered.
                calls.close();
                calls.recv().await
            }
        };
        let Some(call) = call else { return };
        let batch = tokio::select! {
            batch = next_batch(&mut follower, as_buffers) => batch,
            _closed = calls.recv() => Value::Null,
        };
        port.answer(call, batch);
    }
}

async fn next_batch(follower: &mut Follower<Bytes, Bytes>, as_buffers: bool) -> Value {
    let bulk = |bytes| Value::bulk(bytes, as_buffers);
    let mut batch = Vec::new();
    let mut next = follower.next().await;
    while let Some(change) = next {
        batch.push(Value::Array(match change {
            Ok(Change::Snapshot(entries)) => {
                let words = entries.into_iter().flat_map(<[Bytes; 2]>::from).map(bulk);
                vec![Value::Null, Value::Array(words.collect())]
            }
            Ok(Change::Set { field, value }) => vec![bulk(field), bulk(value)],
            Ok(Change::Removed { field }) => vec![bulk(field), Value::Null],
            Ok(_) => return Value::Error(Failure::from_text("ERR unknown kind of change")),
            Err(error) => return error_value(&error),
        }));
        let has_room = batch.len() < BATCH_LEN || follower.is_mid_write();
        next = if has_room { follower.try_receive() } else { None };
    }
    if batch.is_empty() { Value::Null } else { Value::Array(batch) }
}

fn error_value(error: &quorate::Error) -> Value {
    let text = error.to_string();
    let is_stopped = error.kind() == ErrorKind::Stopped;
    Value::Error(if is_stopped { Failure::new("STOPPED", text) } else { Failure::from_text(text) })
}
