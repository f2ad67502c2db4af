//! The public API of claims: exclusive ownership of a name, with saved state for the next owner.
//!
//! `keyspace/claims.rs` decides who owns a name, and `local_claims.rs` tracks this process's
//! claims. Invariant: a lost claim never returns.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::lifecycle::Phase;
use super::local_claims::PendingClaim;
use super::{Error, Node};
use crate::command::settings::Setting;
use crate::command::{self, ClaimCommand, Command, Reply};
use crate::consensus::Vacancies;
use crate::ids::NodeId;
use crate::keyspace::merge::MARKER_PREFIX;

/// An error from a claim operation. The message starts with a Redis-style error code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// The claim no longer owns the name, and the call had no effect. Stop working on the name.
    #[error("LOST the claim on '{name}' with epoch {epoch} has ended; this had no effect")]
    Lost {
        /// The claimed name.
        name: String,
        /// The epoch of the claim.
        epoch: u64,
    },
    /// A limit or the feature level prevented the call, which had no effect.
    #[error("{0}")]
    Refused(command::Error),
    /// The cluster did not reply. The inner error says whether the call may have taken effect.
    #[error("{0}")]
    Unanswered(#[from] Error),
}

/// Exclusive ownership of a name, which ends with this process's session.
///
/// Dropping the claim releases the name and keeps the saved state.
#[derive(Debug)]
pub struct Claim {
    node: Node,
    name: Bytes,
    epoch: u64,
    saved: Option<Bytes>,
    is_given_up: bool,
    /// The sender is dropped when the claim ends.
    lost_rx: watch::Receiver<()>,
}

/// The current owner of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimOwner {
    /// The owning node.
    pub node: NodeId,
    /// The owning node's human-readable name.
    pub name: String,
    /// The epoch of the owner's claim.
    pub epoch: u64,
}

/// A stream of names that have a saved state and no owner. Created by [`Node::vacant`].
#[derive(Debug)]
pub struct Vacant {
    node: Node,
    prefix: Bytes,
    vacancies: watch::Receiver<Vacancies>,
    /// The position up to which vacancies have been returned.
    cursor: Vacancies,
}

impl Claim {
    /// How long saved state outlives its last owner by default. See [`Node::claim_keeping`].
    pub const KEEP: Duration = Duration::from_secs(60 * 60);

    /// Returns the claimed name.
    #[must_use]
    pub const fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns a fencing token greater than that of every earlier claim. Pass it to external
    /// stores, so that they can reject a former owner.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the last state saved before this claim began.
    #[must_use]
    pub const fn saved(&self) -> Option<&Bytes> {
        self.saved.as_ref()
    }

    /// Returns `true` if the saved state was discarded because five consecutive owners died soon
    /// after receiving it.
    #[must_use]
    pub const fn is_given_up(&self) -> bool {
        self.is_given_up
    }

    /// Returns `true` if this node knows that the claim has ended.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost_rx.has_changed().is_err()
    }

    /// Waits until the claim ends, including through [`Claim::release`] or [`Claim::finish`]. A
    /// partitioned node learns of the loss only after it reconnects.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut lost_rx = self.lost_rx.clone();
        async move { while lost_rx.changed().await.is_ok() {} }
    }

    /// Replaces the saved state that the next owner receives.
    ///
    /// # Errors
    /// Returns [`ClaimError::Lost`] if the claim has ended. After other errors it may still be
    /// held.
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn save(&self, state: Bytes) -> Result<(), ClaimError> {
        self.node.check_size("state", &state, Setting::ValueMax)?;
        self.submit(ClaimCommand::Save { name: self.name.clone(), epoch: self.epoch, state }).await
    }

    /// Releases the name, atomically saving `state` if given.
    ///
    /// # Errors
    /// See [`Claim::save`].
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn release(&self, state: Option<Bytes>) -> Result<(), ClaimError> {
        self.node.check_size("state", state.as_deref().unwrap_or_default(), Setting::ValueMax)?;
        let (name, epoch) = (self.name.clone(), Some(self.epoch));
        self.submit(ClaimCommand::Release { name, epoch, state }).await
    }

    /// Deletes the name and its saved state.
    ///
    /// # Errors
    /// See [`Claim::save`].
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn finish(&self) -> Result<(), ClaimError> {
        self.submit(ClaimCommand::Finish { name: self.name.clone(), epoch: self.epoch }).await
    }

    async fn submit(&self, command: ClaimCommand) -> Result<(), ClaimError> {
        let ends_claim = !matches!(command, ClaimCommand::Save { .. });
        let is_done =
            !self.is_lost() && self.node.submit_claim(command).await? == Reply::Integer(1);
        if ends_claim || !is_done {
            self.node.0.local_claims.end(&self.name, self.epoch);
        }
        let name = || String::from_utf8_lossy(&self.name).into_owned();
        is_done.then_some(()).ok_or_else(|| ClaimError::Lost { name: name(), epoch: self.epoch })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.node.0.local_claims.queue_release(&self.name, self.epoch);
    }
}

impl Node {
    /// Claims a name with one write. Returns `None` if it is already owned, even by this process.
    ///
    /// # Errors
    /// Fails if the name exceeds `cluster.key_max`, the state is full, a member runs an older
    /// release, or the cluster does not reply. A name acquired despite the error is released.
    ///
    /// # Cancel safety
    /// This method is cancel safe: a name acquired by a cancelled call is released.
    pub async fn claim(&self, name: &[u8]) -> Result<Option<Claim>, ClaimError> {
        self.claim_keeping(name, Claim::KEEP).await
    }

