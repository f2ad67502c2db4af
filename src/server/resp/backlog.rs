//! The requests that a connection has read while its client reads no replies.
//!
//! A client with a blocking socket sends its whole pipeline before it reads the first reply, so
//! back pressure would deadlock it. Either its requests or its replies must be kept, and the
//! connection keeps about as much of each. The total is then at most twice the smaller one.
//!
//! Invariant: once a request is refused, no later one runs. Otherwise a transaction could lose its
//! `MULTI`, and run in part.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::timeouts;
use quorate_data::resp::ProtocolError;
use tokio::time::{Instant, sleep_until, timeout};

use super::closing::QUIET_TIME;
use super::driver::{CloseReason, Driver};

/// The memory that a word of a request takes besides its bytes.
const WORD_COST: usize = 64;
/// A client that reads while it sends makes progress sooner, and so gets back pressure.
const READ_DELAY: Duration = timeouts::STEP_INTERVAL;
/// The same for a full backlog, where a wrong guess would refuse the client's requests.
const REFUSE_DELAY: Duration = timeouts::SILENCE_TIMEOUT;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    requests: VecDeque<Vec<Bytes>>,
    bytes: usize,
    /// When a request was last added.
    grown_at: Option<Instant>,
    /// Set once the limit is exceeded: the number of later requests that have yet to get an error.
    refused: Option<u64>,
    /// The error that follows the requests. All input behind it is discarded.
    malformed: Option<ProtocolError>,
    /// Whether the client has closed its half of the connection. It may still read.
    is_complete: bool,
}

fn cost(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_COST).sum()
}

impl Backlog {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns `true` if nothing that was read ahead awaits its reply.
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.refused.is_none() && self.malformed.is_none()
    }

    fn push(&mut self, words: Vec<Bytes>) {
        if let Some(refused) = &mut self.refused {
            *refused += 1;
        } else {
            self.bytes += cost(&words);
            self.requests.push_back(words);
        }
    }

    fn pop(&mut self) -> Option<Vec<Bytes>> {
        let words = self.requests.pop_front()?;
        self.bytes -= cost(&words);
        if self.requests.is_empty() {
            self.requests.shrink_to_fit();
        }
        Some(words)
    }
}

impl Driver {
    /// Returns the next request to run, if one has arrived.
    pub(super) fn next_request(&mut self) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        if self.backlog.is_empty() {
            return self.wire.decode();
        }
        match (self.backlog.pop(), self.backlog.malformed) {
            (None, Some(error)) if self.backlog.refused.is_none() => Err(error),
            (words, _) => Ok(words),
        }
    }

    /// Returns `true` if the requests that are left were refused.
    pub(super) const fn is_refusing(&self) -> bool {
        self.backlog.refused.is_some()
    }

    fn is_backlog_full(&self) -> bool {
        self.backlog.bytes as u64 >= self.connection.shared.config.backlog_max.as_u64()
    }

    /// Returns when a client that reads no replies times out. One that is still sending a pipeline
    /// is not late.
    pub(super) fn stall_deadline(&self) -> Option<Instant> {
        let since = Some(self.wire.stalled_since?).max(self.backlog.grown_at)?;
        since.checked_add(self.connection.shared.config.timeout_write)
    }

    /// Waits until [`Self::read_ahead`] is due, while the socket takes no output.
    ///
    /// Cancel safety: safe.
    pub(super) async fn must_read_ahead(&self) -> Result<(), CloseReason> {
        // Anybody could make the node keep a backlog, if that needed no login.
        let may_read = self.connection.is_authenticated && !self.backlog.is_complete;
        let Some(since) = self.wire.stalled_since.filter(|_| may_read) else {
            return std::future::pending().await;
        };
        let is_last_resort = self.is_backlog_full() && !self.is_refusing();
        let due = since + if is_last_resort { REFUSE_DELAY } else { READ_DELAY };
        if due > Instant::now() {
            sleep_until(due).await;
        }
        self.wire.ready(true, false).await.map(drop)
    }

    /// Reads once, and moves the complete requests into the backlog.
    pub(super) async fn read_ahead(&mut self) -> Result<(), CloseReason> {
        let read = match self.backlog.malformed {
            Some(_) => self.wire.skip_input(),
            None => self.wire.read(),
        };
        let count = match read {
            Err(CloseReason::Disconnected) => {
                self.backlog.is_complete = true;
                return Ok(());
            }
            read => read?,
        };
        if count > 0 && self.is_backlog_full() {
            self.backlog.refused.get_or_insert(0);
        }
        if count > 0 && !self.is_refusing() && self.backlog.malformed.is_none() {
            self.backlog.grown_at = Some(self.wire.last_read);
        }
        while self.backlog.malformed.is_none() {
            match self.wire.decode() {
                Ok(Some(words)) => self.backlog.push(words),
                Ok(None) => break,
                Err(error) => self.backlog.malformed = Some(error),
            }
        }
        self.connection.shared.stats.count_read(count);
        self.connection.budget.spend_bytes(count).await;
        Ok(())
    }

    /// Answers each refused request with an error, and ends the connection.
    pub(super) async fn refuse_rest(&mut self) -> Result<(), CloseReason> {
        self.flush().await?;
        self.end_pipeline().await?;
        Err(CloseReason::PipelineExceeded)
    }

    /// Sends the last replies, and reads what the client has still sent. Closing a socket with
    /// unread input would reset it, and discard the replies on their way.
    pub(super) async fn end_pipeline(&mut self) -> Result<(), CloseReason> {
        self.answer_refused().await?;
        let deadline = Instant::now() + REFUSE_DELAY;
        while !self.backlog.is_complete
            && Instant::now() < deadline
            && let Ok(ready) = timeout(QUIET_TIME, self.wire.ready(true, false)).await
        {
            ready?;
            self.read_ahead().await?;
            self.answer_refused().await?;
        }
        Ok(())
    }

    async fn answer_refused(&mut self) -> Result<(), CloseReason> {
        let limit = self.connection.shared.config.backlog_max.as_u64();
        let text = format!(
            "ERR pipeline exceeds resp.backlog_max of {limit} bytes; this command was not executed; read the replies while you send, or send shorter pipelines"
        );
        self.connection.command = "";
        self.drain().await?;
        while let Some(refused @ 1..) = &mut self.backlog.refused {
            *refused -= 1;
            let is_last = *refused == 0;
            self.connection.error(&text);
            self.connection.budget.spend(1).await;
            // More requests may arrive during either wait.
            if is_last { self.drain().await? } else { self.apply_back_pressure().await? }
        }
        Ok(())
    }
}
