//! Named objects with conditional writes, in S3, in a folder or in simulated memory.
//!
//! [`Bucket`] adds limits, deadlines and counters to a [`Backend`]. It repeats a request only on
//! demand, because a repeated conditional write can fail against its own first attempt. An object
//! is absent only if the store says so: a missing bucket or missing access is an error.

mod check;
mod credentials;
mod error;
mod folder;
mod http;
mod location;
mod memory;
mod retry;
mod s3;
mod seal;
mod service;
#[cfg(test)]
mod tests;

use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::time::Clock;
use quorate_base::time::timeouts::TRANSFER_TIMEOUT;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::OnceCell;

pub use self::error::{Cause, Error};
pub use self::location::Location;
pub use self::memory::{Fault, Memory};
pub use self::retry::LARGE_BYTES;
use self::retry::{Failure, Speed};
pub use self::seal::DataKey;

/// The size limit of an object, and of any reply.
pub const OBJECT_BYTES_MAX: usize = 16 << 20;
const NAME_BYTES_MAX: usize = 200;
const PAGE_NAMES_MAX: usize = 1_000;

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;
/// A request in progress. A write that is dropped may still take effect.
pub type Pending<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// Identifies the contents of an object.
///
/// Equal contents may have equal versions, as in S3. An object that serves as a fence must
/// therefore never repeat its bytes, which sealing ensures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version(String);

impl Version {
    fn of(bytes: &[u8]) -> Self {
        Self(hex(digest(&SHA256, bytes).as_ref()))
    }
}

/// When a write takes effect.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Condition {
    /// In any case.
    Always,
    /// If the object does not exist.
    Absent,
    /// If the object exists in this version.
    Matches(Version),
}

impl Condition {
    fn check(&self, current: Option<&[u8]>) -> Result<(), Error> {
        let holds = match self {
            Self::Always => true,
            Self::Absent => current.is_none(),
            Self::Matches(version) => current.is_some_and(|bytes| Version::of(bytes) == *version),
        };
        if holds { Ok(()) } else { Err(Error::ConditionFailed) }
    }
}

/// A part of a listing.
#[derive(Debug)]
#[non_exhaustive]
pub struct Page {
    /// Up to 1,000 names. There may be none even if a page follows.
    pub names: Vec<String>,
    /// The cursor of the next page, if there is one.
    pub next: Option<String>,
}

impl Page {
    fn first_of(sorted: impl Iterator<Item = String>) -> Self {
        let names: Vec<String> = sorted.take(PAGE_NAMES_MAX).collect();
        Self { next: names.get(PAGE_NAMES_MAX - 1).cloned(), names }
    }
}

/// The requests that were begun, and the bytes of their objects.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names say what is counted")]
pub struct Counters {
    pub gets: u64,
    pub puts: u64,
    pub lists: u64,
    pub deletes: u64,
    pub bytes_sent: u64,
    pub bytes_received: u64,
}

/// A kind of object store. Use it through [`Bucket`].
pub trait Backend: Debug + Send + Sync {
    /// Returns an object, or `None` if it is absent.
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<(Bytes, Version)>>;
    /// Writes an object atomically and durably, and returns its new version.
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, when: Condition) -> Pending<'a, Version>;
    /// Lists the names that begin with `prefix`. `cursor` is the previous [`Page::next`].
    fn list<'a>(&'a self, prefix: &'a str, cursor: Option<&'a str>) -> Pending<'a, Page>;
    /// Removes an object if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()>;
    /// Returns `true` if each request may cost money.
    fn bills_requests(&self) -> bool {
        true
    }
    /// Chooses the way in which later writes express their conditions. Returns `false` if there is
    /// none with this number. [`Bucket::check_conditions`] tries them in order, from 0.
    fn use_dialect(&self, number: usize) -> bool {
        number == 0
    }
    /// Returns the room that is left, or `None` if the store does not tell.
    fn free_bytes(&self) -> Pending<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }
}

/// A handle to an object store. Its clones share connections and counters.
#[derive(Clone, Debug)]
pub struct Bucket {
    backend: Arc<dyn Backend>,
    shared: Arc<Shared>,
    timeout: Duration,
    /// `None` if requests are not repeated. Otherwise the size to expect of an object that is read.
    repeats_for: Option<usize>,
    /// Whether its errors may be [`Error::Rejected`].
    tells_causes: bool,
}

#[derive(Debug, Default)]
struct Shared {
    counters: Mutex<Counters>,
    upstream: Mutex<Speed>,
    downstream: Mutex<Speed>,
    /// Set once the backend's dialect has passed a check. It never changes again.
    has_dialect: OnceCell<()>,
}

