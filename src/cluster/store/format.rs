//! Encodes and encrypts the small control objects in the object store.
//!
//! The most important one is the *head*, which holds the lease and names the stored snapshot and
//! log entries (the *chain*). Any of the cluster's secrets decrypts these objects.
//!
//! ```text
//! object   length of the wrap (1 byte), a random key wrapped with each secret, sealed contents
//! head     format, the cluster's name, `Head`
//! chain    its key is followed by a zero byte and its `Extension`; its end is that of its objects
//! owners   they and `is_unused` follow the `Extension` of the current chain
//! mark     if there is one, it follows those
//! ```
//!
//! A change of the cluster's secret takes effect in the store with the next renewal of the lease,
//! which makes the whole current copy readable with the new secret. So the old secret must not be
//! dropped while the store is failing. States in the history from before the change still need it.
//!
//! Invariant: the head of every release can be read. That of 0.5.0 ends each chain with its key,
//! that of 0.6.0 with the `Extension`, and that of 0.7.0 has no mark.

use bytes::Bytes;
use quorate_base::codec;
use quorate_disk::object_store::{Condition, DataKey, Error};
use serde::de::DeserializeOwned;

use super::head::{Chain, Head};
use super::remote::Remote;

const FORMAT: u16 = 1;

fn later_release() -> Error {
    Error::Invalid("it was written by a later release of quorate".to_owned())
}

/// Returns the wrap and the sealed contents.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

/// Returns `true` if some fleet may have written `bytes`, with whichever secret.
pub(super) fn has_layout(bytes: &[u8]) -> bool {
    split(bytes).is_some_and(|(wrap, sealed)| DataKey::has_seal(wrap) && DataKey::has_seal(sealed))
}

impl Remote {
    pub(super) fn seal(&self, name: &str, plain: &[u8]) -> Result<Bytes, Error> {
        let key = DataKey::generate()?;
        let wrap = self.wrap(&key)?;
        let length = u8::try_from(wrap.len())
            .map_err(|_| Error::Invalid("the head has room for three secrets".to_owned()))?;
        Ok([&[length][..], &wrap[..], &key.seal(name, plain)?[..]].concat().into())
    }

    pub(super) fn unseal(&self, name: &str, bytes: &[u8]) -> Option<Bytes> {
        let (wrap, sealed) = split(bytes)?;
        self.key(wrap).ok()?.open(name, sealed).ok()
    }

    /// Reads a small object beside the head. Returns `None` if it is missing or cannot be decoded.
    pub(super) async fn read_note<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let plain = self.read_plain(name).await?;
        Ok(plain.and_then(|it| Some(codec::decode_prefix(&it).ok()?.0)))
    }

    /// Like [`Self::read_note`], without the decoding.
    pub(super) async fn read_plain(&self, name: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.bucket.get(name).await?.and_then(|it| self.unseal(name, &it.0)))
    }

    /// Replaces such an object with `encoded`.
    pub(super) async fn write_note(&self, name: &str, encoded: &[u8]) -> Result<(), Error> {
        self.put(name, self.seal(name, encoded)?, Condition::Always).await.map(drop)
    }

    /// Returns `true` if `bytes` looks like the object of a fleet with another secret.
    pub(super) fn is_foreign(&self, bytes: &[u8]) -> bool {
        has_layout(bytes) && split(bytes).is_some_and(|(wrap, _)| self.key(wrap).is_err())
    }

    /// Also wraps the chains' keys anew, so that one write completes a change of secret.
    pub(super) fn encode_head(&self, mut head: Head) -> Result<Bytes, Error> {
        for chain in head.previous.iter_mut().chain([&mut head.chain]) {
            chain.key = self.wrap(&self.key(&chain.key)?)?;
            chain.swap_ends();
            chain.key.push(0);
            chain.key.extend_from_slice(&codec::encode(&chain.extension));
        }
        head.chain.key.extend_from_slice(&codec::encode(&(&head.owners, head.is_unused)));
        if head.mark.is_some() {
            head.chain.key.extend_from_slice(&codec::encode(&head.mark));
        }
        Ok(codec::encode(&(FORMAT, self.access.cluster.clone().unwrap_or_default(), head)))
    }
}

/// Returns the cluster's name and the head.
pub(super) fn decode_head(plain: &[u8]) -> Result<(String, Head), Error> {
    let Ok((FORMAT, cluster, mut head)) = codec::decode::<(u16, String, Head)>(plain) else {
        return Err(later_release());
    };
    head.previous.as_mut().map(take_extension).transpose()?;
    let rest = take_extension(&mut head.chain)?;
    if !rest.is_empty() {
        let left;
        ((head.owners, head.is_unused), left) =
            codec::decode_prefix(&rest).map_err(|_| later_release())?;
        // A later release may append fields.
        head.mark = codec::decode_prefix(&rest[rest.len() - left..]).ok().and_then(|it| it.0);
    }
    Ok((cluster, head))
}

/// Moves the extension out of the chain's key. Returns the bytes that follow it.
fn take_extension(chain: &mut Chain) -> Result<Vec<u8>, Error> {
    let mut starts = (0..chain.key.len()).step_by(DataKey::WRAP_PART_BYTES);
    let Some(end) = starts.find(|at| chain.key[*at] == 0) else { return Ok(Vec::new()) };
    let (extension, left) =
        codec::decode_prefix(&chain.key[end + 1..]).map_err(|_| later_release())?;
    let rest = chain.key.split_off(chain.key.len() - left);
    chain.extension = extension;
    chain.key.truncate(end);
    chain.swap_ends();
    Ok(rest)
}
