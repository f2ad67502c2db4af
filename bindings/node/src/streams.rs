//! Byte streams between nodes for JavaScript, identified by numbers.
//!
//! JavaScript reads and writes on its own thread. A stream that is joined to a TCP socket bypasses
//! JavaScript. Invariant: bytes are read only on demand, so a slow reader slows the writer on the
//! other node.
//!
//! The addon copies the bytes of a forwarded player in this way, because that is expensive on
//! JavaScript's thread. JavaScript still copies for TLS, for a socket with a timeout, and on
//! Windows. The price is a second file descriptor and the use of the socket's private `_handle`.
//! The socket's `bytesRead` and `bytesWritten` also stop counting.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use napi::bindgen_prelude::{Buffer, Unknown};
use napi::{Env, Result};
use napi_derive::napi;
use parking_lot::Mutex;
use quorate::ids::NodeId;
use quorate::tunnel::{ByteStream, Error, Listener};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::classes::{NativeNode, Word, bytes, or_throw};
use crate::life_sign::Sign;
use crate::port::{Kind, Port};
use crate::runtime::runtime;
use crate::value::{Failure, Value};

/// Maximum bytes per read.
const READ_MAX: usize = 16 * 1024;

type SharedStream = Arc<Mutex<ByteStream>>;
/// A stream is `None` once it is joined to a socket.
type OpenStreams = BTreeMap<i64, (Option<SharedStream>, watch::Sender<()>)>;

/// The last assigned id and the open streams. Dropping a stream's sender cancels its pending calls.
#[derive(Default)]
pub(crate) struct Streams(Mutex<(i64, OpenStreams)>);

impl Streams {
    /// Registers a stream and returns `[id, peer node]`.
    fn add(&self, stream: ByteStream) -> Value {
        let peer = stream.peer().to_string();
        let (last, open) = &mut *self.0.lock();
        *last += 1;
        open.insert(*last, (Some(Arc::new(Mutex::new(stream))), watch::Sender::new(())));
        Value::Array(vec![Value::Number(*last), Value::text(peer)])
    }

    fn get(&self, number: i64) -> Option<(SharedStream, watch::Receiver<()>)> {
        let streams = self.0.lock();
        let (stream, open) = streams.1.get(&number)?;
        Some((stream.clone()?, open.subscribe()))
    }

    /// Takes a stream away from JavaScript, unless a call is using it.
    fn take(&self, number: i64) -> Option<(ByteStream, watch::Receiver<()>)> {
        let mut streams = self.0.lock();
        let (stream, open) = streams.1.get_mut(&number)?;
        let stream = Arc::into_inner(stream.take_if(|it| Arc::strong_count(it) == 1)?)?;
        Some((stream.into_inner(), open.subscribe()))
    }
}

/// Tells a listener in JavaScript to read its stream again.
struct Readable {
    port: Weak<Port>,
    listener: u32,
}

impl Wake for Readable {
    fn wake(self: Arc<Self>) {
        if let Some(port) = self.port.upgrade() {
            port.send(Kind::Request, self.listener, Value::Array(Vec::new()));
        }
    }
}

fn error_value(error: &Error) -> Value {
    let code = if matches!(error, Error::NoListener(_)) {
        "NOLISTENER"
    } else if matches!(error, Error::Refused(_)) {
        "REFUSED"
    } else {
        "UNREACHABLE"
    };
    Value::Error(Failure::new(code, error.to_string()))
}

fn io_error_value(error: io::Error) -> Value {
    let code = if error.kind() == io::ErrorKind::BrokenPipe { "EPIPE" } else { "ECONNRESET" };
    Value::Error(Failure::new(code, error.to_string()))
}

/// Reads what has arrived. Unless the stream is over, `waker` is woken when there is more to read.
fn read(stream: &mut ByteStream, waker: &Waker) -> Value {
    let mut space = [std::mem::MaybeUninit::uninit(); READ_MAX];
    let mut read = ReadBuf::uninit(&mut space);
    loop {
        let before = read.filled().len();
        match Pin::new(&mut *stream).poll_read(&mut Context::from_waker(waker), &mut read) {
            Poll::Pending => break,
            Poll::Ready(_) if read.filled().len() > before => {}
            Poll::Ready(end) if before == 0 => {
                return end.map_or_else(io_error_value, |()| Value::Null);
            }
            // The buffer is full, or the next read reports the end.
            Poll::Ready(_) => {
                waker.wake_by_ref();
                break;
            }
        }
    }
    Value::Bytes(Bytes::copy_from_slice(read.filled()))
}

/// Returns a second handle to a non-blocking socket of Node.js.
#[cfg(unix)]
fn duplicate(descriptor: i32) -> Option<TcpStream> {
    let file = filedescriptor::FileDescriptor::dup(&descriptor).ok()?.as_file().ok()?;
    TcpStream::from_std(std::os::fd::OwnedFd::from(file).into()).ok()
}

#[cfg(not(unix))]
const fn duplicate(_descriptor: i32) -> Option<TcpStream> {
    None
}

