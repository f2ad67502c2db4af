//! Reloads certificate files when they change, and watches for their expiry.
//!
//! Affects only new connections. Invariant: unusable files change nothing, and the last good
//! certificate stays in use.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::ClientConfig;
use ring::digest;

use super::endpoint::Handshakes;
use super::tls::{self, Tls};
use super::{Credentials, Error, Shared};
use crate::time::{Clock, Timestamp};

/// How often the files are looked at.
const LOOK: Duration = Duration::from_secs(10);
/// How long they must stay as they are before they are used: certificate and key are replaced one after the other.
const SETTLED: Duration = Duration::from_secs(1);

/// What this node shows and demands on new connections.
#[derive(Debug)]
pub(super) struct Proof {
    /// Where it comes from, if it can change.
    files: Option<Credentials>,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    handshakes: Handshakes,
    /// When the certificate ends, if it does.
    ends: Option<Timestamp>,
    /// What the files held when they were read last, whether or not they could be used.
    read: Contents,
}

/// What the certificate files hold, as a hash.
pub(super) type Contents = Option<[u8; digest::SHA256_OUTPUT_LEN]>;

impl Proof {
    pub(super) fn new(
        credentials: Credentials,
        handshakes: Handshakes,
        ends: Option<Timestamp>,
        read: Contents,
    ) -> Self {
        let files = matches!(credentials, Credentials::Pem { .. }).then_some(credentials);
        Self { files, current: Mutex::new(Current { handshakes, ends, read }) }
    }

    /// What dials begin with.
    pub(super) fn client(&self) -> ClientConfig {
        self.current.lock().handshakes.client.clone()
    }

    /// When the certificate ends, if it does.
    pub(super) fn ends(&self) -> Option<Timestamp> {
        self.current.lock().ends
    }

    pub(super) const fn can_change(&self) -> bool {
        self.files.is_some()
    }
}

impl Shared {
    /// Reads the certificate files, if there are any, and uses them for every connection from now on.
    pub(super) fn renew(&self, now: Timestamp) -> Result<(), Error> {
        let Some(files) = &self.proof.files else { return Ok(()) };
        let read = contents(files);
        let renewed = tls::renew(files, &self.identity, now);
        let mut current = self.proof.current.lock();
        current.read = read;
        let Tls { server, client, ends, .. } = renewed?;
        current.handshakes = current.handshakes.renewed(server, client)?;
        current.ends = ends;
        self.endpoint.set_server_config(Some(current.handshakes.server.clone()));
        drop(current);
        tracing::info!("reloaded the certificate files; new links use them");
        Ok(())
    }
}

/// Hashes the files; none when one of them cannot be read.
pub(super) fn contents(credentials: &Credentials) -> Contents {
    let Credentials::Pem { certificate, key, authorities } = credentials else { return None };
    let mut hash = digest::Context::new(&digest::SHA256);
    for path in [certificate, key, authorities] {
        let bytes = std::fs::read(path).ok()?;
        hash.update(&(bytes.len() as u64).to_be_bytes());
        hash.update(&bytes);
    }
    hash.finish().as_ref().try_into().ok()
}

/// How near the end of a certificate is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Far,
    Week,
    Day,
    Over,
}

impl Stage {
    fn of(ends: Option<Timestamp>, now: Timestamp) -> Self {
        const DAY: Duration = Duration::from_hours(24);
        match ends {
            None => Self::Far,
            Some(ends) if now > ends => Self::Over,
            Some(ends) if ends.since(now) <= DAY => Self::Day,
            Some(ends) if ends.since(now) <= DAY * 7 => Self::Week,
            Some(_) => Self::Far,
        }
    }

    /// Says so once.
    fn tell(self, ends: Option<Timestamp>, now: Timestamp) {
        let hours = ends.map_or(0, |ends| ends.since(now).as_secs() / 3_600);
        match self {
            Self::Far => {}
            Self::Week | Self::Day => tracing::warn!(
                hours,
                "the certificate of this node expires soon; replace node.certificate_file"
            ),
            Self::Over => tracing::error!(
                "the certificate of this node has expired, and no new link can be made; replace node.certificate_file"
            ),
        }
    }
}

/// Looks after the files until the transport is dropped.
pub(super) async fn watch(shared: Weak<Shared>, clock: Clock) {
    let (mut told, mut changed) = (Stage::Far, None);
    loop {
        let Some(shared) = shared.upgrade() else { return };
        let looking = Arc::clone(&shared);
        // Files may be on a disk that is slow.
        let found =
            tokio::task::spawn_blocking(move || looking.proof.files.as_ref().and_then(contents));
        let found = found.await.unwrap_or_default();
        if found == shared.proof.current.lock().read {
            changed = None;
        } else if changed.replace(found) == Some(found) {
            changed = None;
            if let Err(error) = shared.renew(clock.now()) {
                tracing::error!(%error, "the new certificate files cannot be used; keeping the previous certificate");
            }
        }
        let (ends, now) = (shared.proof.ends(), clock.now());
        let stage = Stage::of(ends, now);
        if stage > told {
            stage.tell(ends, now);
        }
        told = stage;
        drop(shared);
        tokio::time::sleep(if changed.is_some() { SETTLED } else { LOOK }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_told_a_week_and_a_day_before_and_when_it_has_come() {
        let ends = Timestamp::from_millis(100 * 24 * 3_600_000);
        let stage = |hours_left: u64| {
            Stage::of(Some(ends), Timestamp::from_millis(ends.as_millis() - hours_left * 3_600_000))
        };
        for (hours, expected) in [
            (24 * 7 + 1, Stage::Far),
            (24 * 7, Stage::Week),
            (25, Stage::Week),
            (24, Stage::Day),
            (0, Stage::Day),
        ] {
            assert_eq!(stage(hours), expected, "{hours} hours before");
        }
        assert_eq!(
            Stage::of(Some(ends), Timestamp::from_millis(ends.as_millis() + 1)),
            Stage::Over
        );
        assert_eq!(Stage::of(None, ends), Stage::Far);
    }
}
