//! Kills, pauses and stops the nodes of a cluster, and records each such event.

use std::time::Duration;

use tokio::time::Instant;

use super::{Cluster, not_running};
use crate::check::history::ProcessEvent;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::process::{Node, Signal};

/// How long a process may take to exit.
const EXIT_DEADLINE: Duration = Duration::from_secs(30);

impl Cluster {
    /// Kills the process in `slot`, simulating a crash.
    ///
    /// # Errors
    /// When no node runs in `slot`.
    pub async fn kill(&mut self, slot: usize) -> Outcome {
        self.kill_all(&[slot]).await
    }

    /// Kills the processes in `slots` in quick succession, and waits until they have exited.
    ///
    /// # Errors
    /// When a slot has no running node.
    pub async fn kill_all(&mut self, slots: &[usize]) -> Outcome {
        let mut dying = Vec::new();
        for slot in slots {
            let mut node = self.remove(*slot)?;
            node.process.signal(Signal::Kill)?;
            self.events.record(*slot, ProcessEvent::Killed);
            dying.push(node);
        }
        for node in &mut dying {
            node.process.wait(EXIT_DEADLINE).await?;
        }
        Ok(())
    }

    /// Kills all nodes, starts them again, and waits until each has accepted a write.
    ///
    /// # Errors
    /// When a node does not serve in time.
    pub async fn restart(&mut self) -> Outcome {
        let slots = self.slots();
        self.kill_all(&slots).await?;
        self.start_nodes(&slots).await?;
        for node in self.nodes() {
            node.wait_until_serving().await?;
        }
        Ok(())
    }

    /// If the node in `slot` has exited on its own, removes it and returns its error message.
    ///
    /// # Errors
    /// When the slot is empty, or the node exited without code 1 and an error message.
    pub fn stopped(&mut self, slot: usize) -> Outcome<Option<String>> {
        let reason = self.node_mut(slot)?.process.exit_reason();
        if !matches!(reason, Ok(None)) {
            self.events.record(slot, ProcessEvent::Ended);
            self.remove(slot)?;
        }
        reason
    }

    /// Sends a signal to the node in `slot`, which stays in the list of endpoints.
    ///
    /// # Errors
    /// When no node runs in `slot`.
    pub fn signal(&mut self, slot: usize, signal: Signal) -> Outcome {
        let node = self.nodes.get_mut(&slot).ok_or_else(|| not_running(slot))?;
        // Record first, so that the event precedes every effect of the signal.
        self.events.record(
            slot,
            match signal {
                Signal::Term => ProcessEvent::Left,
                Signal::Kill => ProcessEvent::Killed,
                Signal::Stop => ProcessEvent::Paused,
                Signal::Cont => ProcessEvent::Continued,
            },
        );
        node.process.signal(signal)
    }

    /// Stops the nodes in `slots` gracefully and concurrently. Returns how long the last one took.
    ///
    /// # Errors
    /// When a node does not exit in time, or exits with a non-zero code.
    pub async fn leave(&mut self, slots: &[usize]) -> Outcome<Duration> {
        let start = Instant::now();
        let mut leaving = Vec::new();
        for slot in slots {
            let mut node = self.remove(*slot)?;
            // The session ends now, but binds until the exit still belong to this process.
            self.events.record(*slot, ProcessEvent::SessionEnded);
            node.process.signal(Signal::Term)?;
            leaving.push((*slot, node));
        }
        for (slot, node) in &mut leaving {
            let status = node.process.wait(self.settings.patience.unwrap_or(EXIT_DEADLINE)).await?;
            self.events.record(*slot, ProcessEvent::Left);
            let text = || format!("a leave ended with {status}; {}", node.process.log_tail());
            ensure(status.success(), text)?;
        }
        Ok(start.elapsed())
    }

    /// Checks that no process has exited unexpectedly.
    ///
    /// # Errors
    /// When a process has exited. The failure includes its log tail.
    pub fn ensure_running(&mut self) -> Outcome {
        for node in self.nodes.values_mut() {
            if let Some(status) = node.process.try_wait()? {
                let tail = node.process.log_tail();
                return Err(Failure::new(format!("a node ended by itself with {status}; {tail}")));
            }
        }
        Ok(())
    }

    fn remove(&mut self, slot: usize) -> Outcome<Node> {
        self.endpoints.send_modify(|endpoints| endpoints.retain(|endpoint| endpoint.slot != slot));
        self.nodes.remove(&slot).ok_or_else(|| not_running(slot))
    }
}
