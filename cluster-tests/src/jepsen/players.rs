//! The workload `colyseus`: some nodes run inside Colyseus servers, which stock clients play on.
//!
//! Both programs are in `cluster-tests/jepsen/colyseus`. `run` installs their packages, and names
//! the installed copy in an environment variable.
//!
//! The servers also read the registers that the other clients write. So the checker sees the reads
//! of Node.js, which do not pass through a Redis port.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use quorate::time::Clock;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::{JoinHandle, JoinSet};

use super::journal::{Journal, operation};
use super::workload::Workload;
use crate::check::history::{self, Answer, Call, Line, Outcome as Known};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::process::{Cluster, http_get};

const FOLDER_VARIABLE: &str = "QUORATE_TEST_GAME";
/// How often each server reads a register. That is often enough to keep a leader's lease.
const READ_INTERVAL: Duration = Duration::from_millis(30);

/// The installed game, and the slots of its servers.
#[derive(Debug)]
pub(super) struct Game {
    folder: PathBuf,
    slots: Vec<usize>,
}

impl Game {
    /// Makes the first nodes of a cluster game servers. The last stays as it is.
    ///
    /// # Errors
    /// When the game is not installed.
    pub(super) fn install(cluster: &mut Cluster, nodes: usize) -> Outcome<Self> {
        let folder = std::env::var_os(FOLDER_VARIABLE).map(PathBuf::from);
        let folder = folder.ok_or_else(|| {
            Failure::new("needs Node.js and npm, and a start by cluster-tests/run")
        })?;
        let slots = Vec::from_iter((1..nodes).take(3));
        let server = folder.join("server.mjs").display().to_string();
        for slot in &slots {
            cluster.options_mut(*slot).program = Some(("node".into(), vec![server.clone()]));
        }
        Ok(Self { folder, slots })
    }

    /// Starts the players, once the servers run.
    pub(super) fn start_players(
        &self,
        cluster: &Cluster,
        journal: &Arc<Journal>,
    ) -> Outcome<Players> {
        let elapsed = Duration::from_nanos(journal.now());
        let start = Duration::from_millis(Clock::system().now().as_millis()) - elapsed;
        let server = |slot: &usize| Some(format!("{slot}={}", cluster.address(*slot)?));
        let mut command = Command::new(Path::new("node"));
        command.arg(self.folder.join("players.mjs")).arg(start.as_millis().to_string());
        command.args(self.slots.iter().filter_map(server));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let output = child.stdout.take().ok_or_else(|| Failure::new("no output"))?;
        let mut registers = JoinSet::new();
        for &slot in &self.slots {
            let address = cluster.address(slot).ok_or_else(|| Failure::new("no address"))?;
            registers.spawn(read_registers(Arc::clone(journal), slot, address));
        }
        let journal = Arc::clone(journal);
        let reader = tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Some(text) = lines.next_line().await? {
                let Some(Line::Operation(operation)) = history::parse(&text)?.pop() else {
                    return Err(Failure::new(format!("no operation: {text}")));
                };
                journal.record_op(Workload::Colyseus, operation);
            }
            Ok(())
        });
        Ok(Players { child, reader, registers })
    }
}

/// Lets a server read the newest register again and again. No read waits for an earlier one, so a
/// paused server finds some that began after another node had taken over.
async fn read_registers(journal: Arc<Journal>, slot: usize, address: SocketAddr) {
    let mut reads = JoinSet::new();
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        while reads.try_join_next().is_some() {}
        let is_register = |key: &String| Workload::from_key(key) == Some(Workload::Register);
        let keys = journal.live_keys().into_iter().filter(is_register);
        let Some(key) = keys.max_by_key(|key| (key.len(), key.clone())) else { continue };
        let journal = Arc::clone(&journal);
        reads.spawn(async move {
            let invoked = journal.now();
            // A failed read says nothing about the register.
            if let Ok((200, body)) = http_get(address, &format!("/keys/{key}")).await {
                let times = (invoked, journal.now());
                let Ok(value) = serde_json::from_str(&body) else {
                    return journal.record_error(format!("a server has read {body} from {key}"));
                };
                let (client, outcome) = (journal.next_client(), Known::Ok(Answer::Value(value)));
                let read = operation(client, slot, &key, Call::Read, times, outcome);
                journal.record_op(Workload::Register, read);
            }
        });
    }
}

/// The process of the players, whose output goes into the history.
pub(super) struct Players {
    child: Child,
    reader: JoinHandle<Outcome>,
    registers: JoinSet<()>,
}

impl Players {
    /// Lets the players finish their requests, and waits until they have ended.
    pub(super) async fn stop(mut self) -> Outcome {
        self.registers.shutdown().await;
        // Waiting closes their standard input.
        let status = self.child.wait().await?;
        self.reader.await??;
        ensure(status.success(), || format!("they ended with {status}"))
    }
}
