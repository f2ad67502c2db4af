//! One simulated machine with one game process on it: a runtime of its own, so that a process can be killed, stopped and
//! given another clock as a real one can.
//!
//! Owns the runtime, the disk and the clocks of one machine. Does not decide what happens to them. Invariant: a killed
//! process does nothing more: its socket and its disk are taken from it before its tasks are dropped.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use quorate::host::{MemoryHost, Place};
use quorate::node::{Parts, Status};
use quorate::storage::{Disk, SimDisk, Survival};
use quorate::time::{Clock, Timestamp};
use quorate::transport::{MemoryNetwork, Socket};
use quorate::{Config, Node};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::invariants::Witnesses;
use super::local_rendezvous::{self, JoinResult};
use super::view::HostView;
use crate::harness::failure::Failure;

/// How far the simulation goes in one step.
pub const STEP: Duration = Duration::from_millis(1);

/// What the wall clocks read when a run begins, in milliseconds since 1970.
pub const EPOCH: u64 = 1_700_000_000_000;

/// A process that runs on a simulated machine.
#[derive(Debug)]
struct Process {
    runtime: Runtime,
    node: Node,
    is_paused: bool,
    /// Whether its clocks stand still too.
    is_frozen: bool,
    /// World time that this process has not lived through because it was stopped.
    missed: Duration,
    /// Why the node has stopped by itself, once it has.
    stopped: watch::Receiver<Option<String>>,
    /// Whether the node has left on purpose.
    has_left: watch::Sender<bool>,
    /// Whether it was told to: the program around it asks for nothing more.
    leaving: Arc<AtomicBool>,
    /// How its meeting has ended, if it has one.
    join_result: Option<JoinResult>,
}

/// One simulated machine.
#[derive(Debug)]
pub struct Host {
    /// Its place in the cluster, from 0.
    pub number: usize,
    /// Where its node is reached.
    pub address: SocketAddr,
    /// How many processes were started on it.
    pub starts: u64,
    /// How fast its monotonic clock runs, in thousandths of the true speed.
    pub rate: u32,
    /// Thousandths of a step that its clock has yet to make up for.
    step_remainder: u32,
    disk: Option<SimDisk>,
    /// Where its processes meet the others, if they do.
    pub(super) folder: Option<Arc<TempDir>>,
    /// How far the wall clock is off, in milliseconds.
    skew: Arc<AtomicI64>,
    process: Option<Process>,
    /// Whether a process on it has started a thread. What a thread does, and when, follows from no seed.
    has_threads: Arc<AtomicBool>,
}

