//! Opens an object store (an S3 bucket or a folder), and reads and conditionally writes its *head*:
//! the one object that holds the lease and names the stored copy of the state.
//!
//! Invariant: each write of the head goes through [`Remote::write`], which keeps to the provider's
//! limit on the rate of writes to one object.
//!
//! # The objects in a store
//!
//! | object | contents | file |
//! |---|---|---|
//! | `head` | The lease, and the current and the previous chain. The lease is `held`, `released` or `retired`. The head also has a sequence number, the tenure, the writer's formation, term and id, the ticket list, the number of acquisitions that may have lost writes, the services that own the store, whether the holder's server listens, and the kernel locks of a holder that is the only replica. | `head.rs` |
//! | `head.spare` | A copy of the head from after the last snapshot or change of leader, which an operator can copy over a damaged head. A conditional write replaces it, and only with a higher sequence number. | `remote.rs` |
//! | `head.waiting` | The notice of a node that reaches no cluster and waits for the lease. | `successor.rs` |
//! | `head.asking` | A process's request that the holder hand the lease over. | `request.rs` |
//! | `head.seeds` | The replicas' addresses, and a hash of their service. | `addresses.rs` |
//! | `head.analysis` | A cache for the analysis of a game's code. Any process of the fleet may replace it, and nothing depends on it. | `cache.rs` |
//! | `data/SEQUENCE-ID/NUMBER` | Up to 4 MiB of a snapshot, or of the committed entries after it. `ID` is random, and has 16 hexadecimal digits. A name never gets other contents. | `chain.rs` |
//! | `history/END-SEQUENCE-SECONDS` | The record of a chain that has been replaced. The name gives the time up to which that chain was the cluster's state, the sequence number of its snapshot, and how long it is kept. | `archive.rs` |
//! | `check/ID` | A short-lived object on which a process tests conditional writes. | `src/disk/object_store/check.rs` |
//!
//! Objects are written before the head that names them, and every head has a chain. All objects
//! except those in `check/` are encrypted and bound to their names. Each chain has a random key,
//! which is in the head, and any of the writer's secrets opens the head. So the next renewal
//! completes a change of secret; see `format.rs`.
//!
//! In a folder, each object is a file with `+` in place of each slash. The folder also has `.work`
//! and `.lock`, which make writes atomic (`src/disk/object_store/folder.rs`), and `.holder`
//! (`src/disk/locks/kernel.rs`).

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::time::{Clock, timeouts};
use quorate_base::variables::{TEST_FLEET, Variables};
use quorate_disk::object_store::{Bucket, Condition, DataKey, Error, Location, Version};
use quorate_net::transport::Secret;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep_until};

use super::format::decode_head;
use super::head::{Head, Hold};
use super::options::StoreOptions;
use super::owners::Service;
use super::space::Space;

pub(super) const HEAD: &str = "head";
/// An earlier head, which an operator can copy over a damaged one.
pub(super) const SPARE_HEAD: &str = "head.spare";

/// The settings and secrets with which a node opens a store.
#[derive(Clone, Debug)]
pub struct StoreAccess {
    /// The name that the head must have. `None` accepts any, for a command that only reads.
    pub cluster: Option<String>,
    pub secrets: Vec<Secret>,
    pub options: StoreOptions,
    pub service: Service,
    pub clock: Clock,
    /// The source of the credentials.
    pub variables: Variables,
    /// Stands for every address in a simulation.
    pub simulated: Option<Bucket>,
}

impl StoreAccess {
    /// Reads the credentials for `address`. Sends no request.
    pub fn open(&self, address: &str) -> Result<Arc<Remote>, Error> {
        if self.secrets.is_empty() {
            return Err(Error::Invalid("the store is encrypted with the cluster's secret, and this node has none; set QUORATE_URL".to_owned()));
        }
        // A data folder or a backup can name the store of a real fleet.
        if self.variables.text(TEST_FLEET).is_some_and(|url| !url.contains("store=")) {
            return Err(Error::Invalid(
                "a test fleet uses only the store in its URL options".to_owned(),
            ));
        }
        let location: Location = address.parse()?;
        let bucket = match &self.simulated {
            Some(bucket) => bucket.clone(),
            None => Bucket::open(&location, &|name| self.variables.text(name), self.clock.clone())?,
        };
        Ok(Arc::new(Remote {
            address: location.to_string(),
            bucket: bucket.with_timeout(timeouts::CATCH_UP_TIMEOUT).with_retries(0),
            access: self.clone(),
            checked: OnceCell::new(),
            written_at: Mutex::default(),
            space: Space::default(),
        }))
    }
}

/// The result of reading the head.
#[derive(Clone, Debug)]
pub(crate) enum Found {
    Absent,
    /// The head is absent, but the spare head shows that the store has a state.
    Lost,
    /// No secret of this node opens it.
    Unreadable {
        version: Version,
        /// Whether it may be the intact head of another fleet.
        is_foreign: bool,
    },
    Head(Arc<Head>, Version),
}

impl Found {
    pub(crate) const ABSENT: &str = "it has no state";
    pub(crate) const LOST: &str = "its object `head` is missing, but it has a state. Copy `head.spare` to `head`, or empty the store";
    pub(crate) const UNREADABLE: &str =
        "its object `head` is damaged, or was written with another secret";

    pub(crate) fn head(&self) -> Option<&Head> {
        if let Self::Head(head, _) = self { Some(head) } else { None }
    }

    pub(crate) const fn version(&self) -> Option<&Version> {
        match self {
            Self::Absent | Self::Lost => None,
            Self::Unreadable { version, .. } | Self::Head(_, version) => Some(version),
        }
    }
}

