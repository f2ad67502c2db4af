//! The public API of claims: one owner for a name, and the state that the owner saves for its
//! successor.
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

/// Why a call on a claim failed. The text begins with a code word.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// Surely not done: this claim does not own the name any more. Stop working on it.
    #[error("LOST the claim on '{name}' with epoch {epoch} has ended; this had no effect")]
    Lost {
        /// The name.
        name: String,
        /// The epoch of the claim.
        epoch: u64,
    },
    /// Surely not done: a limit, or the feature level, stands against it.
    #[error("{0}")]
    Refused(command::Error),
    /// The cluster did not answer. The error says what is known of the effect.
    #[error("{0}")]
    Unanswered(#[from] Error),
}

/// The ownership of a name. It ends with the session of this process. Dropping it frees the name and keeps the saved state.
#[derive(Debug)]
pub struct Claim {
    node: Node,
    name: Bytes,
    epoch: u64,
    saved: Option<Bytes>,
    is_given_up: bool,
    /// Its sender is dropped when the claim ends.
    lost_rx: watch::Receiver<()>,
}

/// Where a name lives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimOwner {
    /// The node that owns it.
    pub node: NodeId,
    /// That node's name for people.
    pub name: String,
    /// The epoch of its claim.
    pub epoch: u64,
}

/// The names with a prefix that have a saved state and no owner.
#[derive(Debug)]
pub struct Vacant {
    node: Node,
    prefix: Bytes,
    vacancies: watch::Receiver<Vacancies>,
    /// How far it has told.
    cursor: Vacancies,
}

impl Claim {
    /// How long the saved state of a name without an owner stays, unless [`Node::claim_keeping`] says otherwise.
    pub const KEEP: Duration = Duration::from_secs(60 * 60);

    /// The name.
    #[must_use]
    pub const fn name(&self) -> &Bytes {
        &self.name
    }

    /// A number above that of every earlier claim. Give it to other stores, so that they can refuse a former owner.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// What was saved last before this claim began.
    #[must_use]
    pub const fn saved(&self) -> Option<&Bytes> {
        self.saved.as_ref()
    }

    /// Tells whether there was a saved state, which was dropped because five owners in a row ended soon after they got it.
    #[must_use]
    pub const fn is_given_up(&self) -> bool {
        self.is_given_up
    }

    /// Tells whether this node knows that the claim has ended.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost_rx.has_changed().is_err()
    }

    /// Waits until this node knows that the claim has ended, also by [`Claim::release`] or [`Claim::finish`]. A node that is cut
    /// off knows it only when it is back.
    ///
    /// # Cancel safety
    /// Safe.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut lost_rx = self.lost_rx.clone();
        async move { while lost_rx.changed().await.is_ok() {} }
    }

    /// Replaces the saved state. The next owner gets it.
    ///
    /// # Errors
    /// [`ClaimError::Lost`] when the claim has ended. After any other error it may still own the name.
    ///
    /// # Cancel safety
    /// It may still take effect.
    pub async fn save(&self, state: Bytes) -> Result<(), ClaimError> {
        self.node.check_size("state", &state, Setting::ValueMax)?;
        self.submit(ClaimCommand::Save { name: self.name.clone(), epoch: self.epoch, state }).await
    }

    /// Frees the name. With a state, it saves in the same step.
    ///
    /// # Errors
    /// As [`Claim::save`].
    ///
    /// # Cancel safety
    /// It may still take effect.
    pub async fn release(&self, state: Option<Bytes>) -> Result<(), ClaimError> {
        self.node.check_size("state", state.as_deref().unwrap_or_default(), Setting::ValueMax)?;
        let (name, epoch) = (self.name.clone(), Some(self.epoch));
        self.submit(ClaimCommand::Release { name, epoch, state }).await
    }

    /// Deletes the name and its saved state.
    ///
    /// # Errors
    /// As [`Claim::save`].
    ///
    /// # Cancel safety
    /// It may still take effect.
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
    /// Claims a name. Gives none if it has an owner, which may be this process. Cost: one write.
    ///
    /// # Errors
    /// When the name is longer than `cluster.key_max`, the state is full, a node of an older release is a member, or the cluster does
    /// not answer. This process then does not own the name, or frees it again.
    ///
    /// # Cancel safety
    /// Safe: a name that was taken is freed again.
    pub async fn claim(&self, name: &[u8]) -> Result<Option<Claim>, ClaimError> {
        self.claim_keeping(name, Claim::KEEP).await
    }

    /// The same. Once the name has no owner, its saved state stays for `keep`.
    ///
    /// # Errors
    /// As [`Node::claim`].
    ///
    /// # Cancel safety
    /// As [`Node::claim`].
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
            // This node went to another cluster meanwhile, which has yet to raise its epochs. Dropping `asking` frees the name.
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

    /// Tells who owns a name. Cost: one linearizable read.
    ///
    /// # Errors
    /// As for a read.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn owner(&self, name: &[u8]) -> Result<Option<ClaimOwner>, Error> {
        self.confirm(self.consensus().deadline()).await?;
        Ok(self.consensus().with_claims(|claims, sessions| {
            let (session, epoch) = claims.owner(name)?;
            let open = sessions.get(&session)?;
            Some(ClaimOwner { node: open.node, name: open.placement.name.clone(), epoch })
        }))
    }

    /// Gives what was saved last for a name, without claiming it. Cost: one linearizable read.
    ///
    /// # Errors
    /// As for a read.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn saved(&self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        self.confirm(self.consensus().deadline()).await?;
        Ok(self.consensus().with_claims(|claims, _| claims.saved(name)))
    }

    /// Tells of names that begin with `prefix`, have a saved state and have no owner: first those that there are, then each new one.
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

    /// Has the cluster go on above the highest epoch that this node knows. That needs a write only after a split or a recovery.
    pub(super) async fn raise_epochs(&self) -> Result<(), ClaimError> {
        let above = self.0.local_claims.highest_epoch();
        if self.consensus().with_claims(|claims, _| claims.last_epoch()) < above {
            self.submit_claim(ClaimCommand::RaiseEpochs { above }).await?;
        }
        Ok(())
    }

    async fn submit_claim(&self, command: ClaimCommand) -> Result<Reply, ClaimError> {
        // Without the box, a caller's future nests deeper than the compiler's default recursion limit.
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

/// Returns whether the cluster itself uses this name, to record a merge.
fn is_marker(name: &[u8]) -> bool {
    name.starts_with(MARKER_PREFIX.as_bytes())
}

impl Vacant {
    /// Waits for the next name; gives none when the node leaves. Another process may have claimed the name by now. A node that
    /// catches up by a snapshot tells all vacant names again.
    ///
    /// # Cancel safety
    /// Safe.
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
