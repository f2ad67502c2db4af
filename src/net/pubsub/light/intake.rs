//! Decides which arriving messages and loss reports reach this node's own subscribers.
//!
//! Messages arrive on a *path*: directly from the replicas, or through one gateway. A *run* is a
//! series of messages to one channel. Invariant: the subscribers are fed by one path at a time.
//! During a switch, the messages of the next path are held until the current one has ended.

use bytes::Bytes;

use super::stamp::{Seen, Stamp};
use super::wire::Loss;
use crate::pubsub::hub::State;
use crate::pubsub::peers::wire::{self, Publication};
use crate::pubsub::subscribers::announce::may_match;
use crate::pubsub::subscribers::deliver::detach;
use crate::pubsub::{Cause, Kind};

/// The route by which messages reach this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Path {
    /// The peer streams and this node's own log.
    #[default]
    Mesh,
    /// The stream to a gateway that has this number.
    Gateway(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Intake {
    pub(super) current: Path,
    pub(super) next: Option<Path>,
    pub(crate) seen: Seen,
    held: Held,
}

#[derive(Debug, Default)]
struct Held {
    messages: Vec<Publication>,
    bytes: u64,
    dropped: u64,
}

impl Intake {
    /// Returns `true` if this node sends to its peers itself, and no switch is under way.
    pub(crate) fn is_direct(&self) -> bool {
        self.current == Path::Mesh && self.next.is_none()
    }

    pub(crate) const fn is_switching(&self) -> bool {
        self.next.is_some()
    }

    fn uses(&self, path: Path) -> bool {
        self.current == path || self.next == Some(path)
    }

    /// Cancels a switch.
    pub(super) fn cancel(&mut self) {
        (self.next, self.held) = (None, Held::default());
    }

    fn hold(&mut self, message: &Publication, limit: u64) {
        let Publication { channel, payload, .. } = message;
        let size = (size_of::<Publication>() + channel.len() + payload.len()) as u64;
        if self.held.bytes.saturating_add(size) > limit {
            self.held.dropped += 1;
            return;
        }
        self.held.bytes += size;
        let channel = Bytes::copy_from_slice(channel);
        let payload = detach(payload);
        self.held.messages.push(Publication { channel, payload, ..*message });
    }
}

impl State {
    /// Returns `false` if a gateway answers for this node's subscribers and responders.
    pub(crate) fn answers_for_itself(&self) -> bool {
        self.intake.uses(Path::Mesh) || self.current_link().is_none()
    }

    /// Passes a run from a peer or from the log to the subscribers here and on the light nodes.
    pub(crate) fn receive_run(&mut self, run: &[Publication], reached: &mut [u64]) {
        let Some(first) = run.first() else { return };
        let messages = run.iter().map(|it| (it.stamp, it.position, &it.payload[..]));
        let frames = || wire::messages(first.kind, 0, &first.channel, messages);
        self.downlinks.send(first.kind, &first.channel, first.publisher(), frames, reached);
        self.accept_run(Path::Mesh, run, reached);
    }

    /// Delivers, holds or drops a run of one publisher, and adds its receivers here to `reached`.
    pub(crate) fn accept_run(&mut self, path: Path, run: &[Publication], reached: &mut [u64]) {
        let Some(first) = run.first() else { return };
        // This node delivered and counted its own messages when it published them.
        let is_own = first.publisher() == Some(self.node);
        if is_own || !(self.intake.uses(path) || self.answers_for_itself()) {
            return;
        }
        let is_current = self.intake.current == path;
        let is_skipped = |at: &usize| !(is_current && self.is_new(run[*at].stamp));
        let skipped: Vec<usize> = (0..run.len()).filter(is_skipped).collect();
        if skipped.is_empty() {
            let posts: Vec<_> = run.iter().map(Publication::as_message).collect();
            return self.deliver_run(first.kind, &posts, reached);
        }
        let mut matches = 0;
        self.table.matching(first.kind, &first.channel, |_| matches += 1);
        reached.iter_mut().for_each(|count| *count = count.saturating_add(matches));
        for (at, message) in run.iter().enumerate() {
            if skipped.binary_search(&at).is_err() {
                self.deliver(message.kind, message.as_message());
            } else if matches > 0 && self.intake.next == Some(path) {
                self.intake.hold(message, self.uplink.limit);
            }
        }
    }

    fn is_new(&mut self, stamp: Option<Stamp>) -> bool {
        let Some(stamp) = stamp else { return true };
        let verdict = self.intake.seen.check(stamp);
        if let Some(publisher) = stamp.publisher().filter(|_| verdict.has_gap) {
            self.report_here(&Loss::Link(publisher), None);
        }
        verdict.is_new
    }

    /// Makes `path` the current one, and delivers the held messages that are new.
    pub(super) fn switch_intake(&mut self, path: Path) {
        let Held { messages, dropped, .. } = std::mem::take(&mut self.intake.held);
        (self.intake.current, self.intake.next) = (path, None);
        self.intake.seen.switches += 1;
        self.report_here(&Loss::Links, Some(dropped));
        for message in messages {
            self.accept_run(path, &[message], &mut [0]);
        }
    }

    /// Reports a loss on `path` to all subscribers that depend on it.
    pub(crate) fn report_loss(&self, path: Path, loss: &Loss, count: Option<u64>) {
        if path == Path::Mesh {
            self.downlinks.report(loss, count);
        }
        let is_own = matches!(loss, Loss::Link(publisher) if *publisher == self.node);
        if self.intake.uses(path) && !is_own {
            self.report_here(loss, count);
        }
    }

    /// Reports a loss to this node's own subscribers.
    pub(crate) fn report_here(&self, loss: &Loss, count: Option<u64>) {
        let cause = match loss {
            _ if count == Some(0) => return,
            Loss::Link(publisher) => Cause::Link { publisher: *publisher },
            Loss::Links => Cause::Links,
            Loss::Keyspace(_) => Cause::Keyspace,
        };
        let affected = self.table.listeners_where(|kind, name| loss.affects(kind, name));
        affected.for_each(|listener| listener.queue.report_loss(cause, count));
    }
}

impl Loss {
    /// Returns `true` if the lost messages may have matched a subscription.
    pub(super) fn affects(&self, kind: Kind, name: &[u8]) -> bool {
        let Self::Keyspace(prefixes) = self else { return true };
        prefixes.iter().any(|prefix| may_match(kind, name, prefix))
    }
}
