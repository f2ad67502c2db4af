//! A simulated machine with one process. Each process has its own runtime, so it can be killed,
//! paused or given a different clock.
//!
//! A killed process has no further effects: it loses its socket and disk before its tasks drop.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;
use std::{fs, io};

use quorate::node::{Parts, Status};
use quorate::time::{Clock, Timestamp};
use quorate::{Config, Node};
use quorate_cluster::CopyMode;
use quorate_disk::locks::{MemoryHost, Place};
use quorate_disk::log::{Disk, SimDisk, Survival};
use quorate_net::transport::{MemoryNetwork, Socket};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::invariants::Witnesses;
use super::local_rendezvous::{self, JoinResult};
use super::processor::Processor;
use super::threads;
use super::view::HostView;
use crate::harness::failure::Failure;

/// Virtual time per simulation step.
pub const STEP: Duration = Duration::from_millis(1);

/// Wall clock time at the start of a run, in milliseconds since the Unix epoch.
pub const EPOCH: u64 = 1_700_000_000_000;

/// A process that runs on a simulated machine.
#[derive(Debug)]
struct Process {
    runtime: Runtime,
    node: Node,
    is_paused: bool,
    /// Whether the process's clocks are paused too.
    is_frozen: bool,
    /// Time that passed while the process was paused, applied when it resumes.
    missed: Duration,
    /// The reason, once the node has stopped on its own.
    stopped: watch::Receiver<Option<String>>,
    /// Set once a graceful leave has completed.
    has_left: watch::Sender<bool>,
    /// Set when a leave begins, so that clients stop sending requests.
    leaving: Arc<AtomicBool>,
    /// Present if the process starts through a rendezvous folder.
    join_result: Option<JoinResult>,
}

/// One simulated machine.
#[derive(Debug)]
pub struct Host {
    /// The host's index, from 0.
    pub number: usize,
    /// The address that the node listens on.
    pub address: SocketAddr,
    /// Number of processes started so far.
    pub starts: u64,
    /// Speed of the monotonic clock, in thousandths of the true speed.
    pub rate: u32,
    /// Fraction of a step carried over to the next one, in thousandths.
    step_remainder: u32,
    pub(super) processor: Processor,
    pub(super) copy: CopyMode,
    pub(super) disk: Option<SimDisk>,
    /// The rendezvous folder, if any.
    pub(super) folder: Option<Arc<TempDir>>,
    /// How far the wall clock is off, in milliseconds.
    skew: Arc<AtomicI64>,
    process: Option<Process>,
    /// Set if a process spawned a thread, which breaks determinism.
    has_threads: Arc<AtomicBool>,
}

impl Host {
    /// Creates a host without a process, with a disk if `is_durable`.
    #[must_use]
    pub fn new(number: usize, address: SocketAddr, is_durable: bool) -> Self {
        let disk = is_durable.then(SimDisk::new);
        Self {
            number,
            address,
            starts: 0,
            rate: 1000,
            step_remainder: 0,
            processor: Processor::default(),
            copy: CopyMode::Always,
            disk,
            folder: None,
            skew: Arc::default(),
            process: None,
            has_threads: Arc::default(),
        }
    }

