//! A client that measures latency by repeatedly reading one small value.
//!
//! The probe has its own thread, so that generating the load does not count as server latency. An
//! unanswered read fails the run.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::time::Instant;

use crate::harness::client::encode;
use crate::harness::failure::{Failure, Outcome};

pub(super) const KEY: &str = "probe";
const READ_INTERVAL: Duration = Duration::from_millis(1);
/// How long a read may take before the server counts as stuck.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Handle to a running probe thread.
#[derive(Debug)]
pub(super) struct Probe {
    /// Ends the thread when it is dropped.
    stop: SyncSender<()>,
    thread: JoinHandle<Outcome<Vec<Duration>>>,
}

impl Probe {
    /// Starts reading. Connects first, before the load can exhaust the server's client limit.
    pub(super) fn start(address: SocketAddr) -> Outcome<Self> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let (stop, stopped) = sync_channel(0);
        let thread = std::thread::spawn(move || {
            let mut delays = Vec::new();
            while stopped.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let sent = Instant::now();
                read(&mut stream)?;
                delays.push(sent.elapsed());
            }
            Ok(delays)
        });
        Ok(Self { stop, thread })
    }

    /// Stops the probe and returns its latencies, sorted.
    pub(super) fn finish(self) -> Outcome<Vec<Duration>> {
        drop(self.stop);
        let ended = self.thread.join().map_err(|_| Failure::new("a reader panicked"))?;
        let mut delays = ended.map_err(|failure| failure.during("reading beside the load"))?;
        delays.sort_unstable();
        Ok(delays)
    }
}

/// Reads the probe key. A nil reply is valid, because some loads run FLUSHALL.
fn read(stream: &mut TcpStream) -> Outcome {
    stream.write_all(&encode(&[b"GET", KEY.as_bytes()]))?;
    let mut reply = [0; 64];
    let count = stream.read(&mut reply)?;
    let reply = reply.get(..count).unwrap_or_default();
    // A reply of few bytes comes in one piece.
    if reply.starts_with(b"$") && reply.ends_with(b"\r\n") {
        return Ok(());
    }
    Err(Failure::new(format!("GET gave {:?}", String::from_utf8_lossy(reply))))
}
