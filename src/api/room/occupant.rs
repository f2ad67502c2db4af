//! The room's end of a seat. `relay.rs` is the player's end.
//!
//! Invariants: an output is kept until the seat confirms it. The seat hears that it has joined or
//! ended only once that is saved, so every later owner of the room agrees.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::absence;
use super::save::{Progress, SavedSeat};
use super::wire::{BACKLOG_MAX, FromSeat, OutputId, ToSeat, Wire, cost};
use crate::base::ids::NodeId;
use crate::base::ordered::OrdMap;
use crate::node::Node;

/// A seat's inputs wait while this much output is unconfirmed. Otherwise a burst of inputs could
/// cause outputs faster than they can be sent.
const CONGESTED: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(super) struct Occupant {
    pub(super) seat: u64,
    pub(super) player: String,
    /// Whether the game has been told of this seat.
    pub(super) has_joined: bool,
    /// Whether the seat has said that it will not connect again.
    is_gone: bool,
    /// The node that holds the other end.
    node: NodeId,
    /// While there is no connection, the task that finds out whether the seat has ended.
    absence: JoinSet<()>,
    pub(super) progress: Progress,
    /// The progress in the latest save that was begun, and in the latest that succeeded.
    saving: Option<Progress>,
    saved: Option<Progress>,
    outputs: VecDeque<(OutputId, Bytes)>,
    output_cost: usize,
    connection: Option<Connection>,
}

/// The state of one stream. The seat sends its unhandled inputs again on the next one.
#[derive(Debug)]
struct Connection {
    wire: Wire,
    inputs: VecDeque<Bytes>,
    input_cost: usize,
    is_leaving: bool,
    written: OutputId,
    /// What the seat has been told is saved. `None` before the welcome.
    told: Option<Progress>,
}

impl Occupant {
    pub(super) fn new(seat: u64, player: String) -> Self {
        Self { seat, player, ..Self::default() }
    }

    pub(super) fn restore(saved: SavedSeat, all: &OrdMap<OutputId, Bytes>) -> Self {
        let outputs: VecDeque<_> =
            saved.outputs.iter().filter_map(|id| Some((*id, all.get(id)?.clone()))).collect();
        Self {
            has_joined: true,
            node: saved.node,
            saved: Some(saved.progress.clone()),
            progress: saved.progress,
            output_cost: outputs.iter().map(|(_, output)| cost(output)).sum(),
            outputs,
            ..Self::new(saved.seat, saved.player)
        }
    }

    pub(super) fn begin_save(&mut self, all: &mut OrdMap<OutputId, Bytes>) -> SavedSeat {
        self.saving = Some(self.progress.clone());
        all.extend(self.outputs.iter().cloned());
        SavedSeat {
            seat: self.seat,
            player: self.player.clone(),
            node: self.node,
            progress: self.progress.clone(),
            outputs: self.outputs.iter().map(|(id, _)| *id).collect(),
        }
    }

    pub(super) fn confirm_save(&mut self) {
        self.saved = self.saving.take();
    }

    pub(super) const fn is_seated(&self) -> bool {
        self.has_joined && self.progress.ending.is_none()
    }

    /// Is ready once it is known that the seat will not connect again.
    pub(super) fn poll_gone(
        &mut self,
        context: &mut Context<'_>,
        host: &Node,
        timeout: Duration,
    ) -> Poll<()> {
        if self.is_gone {
            return Poll::Ready(());
        }
        if self.connection.is_some() {
            return Poll::Pending;
        }
        if self.absence.is_empty() {
            let end = absence::await_end(host.clone(), self.node, self.seat, timeout);
            self.absence.spawn(host.task("absent seat").watch(end));
        }
        self.absence.poll_join_next(context).map(drop)
    }

    pub(super) fn attach(&mut self, wire: Wire, received: OutputId) {
        self.confirm_outputs(received);
        self.absence = JoinSet::new();
        self.node = wire.peer();
        self.connection = Some(Connection {
            wire,
            inputs: VecDeque::new(),
            input_cost: 0,
            is_leaving: false,
            written: received,
            told: None,
        });
    }

    /// Points the seat to the room's next owner. A seat that misses this looks the owner up.
    pub(super) fn redirect(&mut self, successor: Option<NodeId>) {
        self.write();
        let Some(Connection { wire, .. }) = self.connection.take() else { return };
        wire.close_with(&successor.map_or(ToSeat::Saved(self.progress.handled), ToSeat::Moved));
    }

    /// Queues an output. Returns `false`, and drops all of them, if the seat is too far behind.
    pub(super) fn push_output(&mut self, id: OutputId, output: Bytes) -> bool {
        self.output_cost += cost(&output);
        self.outputs.push_back((id, output));
        let fits = self.output_cost <= BACKLOG_MAX;
        if !fits {
            self.confirm_outputs(id);
        }
        fits
    }

    fn confirm_outputs(&mut self, received: OutputId) {
        while let Some((_, output)) = self.outputs.pop_front_if(|(id, _)| *id <= received) {
            self.output_cost -= cost(&output);
        }
    }

    /// Returns `true` if an input, or the wish to leave, can be handled now.
    pub(super) fn has_request(&self) -> bool {
        self.is_seated()
            && self.output_cost < CONGESTED
            && self.connection.as_ref().is_some_and(|it| it.is_leaving || !it.inputs.is_empty())
    }

    pub(super) fn take_input(&mut self) -> Option<Bytes> {
        let connection = self.connection.as_mut()?;
        let input = connection.inputs.pop_front()?;
        connection.input_cost -= cost(&input);
        self.progress.handled += 1;
        Some(input)
    }

    /// Reads what has arrived, and writes what is due unless the room `is_held`.
    pub(super) fn exchange(&mut self, context: &mut Context<'_>, is_held: bool) {
        if !is_held {
            self.write();
        }
        while let Some(connection) = &mut self.connection {
            connection.wire.flush(context);
            let Poll::Ready(message) = connection.wire.poll_receive(context) else { return };
            match message {
                // A seat stops sending at this limit, so only a faulty one is disconnected.
                Some(FromSeat::Input(input)) if connection.input_cost < BACKLOG_MAX => {
                    connection.input_cost += cost(&input);
                    connection.inputs.push_back(input);
                }
                Some(FromSeat::Received(id)) => self.confirm_outputs(id),
                Some(FromSeat::Leave) => connection.is_leaving = true,
                Some(FromSeat::Gone) => self.is_gone = true,
                Some(FromSeat::Input(_)) | None => self.connection = None,
            }
        }
    }

    fn write(&mut self) {
        let Some(Connection { wire, written, told, .. }) = &mut self.connection else { return };
        let Some(saved) = &self.saved else { return };
        let told = told.get_or_insert_with(|| {
            wire.push(&ToSeat::Welcome(self.progress.handled));
            Progress::default()
        });
        let first = self.outputs.partition_point(|(id, _)| *id <= *written);
        for (id, output) in self.outputs.range(first..) {
            wire.push(&ToSeat::Output(*id, output.clone()));
            *written = *id;
        }
        if told.handled < saved.handled {
            wire.push(&ToSeat::Saved(saved.handled));
        }
        if let (None, Some(ending)) = (&told.ending, &saved.ending) {
            wire.push(&ToSeat::End(ending.clone()));
        }
        told.clone_from(saved);
    }
}
