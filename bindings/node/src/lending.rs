//! Lets a second JavaScript thread use a node, also while the node's own thread hangs or exits.
//!
//! Invariant: the borrower has its own channel to JavaScript, so its calls neither count as the
//! lender's activity nor wait for the end of its stall.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use napi::Result;
use napi::bindgen_prelude::Function;
use napi_derive::napi;
use parking_lot::Mutex;

use crate::classes::NativeNode;
use crate::port::Port;

/// The nodes that wait for their borrowers, by ticket.
static LENT: Mutex<BTreeMap<String, NativeNode>> = Mutex::new(BTreeMap::new());

#[napi]
impl NativeNode {
    /// Offers this node to one call of `borrow_node` with the same ticket.
    #[napi]
    pub fn lend(&self, ticket: String) {
        LENT.lock().insert(ticket, self.second_handle());
    }

    /// Returns `true` if the thread that has lent this node has not run for its `hangTimeoutMs`.
    #[napi]
    pub fn is_lender_hung(&self) -> bool {
        self.lender.as_ref().is_some_and(|port| port.liveness.is_hung())
    }

    /// Sets whether a hung lender keeps its claims a little longer, for the borrower to act first.
    #[napi]
    pub fn defer_stall(&self, defers: bool) {
        if let Some(port) = &self.lender {
            port.liveness.defer_stall(defers);
        }
    }
}

/// Returns the node that was lent with `ticket`, if any. Calls `wake` whenever its `take` has items.
///
/// # Errors
/// Fails if this thread is exiting.
#[napi]
pub fn borrow_node(ticket: String, wake: Function<'_, (), ()>) -> Result<Option<NativeNode>> {
    let Some(mut node) = LENT.lock().remove(&ticket) else { return Ok(None) };
    let port = Arc::new(Port::new(&wake, Duration::ZERO)?);
    node.lender = Some(std::mem::replace(&mut node.port, port));
    Ok(Some(node))
}
