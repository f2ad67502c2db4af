//! A host in memory, for tests and simulations. Its processes die on request.
//!
//! Behaves like a lock folder. A node is dead after [`MemoryHost::kill`], a release or a drop.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;

use super::{Claim, Error, Evidence};

#[derive(Clone, Copy, Debug)]
struct Process {
    is_durable: bool,
    is_alive: bool,
    /// Identifies the current lock, so that releasing an earlier one has no effect.
    generation: u64,
}

#[derive(Debug, Default)]
struct Inner {
    processes: OrdMap<NodeId, Process>,
    boot: Option<u64>,
    last_generation: u64,
    /// Keyed by the claimed formation.
    claims: OrdMap<FormationId, Claim>,
}

/// A host that exists in memory only. All clones are the same host.
#[derive(Clone, Debug, Default)]
pub struct MemoryHost(Arc<Mutex<Inner>>);

#[derive(Debug)]
pub(super) struct MemoryLock {
    host: MemoryHost,
    node: NodeId,
    generation: u64,
}

impl MemoryHost {
    /// Creates a host with the given boot id and no locks.
    #[must_use]
    pub fn booted(boot: u64) -> Self {
        Self(Arc::new(Mutex::new(Inner { boot: Some(boot), ..Inner::default() })))
    }

    pub(super) fn boot_id(&self) -> Option<String> {
        self.0.lock().boot.map(|boot| boot.to_string())
    }

    pub(super) fn acquire(&self, node: NodeId, is_durable: bool) -> Result<MemoryLock, Error> {
        let mut inner = self.0.lock();
        let previous = inner.processes.get(&node).copied();
        if previous.is_some_and(|process| process.is_alive) {
            return Err(Error::Held { node });
        }
        let generation = inner.last_generation.saturating_add(1);
        inner.last_generation = generation;
        inner.processes.insert(node, Process { is_durable, is_alive: true, generation });
        Ok(MemoryLock { host: self.clone(), node, generation })
    }

    pub(super) fn is_held(&self, node: NodeId) -> bool {
        self.0.lock().processes.get(&node).is_some_and(|process| process.is_alive)
    }

    /// Marks the process of `node` as dead.
    pub fn kill(&self, node: NodeId) {
        if let Some(process) = self.0.lock().processes.get_mut(&node) {
            process.is_alive = false;
        }
    }
}

impl MemoryLock {
    pub(super) fn boot_id(&self) -> Option<String> {
        self.host.boot_id()
    }

    pub(super) fn evidence(&self, node: NodeId) -> Evidence {
        match self.host.0.lock().processes.get(&node) {
            None => Evidence::Unknown,
            Some(process) if process.is_alive => Evidence::Alive,
            Some(process) => Evidence::Dead { is_durable: process.is_durable },
        }
    }

    pub(super) fn invalidate(&self, node: NodeId) {
        self.host.0.lock().processes.retain(|id, process| *id != node || process.is_alive);
    }

    pub(super) fn is_in_memory(&self, node: NodeId) -> bool {
        let inner = self.host.0.lock();
        inner.processes.get(&node).is_some_and(|process| process.is_alive && !process.is_durable)
    }

    pub(super) fn claim(&self, over: FormationId, next: FormationId, other: NodeId) -> bool {
        let mut inner = self.host.0.lock();
        if inner.claims.contains_key(&over) {
            return false;
        }
        inner.claims.insert(over, Claim { next, by: self.node, other, is_shared: false });
        true
    }

    pub(super) fn claim_over(&self, over: FormationId) -> Option<Claim> {
        self.host.0.lock().claims.get(&over).copied()
    }

    pub(super) fn share(&self) {
        let mut inner = self.host.0.lock();
        let own_claims = inner.claims.values_mut().filter(|claim| claim.by == self.node);
        own_claims.for_each(|claim| claim.is_shared = true);
    }

    pub(super) fn settle(&self, over: FormationId) {
        self.host.0.lock().claims.retain(|id, claim| *id != over || claim.other != self.node);
    }

    pub(super) fn release(&self, is_leave_confirmed: bool) {
        let mut inner = self.host.0.lock();
        let has_unshared_claim = inner.claims.values().any(|c| c.by == self.node && !c.is_shared);
        let Some(process) =
            inner.processes.get_mut(&self.node).filter(|p| p.generation == self.generation)
        else {
            return;
        };
        process.is_alive = false;
        if is_leave_confirmed && !has_unshared_claim {
            inner.processes.remove(&self.node);
        }
    }
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut inner = self.host.0.lock();
        let process = inner.processes.get_mut(&self.node);
        if let Some(process) = process.filter(|process| process.generation == self.generation) {
            process.is_alive = false;
        }
    }
}
