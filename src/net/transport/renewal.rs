//! Reloads certificate files when they change, and watches for their expiry.
//!
//! Affects only new connections. Invariant: unusable files change nothing, and the last good
//! certificate stays in use.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::ClientConfig;
use quorate_base::task;
use quorate_base::time::{Clock, Timestamp};
use ring::digest;

use super::endpoint::QuicConfigs;
use super::tls::{self, Tls};
use super::{Credentials, Error, Shared};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long files must be stable before use, since certificate and key are replaced separately.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The certificates used for new connections.
#[derive(Debug)]
pub(super) struct Certificates {
    /// The files to reload from, or `None` if the certificates are derived from a secret.
    files: Option<Credentials>,
    current: Mutex<CertificateState>,
}

#[derive(Debug)]
struct CertificateState {
    configs: QuicConfigs,
    expiry: Option<Timestamp>,
    /// Hash of the files at the last load attempt, successful or not.
    fingerprint: Fingerprint,
}

/// A hash of the certificate files, or `None` if they cannot be read.
pub(super) type Fingerprint = Option<[u8; digest::SHA256_OUTPUT_LEN]>;

impl Certificates {
    pub(super) fn new(
        credentials: Credentials,
        configs: QuicConfigs,
        expiry: Option<Timestamp>,
        fingerprint: Fingerprint,
    ) -> Self {
        let files = matches!(credentials, Credentials::Pem { .. }).then_some(credentials);
        Self { files, current: Mutex::new(CertificateState { configs, expiry, fingerprint }) }
    }

    pub(super) fn client(&self) -> ClientConfig {
        self.current.lock().configs.client.clone()
    }

    pub(super) fn expiry(&self) -> Option<Timestamp> {
        self.current.lock().expiry
    }

    pub(super) const fn is_reloadable(&self) -> bool {
        self.files.is_some()
    }
}

impl Shared {
    /// Reloads the certificate files, if any. Only new connections are affected.
    pub(super) fn renew(&self, now: Timestamp) -> Result<(), Error> {
        let Some(files) = &self.certificates.files else { return Ok(()) };
        let fingerprint = hash_files(files);
        let renewed = tls::renew(files, &self.identity, now);
        let mut current = self.certificates.current.lock();
        // Record the hash even on failure, so that bad files are not retried until they change.
        current.fingerprint = fingerprint;
        let Tls { server, client, expiry, .. } = renewed?;
        current.configs = current.configs.with_tls(server, client)?;
        current.expiry = expiry;
        self.port.endpoint.set_server_config(Some(current.configs.server.clone()));
        drop(current);
        tracing::info!("reloaded the certificate files; new links use them");
        Ok(())
    }
}

pub(super) fn hash_files(credentials: &Credentials) -> Fingerprint {
    let Credentials::Pem { certificate, key, authorities } = credentials else { return None };
    let mut hash = digest::Context::new(&digest::SHA256);
    for path in [certificate, key, authorities] {
        let bytes = std::fs::read(path).ok()?;
        hash.update(&(bytes.len() as u64).to_be_bytes());
        hash.update(&bytes);
    }
    hash.finish().as_ref().try_into().ok()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ExpiryStage {
    Distant,
    WithinWeek,
    WithinDay,
    Expired,
}

impl ExpiryStage {
    fn of(expiry: Option<Timestamp>, now: Timestamp) -> Self {
        const DAY: Duration = Duration::from_hours(24);
        match expiry {
            None => Self::Distant,
            Some(expiry) if now > expiry => Self::Expired,
            Some(expiry) if expiry.since(now) <= DAY => Self::WithinDay,
            Some(expiry) if expiry.since(now) <= DAY * 7 => Self::WithinWeek,
            Some(_) => Self::Distant,
        }
    }

    fn log(self, expiry: Option<Timestamp>, now: Timestamp) {
        let hours = expiry.map_or(0, |expiry| expiry.since(now).as_secs() / 3_600);
        match self {
            Self::Distant => {}
            Self::WithinWeek | Self::WithinDay => tracing::warn!(
                hours,
                "the certificate of this node expires soon; replace node.certificate_file"
            ),
            Self::Expired => tracing::error!(
                "the certificate of this node has expired, and no new link can be made; replace node.certificate_file"
            ),
        }
    }
}

/// Reloads changed files and warns about expiry until the transport is dropped.
pub(super) async fn watch(shared: Weak<Shared>, clock: Clock) {
    let mut logged_stage = ExpiryStage::Distant;
    let mut changed = None;
    loop {
        let Some(shared) = shared.upgrade() else { return };
        let state = Arc::clone(&shared);
        // The disk may be slow, so keep the read off the runtime.
        let latest =
            task::spawn_blocking(move || state.certificates.files.as_ref().and_then(hash_files));
        let latest = latest.await.unwrap_or_default();
        if latest == shared.certificates.current.lock().fingerprint {
            changed = None;
        } else if changed.replace(latest) == Some(latest) {
            changed = None;
            if let Err(error) = shared.renew(clock.now()) {
                tracing::error!(%error, "the new certificate files cannot be used; keeping the previous certificate");
            }
        }
        let expiry = shared.certificates.expiry();
        let now = clock.now();
        let stage = ExpiryStage::of(expiry, now);
        if stage > logged_stage {
            stage.log(expiry, now);
        }
        logged_stage = stage;
        drop(shared);
        tokio::time::sleep(if changed.is_some() { SETTLE_TIME } else { POLL_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_changes_a_week_before_a_day_before_and_at_expiry() {
        let expiry = Timestamp::from_millis(100 * 24 * 3_600_000);
        let stage = |hours_left: u64| {
            ExpiryStage::of(
                Some(expiry),
                Timestamp::from_millis(expiry.as_millis() - hours_left * 3_600_000),
            )
        };
        for (hours, expected) in [
            (24 * 7 + 1, ExpiryStage::Distant),
            (24 * 7, ExpiryStage::WithinWeek),
            (25, ExpiryStage::WithinWeek),
            (24, ExpiryStage::WithinDay),
            (0, ExpiryStage::WithinDay),
        ] {
            assert_eq!(stage(hours), expected, "{hours} hours before");
        }
        assert_eq!(
            ExpiryStage::of(Some(expiry), Timestamp::from_millis(expiry.as_millis() + 1)),
            ExpiryStage::Expired
        );
        assert_eq!(ExpiryStage::of(None, expiry), ExpiryStage::Distant);
    }
}
