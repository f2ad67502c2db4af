//! Opens a store, and reads and writes its head.
//!
//! ```text
//! head    length of the wrap (1 byte), a random key wrapped with each secret, sealed contents
//! sealed  format, the cluster's name, `Head`
//! ```

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OnceCell;

use super::head::{DATA_PREFIX, Head};
use crate::base::codec;
use crate::base::time::{Clock, timeouts};
use crate::base::variables::{TEST_FLEET, Variables};
use crate::disk::object_store::{Bucket, Condition, DataKey, Error, Location, Version};
use crate::net::transport::Secret;

const HEAD: &str = "head";
/// An earlier head, which an operator can copy over a damaged one.
const SPARE_HEAD: &str = "head.spare";
const FORMAT: u16 = 1;

/// The settings and secrets with which a node opens a store.
#[derive(Clone, Debug)]
pub(crate) struct StoreAccess {
    /// The name that the head must have. `None` accepts any, for a command that only reads.
    pub(crate) cluster: Option<String>,
    pub(crate) secrets: Vec<Secret>,
    pub(crate) clock: Clock,
    /// The source of the credentials.
    pub(crate) variables: Variables,
    /// Stands for every address in a simulation.
    pub(crate) simulated: Option<Bucket>,
}

impl StoreAccess {
    /// Reads the credentials for `address`. Sends no request.
    pub(crate) fn open(&self, address: &str) -> Result<Arc<Remote>, Error> {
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
            bucket: bucket.with_timeout(timeouts::CATCH_UP_TIMEOUT),
            access: self.clone(),
            checked: OnceCell::new(),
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
    Unreadable(Version),
    Head(Arc<Head>, Version),
}

impl Found {
    pub(crate) const LOST: &str = "its object `head` is missing, but it has a state. Copy `head.spare` to `head`, or empty the store";
    pub(crate) const UNREADABLE: &str =
        "its object `head` is damaged, or was written with another secret";

    pub(crate) fn head(&self) -> Option<&Head> {
        if let Self::Head(head, _) = self { Some(head) } else { None }
    }

    pub(crate) const fn version(&self) -> Option<&Version> {
        match self {
            Self::Absent | Self::Lost => None,
            Self::Unreadable(version) | Self::Head(_, version) => Some(version),
        }
    }
}

/// An open store.
#[derive(Debug)]
pub(crate) struct Remote {
    pub(crate) address: String,
    pub(crate) bucket: Bucket,
    access: StoreAccess,
    checked: OnceCell<()>,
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
        self.checked.get_or_try_init(|| self.bucket.check_conditions(random.into())).await.copied()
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
        let Some(plain) = self.unseal(&bytes) else { return Ok(Found::Unreadable(version)) };
        let Ok((FORMAT, cluster, head)) = codec::decode::<(u16, String, Head)>(&plain) else {
            return Err(Error::Invalid("it was written by a later release of quorate".to_owned()));
        };
        if self.access.cluster.as_ref().is_some_and(|ours| *ours != cluster) {
            return Err(Error::Invalid(format!("it belongs to the cluster '{cluster}'")));
        }
        Ok(Found::Head(Arc::new(head), version))
    }

    fn unseal(&self, bytes: &[u8]) -> Option<Bytes> {
        let (length, rest) = bytes.split_first()?;
        let (wrap, sealed) = rest.split_at_checked(usize::from(*length))?;
        self.key(wrap).ok()?.open(HEAD, sealed).ok()
    }

    /// Also wraps the chains' keys anew, so that one write completes a change of secret.
    fn seal(&self, mut head: Head) -> Result<Bytes, Error> {
        for chain in head.previous.iter_mut().chain([&mut head.chain]) {
            chain.key = self.wrap(&self.key(&chain.key)?)?;
        }
        let key = DataKey::generate()?;
        let wrap = self.wrap(&key)?;
        let length = u8::try_from(wrap.len())
            .map_err(|_| Error::Invalid("the head has room for three secrets".to_owned()))?;
        let cluster = self.access.cluster.clone().unwrap_or_default();
        let sealed = key.seal(HEAD, &codec::encode(&(FORMAT, cluster, head)))?;
        Ok([&[length][..], &wrap[..], &sealed[..]].concat().into())
    }

    /// Replaces the head, if it is still what `over` has found. Call [`Self::check`] first.
    pub(crate) async fn write(&self, head: &Head, over: &Found) -> Result<Version, Error> {
        debug_assert!(self.checked.initialized(), "a store that ignores conditions is no fence");
        let condition = over.version().cloned().map_or(Condition::Absent, Condition::Matches);
        self.bucket.put(HEAD, self.seal(head.clone())?, condition).await
    }

    /// Replaces the spare head, unless it is newer. An old leader's would name deleted objects.
    /// Returns the spare head that was there.
    async fn write_spare(&self, head: &Head) -> Result<Option<Head>, Error> {
        let (bytes, version) = self.bucket.get(SPARE_HEAD).await?.unzip();
        let plain = bytes.and_then(|it| self.unseal(&it));
        let stored = plain.and_then(|it| codec::decode::<(u16, String, Head)>(&it).ok());
        let stored = stored.filter(|(format, ..)| *format == FORMAT).map(|(.., it)| it);
        if stored.as_ref().is_none_or(|it| it.sequence < head.sequence) {
            let condition = version.map_or(Condition::Absent, Condition::Matches);
            let spare = Head { hold: super::head::Hold::Held, roll: Vec::new(), ..head.clone() };
            self.bucket.put(SPARE_HEAD, self.seal(spare)?, condition).await?;
        }
        Ok(stored)
    }

