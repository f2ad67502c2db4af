//! Lets a Rust program watch a hash or a set: it gets the contents, and then each change, converted
//! to its own types.
//!
//! Invariant: a field that cannot be converted is reported as an error, and the others still arrive.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{FutureExt, Stream};
use quorate_data::command::{self, Command};
use quorate_data::keyspace::follow::FieldChange;
use tokio::sync::mpsc::error::TryRecvError;

use super::{Arg, Db, Error, ErrorKind, FromValue, Result, Value, job};
use crate::node::Node;
use crate::node::follow::{Page, PageKind, PageReceiver, follow_key};

/// How many bytes of a field's name an error shows.
const SHOWN_NAME_MAX: usize = 64;

/// An item of a [`Follower`], with values of type `V` and fields of type `F`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change<V = Bytes, F = String> {
    /// All fields with their values. They replace whatever the reader has.
    Snapshot(Vec<(F, V)>),
    /// A field was added, or has another value.
    Set {
        /// The field, or the member of a set.
        field: F,
        /// The new value, which is empty for a set.
        value: V,
    },
    /// A field was deleted, has expired, or has ended with the process that had bound it.
    Removed {
        /// The field, or the member of a set.
        field: F,
    },
}

/// A [`Stream`] of the changes of a hash or a set, in commit order. Created by [`Db::follow`].
///
/// The first item is a snapshot. Another one comes in place of changes that were missed, for
/// example by a slow reader. A field that cannot be converted is left out and reported as an error,
/// and the stream continues. It ends when the node leaves, or after an error if the node fails.
///
/// ```no_run
/// # async fn example(db: quorate::Db) -> quorate::Result<()> {
/// let mut online = db.follow::<String>("online").await?;
/// while let Some(change) = online.next().await {
///     if let quorate::Change::Removed { field } = change? {
///         println!("{field} has left");
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # What a follower sees
///
/// - **Every change, whatever caused it:** commands, transactions, scripts, expiry, eviction,
///   `RENAME`, `RESTORE`, flushes, and bound state that is removed or restored.
/// - **The net effect of each write.** If a command, transaction or script leaves a field's value
///   unchanged, the field is not reported.
/// - **The changes of one write together.** After the last of them, your copy equals a state that
///   the key really had. `Follower::is_mid_write` is true until then.
/// - **A missing key as empty.** A key that gets another type later also counts as empty.
/// - **An expired field when the cluster removes it.** That can be slightly after reads have
///   stopped returning it.
///
/// The error for a change that cannot be converted names the field. A snapshot omits such fields,
/// and is followed by one error.
///
/// While its process is cut off from the cluster, a follower just waits, and the node reports
/// `halted`. The follower catches up afterwards. Only `Db::follow` itself can time out.
///
/// # New snapshots
///
/// A snapshot can arrive at any time, so always replace your copy when you get one. To find out
/// what has changed in the meantime, compare the two. The snapshot is never older than your copy,
/// unless the cluster itself has lost writes.
///
/// Some of the causes concern *light nodes*. These keep no copy of the cluster's data, and follow a
/// key through a node that does, their *gateway*.
///
/// | cause | details |
/// |---|---|
/// | Your code reads too slowly. | More than 4 MiB of changes are queued on the node that serves the follower. Each change counts as its field and value plus 96 bytes. |
/// | A large key is created, deleted or replaced at once. | One entry of the replication log does that to more than 16,384 followed fields, counting both old and new ones. |
/// | The node skips part of the replication log. | This happens after a long network outage, a recovery or a split. |
/// | The node's role changes. | On a light node, a new gateway, connection or session has the same effect. |
/// | The gateway is shutting down. | The light node then reads the whole key twice a second, and delivers a snapshot if it has changed. |
///
/// # Cost
///
/// Following causes no writes, and does not make a light node keep a copy of the cluster's data. A
/// change costs the same in a hash of any size, and a snapshot costs as much as `HGETALL`. A node
/// that serves followers does one extra lookup for each written key, to see whether it is followed.
///
/// Follow a key once in each process, and pass the changes on to your players. On a light node,
/// every follower has its own byte stream to the gateway, which carries up to 64 KiB per round
/// trip.
pub struct Follower<V = Bytes, F = String> {
    /// `None` once the stream has ended.
    node: Option<Node>,
    pages: PageReceiver,
    changes: std::vec::IntoIter<FieldChange>,
    /// Reports the fields that the last snapshot has left out.
    snapshot_error: Option<Error>,
    is_mid_write: bool,
    types: PhantomData<fn() -> (V, F)>,
}

