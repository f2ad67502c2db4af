//! Executes the commands of `command/blocking.rs`, and serves blocked clients.
//!
//! `wait.rs` keeps the waiting clients in order, and `unconfirmed.rs` holds popped elements until
//! they are confirmed. Invariant: a failed attempt to serve a client changes nothing.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::WaitId;
use quorate_base::ordered::OrdSet;

use super::unconfirmed::{PoppedElements, PoppedMember, Unconfirmed};
use super::wait::{Wait, WaitKey};
use crate::command::blocking::BlockingCommand;
use crate::command::{Error, Reply};
use crate::keyspace::records::access::Writer;
use crate::keyspace::records::value::{List, Value};
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::keyspace::{Keyspace, Owner};

impl Writer<'_> {
    /// Runs a blocking command. Without data it blocks, or replies nil if the caller cannot wait.
    pub(crate) fn blocking(&mut self, command: &BlockingCommand) -> Result<Reply, Error> {
        let popped = self.try_pop(command, command.sources())?;
        if let BlockingCommand::ReadGroup { read, .. } = command {
            self.bind_reader(read);
        }
        if let Some(reply) = popped {
            return Ok(reply);
        }
        if let Some(session) = self.waiter {
            let wait = self.keyspace.waits.next_id(session);
            self.begin_wait(wait, command, false);
            return Ok(Reply::Blocked(wait));
        }
        Ok(match command {
            BlockingCommand::Pop { .. }
            | BlockingCommand::PopFirst { .. }
            | BlockingCommand::PopSorted { .. }
            | BlockingCommand::ReadGroup { .. } => Reply::NilArray,
            BlockingCommand::Move { .. } => Reply::Nil,
        })
    }

    /// Like `blocking`, for a client that confirms receipt. Even an immediate result is delivered
    /// through `served`, so that the client has a wait ID to confirm.
    pub(crate) fn claim(
        &mut self,
        command: &BlockingCommand,
        served: &mut Vec<(WaitId, Reply)>,
    ) -> Result<Reply, Error> {
        let Some(session) = self.waiter else {
            return self.blocking(command);
        };
        let wait = self.keyspace.waits.next_id(session);
        match self.pop_and_hold(wait, command, command.sources())? {
            Some(reply) => served.push((wait, reply)),
            None => self.begin_wait(wait, command, true),
        }
        Ok(Reply::Blocked(wait))
    }

    fn begin_wait(&mut self, id: WaitId, command: &BlockingCommand, confirms: bool) {
        let wait = Wait { database: self.database, command: command.clone(), confirms };
        self.keyspace.waits.insert(id, wait);
    }

    /// Tries to serve a blocked client from the ready `key`; returns `None` if it stays blocked. An
    /// error, such as a destination of the wrong type, also ends the wait.
    pub(crate) fn serve(&mut self, key: &Bytes, id: WaitId, wait: &Wait) -> Option<Reply> {
        let exists = if wait.command.is_sorted() {
            matches!(self.reader().collection::<SortedSet>(key), Ok(Some(_)))
        } else {
            matches!(self.reader().collection::<List>(key), Ok(Some(_)))
        };
        if !exists {
            return None;
        }
        let key = std::slice::from_ref(key);
        let popped = if wait.confirms {
            self.pop_and_hold(id, &wait.command, key)
        } else {
            self.try_pop(&wait.command, key)
        };
        popped.unwrap_or_else(|error| Some(error.into()))
    }

    /// Pops for `command` and holds the removed elements until the client confirms them.
    fn pop_and_hold(
        &mut self,
        wait: WaitId,
        command: &BlockingCommand,
        sources: &[Bytes],
    ) -> Result<Option<Reply>, Error> {
        // Read the deadline and owners first: the pop may delete the key and its ownership records.
        let first = sources.iter().find(|key| self.reader().record(key).is_some());
        let deadline = first.and_then(|key| self.reader().record(key)?.deadline());
        let holders = match (command, first) {
            (BlockingCommand::PopSorted { side, count, .. }, Some(key)) => {
                self.holders_of_next(key, *side, count.unwrap_or(1))
            }
            _ => Vec::new(),
        };
        let reply = self.try_pop(command, sources)?;
        let popped = reply.as_ref().and_then(split_pop_reply).and_then(|(key, popped)| {
            let held = match command {
                BlockingCommand::Pop { end, .. } | BlockingCommand::PopFirst { end, .. } => {
                    PoppedElements::Elements { end: *end, elements: elements(popped) }
                }
                BlockingCommand::PopSorted { .. } => {
                    PoppedElements::Members(members(popped, holders))
                }
                BlockingCommand::Move { .. } | BlockingCommand::ReadGroup { .. } => return None,
            };
            Some((key, held))
        });
        if let Some((key, held)) = popped {
            let order = self.keyspace.waits.next_id(wait.session).number;
            let popped = Unconfirmed { order, database: self.database, key, deadline, held };
            self.keyspace.unconfirmed.insert(wait, popped);
        }
        Ok(reply)
    }

    /// Runs `command` without blocking, on the first of `sources` that exists.
    fn try_pop(
        &mut self,
        command: &BlockingCommand,
        sources: &[Bytes],
    ) -> Result<Option<Reply>, Error> {
        match command {
            BlockingCommand::Pop { end, .. } => self.list_pop_one(sources, *end),
            BlockingCommand::PopFirst { end, count, .. } => {
                self.list_pop_first(sources, *end, *count)
            }
            BlockingCommand::Move { source, destination, from, to, .. } => {
                Ok(self.list_move(source, destination, *from, *to)?.map(Reply::Bulk))
            }
            BlockingCommand::PopSorted { side, count, .. } => {
                self.sorted_pop_first(sources, *side, *count)
            }
            BlockingCommand::ReadGroup { read, .. } => self.group_read(read),
        }
    }

    /// Ends a pending wait with nil, or with the error of `CLIENT UNBLOCK`.
    pub(crate) fn end_wait(
        &mut self,
        wait: WaitId,
        unblocked: bool,
        served: &mut Vec<(WaitId, Reply)>,
    ) -> Reply {
        let was_waiting = self.keyspace.waits.remove(wait).is_some();
        if was_waiting {
            let unblocked = unblocked
                .then(|| Error::text("UNBLOCKED client unblocked via CLIENT UNBLOCK").into());
            served.push((wait, unblocked.unwrap_or(Reply::NilArray)));
        }
        Reply::flag(was_waiting)
    }

    /// Frees confirmed elements, ends the abandoned waits and requeues their elements.
    pub(crate) fn settle(
        &mut self,
        confirmed: &[WaitId],
        abandoned: &[WaitId],
        served: &mut Vec<(WaitId, Reply)>,
    ) -> Reply {
        for wait in confirmed {
            if let Some(popped) = self.keyspace.unconfirmed.remove(wait) {
                self.keyspace.removed.held(popped.held);
            }
        }
        for wait in abandoned {
            self.end_wait(*wait, false, served);
        }
        Reply::count(self.keyspace.requeue(abandoned))
    }
}