/// An open store.
#[derive(Debug)]
pub struct Remote {
    pub address: String,
    pub(crate) bucket: Bucket,
    pub(super) access: StoreAccess,
    checked: OnceCell<()>,
    /// When the last write of the head ended.
    written_at: Mutex<Option<Instant>>,
    pub(super) space: Space,
}

impl Remote {
    pub(super) fn wrap(&self, key: &DataKey) -> Result<Vec<u8>, Error> {
        Ok(key.wrap(&Vec::from_iter(&self.access.secrets))?.to_vec())
    }

    pub(super) fn key(&self, wrap: &[u8]) -> Result<DataKey, Error> {
        DataKey::from_wrap(wrap, &Vec::from_iter(&self.access.secrets))
    }

    /// Checks that the store honours conditions, unless this process has seen that it does.
    pub(crate) async fn check(&self, random: u64) -> Result<(), Error> {
        self.checked.get_or_try_init(|| self.check_with_room(random)).await.copied()
    }

    /// Checks that again, which shows that this process may still write.
    pub(super) async fn check_again(&self, random: u64) -> Result<(), Error> {
        if self.checked.initialized() {
            return self.check_with_room(random).await;
        }
        self.check(random).await
    }

    /// Visits the names that begin with `prefix`, until `visit` returns `false`.
    pub(super) async fn list(
        &self,
        prefix: &str,
        visit: &mut (dyn FnMut(&str) -> bool + Send),
    ) -> Result<(), Error> {
        let mut cursor: Option<String> = None;
        loop {
            let page = self.bucket.list(prefix, cursor.as_deref()).await?;
            cursor = page.next;
            // A service may order a page otherwise than its pages, so each page is visited whole.
            let wants_more = page.names.iter().filter(|name| !visit(name)).count() == 0;
            if cursor.is_none() || !wants_more {
                return Ok(());
            }
        }
    }

    /// Returns the sequence number of a head that replaces `found` with a chain of its own.
    pub(crate) fn next_sequence(&self, found: &Found) -> u64 {
        let next = found.head().map_or(0, |it| it.sequence.saturating_add(1));
        next.max(self.access.clock.now().as_millis())
    }

    /// Reads the head. One of another cluster or a later format is an error, so it is never replaced.
    pub(crate) async fn read(&self) -> Result<Found, Error> {
        let Some((bytes, version)) = self.bucket.get(HEAD).await? else {
            // Objects in `data/` prove nothing, because a founder that has failed leaves some.
            let has_spare = self.bucket.get(SPARE_HEAD).await?.is_some();
            return Ok(if has_spare { Found::Lost } else { Found::Absent });
        };
        let Some(plain) = self.unseal(HEAD, &bytes) else {
            return Ok(Found::Unreadable { version, is_foreign: self.is_foreign(&bytes) });
        };
        let (cluster, head) = decode_head(&plain)?;
        if self.access.cluster.as_ref().is_some_and(|ours| *ours != cluster) {
            return Err(Error::Invalid(format!("it belongs to the cluster '{cluster}'")));
        }
        Ok(Found::Head(Arc::new(head), version))
    }

    /// Reads the head, and fails if there is none.
    pub async fn read_head(&self) -> Result<Arc<Head>, Error> {
        let why = match self.read().await? {
            Found::Head(head, _) => return Ok(head),
            Found::Absent => Found::ABSENT,
            Found::Lost => Found::LOST,
            Found::Unreadable { .. } => Found::UNREADABLE,
        };
        Err(Error::Invalid(why.to_owned()))
    }

    /// Waits until the provider accepts another write of the head. A caller that does this before
    /// it composes the head writes newer contents.
    pub(super) async fn await_write_slot(&self) {
        let slot = || Some((*self.written_at.lock())? + self.bucket.rewrite_pause());
        while let Some(at) = slot().filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
    }

    /// Replaces the head, if it is still what `over` has found. Call [`Self::check`] first.
    pub(crate) async fn write(&self, head: &Head, over: &Found) -> Result<Version, Error> {
        debug_assert!(self.checked.initialized(), "a store that ignores conditions is no fence");
        let condition = over.version().cloned().map_or(Condition::Absent, Condition::Matches);
        let sealed = self.seal(HEAD, &self.encode_head(head.clone())?)?;
        self.await_write_slot().await;
        let result = self.put(HEAD, sealed, condition).await;
        *self.written_at.lock() = Some(Instant::now());
        result
    }

    /// Replaces the spare head, unless it is newer. An old leader's would name deleted objects.
    /// Returns the spare head that was there.
    pub(super) async fn write_spare(&self, head: &Head) -> Result<Option<Head>, Error> {
        let (bytes, version) = self.bucket.get(SPARE_HEAD).await?.unzip();
        let plain = bytes.and_then(|it| self.unseal(HEAD, &it));
        let stored = plain.and_then(|it| Some(decode_head(&it).ok()?.1));
        if stored.as_ref().is_none_or(|it| it.sequence < head.sequence) {
            let condition = version.map_or(Condition::Absent, Condition::Matches);
            let spare =
                Head { hold: Hold::Held, ticket_list: Vec::new(), mark: None, ..head.clone() };
            let sealed = self.seal(HEAD, &self.encode_head(spare)?)?;
            self.put(SPARE_HEAD, sealed, condition).await?;
        }
        Ok(stored)
    }
}

#[cfg(feature = "testing")]
impl Remote {
    /// Returns the state that a start from the store would have now.
    pub async fn load_newest(&self) -> quorate_data::keyspace::Keyspace {
        let head = self.read_head().await.expect("the store has a head");
        let limits = quorate_data::keyspace::Limits::default();
        let loaded = self.load(&head.chain, limits, super::chain::Extent::Whole).await;
        loaded.expect("the stored copy is intact").1
    }
}