/// # Following
impl Db {
    /// Follows a hash whose values are `V`, or a set with `V = ()`. Use it to keep a local copy of
    /// the key up to date without polling.
    ///
    /// Following starts when this call returns, and stops when the stream is dropped or the node
    /// leaves. The first snapshot includes every write that was acknowledged before this call. A
    /// missing key is empty. `Follower` describes what the stream delivers.
    ///
    /// ```rust
    /// use quorate::Change;
    ///
    /// async fn watch_players(db: quorate::Db) -> quorate::Result<()> {
    ///     let mut online = db.follow::<String>("online").await?;
    ///     while let Some(change) = online.next().await {
    ///         match change? {
    ///             Change::Snapshot(all) => println!("{} players", all.len()),
    ///             Change::Set { field, value } => println!("{field} is in {value}"),
    ///             Change::Removed { field } => println!("{field} has left"),
    ///             _ => {}
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails with `WRONGTYPE` if the key holds another type, and otherwise as a read does.
    pub async fn follow<V: FromValue>(&self, key: impl Arg) -> Result<Follower<V>> {
        self.follow_as(key).await
    }

    /// Like [`Db::follow`], for fields of any type, such as numbers or bytes.
    ///
    /// # Errors
    /// See [`Db::follow`].
    pub async fn follow_as<V: FromValue, F: FromValue>(
        &self,
        key: impl Arg,
    ) -> Result<Follower<V, F>> {
        let key = key.to_bytes()?;
        Ok(Follower {
            pages: self.follow_pages(key).await?,
            node: Some(self.node.clone()),
            changes: Vec::new().into_iter(),
            snapshot_error: None,
            is_mid_write: false,
            types: PhantomData,
        })
    }

    async fn follow_pages(&self, key: Bytes) -> Result<PageReceiver> {
        self.check_database()?;
        job::ready(&self.node).await?;
        Command::check_keys(&["TYPE".into(), key.clone()], self.node.key_max())?;
        let (kind, pages) = follow_key(&self.node, (self.database, key)).await?;
        if kind == PageKind::WrongType {
            return Err(Error::new(ErrorKind::Refused, command::Error::WrongType));
        }
        Ok(pages)
    }
}

impl<V: FromValue, F: FromValue> Follower<V, F> {
    /// Waits for the next change. Returns `None` once the node has left.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Change<V, F>>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the next change if it has arrived. Never blocks, and needs no runtime.
    pub fn try_receive(&mut self) -> Option<Result<Change<V, F>>> {
        self.next_buffered().or_else(|| match self.pages.try_recv() {
            Ok((page, _)) => self.begin(page),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => self.end(),
        })
    }

    /// Returns `true` if the next change belongs to the same command, transaction or script as the
    /// last one. It has then arrived already. Otherwise the changes so far add up to a state that
    /// the key really had.
    #[must_use]
    pub const fn is_mid_write(&self) -> bool {
        self.is_mid_write
    }

    fn next_buffered(&mut self) -> Option<Result<Change<V, F>>> {
        if let Some(error) = self.snapshot_error.take() {
            return Some(Err(error));
        }
        let FieldChange { field, value, has_more } = self.changes.next()?;
        self.is_mid_write = has_more;
        Some(match value {
            Some(value) => {
                convert_entry(&field, value).map(|(field, value)| Change::Set { field, value })
            }
            None => convert(&field, field.clone()).map(|field| Change::Removed { field }),
        })
    }

    /// Returns the first item of `page`, and buffers the others.
    fn begin(&mut self, page: Page) -> Option<Result<Change<V, F>>> {
        if page.kind == PageKind::Changes {
            self.changes = page.fields.into_iter();
            return self.next_buffered();
        }
        let total = page.fields.len();
        let mut entries = Vec::with_capacity(total);
        let mut first_error = None;
        for FieldChange { field, value, .. } in page.fields {
            match convert_entry(&field, value.unwrap_or_default()) {
                Ok(entry) => entries.push(entry),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let count = total - entries.len();
        self.snapshot_error = first_error.map(|error| {
            Error::conversion(format_args!("the snapshot lacks {count} of {total} fields; {error}"))
        });
        Some(Ok(Change::Snapshot(entries)))
    }

    /// Ends the stream, with one error if the node has failed.
    fn end(&mut self) -> Option<Result<Change<V, F>>> {
        let node = self.node.take()?;
        let reason = tokio::task::unconstrained(node.stopped()).now_or_never()?;
        let text = format!("CLUSTERDOWN this node has stopped: {reason}");
        Some(Err(Error::new(ErrorKind::Stopped, text)))
    }
}

fn convert_entry<F: FromValue, V: FromValue>(field: &Bytes, value: Bytes) -> Result<(F, V)> {
    Ok((convert(field, field.clone())?, convert(field, value)?))
}

/// Converts the name or the value of `field`.
fn convert<T: FromValue>(field: &[u8], bytes: Bytes) -> Result<T> {
    T::from_value(Value::Bytes(bytes)).map_err(|error| {
        let name = field.get(..SHOWN_NAME_MAX).unwrap_or(field).escape_ascii();
        Error::conversion(format_args!("field '{name}': {error}"))
    })
}

impl<V: FromValue, F: FromValue> Stream for Follower<V, F> {
    type Item = Result<Change<V, F>>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let mut item = this.next_buffered();
        while item.is_none() {
            let Some((page, _)) = ready!(this.pages.poll_recv(context)) else {
                return Poll::Ready(this.end());
            };
            item = this.begin(page);
        }
        Poll::Ready(item)
    }
}

impl<V, F> fmt::Debug for Follower<V, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower").finish_non_exhaustive()
    }
}
