//! WAIT: how many other nodes have a client's writes.
//!
//! Invariant: while a bridged Redis is the primary, no cluster node counts as a copy. Source:
//! <https://redis.io/commands/wait>, Redis 7.2.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_data::command::arguments::parse_integer;
use quorate_data::command::{Error, Reply};

use super::blocking::{interrupt, or_recalled};
use super::connection::Connection;
use super::driver::{CloseReason, Driver};
use crate::node::Interrupt;
use crate::server::migration::RoutePermit;

/// ```text
/// WAIT copies milliseconds
/// ```
/// A timeout of 0 waits forever.
fn parse(words: &[Bytes]) -> Result<(usize, Option<Duration>), Error> {
    let number = |at: usize| words.get(at).and_then(|word| parse_integer(word));
    let wanted = number(1).ok_or(Error::NotInteger)?;
    let millis = number(2).ok_or(Error::text("ERR timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| Error::text("ERR timeout is negative"))?;
    Ok((usize::try_from(wanted).unwrap_or(0), (millis > 0).then(|| Duration::from_millis(millis))))
}

/// WAIT inside MULTI: replies with the current number of copies without waiting for more.
pub(super) async fn count(connection: &mut Connection, words: &[Bytes]) {
    if let Err(error) = parse(words) {
        return connection.error(&error.to_string());
    }
    if connection.permit().await.is_some_and(|permit| permit.is_redis()) {
        return connection.reply().integer(0);
    }
    let count = connection.shared.backend.await_copies(0, Box::pin(std::future::pending())).await;
    connection.reply().unsigned(count);
}

impl Driver {
    /// Blocks the client until enough nodes have its writes, it times out, or it is unblocked.
    pub(super) async fn await_copies(
        &mut self,
        words: &[Bytes],
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        self.flush().await?;
        let (wanted, time) = match parse(words) {
            Ok(parsed) => parsed,
            Err(error) => {
                self.write_reply(Ok(error.into()), is_silent).await;
                return Ok(());
            }
        };
        self.write().await?;
        if let Some(reply) = self.await_replicas(words).await? {
            self.connection.out.add_bytes(if is_silent { BytesMut::new() } else { reply });
            return Ok(());
        }
        let wake_rx = self.connection.handle.begin_wait();
        let backend = Arc::clone(&self.connection.shared.backend);
        let mut reason = None;
        let stop = Box::pin(async { reason = Some(interrupt(time, wake_rx).await) });
        let count = self.pump_until(backend.await_copies(wanted, stop)).await?;
        self.connection.handle.end_wait();
        let reply = if reason == Some(Interrupt::Error) {
            Error::text("UNBLOCKED client unblocked via CLIENT UNBLOCK").into()
        } else {
            Reply::count(count)
        };
        self.write_reply(Ok(reply), is_silent).await;
        Ok(())
    }

    /// Forwards WAIT to the bridged Redis. Returns `None` unless Redis is the primary throughout.
    async fn await_replicas(&mut self, words: &[Bytes]) -> Result<Option<BytesMut>, CloseReason> {
        let permit = self.connection.permit().await.filter(RoutePermit::is_redis);
        let Some(command) = permit.as_ref().and_then(|_| self.connection.verbatim(words)) else {
            return Ok(None);
        };
        let Some(mut proxy) = self.connection.proxy.take() else { return Ok(None) };
        let wake_rx = self.connection.handle.begin_wait();
        let is_recalled = Arc::new(AtomicBool::new(false));
        let stop = or_recalled(interrupt(None, wake_rx), permit.as_ref(), Arc::clone(&is_recalled));
        let reply = self.pump_until(Box::pin(proxy.wait(&command, stop))).await;
        self.connection.proxy = Some(proxy);
        self.connection.handle.end_wait();
        let reply = reply?;
        Ok((!is_recalled.load(Ordering::Relaxed)).then_some(reply))
    }
}
