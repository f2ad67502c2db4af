//! The data types of the model.
//!
//! Invariant: a stream's frames are in the order in which they were written.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use super::SUBSCRIBERS;
use crate::pubsub::interest::*;
use crate::pubsub::peers::arrivals::{InboundStreams, StreamId};
use crate::pubsub::peers::wire::Hello;
use crate::pubsub::subscribers::table::{Limits as TableLimits, Table};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Frame {
    Message {
        number: u64,
        serial: u64,
        name: usize,
    },
    Grafted {
        attempt: u64,
        id: u64,
    },
    /// The number of the next message, when those before it were dropped.
    Run(u64),
    End,
}

#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Prune(Name),
    Graft(u64, Vec<Name>),
}

#[derive(Debug)]
pub(crate) struct ModelPeerStream {
    pub(crate) number: u64,
    pub(crate) attempt: u64,
    pub(crate) next: u64,
    pub(crate) announced: u64,
    pub(crate) queue: VecDeque<Frame>,
    /// The stream that the publisher believes to be open.
    pub(crate) stream: Option<usize>,
}

#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) pair: (usize, usize),
    /// `None` once the listener has received the hello.
    pub(crate) hello: Option<Hello>,
    pub(crate) forward: VecDeque<Frame>,
    pub(crate) back: VecDeque<Answer>,
    pub(crate) is_cut: bool,
    /// The listener's id for the stream while it is reading it.
    pub(crate) stream_id: Option<StreamId>,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) generation: u64,
    pub(crate) is_stopped: bool,
    pub(crate) last_number: u64,
    pub(crate) interest: Interest,
    pub(crate) arrivals: InboundStreams,
    pub(crate) table: Table<()>,
    pub(crate) subscribers: Vec<SubscriberId>,
    /// Index of the current incoming stream of each publisher.
    pub(crate) return_paths: BTreeMap<usize, usize>,
    /// The latest generation seen of each publisher.
    pub(crate) generations: BTreeMap<usize, u64>,
}

/// Whether a subscribe call has resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Pending(Ticket),
    Resolved,
    Cancelled,
}

/// A message that must be delivered to a subscriber or reported as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Obligation {
    pub(crate) listener: usize,
    pub(crate) subscriber: SubscriberId,
    pub(crate) publisher: usize,
    pub(crate) serial: u64,
}

/// Counters that prove that the runs exercised the interesting cases.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) prunes: Cell<u64>,
    pub(crate) waits: Cell<u64>,
    pub(crate) acknowledged: Cell<u64>,
    pub(crate) aborted_grafts: Cell<u64>,
    pub(crate) evictions: Cell<u64>,
    pub(crate) obligations: Cell<u64>,
    pub(crate) loss_reports: Cell<u64>,
    pub(crate) stale: Cell<u64>,
}

pub(crate) fn increment(counter: &Cell<u64>) {
    counter.set(counter.get() + 1);
}

pub(crate) fn id(index: usize) -> NodeId {
    NodeId::from_random(index as u64 + 1)
}

pub(crate) fn index_of(id: NodeId) -> usize {
    usize::try_from(id.as_u64() - 1).unwrap()
}

pub(crate) fn node(limits: Limits, generation: u64) -> Node {
    let table_limits = TableLimits { name: 16, per_subscriber: 16, total: 64 };
    let mut table = Table::new(table_limits);
    let subscribers = (0..SUBSCRIBERS).map(|_| table.add(())).collect();
    let interest = Interest::new(limits);
    let arrivals = InboundStreams::default();
    let is_stopped = false;
    let last_number = 0;
    let return_paths = BTreeMap::new();
    let generations = BTreeMap::new();
    Node {
        generation,
        is_stopped,
        last_number,
        interest,
        arrivals,
        table,
        subscribers,
        return_paths,
        generations,
    }
}
