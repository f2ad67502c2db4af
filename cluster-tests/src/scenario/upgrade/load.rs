//! Clients that use shared registers and counters during an upgrade, and record a history.
//!
//! No reply may be an error. If a leaving node closes the connection before reading a command, the
//! command is recorded as having no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::check::history::{self, Answer, Call, Recorder};
use crate::check::{self, Rules};
use crate::harness::client::Client;
use crate::harness::endpoint::{Effect, Endpoint, attempt, pick_other};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;
use crate::harness::reply::Reply;
use crate::harness::rng::Rng;

const CLIENTS: u32 = 6;
/// Number of registers, and also of counters.
const KEYS: usize = 4;
/// Keeps the history small enough to check.
const COMMAND_INTERVAL: Duration = Duration::from_millis(5);
const REPLIES_PER_STEP: u64 = 300;

#[derive(Debug)]
struct Shared {
    recorder: Recorder,
    start: Instant,
    next_value: AtomicU64,
    answered: AtomicU64,
    is_paused: AtomicBool,
}

/// The clients of one run.
#[derive(Debug)]
pub(super) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<Outcome>,
}

impl Load {
    pub(super) fn new() -> Self {
        let (next_value, answered, is_paused) = Default::default();
        let (recorder, start) = (Recorder::new(), Instant::now());
        let shared = Arc::new(Shared { recorder, start, next_value, answered, is_paused });
        Self { shared, clients: JoinSet::new() }
    }

    pub(super) fn resume(&mut self, nodes: &watch::Receiver<Vec<Endpoint>>, rng: &mut Rng) {
        self.shared.is_paused.store(false, Ordering::Relaxed);
        for id in 1..=CLIENTS {
            self.clients.spawn(run_client(Arc::clone(&self.shared), id, nodes.clone(), rng.fork()));
        }
    }

    /// Waits for [`REPLIES_PER_STEP`] more replies. Fails if a client fails.
    pub(super) async fn await_progress(&mut self) -> Outcome {
        let answered = || self.shared.answered.load(Ordering::Relaxed);
        let goal = answered() + REPLIES_PER_STEP;
        let reached = wait_for("replies", Duration::from_secs(60), || async {
            (answered() >= goal).then_some(()).ok_or_else(|| Failure::new("too few"))
        });
        tokio::select! {
            biased;
            Some(ended) = self.clients.join_next() => ended.map_err(join_failure)?,
            reached = reached => reached,
        }
    }

    /// Stops the clients once their requests in flight have completed.
    pub(super) async fn pause(&mut self) -> Outcome {
        self.shared.is_paused.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.map_err(join_failure)??;
        }
        Ok(())
    }

    /// Reads all keys at each of these nodes, so that the history shows a lost write.
    pub(super) async fn read_all(&self, nodes: &[Endpoint]) -> Outcome {
        for node in nodes {
            let mut client = node.open().await?;
            for (key, call) in (0..KEYS).flat_map(|key| [(key, Call::Read), (key, Call::Count)]) {
                if !self.shared.perform(&mut client, (0, node), key, call).await? {
                    return Err(Failure::new(format!("n{} closed the connection", node.slot)));
                }
            }
        }
        Ok(())
    }

    /// Checks the history and returns the number of completed commands.
    pub(super) fn check_history(&self) -> Outcome<u64> {
        let verdict = check::check(&self.shared.recorder.lines(), &Rules::default());
        if !verdict.passed() {
            return Err(Failure::new(verdict.to_string()));
        }
        Ok(self.shared.answered.load(Ordering::Relaxed))
    }
}

fn join_failure(error: tokio::task::JoinError) -> Failure {
    Failure::new(format!("a client broke: {error}"))
}

async fn run_client(
    shared: Arc<Shared>,
    id: u32,
    nodes: watch::Receiver<Vec<Endpoint>>,
    mut rng: Rng,
) -> Outcome {
    let is_paused = || shared.is_paused.load(Ordering::Relaxed);
    while !is_paused() {
        sleep(COMMAND_INTERVAL).await;
        let node = pick_other(&nodes.borrow(), None, &mut rng);
        let Some(node) = node else { continue };
        let Ok(mut client) = node.open().await else { continue };
        // Switch nodes regularly so that new nodes get clients too.
        for _ in 0..50 {
            let call = match rng.below(4) {
                0 => Call::Read,
                1 => Call::Count,
                2 => Call::Increment(1),
                _ => Call::Write(shared.next_value.fetch_add(1, Ordering::Relaxed)),
            };
            let key = rng.below(KEYS);
            if is_paused() || !shared.perform(&mut client, (id, &node), key, call).await? {
                break;
            }
            sleep(COMMAND_INTERVAL).await;
        }
    }
    Ok(())
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Sends and records one command. Returns `true` if the connection is still open.
    async fn perform(
        &self,
        client: &mut Client,
        (id, node): (u32, &Endpoint),
        key: usize,
        call: Call,
    ) -> Outcome<bool> {
        let is_register = matches!(call, Call::Read | Call::Write(_));
        let key = format!("{}{key}", if is_register { "register" } else { "counter" });
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the other calls of this load are reads"
        )]
        let line = match call {
            Call::Write(value) => format!("SET {key} {value}"),
            Call::Increment(amount) => format!("INCRBY {key} {amount}"),
            _ => format!("GET {key}"),
        };
        let slot = u8::try_from(node.slot).unwrap_or(u8::MAX);
        let pending = self.recorder.invoke(id, slot, key, call, self.now());
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let reply = match attempt(client, &words).await {
            Effect::Done(reply) => reply,
            Effect::Closed => {
                pending.complete(history::Outcome::Failed("not read".to_owned()), None, self.now());
                return Ok(false);
            }
            Effect::Refused(text) | Effect::Unknown(text) => {
                return Err(Failure::new(format!("{line} at n{slot}: {text}")));
            }
        };
        let stored = reply.bytes().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        let answer = match (words[0], reply) {
            (b"SET", _) => Answer::None,
            (_, Reply::Integer(number)) => Answer::Number(number),
            _ if is_register => Answer::Value(stored),
            _ => Answer::Number(stored.unwrap_or(0).cast_signed()),
        };
        pending.complete(history::Outcome::Ok(answer), None, self.now());
        self.answered.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }
}
