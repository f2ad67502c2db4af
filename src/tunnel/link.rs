//! The byte streams that one node has opened to another, multiplexed on one transport stream.
//!
//! Has their buffers, their credit, and the order of sending. Invariants: receiving a frame never
//! waits; a stream buffers at most one window in each direction; a peer that breaks these rules
//! loses the link.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::sync::{Notify, watch};

use super::frame::{DATA_MAX, Frame, WINDOW, Word};
use super::{ByteStream, Error, SERVICE_MAX, Services};
use crate::codec;
use crate::ids::NodeId;
use crate::transport::{FrameReceiver, FrameSender};

/// How many streams one node may have open to another.
const STREAMS_MAX: usize = 16_384;
/// About how many bytes go to the transport in one write.
const BATCH_MAX: usize = 64 * 1024;

/// How far one direction of a stream has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Open,
    /// No more bytes follow.
    Ended,
    /// Nor does that end read any.
    Closed,
}

#[derive(Debug, Default)]
struct Channel {
    /// The other end's answer to the opening.
    answer: Option<Result<(), String>>,
    inbox: BytesMut,
    /// Bytes that were read, for which the other end has no credit yet.
    owed: usize,
    outbox: BytesMut,
    /// Bytes that were written, and whose credit has not come back.
    spent: usize,
    own: Stage,
    /// What the other end was told of `own`.
    told: Stage,
    other: Stage,
    has_turn: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Channel {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    /// What it has to send next.
    fn next_word(&mut self) -> Option<Word> {
        if self.owed >= WINDOW / 2 {
            return u32::try_from(std::mem::take(&mut self.owed)).ok().map(Word::Credit);
        }
        if self.outbox.len() > DATA_MAX {
            return Some(Word::Data(self.outbox.split_to(DATA_MAX).freeze()));
        }
        if !self.outbox.is_empty() {
            return Some(Word::Data(std::mem::take(&mut self.outbox).freeze()));
        }
        let is_news = std::mem::replace(&mut self.told, self.own) != self.own;
        is_news.then_some(if self.own == Stage::Closed { Word::Close } else { Word::End })
    }

    fn take(&mut self, word: Word) -> Result<(), &'static str> {
        match word {
            Word::Open(_) => return Err("opened a stream against the rules"),
            Word::Accept => self.answer = Some(Ok(())),
            Word::Refuse(why) => self.answer = Some(Err(why)),
            Word::Data(bytes) if self.inbox.len() + self.owed + bytes.len() > WINDOW => {
                return Err("sent more than its credit");
            }
            Word::Data(bytes) => self.inbox.extend_from_slice(&bytes),
            Word::Credit(bytes) => {
                let sent = self.spent - self.outbox.len();
                let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= sent);
                self.spent -= bytes.ok_or("gave credit for bytes that were not sent")?;
            }
            Word::End => self.other = self.other.max(Stage::Ended),
            Word::Close => self.other = Stage::Closed,
        }
        self.wake();
        Ok(())
    }
}

#[derive(Debug, Default)]
struct Table {
    channels: BTreeMap<u64, Channel>,
    last: u64,
    /// Openings and their answers, which go first.
    greetings: Vec<Frame>,
    /// The streams that may have something to send.
    turns: VecDeque<u64>,
}

/// One end of a link.
#[derive(Debug)]
pub(super) struct Link {
    /// The node at the other end.
    pub(super) node: NodeId,
    table: Mutex<Table>,
    has_news: Notify,
    failure: watch::Sender<Option<String>>,
}

impl Link {
    pub(super) fn new(node: NodeId) -> Self {
        let (table, failure) = (Mutex::default(), watch::Sender::new(None));
        Self { node, table, has_news: Notify::new(), failure }
    }

    pub(super) fn is_up(&self) -> bool {
        self.failure.borrow().is_none()
    }

    /// Breaks all its streams. What has arrived can still be read.
    pub(super) fn fail(&self, why: &str) {
        if self.is_up() {
            let text = format!("the stream to node {} broke: {why}", self.node);
            self.failure.send_replace(Some(text));
        }
        self.table.lock().channels.values_mut().for_each(Channel::wake);
    }

