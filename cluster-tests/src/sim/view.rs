//! A read-only view of the simulated cluster between two steps.
//!
//! No task runs while a view is taken, so it shows all machines at the same instant.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::Node;

/// The whole cluster at one moment.
#[derive(Debug)]
pub struct View<'a> {
    /// The true time since the run began.
    pub now: Duration,
    /// All machines, in the order of their numbers.
    pub hosts: Vec<HostView<'a>>,
}

/// One machine.
#[derive(Debug)]
pub struct HostView<'a> {
    /// The host's index, from 0.
    pub number: usize,
    /// The address that the node listens on.
    pub address: SocketAddr,
    /// Number of processes started so far. A new process keeps the node ID if the disk survived.
    pub starts: u64,
    /// Whether the host has a disk that outlives its processes.
    pub is_durable: bool,
    /// Whether the process is paused. A paused node can still be inspected.
    pub is_paused: bool,
    /// Whether the node is leaving or has stopped on its own.
    pub is_ending: bool,
    /// The node, or `None` if no process is alive.
    pub node: Option<&'a Node>,
}
