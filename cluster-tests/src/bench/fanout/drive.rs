//! Runs the publisher and all listeners as TCP clients on one thread.
//!
//! The publisher stays within the window of the slowest listener. A lost or reordered message fails
//! the measurement.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::dialect::{Dialect, Frame, PROBE};
use super::{Measurement, Pace};
use crate::harness::failure::{Failure, Outcome};

/// Buffer space reserved for each socket read.
const READ_MAX: usize = 64 * 1024;
/// The measurement fails after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// The parameters of one measurement.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The servers' protocol.
    pub dialect: Dialect,
    /// The server addresses. The publisher uses the first.
    pub servers: Vec<SocketAddr>,
    /// Total number of listeners, assigned to the servers round-robin.
    pub listeners: usize,
    /// The channel to publish on.
    pub channel: String,
    /// The publisher's pacing.
    pub pace: Pace,
    /// How long to publish.
    pub time: Duration,
}

/// Counters shared between the listeners and the publisher.
#[derive(Debug)]
struct Progress {
    received: Vec<AtomicU64>,
    probed: Vec<AtomicBool>,
    answered: AtomicU64,
    changed: Notify,
}

impl Progress {
    fn min_received(&self) -> u64 {
        self.received.iter().map(|count| count.load(Ordering::Acquire)).min().unwrap_or_default()
    }

    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) -> Outcome {
        let waiting = async {
            while !condition(self) {
                self.changed.notified().await;
            }
        };
        let timed_out = || {
            let min = self.min_received();
            let max = self.received.iter().map(|count| count.load(Ordering::Acquire)).max();
            let max = max.unwrap_or_default();
            let text = format!("nothing for {STALL_TIMEOUT:?}; listeners have {min} to {max}");
            Failure::new(text)
        };
        timeout(STALL_TIMEOUT, waiting).await.map_err(|_| timed_out())
    }
}

/// Runs the measurement on a dedicated thread.
///
/// # Errors
/// When a connection closes, a message is missing, or delivery stalls.
pub async fn measure(plan: Plan) -> Outcome<Measurement> {
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(with_listeners(&plan))
    };
    let measured = tokio::task::spawn_blocking(work).await;
    measured.map_err(|error| Failure::new(format!("the driver broke: {error}")))?
}

async fn with_listeners(plan: &Plan) -> Outcome<Measurement> {
    let count = plan.listeners;
    let progress = Arc::new(Progress {
        received: (0..count).map(|_| AtomicU64::new(0)).collect(),
        probed: (0..count).map(|_| AtomicBool::new(false)).collect(),
        answered: AtomicU64::new(0),
        changed: Notify::new(),
    });
    let mut tasks = JoinSet::new();
    for (index, server) in plan.servers.iter().cycle().take(count).enumerate() {
        let (stream, rest) = connect(*server, plan.dialect, Some(&plan.channel)).await?;
        let frame = plan.dialect.frame(&plan.channel);
        tasks.spawn(listen(stream, rest, frame, index, Arc::clone(&progress)));
    }
    let Some(server) = plan.servers.first() else { return Err(Failure::new("no server")) };
    let (stream, _) = connect(*server, plan.dialect, None).await?;
    let (reader, mut writer) = stream.into_split();
    tasks.spawn(count_replies(reader, plan.dialect.reply_marker(), Arc::clone(&progress)));
    let publishing = async {
        probe(plan, &mut writer, &progress).await?;
        publish(plan, &mut writer, &progress).await
    };
    tokio::select! {
        result = publishing => result,
        Some(ended) = tasks.join_next() => match ended {
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(())) | Err(_) => Err(Failure::new("a listener ended")),
        },
    }
}

/// Connects and completes the handshake. Also returns any bytes received after its reply.
async fn connect(
    server: SocketAddr,
    dialect: Dialect,
    listens_to: Option<&str>,
) -> Outcome<(TcpStream, Vec<u8>)> {
    let greeting = async {
        let mut stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let (greeting, end) = dialect.handshake(listens_to);
        stream.write_all(&greeting).await?;
        let mut answer = Vec::new();
        loop {
            let position = answer.windows(end.len()).position(|part| part == end);
            if let Some(at) = position {
                return Ok((stream, answer.split_off(at + end.len())));
            }
            if stream.read_buf(&mut answer).await? == 0 {
                let text = String::from_utf8_lossy(&answer).into_owned();
                return Err(Failure::new(format!("{server} hung up after {text}")));
            }
        }
    };
    let timed_out = |_| Failure::new(format!("{server} does not answer a greeting"));
    timeout(STALL_TIMEOUT, greeting).await.map_err(timed_out)?
}

