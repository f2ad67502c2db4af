//! A user-space switch that injects link faults, because many kernels lack `netem`.
//!
//! One thread forwards packets between TUN devices in the nodes' namespaces. Its queue is bounded,
//! and excess packets are dropped and counted.

mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use tap::Device;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use self::link::Links;
pub use self::link::{Link, Tally};
use super::{Cut, slot_of};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

/// The name of the device in each namespace.
pub(super) const DEVICE: &str = "sw0";
/// Maximum number of queued packets.
const WAITING_MAX: usize = 20_000;
/// The longest packet that the devices take.
const PACKET_MAX: usize = 2048;

/// Handle to the switch thread, which stops on drop.
#[derive(Debug)]
pub struct Switch {
    state: Arc<Mutex<State>>,
    devices_tx: mpsc::Sender<(usize, File)>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct State {
    links: Links,
    ports: BTreeMap<usize, Arc<Device>>,
    waiting: BTreeMap<(Instant, u64), (usize, Vec<u8>)>,
    sequence: u64,
}

impl Switch {
    /// Starts a switch without ports.
    ///
    /// # Errors
    /// When the thread cannot be spawned.
    pub(super) fn new(rng: Rng) -> Outcome<Self> {
        let (ports, waiting) = Default::default();
        let state = State { links: Links::new(rng), ports, waiting, sequence: 0 };
        let state = Arc::new(Mutex::new(state));
        let (devices_tx, devices_rx) = mpsc::channel(16);
        let (stop, stopped) = watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let shared = Arc::clone(&state);
        let thread = std::thread::Builder::new()
            .name("switch".into())
            .spawn(move || runtime.block_on(serve(shared, devices_rx, stopped)))?;
        Ok(Self { state, devices_tx, stop, thread: Some(thread) })
    }

    /// Creates the device of `slot` in `namespace`.
    pub(super) fn plug(&self, slot: usize, namespace: &Path) -> Outcome {
        let device = tap::tun(namespace, DEVICE)
            .map_err(|error| Failure::new(format!("a TUN device in n{slot}: {error}")))?;
        self.devices_tx.try_send((slot, device)).map_err(|_| Failure::new("the switch has ended"))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Drops the packets of exactly these pairs from now on.
    pub(super) fn cut(&self, cuts: &BTreeSet<Cut>) {
        self.state().links.cuts.clone_from(cuts);
    }

    /// Replaces all link faults. Unlisted links are healthy.
    pub fn set(&self, links: BTreeMap<Cut, Link>) {
        self.state().links.links = links;
    }

    /// Returns the packet counters.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.state().links.tally
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            drop(thread.join());
        }
    }
}

fn locked(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the switch until `stopped` changes.
async fn serve(
    state: Arc<Mutex<State>>,
    mut devices_rx: mpsc::Receiver<(usize, File)>,
    mut stopped: watch::Receiver<bool>,
) {
    let wakeup = Arc::new(Notify::new());
    loop {
        let next = locked(&state).waiting.first_key_value().map(|((due, _), _)| *due);
        let due = async {
            match next {
                Some(next) => sleep_until(next).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = stopped.changed() => return,
            Some((slot, device)) = devices_rx.recv() => {
                // A broken device carries no packets, which the probes detect.
                if let Ok(port) = Device::new(device) {
                    let port = Arc::new(port);
                    locked(&state).ports.insert(slot, Arc::clone(&port));
                    tokio::spawn(read_port(Arc::clone(&state), Arc::clone(&wakeup), slot, port));
                }
            }
            () = wakeup.notified() => {}
            () = due => {}
        }
        locked(&state).deliver(Instant::now());
    }
}

/// Queues the packets sent by one node, until its namespace is gone.
async fn read_port(state: Arc<Mutex<State>>, wakeup: Arc<Notify>, slot: usize, port: Arc<Device>) {
    let mut buffer = [0; PACKET_MAX];
    while let Ok(length) = port.take(&mut buffer).await {
        let packet = buffer.get(..length).unwrap_or_default();
        locked(&state).enqueue(Instant::now(), slot, packet);
        wakeup.notify_one();
    }
}

impl State {
    fn enqueue(&mut self, now: Instant, from: usize, packet: &[u8]) {
        // Bytes 16..20 of an IPv4 header are the destination address.
        let target = packet.get(16..20).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok());
        let Some(to) = target.and_then(|bytes| slot_of(bytes.into())) else { return };
        for (due, packet) in self.links.transmit(now, (from, to), packet.to_vec()) {
            if self.waiting.len() >= WAITING_MAX {
                self.links.tally.overflowed += 1;
                continue;
            }
            self.sequence += 1;
            self.waiting.insert((due, self.sequence), (to, packet));
        }
    }

    fn deliver(&mut self, now: Instant) {
        while let Some(first) = self.waiting.first_entry()
            && first.key().0 <= now
        {
            let (to, packet) = first.remove();
            let written = self.ports.get(&to).map(|port| port.give(&packet));
            if !matches!(written, Some(Ok(_))) {
                self.links.tally.overflowed += 1;
            }
        }
    }
}
