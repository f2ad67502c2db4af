//! Tracks whether this node wants a copy of the state, and which calls are using it, so that the
//! copy is not dropped under them.
//!
//! `light/roles.rs` acts on this. Invariant: a node does not give up its copy while a [`CopyGuard`]
//! exists.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Up to this many nodes, all have a copy.
const SMALL_FLEET: usize = 8;
/// How long a node keeps its copy after the last call that required it.
const KEEP_FOR: Duration = Duration::from_secs(15);
/// The bit of [`Holds::count`] that refuses new guards.
const BLOCKED: usize = 1 << (usize::BITS - 1);

/// Whether a node keeps a copy of the state. This is the URL's option `copy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyMode {
    /// The node is always a replica.
    Always,
    /// In a large fleet, the leader chooses five to seven replicas, and the other nodes are light.
    Auto,
    /// The node is always light.
    Never,
    /// Like `Auto`, with this number of replicas in a fleet of any size.
    Count(usize),
}

impl CopyMode {
    /// Returns the size up to which all nodes of a fleet have a copy.
    pub const fn small_fleet(self) -> usize {
        if let Self::Count(count) = self { count } else { SMALL_FLEET }
    }
}

impl FromStr for CopyMode {
    type Err = &'static str;

    /// The error says what was expected.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match (text, text.parse()) {
            ("always", _) => Ok(Self::Always),
            ("auto", _) => Ok(Self::Auto),
            ("never", _) => Ok(Self::Never),
            (_, Ok(count @ 3..=100)) => Ok(Self::Count(count)),
            _ => Err("always, auto, never, or a number of replicas from 3 to 100"),
        }
    }
}

#[derive(Debug, Default)]
struct Holds {
    /// The number of guards, and the bit [`BLOCKED`].
    count: AtomicUsize,
    /// The number of [`CopyWish`]es, and when the last one was dropped.
    wishes: Mutex<(usize, Option<Instant>)>,
}

/// Keeps this node serving from its copy.
#[derive(Debug)]
pub struct CopyGuard {
    holds: Arc<Holds>,
    pub wish: Option<CopyWish>,
}

impl Drop for CopyGuard {
    fn drop(&mut self) {
        self.holds.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Makes this node ask the leader for a copy, until `KEEP_FOR` after it is dropped. Unlike a
/// [`CopyGuard`], it does not mean that the node has one.
#[derive(Debug)]
pub struct CopyWish(Arc<Holds>);

impl Drop for CopyWish {
    fn drop(&mut self) {
        let mut wishes = self.0.wishes.lock();
        *wishes = (wishes.0 - 1, Some(Instant::now()));
    }
}

/// This node's local reasons to keep or give up its copy. Not replicated.
#[derive(Debug)]
pub struct CopyState {
    holds: Arc<Holds>,
    /// Whether this node wants a copy for as long as it runs: it has `copy=always` or a data
    /// folder, or `keep_copy` was called.
    pub is_permanent: AtomicBool,
    /// Whether the program has begun to shut down, which makes this node the last choice for a copy.
    pub is_draining: AtomicBool,
    /// Why this process has too little memory for the state, if so.
    pub too_small: Mutex<Option<String>>,
    /// Wakes the task that changes this node's role.
    pub changed: Notify,
}

impl CopyState {
    pub fn new(is_permanent: bool) -> Self {
        Self {
            holds: Arc::default(),
            is_permanent: AtomicBool::new(is_permanent),
            is_draining: AtomicBool::new(false),
            too_small: Mutex::new(None),
            changed: Notify::new(),
        }
    }

    /// Returns a guard, unless this node is light or about to be.
    pub fn hold(&self) -> Option<CopyGuard> {
        let add = |count| (count & BLOCKED == 0).then(|| count + 1);
        self.holds.count.try_update(Ordering::SeqCst, Ordering::SeqCst, add).ok()?;
        Some(CopyGuard { holds: Arc::clone(&self.holds), wish: None })
    }

    /// Refuses new guards. Returns `true` if none is left.
    ///
    /// The flag and the count share one atomic, so no guard can appear after this returns `true`.
    /// Guards stay refused whatever the result, so a caller that gives up must call
    /// [`Self::unblock`].
    pub fn block(&self) -> bool {
        self.holds.count.fetch_or(BLOCKED, Ordering::SeqCst) & !BLOCKED == 0
    }

    /// Returns `true` if no guard exists, and none can appear.
    pub(crate) fn is_unused(&self) -> bool {
        self.holds.count.load(Ordering::SeqCst) == BLOCKED
    }

    pub fn unblock(&self) {
        self.holds.count.fetch_and(!BLOCKED, Ordering::SeqCst);
    }

    pub fn wish(&self) -> CopyWish {
        self.holds.wishes.lock().0 += 1;
        self.changed.notify_one();
        CopyWish(Arc::clone(&self.holds))
    }

    /// Returns `true` if the configuration or a call needs a copy on this node.
    pub fn is_needed(&self) -> bool {
        let (count, last) = *self.holds.wishes.lock();
        count > 0
            || last.is_some_and(|at| at.elapsed() < KEEP_FOR)
            || self.is_permanent.load(Ordering::Relaxed)
    }
}
