//! What a process on a hosting platform needs: a start that disturbs nobody, a leave at its exit, hand-overs through the store,
//! and the crate's knowledge of platforms.
//!
//! Invariant: `leave_now` and `flush_now` are the only calls of the addon that block a JavaScript thread.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use napi::Result;
use napi_derive::napi;
use quorate::Node;
use quorate::node::{DeploySetup, ServerState, Stance, grace_period};
use quorate_base::variables::Variables;
use tokio::sync::watch;

use crate::call_queue::Stage;
use crate::classes::{NativeNode, or_throw};
use crate::port::{Kind, Port};
use crate::runtime::runtime;
use crate::value::{Failure, Value};

/// How long an exit waits for the leave. After that it is like a kill.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells JavaScript when a hand-over begins, and when the node serves again.
async fn forward_stances(node: &Node, port: &Port) {
    let mut stances = node.accept_hand_overs();
    let mut was_serving = true;
    loop {
        let is_serving = *stances.borrow_and_update() == Stance::Serving;
        if std::mem::replace(&mut was_serving, is_serving) != is_serving {
            let name = if is_serving { "serving" } else { "handingOver" };
            port.send(Kind::Event, 0, Value::Array(vec![Value::text(name)]));
        }
        if stances.changed().await.is_err() {
            return;
        }
    }
}

/// Passes each report about the game's server on, beginning with the last one so far.
async fn forward_reports(
    mut stage: watch::Receiver<Stage>,
    mut reports: watch::Receiver<Option<ServerState>>,
) {
    let Some(node) = await_start(&mut stage).await else { return };
    reports.mark_changed();
    let forward = async {
        while reports.changed().await.is_ok() {
            let state = *reports.borrow_and_update();
            state.inspect(|state| node.report_server(*state));
        }
    };
    tokio::select! {
        () = node.ends() => {}
        () = forward => {}
    }
}

async fn await_start(stage: &mut watch::Receiver<Stage>) -> Option<Node> {
    let reached = stage.wait_for(|stage| !matches!(stage, Stage::Starting)).await.ok()?;
    let (Stage::Joining(node) | Stage::Ready(node)) = &*reached else { return None };
    Some(node.clone())
}

/// Returns the milliseconds between the signal and the kill of a process with these `variables`.
///
/// # Errors
/// Fails if `QUORATE_GRACE_SECONDS` is invalid.
#[napi]
pub fn grace_period_ms(
    variables: Vec<(String, String)>,
    may_be_raised: bool,
) -> Result<Option<f64>> {
    let period = Variables::new(variables).with(|| grace_period(may_be_raised));
    let period = period.map_err(|error| napi::Error::from_reason(error.to_string()))?;
    Ok(period.map(|time| time.as_secs_f64() * 1000.0))
}

/// Returns the warning about the next deploy for a process with these `variables`, if there is one.
///
/// # Errors
/// Fails unless `setup` is the JSON of a [`DeploySetup`].
#[napi]
pub fn deploy_warning(variables: Vec<(String, String)>, setup: String) -> Result<Option<String>> {
    let setup = serde_json::from_str::<DeploySetup>(&setup);
    let setup = setup.map_err(|error| napi::Error::from_reason(error.to_string()))?;
    Ok(Variables::new(variables).with(|| setup.warning()))
}