/// Copies in both directions, until the stream has ended or either side breaks.
async fn pump(stream: ByteStream, mut socket: TcpStream) -> io::Result<Value> {
    let (mut from_stream, mut to_stream) = tokio::io::split(stream);
    let (mut from_socket, mut to_socket) = socket.split();
    let upstream = async {
        match tokio::io::copy(&mut from_socket, &mut to_stream).await {
            Ok(_) => to_stream.shutdown().await,
            // The other node has closed the stream. Its last bytes must still reach the socket.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            Err(error) => Err(error),
        }
    };
    tokio::select! {
        copied = tokio::io::copy(&mut from_stream, &mut to_socket) => copied.map(|_| Value::Null),
        Err(error) = upstream => Err(error),
    }
}

#[napi]
#[expect(clippy::missing_errors_doc, reason = "all fail when there are no threads for them")]
impl NativeNode {
    /// Reports incoming streams for `service` under `number`, until `end_respond`.
    #[napi]
    pub fn listen(&self, call: u32, service: Word, number: u32) -> Result<()> {
        let service = bytes(service);
        let port = Arc::clone(&self.port);
        let streams = Arc::clone(&self.streams);
        let begin = self.spawn_listener(number, async move |mut listener: Listener| {
            while let Some(stream) = listener.accept().await {
                port.send(Kind::Stream, number, streams.add(stream));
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
        let service = bytes(service);
        let streams = Arc::clone(&self.streams);
        self.with_node(call, async move |node| {
            node.ready().await;
            let to = to.parse::<NodeId>().map_err(|error| Error::Refused(error.to_string()));
            let connected = async { node.connect_with_cause(to?, &service).await }.await;
            connected.map_or_else(|error| error_value(&error), |stream| streams.add(stream))
        })
    }

    /// Returns the bytes that have arrived, null at the end of the stream, or an error. After
    /// bytes, which may be none, `listener` is called once when another read is due.
    #[napi]
    pub fn try_read_stream<'env>(
        &self,
        env: &'env Env,
        number: i64,
        listener: u32,
    ) -> Result<Unknown<'env>> {
        let Some((stream, _)) = self.streams.get(number) else { return Value::Null.into_js(env) };
        let waker = Waker::from(Arc::new(Readable { port: Arc::downgrade(&self.port), listener }));
        let value = read(&mut stream.lock(), &waker);
        value.into_js(env)
    }

    /// Lets a stream outlast a stop of either process. The arguments are the other one's life sign.
    #[napi]
    pub fn keep_stream(&self, number: i64, host: String, port: u16, limit_ms: f64) {
        let Some((stream, _)) = self.streams.get(number) else { return };
        let (Ok(ip), Ok(limit)) = (host.parse(), Duration::try_from_secs_f64(limit_ms / 1e3))
        else {
            return;
        };
        let stream = stream.lock();
        let node = stream.peer().to_string();
        let sign = Arc::new(Sign { address: SocketAddr::new(ip, port), node, limit });
        let own = Arc::downgrade(&self.port);
        stream.set_resumable(move || Arc::clone(&sign).wait_out_stop(Weak::clone(&own)));
    }

    /// Returns whether a stream waits for the end of a stop.
    #[napi]
    pub fn is_stream_paused(&self, number: i64) -> bool {
        self.streams.get(number).is_some_and(|(stream, _)| stream.lock().is_paused())
    }

    /// Joins a stream to a TCP socket, and resolves `call` when the stream has ended. Returns
    /// `false`, without any effect, if that is not possible.
    #[napi]
    pub fn join_stream(&self, call: u32, number: i64, descriptor: i32) -> Result<bool> {
        let _context = or_throw(runtime())?.enter();
        let Some(socket) = duplicate(descriptor) else { return Ok(false) };
        let Some((stream, open)) = self.streams.take(number) else { return Ok(false) };
        self.answer_while_open(call, open, pump(stream, socket)).map(|()| true)
    }

    /// Writes without waiting and returns the number of bytes written. Errors surface in
    /// `write_stream`.
    #[napi]
    pub fn try_write_stream(&self, number: i64, bytes: &[u8]) -> u32 {
        let Some((stream, _)) = self.streams.get(number) else { return 0 };
        let context = &mut Context::from_waker(Waker::noop());
        let written = Pin::new(&mut *stream.lock()).poll_write(context, bytes);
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
        let Some((stream, open)) = self.streams.get(number) else {
            self.port.answer(call, Value::Null);
            return Ok(());
        };
        let work = poll_fn(move |context| poll(Pin::new(&mut *stream.lock()), context));
        self.answer_while_open(call, open, work)
    }

    /// Answers `call` with the result of `work`, or with null if the stream is closed first.
    fn answer_while_open(
        &self,
        call: u32,
        mut open: watch::Receiver<()>,
        work: impl Future<Output = io::Result<Value>> + Send + 'static,
    ) -> Result<()> {
        let port = Arc::clone(&self.port);
        or_throw(runtime())?.spawn(async move {
            let result = tokio::select! {
                // First, so that a busy socket cannot delay its own close.
                biased;
                _closed = open.changed() => Ok(Value::Null),
                result = work => result,
            };
            port.answer(call, result.unwrap_or_else(io_error_value));
        });
        Ok(())
    }
}