    /// Makes the confirmed `head` the spare one, and deletes the objects that no head needs.
    ///
    /// The bucket may have other files, with any name. So an object is deleted only if the last
    /// spare head names it, or if it is sealed, as those of a failed upload are.
    pub(super) async fn delete_garbage(&self, head: &Head) -> Result<(), Error> {
        let earlier = self.write_spare(head).await?;
        let mut cursor: Option<String> = None;
        loop {
            let page = self.bucket.list(DATA_PREFIX, cursor.as_deref()).await?;
            for name in &page.names {
                let is_named = || earlier.as_ref().is_some_and(|it| it.names(name));
                if head.is_garbage(name) && (is_named() || self.is_sealed(name).await?) {
                    self.bucket.delete(name).await?;
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Judges by the object's layout, because its key has gone with its head.
    async fn is_sealed(&self, name: &str) -> Result<bool, Error> {
        let is_sealed = match self.bucket.with_timeout(timeouts::TRANSFER_TIMEOUT).get(name).await {
            Ok(None) => return Ok(false),
            Ok(Some((bytes, _))) => DataKey::has_seal(&bytes),
            Err(error) if error.is_too_large() => false,
            Err(error) => return Err(error),
        };
        if !is_sealed {
            tracing::info!(name, store = self.address, "keeping an object of another program");
        }
        Ok(is_sealed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::Timestamp;
    use crate::cluster::store::head::{Chain, Run};
    use crate::disk::object_store::{Fault, Memory};
    use crate::raft::replica::history::History;
    use crate::raft::replica::record::Position;

    fn head(remote: &Remote, sequence: u64) -> Head {
        Head::first(Chain {
            key: remote.wrap(&DataKey::generate().unwrap()).unwrap(),
            history: History::default(),
            position: Position::default(),
            complete_at: Timestamp::ZERO,
            snapshot: Run::new(sequence, 1),
            snapshot_index: 0,
            entries: Vec::new(),
        })
    }

    fn open(bucket: Bucket) -> Arc<Remote> {
        let access = StoreAccess {
            cluster: None,
            secrets: vec![Secret::generate([1; 32])],
            clock: Clock::system(),
            variables: Variables::current(),
            simulated: Some(bucket),
        };
        access.open("s3://simulated").unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_objects_that_a_fleet_has_written_are_deleted() {
        let remote = open(Bucket::new(Memory::default().handle()));
        let put = async |name: &str, bytes: Bytes| {
            remote.bucket.put(name, bytes, Condition::Always).await.unwrap();
        };
        let sealed = DataKey::generate().unwrap().seal("any", b"state").unwrap();
        let mut earlier = head(&remote, 1 << 40);
        earlier.chain.snapshot.objects = 1;
        let run = earlier.chain.snapshot;
        remote.delete_garbage(&earlier).await.unwrap();
        put(&run.name(0), "damaged, but named by a head".into()).await;
        put(&Run::new(7, 7).name(0), sealed.clone()).await;

        let other_names = [
            "data/01-forest.tmx",
            "data/2026-03-01/purchases.csv",
            "data/2026-03/1",
            "data/07-0000000000000007/0",
            "data/7-0000000000000007/00",
            "data/7-0000000000000007/0.bak",
        ];
        for name in other_names {
            put(name, sealed.clone()).await;
        }
        let other_contents = [
            (run.name(1), Bytes::from("a replay")),
            (Run::new(2026, 3).name(0), Bytes::new()),
            (Run::new(2026, 3).name(1), vec![1; 100].into()),
            (Run::new(2026, 3).name(2), (1..100).collect()),
        ];
        for (name, bytes) in &other_contents {
            put(name, bytes.clone()).await;
        }
        remote.delete_garbage(&head(&remote, 1 << 41)).await.unwrap();
        let left = remote.bucket.list(DATA_PREFIX, None).await.unwrap().names;
        assert_eq!(left.len(), other_names.len() + other_contents.len(), "{left:?}");
        assert!(!left.contains(&run.name(0)) && !left.contains(&Run::new(7, 7).name(0)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_leader_cannot_replace_the_spare_head() {
        let memory = Memory::default().handle();
        let remote = open(Bucket::new(memory.clone()));
        assert!(matches!(remote.read().await, Ok(Found::Absent)));
        remote.write_spare(&head(&remote, 1)).await.unwrap();
        assert!(matches!(remote.read().await, Ok(Found::Lost)));

        let delay = Duration::from_secs(5);
        memory.set_fault(Some(Fault::LateWrites(delay)));
        remote.write_spare(&head(&remote, 2)).await.unwrap_err();
        memory.set_fault(None);
        remote.write_spare(&head(&remote, 3)).await.unwrap();
        // The old leader's write lands, and then it tries again.
        tokio::time::sleep(delay * 2).await;
        remote.write_spare(&head(&remote, 2)).await.unwrap();
        assert!(memory.rename(SPARE_HEAD, HEAD));
        assert_eq!(remote.read().await.unwrap().head().unwrap().sequence, 3);
    }
}