#[napi]
impl NativeNode {
    /// Resolves to the text with which a health check is answered.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn health(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| Value::text(node.health().text()))
    }

    pub(crate) fn started(&self) -> Option<Node> {
        let (Stage::Joining(node) | Stage::Ready(node)) = &*self.stage.borrow() else {
            return None;
        };
        Some(node.clone())
    }

    /// Leaves the cluster, and blocks until that is done or, unless `is_patient`, two seconds have
    /// passed. Returns `true` if the node has left with its state unsaved.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn leave_now(&self, has_crashed: bool, is_patient: Option<bool>) -> Result<bool> {
        let Some(node) = self.started() else { return Ok(false) };
        let left = Arc::clone(&self.left);
        let (done, wait) = mpsc::sync_channel(1);
        or_throw(runtime())?.spawn(async move {
            if has_crashed {
                node.note_crash();
            }
            left.get_or_init(|| node.leave()).await;
            let _too_late = done.send(node.unsaved().is_some());
        });
        if is_patient == Some(true) {
            // This wait is no hang.
            let _is_active = self.port.liveness.hold();
            return Ok(wait.recv().unwrap_or(false));
        }
        let outcome = wait.recv_timeout(EXIT_TIMEOUT);
        if outcome == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!(
                "the process exits before its node has handed over; close the server first, and await that"
            );
        }
        Ok(outcome.unwrap_or(false))
    }

    /// Blocks until the other nodes have the messages that this one has published, or two seconds
    /// have passed.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn flush_now(&self) -> Result<()> {
        let Some(node) = self.started() else { return Ok(()) };
        let (done, wait) = mpsc::sync_channel::<()>(0);
        or_throw(runtime())?.spawn(async move {
            // Each node answers this query only after it has read the messages before it.
            node.pubsub().channels(quorate::pubsub::Kind::Channel, Some("-".into())).await;
            drop(done);
        });
        let _ended = wait.recv_timeout(EXIT_TIMEOUT);
        Ok(())
    }

    /// Resolves to `true` if the state needs a container that DNS lists, and that is still starting.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn awaits_successor(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| Value::Boolean(node.awaits_successor().await))
    }

    /// Makes the node send the events `handingOver` and `serving`, and wait for `hand_over_ready`.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn accept_hand_overs(&self) -> Result<()> {
        let port = Arc::clone(&self.port);
        let mut stage = self.stage.clone();
        or_throw(runtime())?.spawn(async move {
            let Some(node) = await_start(&mut stage).await else { return };
            tokio::select! {
                () = node.ends() => {}
                () = forward_stances(&node, &port) => {}
            }
        });
        Ok(())
    }

    /// Reports that the rooms are saved and the sockets closed.
    #[napi]
    pub fn hand_over_ready(&self) {
        self.started().inspect(|node| node.hand_over_ready());
    }

    /// Reports the state of the game's server: `starting`, `waiting`, `listening` or `playing`.
    ///
    /// # Errors
    /// Fails for any other state, or if the runtime cannot be started.
    #[napi]
    pub fn report_server(&self, state: String) -> Result<()> {
        let state = match state.as_str() {
            "starting" => ServerState::Starting,
            "waiting" => ServerState::Waiting,
            "listening" => ServerState::Listening,
            "playing" => ServerState::Playing,
            _ => return Err(napi::Error::from_reason(format!("no server is '{state}'"))),
        };
        if self.server.send_replace(Some(state)).is_none() {
            or_throw(runtime())?
                .spawn(forward_reports(self.stage.clone(), self.server.subscribe()));
        }
        Ok(())
    }

    /// Lets a node that is held back become ready.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn need_cluster(&self) -> Result<()> {
        let mut stage = self.stage.clone();
        or_throw(runtime())?.spawn(async move {
            await_start(&mut stage).await.inspect(Node::need_cluster);
        });
        Ok(())
    }

    /// Reports that the game could serve at once. Resolves when its port may open.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn finish_start(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| {
            node.finish_start().await;
            Value::Null
        })
    }

    /// Resolves to what `write_cache` has last put into the store, or to `null`.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn read_cache(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| match node.read_cache().await {
            Ok(contents) => contents.map_or(Value::Null, Value::Bytes),
            Err(error) => Value::Error(Failure::new("ERR", error.to_string())),
        })
    }

    /// Keeps `contents` in the store for the game's next start.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn write_cache(&self, call: u32, contents: &[u8]) -> Result<()> {
        let contents = contents.to_vec();
        self.with_node(call, async move |node| match node.write_cache(&contents).await {
            Ok(()) => Value::Null,
            Err(error) => Value::Error(Failure::new("ERR", error.to_string())),
        })
    }

    /// Reports that a new player has arrived.
    #[napi]
    pub fn note_visitor(&self) {
        self.started().inspect(|node| node.note_visitor());
    }
}