/// Counts messages, each of which must have the next number.
async fn listen(
    mut stream: TcpStream,
    mut buffer: Vec<u8>,
    frame: Frame,
    index: usize,
    progress: Arc<Progress>,
) -> Outcome {
    let (Some(received), Some(probed)) = (progress.received.get(index), progress.probed.get(index))
    else {
        return Err(Failure::new("no such listener"));
    };
    buffer.reserve(READ_MAX);
    let mut expected = 0;
    loop {
        let used = frame.parse(&buffer, |number| {
            if number == PROBE {
                probed.store(true, Ordering::Release);
            } else if number == expected {
                expected += 1;
            } else {
                return Err(Failure::new(format!("message {number} came when {expected} was due")));
            }
            Ok(())
        })?;
        buffer.drain(..used);
        received.store(expected, Ordering::Release);
        progress.changed.notify_one();
        buffer.reserve(READ_MAX);
        if stream.read_buf(&mut buffer).await? == 0 {
            return Err(Failure::new(format!(
                "a listener's server hung up after {expected} messages"
            )));
        }
    }
}

/// Counts the answers to the publisher.
async fn count_replies(mut reader: OwnedReadHalf, mark: u8, progress: Arc<Progress>) -> Outcome {
    let mut buffer = Vec::with_capacity(READ_MAX);
    loop {
        buffer.clear();
        if reader.read_buf(&mut buffer).await? == 0 {
            return Err(Failure::new("the publisher's server hung up"));
        }
        if buffer.contains(&b'-') {
            let text = String::from_utf8_lossy(&buffer).into_owned();
            return Err(Failure::new(format!("a publish gave {text}")));
        }
        let count = buffer.iter().filter(|byte| **byte == mark).count() as u64;
        progress.answered.fetch_add(count, Ordering::AcqRel);
        progress.changed.notify_one();
    }
}

/// Publishes probes until every listener has received one, which proves all routes are up.
async fn probe(
    plan: &Plan,
    writer: &mut (impl AsyncWriteExt + Unpin),
    progress: &Progress,
) -> Outcome {
    let start = Instant::now();
    let mut sent = 0;
    let all_probed =
        |progress: &Progress| progress.probed.iter().all(|probed| probed.load(Ordering::Acquire));
    while !all_probed(progress) {
        let mut text = Vec::new();
        plan.dialect.publish(&plan.channel, PROBE, true, &mut text);
        writer.write_all(&text).await?;
        sent += 1;
        progress.wait_until(|progress| progress.answered.load(Ordering::Acquire) >= sent).await?;
        if !all_probed(progress) {
            // On timeout, the loop sends another probe.
            let _elapsed = timeout(PROBE_INTERVAL, progress.wait_until(all_probed)).await;
        }
        if start.elapsed() > STALL_TIMEOUT {
            let reached = progress.probed.iter().filter(|seen| seen.load(Ordering::Acquire));
            let (reached, all) = (reached.count(), plan.listeners);
            return Err(Failure::new(format!("{reached} of {all} listeners get anything")));
        }
    }
    progress.answered.store(0, Ordering::Release);
    Ok(())
}

/// Publishes for the time given, and waits until everything has arrived.
async fn publish(
    plan: &Plan,
    writer: &mut (impl AsyncWriteExt + Unpin),
    progress: &Progress,
) -> Outcome<Measurement> {
    let Pace { window, step, awaits_reply, .. } = plan.pace;
    let start = Instant::now();
    let (mut sent, mut text) = (0, Vec::new());
    while start.elapsed() < plan.time {
        let required = (sent + step).saturating_sub(window);
        if progress.min_received() < required {
            progress.wait_until(|progress| progress.min_received() >= required).await?;
        }
        text.clear();
        for number in sent..sent + step {
            plan.dialect.publish(&plan.channel, number, awaits_reply, &mut text);
        }
        writer.write_all(&text).await?;
        sent += step;
        if awaits_reply {
            progress
                .wait_until(|progress| progress.answered.load(Ordering::Acquire) >= sent)
                .await?;
        } else {
            // The listeners share this thread, and would otherwise run only on a full window.
            tokio::task::yield_now().await;
        }
    }
    progress.wait_until(|progress| progress.min_received() >= sent).await?;
    Ok(Measurement { published: sent, listeners: plan.listeners, elapsed: start.elapsed() })
}