    fn check(&self) -> io::Result<()> {
        let broken =
            |why: &String| Err(io::Error::new(io::ErrorKind::ConnectionReset, why.clone()));
        self.failure.borrow().as_ref().map_or(Ok(()), broken)
    }

    /// Works on a stream, and gives it a turn if it has something to send afterwards.
    fn with<R>(&self, id: u64, work: impl FnOnce(&mut Channel) -> R) -> R {
        let table = &mut *self.table.lock();
        let channel = table.channels.get_mut(&id).expect("a channel outlives its stream");
        let result = work(channel);
        let has_news =
            channel.owed >= WINDOW / 2 || !channel.outbox.is_empty() || channel.own != channel.told;
        if has_news && !std::mem::replace(&mut channel.has_turn, true) {
            table.turns.push_back(id);
            self.has_news.notify_one();
        }
        result
    }

    pub(super) async fn open(self: Arc<Self>, service: Bytes) -> Result<ByteStream, Error> {
        let id = {
            let mut table = self.table.lock();
            if table.channels.len() >= STREAMS_MAX {
                let text = format!("{STREAMS_MAX} streams to node {} are open already", self.node);
                return Err(Error::Refused(text));
            }
            table.last += 1;
            let id = table.last;
            table.channels.insert(id, Channel::default());
            table.greetings.push((id, Word::Open(service)));
            id
        };
        self.has_news.notify_one();
        let stream = ByteStream::new(Arc::clone(&self), id);
        let refused = |why| Error::Refused(format!("node {} refuses the stream: {why}", self.node));
        let answered = poll_fn(|context| {
            self.with(id, |channel| {
                if let Some(answer) = channel.answer.take() {
                    return Poll::Ready(answer.map_err(refused));
                }
                self.check().map_err(|error| Error::Unreachable(error.to_string()))?;
                channel.reader = Some(context.waker().clone());
                Poll::Pending
            })
        });
        answered.await.map(|()| stream)
    }

