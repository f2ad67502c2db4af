//! The workload `colyseus`: some nodes run inside Colyseus servers, which stock clients play on.
//!
//! Both programs are in `cluster-tests/jepsen/colyseus`. `run` installs their packages, and names
//! the installed copy in an environment variable.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use quorate::time::Clock;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use super::journal::Journal;
use super::workload::Workload;
use crate::check::history::{self, Line};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::process::Cluster;

const FOLDER_VARIABLE: &str = "QUORATE_TEST_GAME";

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
        Ok(Players { child, reader })
    }
}

/// The process of the players, whose output goes into the history.
pub(super) struct Players {
    child: Child,
    reader: JoinHandle<Outcome>,
}

impl Players {
    /// Lets the players finish their requests, and waits until they have ended.
    pub(super) async fn stop(mut self) -> Outcome {
        // Waiting closes their standard input.
        let status = self.child.wait().await?;
        self.reader.await??;
        ensure(status.success(), || format!("they ended with {status}"))
    }
}
