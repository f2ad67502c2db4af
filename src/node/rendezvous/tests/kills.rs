//! Tests that no write is lost when one of a machine's two processes takes over from the other, and
//! both are then killed in either order.
//!
//! Each process is a node in its own runtime, so it can be suspended and killed.

use std::sync::mpsc::{SyncSender, sync_channel};

use quorate_disk::locks::Evidence;
use tokio::runtime::{Builder, Runtime};

use super::*;
use crate::node::rendezvous::journal_files::JournalName;

pub(super) struct Process {
    pub(super) runtime: Runtime,
    pub(super) node: Node,
    /// The process stays suspended until this is dropped.
    resume_tx: Option<SyncSender<()>>,
}

impl Process {
    fn start(folder: &Path) -> Self {
        Self::new(join(folder))
    }

    pub(super) fn new(node: impl Future<Output = Node>) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let node = runtime.block_on(node);
        Self { runtime, node, resume_tx: None }
    }

    /// Starts two voters that both keep a journal.
    fn pair(folder: &Path) -> (Self, Self) {
        let a = Self::start(folder);
        let b = Self::start(folder);
        let has_two_voters = |process: &Self| process.node.status().voters.len() == 2;
        let has_journals = || cluster_dir(folder).usable_journals(KEEP_FOR_EVER).len() == 2;
        a.runtime.block_on(until(|| has_two_voters(&a) && has_two_voters(&b) && has_journals()));
        b.set("together");
        (a, b)
    }

    pub(super) fn suspend(&mut self) {
        let ((resume_tx, resume_rx), (paused_tx, paused_rx)) = (sync_channel(0), sync_channel(0));
        // Block the runtime's only worker thread.
        self.runtime.spawn(async move {
            paused_tx.send(()).unwrap();
            resume_rx.recv().unwrap_err();
        });
        paused_rx.recv_timeout(TEST_TIMEOUT).unwrap();
        self.resume_tx = Some(resume_tx);
    }

    pub(super) fn resume(&mut self) {
        self.resume_tx = None;
    }

    /// Writes until a write is acknowledged.
    pub(super) fn set(&self, key: &str) {
        let write = command(&format!("SET {key} 1"));
        let retry = async { while self.node.command(write.clone()).await.is_err() {} };
        self.runtime.block_on(async { timeout(TEST_TIMEOUT, retry).await }).unwrap();
    }

    #[track_caller]
    pub(super) fn assert_keys(&self, keys: &[&str]) {
        for key in keys {
            assert!(self.runtime.block_on(has_key(&self.node, key)), "{key} is lost");
        }
    }

    pub(super) fn kill(self) {
        let Self { runtime, node, resume_tx } = self;
        let host = node.consensus().host();
        runtime.shutdown_background();
        drop(resume_tx);
        host.release(false);
        assert_ne!(host.evidence(node.id()), Evidence::Alive);
    }

    fn leave(mut self) {
        self.resume();
        self.runtime.block_on(self.node.leave());
    }
}

/// Suspends B, lets A take over and write more than B ever will, kills A, and returns B.
fn stale_survivor(folder: &Path) -> Process {
    let (a, mut b) = Process::pair(folder);
    b.suspend();
    (0..50).for_each(|_| a.set("alone"));
    a.kill();
    b
}

fn peer_journal(folder: &Path, process: &Process) -> JournalName {
    let journals = cluster_dir(folder).usable_journals(KEEP_FOR_EVER);
    journals.into_iter().find(|name| name.node != process.node.id()).unwrap()
}

#[test]
fn the_survivor_of_a_takeover_continues_with_the_journal_of_the_dead() {
    let (_temp, folder) = folder();
    let mut b = stale_survivor(&folder);
    b.resume();
    b.set("after");
    b.assert_keys(&["together", "alone"]);
    b.kill();
    let c = Process::start(&folder);
    c.assert_keys(&["together", "alone", "after"]);
    c.leave();
}

#[test]
fn writes_after_a_takeover_survive_the_exit_of_the_stale_process() {
    for end in [Process::kill, Process::leave] {
        let (_temp, folder) = folder();
        end(stale_survivor(&folder));
        let c = Process::start(&folder);
        c.assert_keys(&["together", "alone"]);
        c.leave();
    }
}

#[test]
fn a_later_epoch_beats_a_longer_journal() {
    let ((_temp, folder), (_other, hidden)) = (folder(), folder());
    let mut b = stale_survivor(&folder);
    // B does not find the journal of A, and so abandons that history.
    let a = peer_journal(&folder, &b).node.to_string();
    let mut files_of_a = cluster_dir(&folder).names().unwrap();
    files_of_a.retain(|name| name.starts_with(&a) && name.split('.').count() > 2);
    let move_files = |from: &Path, to: &Path| {
        for name in &files_of_a {
            std::fs::rename(cluster_dir(from).path().join(name), cluster_dir(to).path().join(name))
                .unwrap();
        }
    };
    move_files(&folder, &hidden);
    b.resume();
    b.set("after");
    b.kill();
    move_files(&hidden, &folder);
    let c = Process::start(&folder);
    c.assert_keys(&["together", "after"]);
    c.leave();
}

#[test]
fn a_survivor_halts_at_a_journal_that_it_cannot_read() {
    let (_temp, folder) = folder();
    let mut b = stale_survivor(&folder);
    let journal = peer_journal(&folder, &b);
    let base = cluster_dir(&folder).path().join(journal.base());
    let intact = std::fs::read(&base).unwrap();
    std::fs::write(&base, "damaged").unwrap();
    b.resume();
    let halted = || b.node.consensus().status().halted.unwrap_or_default();
    b.runtime.block_on(until(|| halted().contains(&journal.base())));
    std::fs::write(&base, intact).unwrap();
    b.set("after");
    b.assert_keys(&["alone"]);
    b.leave();
}
