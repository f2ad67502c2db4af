//! Rebuilds a stream from the items of a snapshot, and checks that they are consistent.
//!
//! `snapshot/mod.rs` describes the order of the items. Not even a corrupt snapshot can yield a
//! stream that breaks the invariants of `entries.rs` or `group.rs`.

use std::sync::Arc;

use super::entries::Stream;
use super::entry_block::Block;
use super::group::{Group, Pending};
use crate::keyspace::records::value::{Collection, Value};
use crate::keyspace::snapshot::Item;

#[derive(Debug, Default)]
pub(crate) struct StreamParts {
    stream: Stream,
    has_history: bool,
    group: Option<(bytes::Bytes, Group)>,
    /// The number of the consumer being restored.
    consumer: Option<u64>,
}

impl StreamParts {
    /// Adds `item`, or returns it if it is not part of a stream.
    pub(crate) fn add(&mut self, item: Item) -> Result<Option<Item>, &'static str> {
        let is_valid = match (self.consumer, item) {
            (_, Item::History { last, deleted, added }) => {
                (self.stream.last, self.stream.deleted, self.stream.added) = (last, deleted, added);
                !std::mem::replace(&mut self.has_history, true)
            }
            (_, Item::Block { first, added, bytes }) => {
                let block = Block::from_snapshot(first, added, bytes.into());
                let is_first = self.group.is_none() && self.stream.groups.is_empty();
                is_first && block.is_some_and(|block| self.stream.push_block(block))
            }
            (_, Item::Group { name, last, read }) => {
                self.finish_group();
                let is_new = !self.stream.groups.contains_key(&name);
                self.group = Some((name, Group::new(last, read)));
                is_new
            }
            (_, Item::Consumer { name, seen, active }) => {
                let (_, group) = self.group.as_mut().ok_or("holds a consumer of no group")?;
                let is_new = group.consumer(&name).is_none();
                let number = group.add_consumer(name, seen);
                if let Some(consumer) = group.consumer_mut(number) {
                    consumer.active = active;
                }
                self.consumer = Some(number);
                is_new
            }
            (Some(consumer), Item::Pending { id, given: delivered_at, deliveries }) => {
                let (_, group) = self.group.as_mut().ok_or("holds an entry of no group")?;
                let is_new = group.get(id).is_none();
                group.put(Pending { id, consumer, delivered_at, deliveries });
                is_new
            }
            (_, item) => return Ok(Some(item)),
        };
        if is_valid { Ok(None) } else { Err("holds a part of a stream twice or out of order") }
    }

    fn finish_group(&mut self) {
        self.consumer = None;
        if let Some((name, group)) = self.group.take() {
            self.stream.groups.insert(name, Arc::new(group));
        }
    }

    /// Returns the stream, or `None` if it is incomplete or inconsistent.
    pub(crate) fn into_value(mut self) -> Option<Value> {
        self.finish_group();
        let is_valid = self.stream.last_id().is_none_or(|last| last <= self.stream.last);
        (self.has_history && is_valid).then(|| self.stream.into_value())
    }
}
