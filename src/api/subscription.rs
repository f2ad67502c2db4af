//! Messages as a typed stream.
//!
//! Invariant: lost messages are reported as an error, and the stream continues.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use quorate_net::pubsub::{self, Cause, Delivery, Kind, Lost, Policy, Subscriber};

use super::argument::encode_args;
use super::{Args, Db, Error, ErrorKind, FromValue, Result, Value, job};

type ReceiveResult = Result<Delivery, pubsub::Error>;

/// A [`Stream`] of messages whose payload is a `T`. Dropping it unsubscribes.
///
/// An error means that messages were lost or a payload is not a valid `T`. The stream continues
/// after either, and ends when the node leaves. A slow reader loses the oldest messages.
///
/// ```no_run
/// # async fn example(db: quorate::Db) -> quorate::Result<()> {
/// let mut chat = db.subscribe::<String>("chat").await?;
/// while let Some(message) = chat.next().await {
///     match message {
///         Ok(message) => println!("{}", message.payload),
///         Err(error) => eprintln!("{error}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Subscription<T = Bytes> {
    subscriber: Arc<Subscriber>,
    pending_receive: Option<BoxFuture<'static, ReceiveResult>>,
    is_ended: bool,
    payload: PhantomData<fn() -> T>,
}

/// A message of a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message<T = Bytes> {
    /// The channel. Bytes that are not UTF-8 are replaced.
    pub channel: String,
    /// The decoded payload.
    pub payload: T,
}

/// # Subscriptions
impl Db {
    /// Subscribes to channels. Once this returns, every later message from any node arrives, or is
    /// reported as lost.
    ///
    /// # Errors
    /// Fails if no channel is given, a `[pubsub]` limit is reached, or the node is not ready or has
    /// stopped.
    pub async fn subscribe<T: FromValue>(&self, channels: impl Args) -> Result<Subscription<T>> {
        self.listen(Kind::Channel, encode_args(&channels)?).await.map(Subscription::from)
    }

    /// Subscribes to the channels that match glob patterns, such as `room:*`.
    ///
    /// # Errors
    /// See [`Db::subscribe`].
    pub async fn psubscribe<T: FromValue>(&self, patterns: impl Args) -> Result<Subscription<T>> {
        self.listen(Kind::Pattern, encode_args(&patterns)?).await.map(Subscription::from)
    }

    async fn listen(&self, kind: Kind, names: Vec<Bytes>) -> Result<Subscriber> {
        if names.is_empty() {
            return Err(Error::new(ErrorKind::Invalid, "ERR a subscription needs a channel"));
        }
        job::ready(&self.node).await?;
        let command = if kind == Kind::Pattern { "psubscribe" } else { "subscribe" };
        self.node.traffic().record_with(0, command, || names.clone());
        let subscriber = self.node.subscriber();
        let subscriptions =
            names.iter().map(|name| subscriber.subscribe_with(kind, name, Policy::DropOldest));
        for subscription in subscriptions.collect::<Result<Vec<_>, _>>()? {
            subscription.in_effect().await;
        }
        Ok(subscriber)
    }
}

impl<T: FromValue> Subscription<T> {
    /// Waits for the next message. Returns `None` once the node has left.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Message<T>>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the next queued message, if any. Never blocks, and needs no runtime.
    pub fn try_receive(&mut self) -> Option<Result<Message<T>>> {
        if self.is_ended {
            return None;
        }
        let received = self.subscriber.try_receive().transpose()?;
        self.decode(received)
    }

    /// Returns the underlying subscriber, for changing channels, policies or causal delivery.
    #[must_use]
    pub fn subscriber(&self) -> &Subscriber {
        &self.subscriber
    }

    fn decode(&mut self, received: ReceiveResult) -> Option<Result<Message<T>>> {
        self.is_ended = received.is_err();
        match received {
            Ok(Delivery::Message(message)) => {
                let channel = String::from_utf8_lossy(&message.channel).into_owned();
                let payload = T::from_value(Value::Bytes(message.payload));
                Some(payload.map(|payload| Message { channel, payload }))
            }
            Ok(Delivery::Lost(lost)) => Some(Err(loss_error(lost))),
            Err(pubsub::Error::Closed) => None,
            Err(error) => Some(Err(error.into())),
        }
    }
}

fn loss_error(Lost { cause, count }: Lost) -> Error {
    let summary =
        count.map_or("messages may be lost".to_owned(), |n| format!("{n} messages are lost"));
    let why = match cause {
        Cause::Slow => "the subscription was read too slowly".to_owned(),
        Cause::Link { publisher } => format!("the link from node {publisher} broke or was full"),
        Cause::Links => "this node was out of touch with others".to_owned(),
        Cause::Keyspace => "this node skipped keyspace notifications".to_owned(),
    };
    Error::new(ErrorKind::MessagesLost, format_args!("{summary}: {why}"))
}

/// With [`Policy::Disconnect`], the stream ends after reporting that its reader was too slow.
impl<T> From<Subscriber> for Subscription<T> {
    fn from(subscriber: Subscriber) -> Self {
        let subscriber = Arc::new(subscriber);
        Self { subscriber, pending_receive: None, is_ended: false, payload: PhantomData }
    }
}

impl<T: FromValue> Stream for Subscription<T> {
    type Item = Result<Message<T>>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.is_ended {
            return Poll::Ready(None);
        }
        let future = this.pending_receive.get_or_insert_with(|| {
            let subscriber = Arc::clone(&this.subscriber);
            Box::pin(async move { subscriber.receive().await })
        });
        let received = ready!(future.as_mut().poll(context));
        this.pending_receive = None;
        Poll::Ready(this.decode(received))
    }
}

impl<T> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscription").field(&self.subscriber).finish()
    }
}