    /// Like [`Node::claim`], but `keep` sets how long the saved state outlives its last owner.
    ///
    /// # Errors
    /// See [`Node::claim`].
    ///
    /// # Cancel safety
    /// See [`Node::claim`].
    pub async fn claim_keeping(
        &self,
        name: &[u8],
        keep: Duration,
    ) -> Result<Option<Claim>, ClaimError> {
        self.check_size("name", name, Setting::KeyMax)?;
        self.raise_epochs().await?;
        let name = Bytes::copy_from_slice(name);
        let Some(pending) = PendingClaim::begin(self, &name).await? else { return Ok(None) };
        let highest_epoch = self.0.local_claims.highest_epoch();
        let reply = self.submit_claim(ClaimCommand::Take { name: name.clone(), keep }).await;
        let reply = match reply {
            Ok(Reply::Array(reply)) => reply,
            // The name may have been acquired. Dropping `pending` releases it.
            Err(error @ ClaimError::Unanswered(Error::Unknown)) => return Err(error),
            other => {
                pending.refused();
                return other.map(|_| None);
            }
        };
        let [Reply::Integer(epoch), saved, given_up, former] = &reply[..] else {
            return Err(Error::Unknown.into());
        };
        let saved = if let Reply::Bulk(saved) = saved { Some(saved.clone()) } else { None };
        let (epoch, is_given_up) = (epoch.cast_unsigned(), *given_up == Reply::Integer(1));
        if epoch <= highest_epoch {
            // This node has moved to a cluster whose epochs are still lower. Dropping `pending`
            // releases the name.
            return Err(Error::TryAgain.into());
        }
        if is_given_up {
            self.record_discarded_state(&name);
        } else if let Reply::Integer(former) = former
            && !is_marker(&name)
        {
            self.0.local_claims.count_move(former.cast_unsigned(), &name);
        }
        let lost_rx = pending.granted(epoch);
        Ok(Some(Claim { node: self.clone(), name, epoch, saved, is_given_up, lost_rx }))
    }

    /// Returns the owner of a name, using one linearizable read.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn owner(&self, name: &[u8]) -> Result<Option<ClaimOwner>, Error> {
        self.confirm(self.consensus().deadline()).await?;
        Ok(self.consensus().with_claims(|claims, sessions| {
            let (session, epoch) = claims.owner(name)?;
            let open = sessions.get(&session)?;
            Some(ClaimOwner { node: open.node, name: open.placement.name.clone(), epoch })
        }))
    }

    /// Returns a name's saved state without claiming it, using one linearizable read.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn saved(&self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        self.confirm(self.consensus().deadline()).await?;
        Ok(self.consensus().with_claims(|claims, _| claims.saved(name)))
    }

    /// Returns a stream of the names under `prefix` that have a saved state and no owner: first the
    /// existing ones, then each new one.
    #[must_use]
    pub fn vacant(&self, prefix: &[u8]) -> Vacant {
        let (node, prefix) = (self.clone(), Bytes::copy_from_slice(prefix));
        Vacant {
            node,
            prefix,
            vacancies: self.consensus().vacancies(),
            cursor: Vacancies::default(),
        }
    }

    /// Raises the cluster's epoch counter to the highest epoch that this node has seen. A no-op
    /// except after a split or recovery.
    pub(super) async fn raise_epochs(&self) -> Result<(), ClaimError> {
        let above = self.0.local_claims.highest_epoch();
        if self.consensus().with_claims(|claims, _| claims.last_epoch()) < above {
            self.submit_claim(ClaimCommand::RaiseEpochs { above }).await?;
        }
        Ok(())
    }

    async fn submit_claim(&self, command: ClaimCommand) -> Result<Reply, ClaimError> {
        // Boxed, or a caller's future would exceed the compiler's default recursion limit.
        let reply = Box::pin(self.command(Command::Claim(command))).await?;
        if let Reply::Error(error) = reply { Err(ClaimError::Refused(error)) } else { Ok(reply) }
    }

    fn check_size(&self, label: &str, bytes: &[u8], setting: Setting) -> Result<(), ClaimError> {
        let (size, limit, key) = (bytes.len(), self.settings().count(setting), setting.key());
        if size <= limit {
            return Ok(());
        }
        let text = format!(
            "ERR a claim's {label} of {size} bytes exceeds the limit of {limit} bytes; raise {key} to allow it"
        );
        Err(ClaimError::Refused(command::Error::Text(text.into())))
    }
}

/// Returns `true` for a name that the cluster reserves to record a merge.
fn is_marker(name: &[u8]) -> bool {
    name.starts_with(MARKER_PREFIX.as_bytes())
}

impl Vacant {
    /// Waits for the next vacant name. Returns `None` once the node leaves.
    ///
    /// Another process may have claimed the name by now. After installing a snapshot, the node
    /// yields all vacant names again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        while self.node.phase() < Phase::Leaving {
            let generation = self.vacancies.borrow_and_update().generation;
            let after = if generation == self.cursor.generation { self.cursor.last } else { 0 };
            let (last, name) = self.node.consensus().with_claims(|claims, _| {
                let vacancy = claims
                    .vacant(after)
                    .find(|(_, name)| name.starts_with(&self.prefix) && !is_marker(name));
                vacancy.map_or((claims.last_vacancy(), None), |(at, name)| (at, Some(name.clone())))
            });
            self.cursor = Vacancies { generation, last };
            if name.is_some() {
                return name;
            }
            tokio::select! {
                changed = self.vacancies.changed() => changed.ok()?,
                () = self.node.ends() => return None,
            }
        }
        None
    }
}
