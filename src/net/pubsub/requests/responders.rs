//! This node's responders and their load.
//!
//! Chooses among a channel's responders by round robin. Invariant: no responder has more open
//! requests than its limits allow.

use bytes::Bytes;
use indexmap::IndexMap;
use quorate_base::ordered::OrdMap;

use super::error::Unit;
use crate::pubsub::{Config, Error};

/// Identifies a local responder for the lifetime of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResponderId(u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) name: u64,
    pub(super) responders: usize,
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl Limits {
    pub(super) fn of(config: &Config) -> Self {
        Self {
            name: config.name_limit(),
            responders: config.subscriptions_max,
            requests: config.responder_requests_max as u64,
            bytes: config.responder_bytes_max.as_u64(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The chosen responder. The request has been added to its load.
    Chosen(ResponderId),
    /// All responders of the channel are at a limit.
    Busy {
        waiting: u64,
        limit: u64,
        unit: Unit,
    },
    NoResponder,
}

#[derive(Debug)]
pub(super) struct Responders {
    limits: Limits,
    channels: IndexMap<Bytes, RoundRobin>,
    loads: OrdMap<ResponderId, Load>,
    last_id: u64,
}

/// The responders of one channel.
#[derive(Debug, Default)]
struct RoundRobin {
    responders: Vec<ResponderId>,
    next: usize,
}

/// The unanswered requests of one responder.
#[derive(Debug)]
struct Load {
    channel: Bytes,
    requests: u64,
    bytes: u64,
}

impl Responders {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, channels: IndexMap::new(), loads: OrdMap::new(), last_id: 0 }
    }

    pub(super) fn open(&mut self, channel: &[u8]) -> Result<ResponderId, Error> {
        let size = channel.len() as u64;
        let limit = self.limits.name;
        if size > limit {
            return Err(Error::NameTooLong { size, limit });
        }
        let count = self.loads.len();
        let limit = self.limits.responders;
        if count >= limit {
            return Err(Error::TableFull { count, limit });
        }
        self.last_id += 1;
        let id = ResponderId(self.last_id);
        let channel = Bytes::copy_from_slice(channel);
        self.channels.entry(channel.clone()).or_default().responders.push(id);
        self.loads.insert(id, Load { channel, requests: 0, bytes: 0 });
        Ok(id)
    }

    pub(super) fn close(&mut self, responder: ResponderId) {
        let Some(load) = self.loads.remove(&responder) else { return };
        let Some(group) = self.channels.get_mut(&load.channel) else { return };
        group.responders.retain(|other| *other != responder);
        if group.responders.is_empty() {
            self.channels.swap_remove(&load.channel);
        }
    }

    pub(super) fn has(&self, channel: &[u8]) -> bool {
        self.channels.contains_key(channel)
    }

    pub(super) fn channels(&self) -> impl Iterator<Item = &Bytes> {
        self.channels.keys()
    }

    /// Chooses a responder for a request of `size` bytes, by round robin.
    pub(super) fn choose(&mut self, channel: &[u8], size: u64) -> Choice {
        let Some(group) = self.channels.get_mut(channel) else { return Choice::NoResponder };
        let count = group.responders.len();
        let mut busy = Choice::NoResponder;
        for step in 0..count {
            let at = (group.next + step) % count;
            let Some(id) = group.responders.get(at).copied() else { break };
            let Some(load) = self.loads.get_mut(&id) else { break };
            match self.limits.check(load, size) {
                None => {
                    load.requests += 1;
                    load.bytes = load.bytes.saturating_add(size);
                    group.next = at + 1;
                    return Choice::Chosen(id);
                }
                Some(reason) => busy = reason,
            }
        }
        busy
    }

    pub(super) fn release(&mut self, responder: ResponderId, size: u64) {
        if let Some(load) = self.loads.get_mut(&responder) {
            load.requests = load.requests.saturating_sub(1);
            load.bytes = load.bytes.saturating_sub(size);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.loads.len()
    }
}

impl Limits {
    /// Returns `Busy` if `size` more bytes would exceed a limit. An idle responder takes any size.
    fn check(&self, load: &Load, size: u64) -> Option<Choice> {
        let waiting = load.requests;
        let limit = self.requests;
        if waiting >= limit {
            return Some(Choice::Busy { waiting, limit, unit: Unit::Requests });
        }
        let waiting = load.bytes;
        let limit = self.bytes;
        let is_over = waiting.saturating_add(size) > limit && waiting > 0;
        is_over.then_some(Choice::Busy { waiting, limit, unit: Unit::Bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { name: 8, responders: 3, requests: 2, bytes: 100 };

    #[test]
    fn responders_of_a_channel_take_turns() {
        let mut responders = Responders::new(LIMITS);
        assert_eq!(responders.choose(b"c", 1), Choice::NoResponder);
        let one = responders.open(b"c").unwrap();
        let two = responders.open(b"c").unwrap();
        let other = responders.open(b"d").unwrap();
        let expected = [one, two, one, two].map(Choice::Chosen);
        assert_eq!(expected.map(|_| responders.choose(b"c", 1)), expected);
        let busy = Choice::Busy { waiting: 2, limit: 2, unit: Unit::Requests };
        assert_eq!(responders.choose(b"c", 1), busy);
        responders.release(two, 1);
        assert_eq!(responders.choose(b"c", 1), Choice::Chosen(two));
        responders.close(two);
        assert_eq!(responders.choose(b"c", 1), busy);
        responders.close(one);
        assert!(!responders.has(b"c"));
        assert_eq!(responders.choose(b"d", 1), Choice::Chosen(other));
    }

    #[test]
    fn bytes_are_bounded_but_an_idle_responder_takes_anything() {
        let mut responders = Responders::new(LIMITS);
        let one = responders.open(b"c").unwrap();
        assert_eq!(responders.choose(b"c", 1_000), Choice::Chosen(one));
        let busy = Choice::Busy { waiting: 1_000, limit: 100, unit: Unit::Bytes };
        assert_eq!(responders.choose(b"c", 1), busy);
        responders.release(one, 1_000);
        assert_eq!(responders.choose(b"c", 1), Choice::Chosen(one));
    }

    #[test]
    fn responder_count_is_bounded() {
        let mut responders = Responders::new(LIMITS);
        let first = responders.open(b"c").unwrap();
        (0..2).for_each(|_| assert!(responders.open(b"c").is_ok()));
        assert_eq!(responders.open(b"c"), Err(Error::TableFull { count: 3, limit: 3 }));
        responders.close(first);
        responders.close(first);
        assert!(responders.open(b"c").is_ok());
        let long = Error::NameTooLong { size: 9, limit: 8 };
        assert_eq!(responders.open(b"123456789"), Err(long));
    }
}