impl Bucket {
    /// Uses `backend`, with a deadline of one minute for each request.
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        let shared = Arc::default();
        Self { backend, shared, timeout: TRANSFER_TIMEOUT, repeats_for: None, tells_causes: false }
    }

    /// Reads the settings and root certificates for `location`. It sends no request.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid.
    pub fn open(location: &Location, lookup: Environment<'_>, clock: Clock) -> Result<Self, Error> {
        let lookup = |name: &str| Some(lookup(name)?.trim().to_owned()).filter(|v| !v.is_empty());
        Ok(Self::new(match location {
            Location::S3 { bucket, prefix } => {
                Arc::new(s3::S3::new(bucket, prefix, &lookup, clock)?)
            }
            Location::Folder(path) => Arc::new(folder::Folder::new(path)),
        }))
    }

    /// Returns a clone with another deadline for each request.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a clone that repeats a request within its deadline, after a passing failure or
    /// without an answer. The objects that it reads have about `bytes`.
    ///
    /// The contents of each conditional write must be unique, because they show whether it has landed.
    #[must_use]
    pub fn with_retries(&self, bytes: usize) -> Self {
        Self { repeats_for: Some(bytes), ..self.with_causes() }
    }

    /// Returns a clone whose errors have a [`Cause`] if the store gives one. Other handles report
    /// those as [`Error::Failed`] or [`Error::OutcomeUnknown`], on which programs rely.
    #[must_use]
    pub(crate) fn with_causes(&self) -> Self {
        Self { tells_causes: true, ..self.clone() }
    }

    /// Returns the time to leave between two writes of one object. It is zero unless the store has
    /// lately asked for a pause.
    pub fn rewrite_pause(&self) -> Duration {
        self.shared.upstream.lock().rewrite_pause()
    }

    /// Returns the room that is left, if the store tells it in time.
    pub async fn free_bytes(&self) -> Option<u64> {
        tokio::time::timeout(self.timeout, self.backend.free_bytes()).await.ok()?.ok()?
    }

    /// Returns `true` if each request may cost money.
    pub fn bills_requests(&self) -> bool {
        self.backend.bills_requests()
    }

    /// Returns the totals of this handle and its clones.
    pub fn counters(&self) -> Counters {
        *self.shared.counters.lock()
    }

    /// See [`Backend::get`].
    pub fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<(Bytes, Version)>> {
        Box::pin(async move {
            check_name(name)?;
            let Shared { counters, downstream, .. } = &*self.shared;
            let attempt = || {
                counters.lock().gets += 1;
                self.backend.get(name)
            };
            let found = self.request(downstream, self.repeats_for.unwrap_or(0), &attempt).await;
            let found = found.map_err(|it| it.error.without_effect())?;
            Ok(found.inspect(|(bytes, _)| counters.lock().bytes_received += bytes.len() as u64))
        })
    }

    /// See [`Backend::put`].
    pub fn put<'a>(&'a self, name: &'a str, bytes: Bytes, when: Condition) -> Pending<'a, Version> {
        Box::pin(async move {
            check_name(name)?;
            if bytes.len() > OBJECT_BYTES_MAX {
                return Err(Error::Invalid(too_large(&name)));
            }
            let Shared { counters, upstream, .. } = &*self.shared;
            let attempt = || {
                counters.lock().puts += 1;
                counters.lock().bytes_sent += bytes.len() as u64;
                self.backend.put(name, bytes.clone(), when.clone())
            };
            let result = self.request(upstream, bytes.len(), &attempt).await;
            // The write may have failed against an earlier attempt of its own.
            if let Err(Failure { error: Error::ConditionFailed, is_in_doubt: true }) = result
                && let Ok(Some((stored, version))) = self.get(name).await
                && stored == bytes
            {
                return Ok(version);
            }
            Ok(result?)
        })
    }

    /// See [`Backend::list`].
    pub fn list<'a>(&'a self, prefix: &'a str, cursor: Option<&'a str>) -> Pending<'a, Page> {
        Box::pin(async move {
            let attempt = || {
                self.shared.counters.lock().lists += 1;
                self.backend.list(prefix, cursor)
            };
            let page = self.request(&self.shared.downstream, 0, &attempt).await;
            let mut page = page.map_err(|it| it.error.without_effect())?;
            page.names.retain(|name| check_name(name).is_ok());
            Ok(page)
        })
    }

    /// See [`Backend::delete`].
    pub fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            check_name(name)?;
            let attempt = || {
                self.shared.counters.lock().deletes += 1;
                self.backend.delete(name)
            };
            Ok(self.request(&self.shared.upstream, 0, &attempt).await?)
        })
    }

    async fn request<'a, T>(
        &self,
        speed: &Mutex<Speed>,
        bytes: usize,
        attempt: &(dyn Fn() -> Pending<'a, T> + Sync),
    ) -> Result<T, Failure> {
        let attempts = async {
            match self.repeats_for {
                Some(_) => retry::repeat(speed, bytes, attempt).await,
                None if self.tells_causes => Ok(attempt().await?),
                None => Ok(attempt().await.map_err(Error::without_cause)?),
            }
        };
        tokio::time::timeout(self.timeout, attempts).await.map_err(|_| {
            Error::OutcomeUnknown(format!("the store did not answer within {:?}", self.timeout))
        })?
    }
}

/// Accepts only names that mean the same in a URL and in a file system that ignores case.
fn check_name(name: &str) -> Result<(), Error> {
    if is_plain_path(name) && !name.contains(char::is_uppercase) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "object name {name:?} is not a path of up to {NAME_BYTES_MAX} of a-z, 0-9, '-', '_' and '.'"
    )))
}

fn is_plain_path(path: &str) -> bool {
    path.len() <= NAME_BYTES_MAX
        && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
        && path.split('/').all(|part| !part.is_empty() && part.trim_matches('.') == part)
}

fn too_large(what: &dyn Display) -> String {
    format!("{what} is larger than the limit of {OBJECT_BYTES_MAX} bytes")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn random() -> Result<[u8; 32], Error> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| Error::Failed("the system gave no random bytes".into()))
}
