//! Another client of a server, which reads one small value again and again.
//!
//! Owns: a thread of its own, so that nothing that the load costs this program counts as a delay of the server. Does not own: the
//! load. Invariant: a read that is not answered fails the run.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::time::Instant;

use crate::harness::client::encode;
use crate::harness::failure::{Failure, Outcome};

/// The key that is read.
pub(super) const KEY: &str = "probe";
/// How long to wait between two reads.
const READ_INTERVAL: Duration = Duration::from_millis(1);
/// How long a read may take before the server counts as stuck.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A client at work.
#[derive(Debug)]
pub(super) struct Probe {
    /// Ends the thread when it is dropped.
    stop: SyncSender<()>,
    thread: JoinHandle<Outcome<Vec<Duration>>>,
}

impl Probe {
    /// Connects, so that a server which is full later has it in already, and begins to read.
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

    /// Gives how long each read took, in order of length.
    pub(super) fn finish(self) -> Outcome<Vec<Duration>> {
        drop(self.stop);
        let ended = self.thread.join().map_err(|_| Failure::new("a reader panicked"))?;
        let mut delays = ended.map_err(|failure| failure.during("reading beside the load"))?;
        delays.sort_unstable();
        Ok(delays)
    }
}

/// Reads the value, or that there is none: FLUSHALL takes it away.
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
