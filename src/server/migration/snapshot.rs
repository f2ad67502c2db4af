//! Turns Redis' initial snapshot, an RDB file on a connection, into batches of commands for the
//! log, called *steps*.
//!
//! A separate thread decodes the file. Invariants: only a few chunks and one value are in memory at
//! a time; keys missing from the snapshot are deleted only after it was read completely.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use quorate_base::codec;
use quorate_base::ordered::OrdSet;
use quorate_base::task;
use quorate_data::command::{Command, KeyCommand, Operation};
use quorate_data::keyspace::Snapshot;
use quorate_data::rdb::{FileReader, LeftOut};
use tokio::sync::{Mutex, mpsc};

use super::error::Error;
use super::link::{IO_TIMEOUT, Link, with_timeout};
use super::steps::{BYTES_MAX, ELEMENTS_MAX, OPERATIONS_MAX, StepWriter};
use super::{key_import, libraries};

/// The operations of one step, or the reason for skipping some data.
type Batch = Result<Vec<Operation>, String>;

#[derive(Debug)]
pub(super) enum Framing {
    Length(usize),
    /// A closing delimiter. Redis sends nothing after it until the replica acknowledges.
    Delimiter(String),
}

impl Framing {
    /// Reads the line before the snapshot.
    pub(super) fn parse(line: &str) -> Option<Self> {
        match line.strip_prefix("$EOF:") {
            Some(delimiter) => Some(Self::Delimiter(delimiter.to_owned())),
            None => line.strip_prefix('$')?.parse().ok().map(Self::Length),
        }
    }
}

/// Loads Redis' snapshot into the cluster, then deletes the keys of `before` that it lacks.
pub(super) async fn load(
    link: &mut Link,
    framing: Framing,
    before: Snapshot,
    steps: &Mutex<StepWriter>,
) -> Result<(), Error> {
    let (pieces, incoming) = mpsc::channel(4);
    let (outbox, mut batches) = mpsc::channel(2);
    let incoming = ChannelReader { pieces: incoming, piece: Bytes::new() };
    let decoder = task::spawn_blocking(move || decode(incoming, before, &outbox));
    let write = async move {
        while let Some(batch) = batches.recv().await {
            match batch {
                Ok(operations) => steps.lock().await.commit(operations).await?,
                Err(reason) => steps.lock().await.record_refusal(&reason),
            }
        }
        Ok(())
    };
    // Use `join!` because `commit` is not cancel safe. Each side ends soon after the other fails.
    let (written, received): (Result<(), Error>, _) =
        tokio::join!(write, receive(link, framing, pieces));
    written.and(received)?;
    decoder.await.map_err(io::Error::from)?
}

async fn receive(
    link: &mut Link,
    mut framing: Framing,
    to: mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    loop {
        let buffer = &mut link.buffer;
        let (count, is_last) = match &mut framing {
            Framing::Length(remaining) => {
                let count = buffer.len().min(*remaining);
                *remaining = remaining.saturating_sub(count);
                (count, *remaining == 0)
            }
            Framing::Delimiter(end) => {
                // Hold back the last bytes, which may be the start of the delimiter.
                let count = buffer.len().saturating_sub(end.len());
                let is_last = buffer.ends_with(end.as_bytes());
                if is_last {
                    buffer.truncate(count);
                }
                (count, is_last)
            }
        };
        if to.send(buffer.split_to(count).freeze()).await.is_err() || is_last {
            return Ok(());
        }
        buffer.reserve(256 * 1024);
        with_timeout(IO_TIMEOUT, link.fill()).await?;
    }
}

/// Decodes the snapshot into batches. Blocks, and stops early if the receiver is dropped.
fn decode(
    mut incoming: ChannelReader,
    before: Snapshot,
    to: &mpsc::Sender<Batch>,
) -> Result<(), Error> {
    let copy = |(database, key)| (database, Bytes::copy_from_slice(key));
    let mut stale: OrdSet<(u8, Bytes)> = before.stored_keys().map(copy).collect();
    let had_libraries = before.libraries.iter().next().is_some();
    // The snapshot would keep every overwritten value alive.
    drop(before);
    let send =
        |batch| to.blocking_send(batch).map_err(|_| io::Error::other("snapshot load aborted"));
    let mut pending = Vec::new();
    let (mut bytes, mut elements) = (0_usize, 0_usize);
    let mut push = |operation: Operation| {
        let size = codec::size_of(&operation);
        bytes = bytes.saturating_add(size);
        if pending.len() >= OPERATIONS_MAX || bytes > BYTES_MAX || elements >= ELEMENTS_MAX {
            send(Ok(std::mem::take(&mut pending)))?;
            (bytes, elements) = (size, 0);
        }
        if let Command::Key(KeyCommand::Restore { value, .. }) = &operation.command {
            elements = elements.saturating_add(value.len());
        }
        pending.push(operation);
        io::Result::Ok(())
    };
    let mut reader = FileReader::open(&mut incoming)?;
    while let Some(entry) =
        reader.next_key().map_err(|source| Error::Unreadable { origin: reader.origin(), source })?
    {
        if let Ok(database) = u8::try_from(entry.database) {
            stale.remove(&(database, entry.key.clone()));
        }
        for operation in key_import::operations(entry) {
            match operation {
                Ok(operation) => push(operation)?,
                Err(error) => send(Err(error.to_string()))?,
            }
        }
    }
    libraries::operations(had_libraries, reader.take_libraries()).try_for_each(&mut push)?;
    for left_out in reader.left_out().iter().filter(|it| **it != LeftOut::Functions) {
        send(Err(format!("not supported: {left_out:?}")))?;
    }
    for (database, key) in stale {
        push(Operation::new(database, KeyCommand::Delete { keys: vec![key] }.into()))?;
    }
    send(Ok(pending))?;
    // Drain the channel, so that `receive` consumes the whole delimiter.
    io::copy(&mut incoming, &mut io::sink())?;
    Ok(())
}

struct ChannelReader {
    pieces: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for ChannelReader {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.pieces.blocking_recv() else { return Ok(0) };
            self.piece = piece;
        }
        let count = to.len().min(self.piece.len());
        let (head, _) = to.split_at_mut(count);
        self.piece.copy_to_slice(head);
        Ok(count)
    }
}
