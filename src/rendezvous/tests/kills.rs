//! Both processes of a machine end around a takeover, in each order.
//!
//! Each process is a node in its own runtime, so it can be stopped and killed.

use std::sync::mpsc::{SyncSender, sync_channel};

use tokio::runtime::{Builder, Runtime};

use super::*;
use crate::host::Evidence;
use crate::rendezvous::journal_files::JournalName;

pub(super) struct Process {
    pub(super) runtime: Runtime,
    pub(super) node: Node,
    /// The process stands still until this is dropped.
    stop: Option<SyncSender<()>>,
}

impl Process {
    fn start(folder: &Path) -> Self {
        Self::of(join(folder))
    }

    pub(super) fn of(node: impl Future<Output = Node>) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let node = runtime.block_on(node);
        Self { runtime, node, stop: None }
    }

    /// Two voters that both keep a journal.
    fn pair(folder: &Path) -> (Self, Self) {
        let (a, b) = (Self::start(folder), Self::start(folder));
        let votes = |process: &Self| process.node.status().voters.len() == 2;
        let has_journals = || place(folder).young_journals(KEEP_STATE).len() == 2;
        a.runtime.block_on(until(|| votes(&a) && votes(&b) && has_journals()));
        b.set("together");
        (a, b)
    }

    pub(super) fn stop(&mut self) {
        let ((stop, stopped), (tell, told)) = (sync_channel(0), sync_channel(0));
        self.runtime.spawn(async move {
            tell.send(()).unwrap();
            stopped.recv().unwrap_err();
        });
        told.recv_timeout(DEADLINE).unwrap();
        self.stop = Some(stop);
    }

    pub(super) fn wake(&mut self) {
        self.stop = None;
    }

    /// Writes until a write is acknowledged.
    pub(super) fn set(&self, key: &str) {
        let write = command(&format!("SET {key} 1"));
        let written = async { while self.node.command(write.clone()).await.is_err() {} };
        self.runtime.block_on(async { timeout(DEADLINE, written).await }).unwrap();
    }

    #[track_caller]
    pub(super) fn has(&self, keys: &[&str]) {
        for key in keys {
            assert!(self.runtime.block_on(has(&self.node, key)), "{key} is lost");
        }
    }

    pub(super) fn kill(self) {
        let Self { runtime, node, stop } = self;
        let host = node.consensus().host();
        runtime.shutdown_background();
        drop(stop);
        host.release(false);
        assert_ne!(host.evidence(node.id()), Evidence::Alive);
    }

    fn leave(mut self) {
        self.wake();
        self.runtime.block_on(self.node.leave());
    }
}

/// Gives B, which stands still, after A has gone on without it, has written more than B ever will, and was killed.
fn left_behind(folder: &Path) -> Process {
    let (a, mut b) = Process::pair(folder);
    b.stop();
    (0..50).for_each(|_| a.set("alone"));
    a.kill();
    b
}

fn journal_of_the_other(folder: &Path, own: &Process) -> JournalName {
    let journals = place(folder).young_journals(KEEP_STATE);
    journals.into_iter().find(|name| name.node != own.node.id()).unwrap()
}

#[test]
fn the_survivor_of_a_takeover_continues_with_the_journal_of_the_dead() {
    let (_outer, folder) = folder();
    let mut b = left_behind(&folder);
    b.wake();
    b.set("after");
    b.has(&["together", "alone"]);
    b.kill();
    let c = Process::start(&folder);
    c.has(&["together", "alone", "after"]);
    c.leave();
}

#[test]
fn the_writes_of_a_takeover_outlive_a_process_that_is_killed_or_leaves_before_it_has_them() {
    for end in [Process::kill, Process::leave] {
        let (_outer, folder) = folder();
        end(left_behind(&folder));
        let c = Process::start(&folder);
        c.has(&["together", "alone"]);
        c.leave();
    }
}

#[test]
fn a_later_epoch_beats_a_longer_journal() {
    let ((_outer, folder), (_other, aside)) = (folder(), folder());
    let mut b = left_behind(&folder);
    // B does not find the journal of A, and so abandons that history.
    let a = journal_of_the_other(&folder, &b).node.to_string();
    let mut of_a = place(&folder).names().unwrap();
    of_a.retain(|name| name.starts_with(&a) && name.split('.').count() > 2);
    let carry = |from: &Path, to: &Path| {
        for name in &of_a {
            std::fs::rename(place(from).path().join(name), place(to).path().join(name)).unwrap();
        }
    };
    carry(&folder, &aside);
    b.wake();
    b.set("after");
    b.kill();
    carry(&aside, &folder);
    let c = Process::start(&folder);
    c.has(&["together", "after"]);
    c.leave();
}

#[test]
fn a_survivor_halts_at_a_journal_that_it_cannot_read() {
    let (_outer, folder) = folder();
    let mut b = left_behind(&folder);
    let of_a = journal_of_the_other(&folder, &b);
    let base = place(&folder).path().join(of_a.base());
    let whole = std::fs::read(&base).unwrap();
    std::fs::write(&base, "damaged").unwrap();
    b.wake();
    let halted = || b.node.consensus().status().halted.unwrap_or_default();
    b.runtime.block_on(until(|| halted().contains(&of_a.base())));
    std::fs::write(&base, whole).unwrap();
    b.set("after");
    b.has(&["alone"]);
    b.leave();
}