    /// Starts a process with a node inside.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn start(
        &mut self,
        network: &MemoryNetwork,
        locks: &MemoryHost,
        config: Config,
        now: Duration,
        rng_seed: [u8; 32],
        witnesses: &Witnesses,
    ) -> Result<(), Failure> {
        let folder = self.folder.as_ref().map(|folder| folder.path().join("meet"));
        let copy = self.copy;
        self.start_with(network, locks, now, rng_seed, witnesses, async |parts| {
            local_rendezvous::start(folder, config, parts, copy).await
        })
    }

    /// Starts a process whose node is built by `assemble`.
    pub(super) fn start_with(
        &mut self,
        network: &MemoryNetwork,
        locks: &MemoryHost,
        now: Duration,
        rng_seed: [u8; 32],
        witnesses: &Witnesses,
        assemble: impl AsyncFnOnce(Parts) -> Result<(Node, Option<JoinResult>), Failure>,
    ) -> Result<(), Failure> {
        let has_threads = Arc::clone(&self.has_threads);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        threads::take_turns(&mut builder, move || has_threads.store(true, Ordering::Relaxed));
        let runtime = builder.enable_time().start_paused(true).build()?;
        let skew = Arc::clone(&self.skew);
        let socket = Socket::Simulated(self.processor.meter(network.socket(self.address)));
        let disk = self.disk.clone().map(|disk| -> Arc<dyn Disk> { Arc::new(disk) });
        let locks = Place::Memory(locks.clone());
        let witness = Some(witnesses.open(self.number, self.starts + 1));
        let (node, join_result) = runtime.block_on(async move {
            let true_clock = Clock::simulated(Timestamp::from_millis(EPOCH).saturating_add(now));
            let clock = Clock::new(move || {
                let skew = skew.load(Ordering::Relaxed);
                Timestamp::from_millis(true_clock.now().as_millis().saturating_add_signed(skew))
            });
            assemble(Parts { socket, clock, rng_seed, locks, disk, witness }).await
        })?;
        let (stop, stopped) = watch::channel(None);
        let watched = node.clone();
        let _watching = runtime.spawn(async move {
            let reason = watched.stopped().await;
            let _sent = stop.send(Some(reason));
        });
        let (has_left, is_paused, missed) = (watch::Sender::new(false), false, Duration::ZERO);
        self.starts += 1;
        let leaving = Arc::default();
        self.process = Some(Process {
            runtime,
            node,
            is_paused,
            is_frozen: false,
            missed,
            stopped,
            has_left,
            leaving,
            join_result,
        });
        Ok(())
    }

    /// Runs the process for one [`STEP`].
    pub fn step(&mut self) {
        self.step_by(STEP);
    }

    /// Runs the process for one step of the given length.
    pub(super) fn step_by(&mut self, step: Duration) {
        let Some(process) = &mut self.process else { return };
        if process.is_paused || !self.processor.grant(step) {
            if !process.is_frozen {
                process.missed += step;
            }
            return;
        }
        let missed = std::mem::take(&mut process.missed);
        self.step_remainder += self.rate;
        let steps = self.step_remainder / 1000;
        self.step_remainder %= 1000;
        process.runtime.block_on(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            if steps > 0 {
                tokio::time::sleep(step * steps).await;
            } else {
                tokio::task::yield_now().await;
            }
        });
    }

    /// Kills the process at once. `survival` selects which unsynced writes remain on disk.
    pub fn kill(&mut self, network: &MemoryNetwork, survival: Survival) {
        let Some(process) = self.process.take() else { return };
        network.remove(self.address);
        self.disk = self.disk.as_ref().map(|disk| disk.power_cut(survival));
        drop(process.node);
        process.runtime.shutdown_background();
    }

    /// Kills the process, and keeps its destructors from changing anything in `folder`.
    pub(super) fn kill_beside(
        &mut self,
        folder: &Path,
        network: &MemoryNetwork,
        survival: Survival,
    ) -> io::Result<()> {
        let hidden = folder.with_file_name("hidden");
        // A file in place of the folder makes every path below it fail.
        fs::rename(folder, &hidden)?;
        fs::write(folder, "")?;
        self.kill(network, survival);
        fs::remove_file(folder)?;
        fs::rename(&hidden, folder)
    }

    /// Pauses or resumes the process, like SIGSTOP and SIGCONT. On resume its clocks jump ahead.
    pub fn pause(&mut self, is_paused: bool) {
        if let Some(process) = &mut self.process {
            (process.is_paused, process.is_frozen) = (is_paused, false);
        }
    }

    /// Pauses the process and its clocks, like a hypervisor. The clocks never catch up.
    pub fn freeze(&mut self) {
        if let Some(process) = &mut self.process {
            (process.is_paused, process.is_frozen) = (true, true);
        }
    }

    /// Sets how far the wall clock is off.
    pub fn set_skew(&self, millis: i64) {
        self.skew.store(millis, Ordering::Relaxed);
    }

    /// Starts a graceful leave; see [`Host::has_left`].
    pub fn leave(&self) {
        if let Some(process) = &self.process {
            process.leaving.store(true, Ordering::Relaxed);
            let (node, has_left) = (process.node.clone(), process.has_left.clone());
            let _leaving = process.runtime.spawn(async move {
                node.leave().await;
                has_left.send_replace(true);
            });
        }
    }

    /// Returns the flag that is set when the node starts to leave.
    #[must_use]
    pub fn leaving_flag(&self) -> Arc<AtomicBool> {
        self.process.as_ref().map(|process| Arc::clone(&process.leaving)).unwrap_or_default()
    }

    /// Returns `true` if a graceful leave has completed.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.process.as_ref().is_some_and(|process| *process.has_left.borrow())
    }

    /// Returns `true` if the host has a process, running or paused.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        self.process.is_some()
    }

    /// Returns `true` if the process is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_paused)
    }

    /// Returns the reason if the node stopped on its own or its rendezvous failed.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let process = self.process.as_ref()?;
        let join_error = || process.join_result.as_ref()?.borrow().clone()?.err();
        process.stopped.borrow().clone().or_else(join_error)
    }

    /// Returns `true` while the process's rendezvous is in progress.
    pub(super) fn is_joining(&self) -> bool {
        let join_result = self.process.as_ref().and_then(|process| process.join_result.as_ref());
        join_result.is_some_and(|join_result| join_result.borrow().is_none())
    }

    /// Returns the node, if its process is alive.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.node)
    }

    /// Returns `true` if a node runs here and has a copy of the state.
    pub(super) fn has_copy(&self) -> bool {
        self.node().is_some_and(Node::has_copy)
    }

    /// Returns the node's status, taken with its own process's clock.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        let process = self.process.as_ref()?;
        let _clock = process.runtime.enter();
        Some(process.node.status())
    }

    /// Returns `true` if any process on this host has spawned a thread.
    #[must_use]
    pub fn has_threads(&self) -> bool {
        self.has_threads.load(Ordering::Relaxed)
    }

    /// Returns a read-only view of the host.
    #[must_use]
    pub fn view(&self) -> HostView<'_> {
        HostView {
            number: self.number,
            address: self.address,
            starts: self.starts,
            is_durable: self.disk.is_some(),
            is_paused: self.is_paused(),
            is_ending: self.leaving_flag().load(Ordering::Relaxed) || self.failure().is_some(),
            node: self.node(),
        }
    }

    /// Returns the disk, if any.
    #[must_use]
    pub const fn disk(&self) -> Option<&SimDisk> {
        self.disk.as_ref()
    }

    /// Replaces the disk with an empty one.
    pub fn wipe(&mut self) {
        self.disk = self.disk.is_some().then(SimDisk::new);
    }

    /// Spawns a task in the process. The task starts once any rendezvous has finished.
    pub fn spawn<F>(&self, task: impl FnOnce(Node) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let Some(process) = &self.process {
            let (task, join_result) = (task(process.node.clone()), process.join_result.clone());
            let _task = process.runtime.spawn(async move {
                if let Some(mut join_result) = join_result {
                    let _is_over = join_result.wait_for(Option::is_some).await.is_ok();
                }
                task.await;
            });
        }
    }
}