/// Splits the reply of a pop into the key and the elements, including any scores.
fn split_pop_reply(reply: &Reply) -> Option<(Bytes, &[Reply])> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(key), popped @ ..] = &parts[..] else { return None };
    Some((key.clone(), if let [Reply::Array(popped)] = popped { &popped[..] } else { popped }))
}

fn elements(popped: &[Reply]) -> Arc<[Bytes]> {
    let element =
        |reply: &Reply| if let Reply::Bulk(one) = reply { Some(one.clone()) } else { None };
    popped.iter().filter_map(element).collect()
}

fn members(popped: &[Reply], holders: Vec<OrdSet<Owner>>) -> Arc<[PoppedMember]> {
    // Without a count, the member and its score are not nested in an array.
    let single = matches!(popped, [Reply::Bulk(_), ..]).then_some(popped);
    let pairs = single.into_iter().chain(popped.iter().filter_map(as_array));
    let holders = holders.into_iter().chain(std::iter::repeat_with(OrdSet::new));
    let member = |(pair, holders): (&[Reply], _)| match pair {
        [Reply::Bulk(member), Reply::Double(score)] => {
            Some(PoppedMember { member: member.clone(), score: *score, holders })
        }
        _ => None,
    };
    pairs.zip(holders).filter_map(member).collect()
}

fn as_array(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}

impl Keyspace {
    fn is_sorted_set(&self, (database, key): &WaitKey) -> bool {
        self.live(*database, key).is_some_and(|record| matches!(record.value, Value::Sorted(_)))
    }

    /// Serves blocked clients in FIFO order, key by key in the order the keys became ready.
    pub(in crate::keyspace) fn serve_waits(&mut self, served: &mut Vec<(WaitId, Reply)>) {
        while let Some(key) = self.waits.next_ready() {
            if self.is_replica() {
                continue;
            }
            self.serve_readers(&key, served);
            while let Some((id, wait)) = self.waits.first(&key, self.is_sorted_set(&key)) {
                let wait = wait.clone();
                let Some(reply) = self.writer(key.0).serve(&key.1, id, &wait) else {
                    break;
                };
                self.waits.remove(id);
                served.push((id, reply));
            }
        }
    }
}