    pub(super) fn read(
        &self,
        id: u64,
        context: &Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(id, |channel| {
            if channel.inbox.is_empty() && channel.other == Stage::Open {
                self.check()?;
                channel.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            let count = channel.inbox.len().min(into.remaining());
            into.put_slice(&channel.inbox[..count]);
            channel.inbox.advance(count);
            channel.owed += count;
            if channel.inbox.is_empty() {
                // An idle stream holds no buffer.
                channel.inbox = BytesMut::new();
            }
            Poll::Ready(Ok(()))
        })
    }

    pub(super) fn write(
        &self,
        id: u64,
        context: &Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with(id, |channel| {
            self.check()?;
            if channel.own != Stage::Open || channel.other == Stage::Closed {
                let text = format!("the stream to node {} is closed", self.node);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, text)));
            }
            let count = bytes.len().min(WINDOW - channel.spent);
            if count == 0 && !bytes.is_empty() {
                channel.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            channel.outbox.extend_from_slice(&bytes[..count]);
            channel.spent += count;
            Poll::Ready(Ok(count))
        })
    }

    /// Sends the end of a stream behind its bytes. A stream that is closed is forgotten then.
    pub(super) fn end(&self, id: u64, is_closed: bool) {
        self.with(id, |channel| channel.own = if is_closed { Stage::Closed } else { Stage::Ended });
    }

    /// Waits for frames to send. The streams take turns.
    async fn outgoing(&self) -> Vec<Frame> {
        loop {
            let frames = self.take_turns();
            if !frames.is_empty() {
                return frames;
            }
            self.has_news.notified().await;
        }
    }

    fn take_turns(&self) -> Vec<Frame> {
        let table = &mut *self.table.lock();
        let (mut frames, mut size) = (std::mem::take(&mut table.greetings), 0);
        while size < BATCH_MAX
            && let Some(id) = table.turns.pop_front()
        {
            let Some(channel) = table.channels.get_mut(&id) else { continue };
            let Some(word) = channel.next_word() else {
                channel.has_turn = false;
                continue;
            };
            size += if let Word::Data(bytes) = &word { bytes.len() } else { 1 };
            if word == Word::Close {
                table.channels.remove(&id);
            } else {
                table.turns.push_back(id);
            }
            frames.push((id, word));
        }
        frames
    }

    /// Takes in a frame. Only the end that was dialled has `services`.
    fn take(
        self: &Arc<Self>,
        (id, word): Frame,
        services: Option<&Services>,
    ) -> Result<(), &'static str> {
        let mut table = self.table.lock();
        if let Some(channel) = table.channels.get_mut(&id) {
            return channel.take(word);
        }
        // Other frames were on their way when the stream was closed here.
        let Word::Open(service) = word else { return Ok(()) };
        let is_sound = service.len() <= SERVICE_MAX && table.greetings.len() < 2 * STREAMS_MAX;
        let services = services.filter(|_| is_sound).ok_or("opened a stream against the rules")?;
        let place = match table.channels.len() < STREAMS_MAX {
            true => services.reserve(&service),
            false => Err(format!("{STREAMS_MAX} streams are open already")),
        };
        self.has_news.notify_one();
        match place {
            Ok(place) => {
                table.channels.insert(id, Channel::default());
                table.greetings.push((id, Word::Accept));
                drop(table);
                place.send(ByteStream::new(Arc::clone(self), id));
            }
            Err(why) => table.greetings.push((id, Word::Refuse(why))),
        }
        Ok(())
    }

    async fn failed(&self) {
        // The sender is part of this link.
        let _failed = self.failure.subscribe().wait_for(Option::is_some).await.map(drop);
    }

    /// Carries frames both ways until the link fails.
    pub(super) async fn run(
        self: Arc<Self>,
        mut sender: FrameSender,
        mut receiver: FrameReceiver,
        services: Option<Arc<Services>>,
    ) {
        let sending = async {
            loop {
                let mut frames = self.outgoing().await.iter().map(codec::encode).collect();
                if let Err(error) = sender.send_all(&mut frames).await {
                    return error.to_string();
                }
            }
        };
        let receiving = async {
            loop {
                let frame = match receiver.receive().await {
                    Ok(Some(frame)) => codec::decode(&frame).map_err(|_| "sent a malformed frame"),
                    Ok(None) => Err("ended the link"),
                    Err(error) => return error.to_string(),
                };
                if let Err(what) = frame.and_then(|frame| self.take(frame, services.as_deref())) {
                    return format!("the other node {what}");
                }
            }
        };
        tokio::select! {
            biased;
            () = self.failed() => {}
            why = receiving => self.fail(&why),
            why = sending => self.fail(&why),
        }
    }
}

/// Carries frames between two ends in this process, until one of them fails.
pub(super) async fn run_here(near: Arc<Link>, far: Arc<Link>, services: Arc<Services>) {
    let why = loop {
        let (frames, to) = tokio::select! {
            biased;
            () = near.failed() => break "this node has ended it",
            frames = near.outgoing() => (frames, &far),
            frames = far.outgoing() => (frames, &near),
        };
        if let Err(what) = frames.into_iter().try_for_each(|frame| to.take(frame, Some(&services)))
        {
            break what;
        }
        tokio::task::yield_now().await;
    };
    near.fail(why);
    far.fail(why);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_breaks_the_rules_is_found_out() {
        let link = Arc::new(Link::new(NodeId::from_random(1)));
        let (services, (listener, _inbox)) = (Services::default(), tokio::sync::mpsc::channel(1));
        services.0.lock().insert("s".into(), listener);
        let take = |id, word| link.take((id, word), Some(&services));
        let data = |size| Word::Data(vec![0; size].into());
        assert!(link.take((1, Word::Open("s".into())), None).is_err(), "only the dialler opens");
        assert_eq!(take(1, Word::Open("s".into())), Ok(()));
        assert!(take(1, Word::Open("s".into())).is_err(), "twice");
        assert_eq!(take(1, data(WINDOW)), Ok(()));
        assert!(take(1, data(1)).is_err(), "beyond the window");
        assert!(take(1, Word::Credit(1)).is_err(), "credit for nothing");
        assert_eq!(take(2, data(WINDOW)), Ok(()), "for a stream that is gone");
        let mut flood = (2..).take(3 * STREAMS_MAX).map(|id| take(id, Word::Open("s".into())));
        assert!(flood.any(|taken| taken.is_err()), "refusals that nobody reads");
    }
}
