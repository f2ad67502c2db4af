//! Byte streams between nodes for JavaScript, identified by numbers.
//!
//! Invariant: bytes are read only when JavaScript asks, so a slow reader slows the writer on the
//! other node.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use napi::Result;
use napi::bindgen_prelude::Buffer;
use napi_derive::napi;
use parking_lot::Mutex;
use quorate::ids::NodeId;
use quorate::tunnel::{ByteStream, Error, Listener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::classes::{NativeNode, Word, bytes, or_throw};
use crate::port::{Item, Kind};
use crate::runtime::runtime;
use crate::value::{Failure, Value};

/// Maximum bytes per read.
const READ_MAX: usize = 16 * 1024;

type SharedStream = Arc<Mutex<ByteStream>>;
type OpenStreams = BTreeMap<i64, (SharedStream, watch::Sender<()>)>;

/// The last assigned id and the open streams. Dropping a stream's sender cancels its pending calls.
#[derive(Default)]
pub(crate) struct Streams(Mutex<(i64, OpenStreams)>);

impl Streams {
    /// Registers a stream and returns `[id, peer node]`.
    fn add(&self, stream: ByteStream) -> Value {
        let (peer, (last, open)) = (stream.peer().to_string(), &mut *self.0.lock());
        *last += 1;
        open.insert(*last, (Arc::new(Mutex::new(stream)), watch::Sender::new(())));
        Value::Array(vec![Value::Number(*last), Value::text(peer)])
    }

    fn get(&self, number: i64) -> Option<(SharedStream, watch::Receiver<()>)> {
        let streams = self.0.lock();
        streams.1.get(&number).map(|(stream, open)| (Arc::clone(stream), open.subscribe()))
    }
}

fn error_value(error: &Error) -> Value {
    let code = if matches!(error, Error::Refused(_)) { "REFUSED" } else { "UNREACHABLE" };
    Value::Error(Failure::new(code, error.to_string()))
}

fn read(stream: Pin<&mut ByteStream>, context: &mut Context<'_>) -> Poll<io::Result<Value>> {
    let mut space = [std::mem::MaybeUninit::uninit(); READ_MAX];
    let mut read = ReadBuf::uninit(&mut space);
    stream.poll_read(context, &mut read).map_ok(|()| match read.filled() {
        [] => Value::Null,
        bytes => Value::Bytes(Bytes::copy_from_slice(bytes)),
    })
}

#[napi]
#[expect(clippy::missing_errors_doc, reason = "all fail when there are no threads for them")]
impl NativeNode {
    /// Reports incoming streams for `service` under `number`, until `end_respond`.
    #[napi]
    pub fn listen(&self, call: u32, service: Word, number: u32) -> Result<()> {
        let (service, port) = (bytes(service), Arc::clone(&self.port));
        let streams = Arc::clone(&self.streams);
        let begin = self.spawn_listener(number, async move |mut listener: Listener| {
            while let Some(stream) = listener.accept().await {
                port.put([Item { kind: Kind::Stream, to: number, value: streams.add(stream) }]);
                port.wait_for_space().await;
            }
        })?;
        self.with_node(call, async move |node| {
            node.listen(&service).map_or_else(|error| error_value(&error), begin)
        })
    }

    /// Opens a stream to a service of a node.
    #[napi]
    pub fn connect(&self, call: u32, to: String, service: Word) -> Result<()> {
        let (service, streams) = (bytes(service), Arc::clone(&self.streams));
        self.with_node(call, async move |node| {
            node.ready().await;
            let to = to.parse::<NodeId>().map_err(|error| Error::Refused(error.to_string()));
            let connected = async { node.connect(to?, &service).await }.await;
            connected.map_or_else(|error| error_value(&error), |stream| streams.add(stream))
        })
    }

    /// Resolves to the next bytes, or null at the end of the stream.
    #[napi]
    pub fn read_stream(&self, call: u32, number: i64) -> Result<()> {
        self.with_stream(call, number, read)
    }

    /// Writes without waiting and returns the number of bytes written. Errors surface in
    /// `write_stream`.
    #[napi]
    pub fn try_write_stream(&self, number: i64, bytes: Buffer) -> u32 {
        let Some((stream, _)) = self.streams.get(number) else { return 0 };
        let context = &mut Context::from_waker(Waker::noop());
        let written = Pin::new(&mut *stream.lock()).poll_write(context, &bytes);
        if let Poll::Ready(Ok(count)) = written { u32::try_from(count).unwrap_or(0) } else { 0 }
    }

    /// Writes all the bytes.
    #[napi]
    pub fn write_stream(&self, call: u32, number: i64, bytes: Buffer) -> Result<()> {
        let mut left = Bytes::copy_from_slice(&bytes);
        self.with_stream(call, number, move |mut stream, context| {
            while !left.is_empty() {
                left.advance(std::task::ready!(stream.as_mut().poll_write(context, &left))?);
            }
            Poll::Ready(Ok(Value::Null))
        })
    }

    /// Shuts down the write side after the pending data.
    #[napi]
    pub fn end_stream(&self, call: u32, number: i64) -> Result<()> {
        self.with_stream(call, number, |stream, context| {
            stream.poll_shutdown(context).map_ok(|()| Value::Null)
        })
    }

    /// Closes a stream. Its pending calls resolve to null.
    #[napi]
    pub fn close_stream(&self, number: i64) {
        self.streams.0.lock().1.remove(&number);
    }

    fn with_stream(
        &self,
        call: u32,
        number: i64,
        mut poll: impl FnMut(Pin<&mut ByteStream>, &mut Context<'_>) -> Poll<io::Result<Value>>
        + Send
        + 'static,
    ) -> Result<()> {
        let (entry, port) = (self.streams.get(number), Arc::clone(&self.port));
        or_throw(runtime())?.spawn(async move {
            let Some((stream, mut open)) = entry else { return port.answer(call, Value::Null) };
            let result = tokio::select! {
                biased;
                result = poll_fn(|context| poll(Pin::new(&mut *stream.lock()), context)) => result,
                _closed = open.changed() => Ok(Value::Null),
            };
            let broken = |error: io::Error| {
                let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
                let code = if is_closed { "EPIPE" } else { "ECONNRESET" };
                Value::Error(Failure::new(code, error.to_string()))
            };
            port.answer(call, result.unwrap_or_else(broken));
        });
        Ok(())
    }
}