impl Host {
    /// A machine without a process; with a disk if its nodes keep their data.
    #[must_use]
    pub fn new(number: usize, address: SocketAddr, is_durable: bool) -> Self {
        let disk = is_durable.then(SimDisk::new);
        Self {
            number,
            address,
            starts: 0,
            rate: 1000,
            step_remainder: 0,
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
    /// When the node does not start.
    pub fn start(
        &mut self,
        network: &MemoryNetwork,
        locks: &MemoryHost,
        config: Config,
        now: Duration,
        rng_seed: [u8; 32],
        witnesses: &Witnesses,
    ) -> Result<(), Failure> {
        let witness = Some(witnesses.open(self.number, self.starts + 1));
        let folder = self.folder.as_ref().map(|folder| folder.path().join("meet"));
        self.start_with(network, locks, now, rng_seed, async |parts| {
            local_rendezvous::start(folder, config, Parts { witness, ..parts }).await
        })
    }

    /// Starts a process whose node `assemble` makes.
    pub(super) fn start_with(
        &mut self,
        network: &MemoryNetwork,
        locks: &MemoryHost,
        now: Duration,
        rng_seed: [u8; 32],
        assemble: impl AsyncFnOnce(Parts) -> Result<(Node, Option<JoinResult>), Failure>,
    ) -> Result<(), Failure> {
        let has_threads = Arc::clone(&self.has_threads);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .on_thread_start(move || has_threads.store(true, Ordering::Relaxed))
            .build()?;
        let skew = Arc::clone(&self.skew);
        let socket = Socket::Simulated(network.socket(self.address));
        let disk = self.disk.clone().map(|disk| -> Arc<dyn Disk> { Arc::new(disk) });
        let locks = Place::Memory(locks.clone());
        let (node, join_result) = runtime.block_on(async move {
            let true_clock = Clock::simulated(Timestamp::from_millis(EPOCH).saturating_add(now));
            let clock = Clock::new(move || {
                let skew = skew.load(Ordering::Relaxed);
                Timestamp::from_millis(true_clock.now().as_millis().saturating_add_signed(skew))
            });
            assemble(Parts { socket, clock, rng_seed, locks, disk, witness: None }).await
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

    /// Lets the process live for one step.
    pub fn step(&mut self) {
        self.step_by(STEP);
    }

    /// Runs the process for one step of the given length.
    pub(super) fn step_by(&mut self, step: Duration) {
        let Some(process) = &mut self.process else { return };
        if process.is_paused {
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

    /// Kills the process: nothing that it had not yet handed to the system leaves it. Of what its disk had not synced
    /// `survival` is left.
    pub fn kill(&mut self, network: &MemoryNetwork, survival: Survival) {
        let Some(process) = self.process.take() else { return };
        network.remove(self.address);
        self.disk = self.disk.as_ref().map(|disk| disk.power_cut(survival));
        drop(process.node);
        process.runtime.shutdown_background();
    }

    /// Stops the process as SIGSTOP does, or lets it go on. What its clocks missed they make up for at once.
    pub fn pause(&mut self, is_paused: bool) {
        if let Some(process) = &mut self.process {
            (process.is_paused, process.is_frozen) = (is_paused, false);
        }
    }

    /// Stops the process together with its clocks, as a hypervisor does. They never make up for it.
    pub fn freeze(&mut self) {
        if let Some(process) = &mut self.process {
            (process.is_paused, process.is_frozen) = (true, true);
        }
    }

    /// Sets how far the wall clock is off.
    pub fn set_skew(&self, millis: i64) {
        self.skew.store(millis, Ordering::Relaxed);
    }

    /// Begins to leave the cluster as planned; see [`Host::has_left`].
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

    /// Tells the program around the node whether it is on its way out.
    #[must_use]
    pub fn leaving_flag(&self) -> Arc<AtomicBool> {
        self.process.as_ref().map(|process| Arc::clone(&process.leaving)).unwrap_or_default()
    }

    /// Tells whether the node has left and its process has nothing more to do.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.process.as_ref().is_some_and(|process| *process.has_left.borrow())
    }

    /// Tells whether a process lives here, running or stopped.
    #[must_use]
    pub const fn is_alive(&self) -> bool {
        self.process.is_some()
    }

    /// Tells whether its process is stopped.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_paused)
    }

    /// Tells why the node has stopped by itself, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let process = self.process.as_ref()?;
        let join_error = || process.join_result.as_ref()?.borrow().clone()?.err();
        process.stopped.borrow().clone().or_else(join_error)
    }

    /// Tells whether its process is on its way into the cluster that meets in a folder.
    pub(super) fn is_joining(&self) -> bool {
        let join_result = self.process.as_ref().and_then(|process| process.join_result.as_ref());
        join_result.is_some_and(|join_result| join_result.borrow().is_none())
    }

    /// The node, if its process lives.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.node)
    }

    /// What the node says, by the clock of its own process, if it lives.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        let process = self.process.as_ref()?;
        let _clock = process.runtime.enter();
        Some(process.node.status())
    }

    /// Tells whether a process on it has ever started a thread beside the one that all of them run on.
    #[must_use]
    pub fn has_threads(&self) -> bool {
        self.has_threads.load(Ordering::Relaxed)
    }

    /// What an observer sees of it.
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

    /// The disk, if it has one.
    #[must_use]
    pub const fn disk(&self) -> Option<&SimDisk> {
        self.disk.as_ref()
    }

    /// Puts an empty disk in the place of the one it has.
    pub fn wipe(&mut self) {
        self.disk = self.disk.is_some().then(SimDisk::new);
    }

    /// Runs a task in the process.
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
