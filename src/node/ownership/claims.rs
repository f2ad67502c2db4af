//! The public API of *claims*: cluster-wide named locks that also store a saved state for the next
//! owner.
//!
//! A game uses one to run a room in exactly one process, and to resume it elsewhere if that process
//! dies. `keyspace/claims.rs` decides who owns a name, and `local_claims.rs` tracks this process's
//! claims. Invariant: a claim that has been lost never becomes valid again.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_data::command::claim::Delta;
use quorate_data::command::settings::{Setting, Settings};
use quorate_data::command::{self, ClaimCommand, Command, Reply};
use quorate_data::keyspace::merge::MARKER_PREFIX;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::local_claims::PendingClaim;
use crate::node::calls::queries::Query;
use crate::node::traffic::{TimedBatch, counts};
use crate::node::{DurableError, Error, Node, Vacant};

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
    /// A limit prevented the call, which had no effect.
    #[error("{0}")]
    Refused(command::Error),
    /// The cluster did not reply. The inner error says whether the call may have taken effect.
    #[error("{0}")]
    Unanswered(#[from] Error),
    /// The state was saved, but may not survive the loss of a machine.
    #[error("{0}")]
    NotDurable(DurableError),
}

/// A cluster-wide lock on a name, which can also store a saved state for the next owner.
///
/// `Node::claim` creates one. If the owner dies, the name becomes free, and the next owner gets the
/// last save. There is no TTL to renew. Dropping the claim releases the name and keeps the saved
/// state. `docs/embed/claims.md` is the guide.
///
/// `Node::claim`, `save`, `release` and `finish` each cost one write.
///
/// # Losing a claim
///
/// A process loses its claims when its session ends: when it leaves, dies, or is stopped or cut off
/// from the cluster for `cluster.session_timeout`. Unlike bound state, a claim does not come back
/// when the process recovers. The process must claim the name again.
///
/// A process that is cut off keeps running, and does not know yet that it has lost the claim.
/// `Event::Halted` is the earliest hint. To be safe, save a decision and await the save before you
/// act on it, because the cluster refuses the saves of a former owner. When you write to another
/// database, use `Claim::epoch` as a fencing token.
///
/// # Limits
///
/// - Claims are not keys. `FLUSHALL` does not delete them, and RDB files do not contain them.
/// - A name is limited by `cluster.key_max`, and a saved state by `cluster.value_max`. Both count
///   towards `cluster.state_max`.
/// - Names that begin with `\0quorate:`, where `\0` is a zero byte, are reserved for quorate.
/// - A saved state stays until an owner deletes it. `Node::claim_keeping` lets it expire.
/// - On one machine with a store, a call that changes the saved state waits for its upload.
#[derive(Debug)]
pub struct Claim {
    node: Node,
    name: Bytes,
    epoch: u64,
    saved: Option<Bytes>,
    is_given_up: bool,
    /// Whether a change of the saved state waits for the store, like any permanent write.
    is_permanent: bool,
    /// The sender is dropped when the claim ends.
    lost_rx: watch::Receiver<()>,
    base: Mutex<Base>,
}

/// The state that the next save may send a delta against.
#[derive(Debug)]
struct Base {
    /// `None` until the latest save is acknowledged.
    state: Option<Bytes>,
    /// The number of saves that have begun.
    saves: u64,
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

impl Claim {
    /// A time for saves that are of no use for long. See [`Node::claim_keeping`].
    pub const KEEP: Duration = Duration::from_secs(60 * 60);
    /// The time of [`Node::claim`], whose saved state stays until an owner deletes it.
    pub const KEEP_FOR_EVER: Duration = Duration::from_hours(1_000 * 365 * 24);

    /// Returns the claimed name.
    #[must_use]
    pub const fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns a fencing token that is greater than that of every earlier claim, of any name.
    ///
    /// Send it with each write to another database, and have that database refuse an epoch below
    /// the highest that it has seen for this name. A former owner can then no longer write there.
    ///
    /// An epoch is the cluster's time in microseconds, and fits exactly in a JavaScript number.
    ///
    /// # After a recovery or a split
    ///
    /// Two rare events weaken the order of epochs; `docs/fleet/recovery.md` describes both.
    ///
    /// A recovery from a lost majority may lose the last saves. New epochs are still higher than
    /// those of all surviving processes. They are also higher than those of the dead processes,
    /// unless one of the lost writes had moved the cluster's Unix time forward.
    ///
    /// In a split, two parts of the fleet run as separate clusters. A name can then have an owner
    /// on each side, and only the machines' clocks order their epochs. Once the sides have merged,
    /// new epochs are higher than those of both. A claim that survives the merge keeps its old
    /// epoch, so your database may refuse it. In that case, release the name and claim it again.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the last state saved before this claim began.
    #[must_use]
    pub const fn saved(&self) -> Option<&Bytes> {
        self.saved.as_ref()
    }

    /// Returns `true` if the saved state may have crashed the previous owners: five in a row have
    /// died within a minute of claiming the name, and without saving.
    ///
    /// The state is still there, because they may have died for another reason. If it can crash
    /// your program, do not load it, and replace it by a save or delete it with [`Claim::finish`].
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
    /// A save sends only its difference from the previous save, if that one has succeeded and the
    /// difference is at most half the size of the state. The claim keeps the previous save in
    /// memory for this. Inserted and moved bytes are recognized, but compressing or encrypting the
    /// state hides which parts are unchanged. A state below 128 bytes is always sent whole.
    ///
    /// # Errors
    /// Returns [`ClaimError::Lost`] if the claim has ended. After any other error, this process may
    /// still own the name, so keep the claim and try again.
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn save(&self, state: Bytes) -> Result<(), ClaimError> {
        self.store(state, false).await
    }

    /// Like [`Claim::save`], but also waits until the state would survive the loss of this machine;
    /// see [`Node::durable`].
    ///
    /// # Errors
    /// As [`Claim::save`], or [`ClaimError::NotDurable`] if only the wait fails.
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn save_durable(&self, state: Bytes) -> Result<(), ClaimError> {
        let consensus = self.node.consensus();
        // Read first, because a recovery right after the save could undo it.
        let since = consensus.serving_formation();
        self.save(state).await?;
        consensus.await_durable(since).boxed().await.map_err(ClaimError::NotDurable)
    }

    /// Releases the name, and keeps the saved state for the next owner. If `state` is given, it is
    /// saved in the same step.
    ///
    /// # Errors
    /// See [`Claim::save`].
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn release(&self, state: Option<Bytes>) -> Result<(), ClaimError> {
        if let Some(state) = state {
            return self.store(state, true).await;
        }
        let name = self.name.clone();
        let epoch = Some(self.epoch);
        self.submit(ClaimCommand::Release { name, epoch, state: None }).await.map(drop)
    }

    /// Deletes the name and its saved state.
    ///
    /// # Errors
    /// See [`Claim::save`].
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn finish(&self) -> Result<(), ClaimError> {
        self.submit(ClaimCommand::Finish { name: self.name.clone(), epoch: self.epoch })
            .await
            .map(drop)
    }

    /// Makes later changes of the saved state wait for the store.
    pub(crate) const fn into_permanent(mut self) -> Self {
        self.is_permanent = true;
        self
    }

    /// Saves `state`, as a delta if possible.
    async fn store(&self, state: Bytes, releases: bool) -> Result<(), ClaimError> {
        check_size(self.node.settings(), "state", &state, Setting::ValueMax)?;
        // Taking the base makes the next save a full one if this one is still under way, fails or is
        // cancelled. A guess could need a second attempt, which later saves would overtake.
        let (base, number) = {
            let mut base = self.base.lock();
            base.saves += 1;
            (base.state.take(), base.saves)
        };
        let name = self.name.clone();
        let epoch = self.epoch;
        let is_patched = match base.and_then(|base| Delta::between(&base, &state)) {
            Some(delta) => {
                self.submit(ClaimCommand::Patch { name: name.clone(), epoch, delta, releases })
                    .await?
            }
            None => false,
        };
        if !is_patched {
            let state = state.clone();
            let command = if releases {
                ClaimCommand::Release { name, epoch: Some(epoch), state: Some(state) }
            } else {
                ClaimCommand::Save { name, epoch, state }
            };
            self.submit(command).await?;
        }
        let mut base = self.base.lock();
        if base.saves == number && !releases {
            base.state = Some(state);
        }
        Ok(())
    }

    /// Returns `false` if `command` had no effect because its delta does not fit the saved state.
    async fn submit(&self, command: ClaimCommand) -> Result<bool, ClaimError> {
        let ends_claim = command.ends_claim();
        let awaits_store = self.is_permanent
            && !matches!(command, ClaimCommand::Release { state: None, .. })
            && self.node.may_await_store();
        if awaits_store
            && !self.is_lost()
            && let Some(refusal) = self.node.store_refusal()
        {
            return Err(ClaimError::Refused(refusal));
        }
        let since = self.node.serving_formation();
        let reply = if self.is_lost() { None } else { Some(submit(&self.node, command).await?) };
        if reply == Some(Reply::Nil) {
            return Ok(false);
        }
        let is_done = reply == Some(Reply::Integer(1));
        // The end of the claim can cancel its owner's task, so that comes last.
        let stored =
            if is_done && awaits_store { self.node.await_store(since).await } else { Ok(()) };
        if ends_claim || !is_done {
            self.node.0.local_claims.end(&self.name, self.epoch);
        }
        stored?;
        let name = || String::from_utf8_lossy(&self.name).into_owned();
        is_done.then_some(true).ok_or_else(|| ClaimError::Lost { name: name(), epoch: self.epoch })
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
    /// This does not wait for the name to become free. `Node::vacant` reports the names that have
    /// lost their owner. In a trial of a release, which `QUORATE_TRIAL` marks, every name is owned.
    ///
    /// # Errors
    /// Fails if the name exceeds `cluster.key_max`, the state is full, a member runs an older
    /// release, or the cluster does not reply. A name acquired despite the error is released.
    ///
    /// # Cancel safety
    /// This method is cancel safe: a name acquired by a cancelled call is released.
    pub async fn claim(&self, name: &[u8]) -> Result<Option<Claim>, ClaimError> {
        self.claim_keeping(name, Claim::KEEP_FOR_EVER).await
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
        if self.is_trial() {
            return Ok(None);
        }
        Ok(self.take_claim(name, keep, true).await?.map(Claim::into_permanent))
    }

    /// Claims a name for quorate's own use, as for a room. Its saves do not wait for the store. The
    /// status page shows the change of owner only if `is_move` is set.
    ///
    /// # Errors
    /// See [`Node::claim`].
    #[doc(hidden)]
    pub async fn take_claim(
        &self,
        name: &[u8],
        keep: Duration,
        is_move: bool,
    ) -> Result<Option<Claim>, ClaimError> {
        check_size(self.settings(), "name", name, Setting::KeyMax)?;
        raise_epochs(self).await?;
        let name = Bytes::copy_from_slice(name);
        let Some(pending) = PendingClaim::begin(&self.0.local_claims, &name).await? else {
            return Ok(None);
        };
        let highest_epoch = self.0.local_claims.highest_epoch();
        let reply = submit(self, ClaimCommand::Take { name: name.clone(), keep }).await;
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
        let epoch = epoch.cast_unsigned();
        let is_given_up = *given_up == Reply::Integer(1);
        if epoch <= highest_epoch {
            // This node has moved to a cluster whose epochs are still lower. Dropping `pending`
            // releases the name.
            return Err(Error::TryAgain.into());
        }
        if is_given_up {
            self.0.recorder.record_given_up(&name);
        } else if let Reply::Integer(former) = former
            && is_move
            && !is_marker(&name)
        {
            self.0.local_claims.count_move(former.cast_unsigned(), &name);
        }
        let lost_rx = pending.granted(epoch);
        let base = Mutex::new(Base { state: saved.clone(), saves: 0 });
        let node = self.clone();
        Ok(Some(Claim {
            node,
            name,
            epoch,
            saved,
            is_given_up,
            is_permanent: false,
            lost_rx,
            base,
        }))
    }

    /// Returns the owner of a name, using one linearizable read.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn owner(&self, name: &[u8]) -> Result<Option<ClaimOwner>, Error> {
        let owner = self.query(OwnerOf(Bytes::copy_from_slice(name))).await?;
        Ok(owner.map(|(node, name, epoch)| ClaimOwner { node, name, epoch }))
    }

    /// Returns a name's saved state without claiming it, using one linearizable read.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn saved(&self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        self.query(SavedState(Bytes::copy_from_slice(name))).await
    }

    /// Returns for each name whether it has an owner, and the last `tail_len` bytes of its saved
    /// state, using one linearizable read.
    ///
    /// # Errors
    /// See [`Node::saved`].
    #[doc(hidden)]
    pub async fn survey_claims(
        &self,
        names: Vec<Bytes>,
        tail_len: u8,
    ) -> Result<Vec<(bool, Option<Bytes>)>, Error> {
        self.query(SurveyClaims { names, tail_len }).await
    }

    /// Makes this node's leave count as a crash for its claims. Call this when exiting because of
    /// an error that a saved state may have caused.
    #[doc(hidden)]
    pub fn note_crash(&self) {
        self.0.local_claims.note_crash();
    }

    /// Returns a stream of the names under `prefix` that have a saved state and no owner: first the
    /// existing ones, then each new one.
    ///
    /// Use this to take over the work of processes that have ended. It does not report a name whose
    /// owner died before its first save. A job that must always run somewhere should therefore use
    /// `Node::singleton`, or try `Node::claim` at intervals, which costs one write each time.
    ///
    /// The stream spreads the work over the cluster. One node, chosen by the name, reports it at
    /// once, and the others 75 to 150 ms later, or more on a slow network. Without that delay, the
    /// leader would win most claims. `Vacant::without_delay` turns it off.
    #[must_use]
    pub fn vacant(&self, prefix: &[u8]) -> Vacant {
        Vacant::new(self, prefix)
    }

    /// Returns the vacant names under `prefix` with their saves, or none if this node has no copy.
    pub(crate) fn vacant_saves(&self, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        let Some(_copy) = self.consensus().hold_copy() else { return Vec::new() };
        self.consensus().with_claims(|claims, _| {
            let names = claims.vacant(0).filter(|(_, name)| name.starts_with(prefix));
            names.filter_map(|(_, name)| Some((name.clone(), claims.saved(name)?))).collect()
        })
    }
}

/// Raises the cluster's epoch counter to the highest epoch that this node has seen. A no-op
/// except after a split or recovery.
pub(in crate::node) async fn raise_epochs(node: &Node) -> Result<(), ClaimError> {
    let above = node.0.local_claims.highest_epoch();
    if node.consensus().last_epoch() < above {
        submit(node, ClaimCommand::RaiseEpochs { above }).await?;
    }
    Ok(())
}

async fn submit(node: &Node, command: ClaimCommand) -> Result<Reply, ClaimError> {
    let _timed = observe(node, &command);
    // Boxed, or a caller's future would exceed the compiler's default recursion limit.
    let reply = node.command(Command::Claim(command)).boxed().await?;
    if let Reply::Error(error) = reply { Err(ClaimError::Refused(error)) } else { Ok(reply) }
}

/// Reports a call on a claim to the node's monitors and counters, without the saved state.
fn observe(node: &Node, command: &ClaimCommand) -> Option<TimedBatch> {
    let of_holder = if command.ends_claim() { counts::RELEASE } else { counts::SAVE };
    let kind = if matches!(command, ClaimCommand::Take { .. }) { counts::CLAIM } else { of_holder };
    let words = [kind.into(), command.name()?.clone()];
    let mut batch = node.traffic().begin();
    batch.add(0, &words);
    Some(batch)
}

fn check_size(
    settings: Settings,
    label: &str,
    bytes: &[u8],
    setting: Setting,
) -> Result<(), ClaimError> {
    let size = bytes.len();
    let limit = settings.count(setting);
    let key = setting.key();
    if size <= limit {
        return Ok(());
    }
    let text = format!(
        "ERR a claim's {label} of {size} bytes exceeds the limit of {limit} bytes; raise {key} to allow it"
    );
    Err(ClaimError::Refused(command::Error::Text(text.into())))
}

/// Returns `true` for a name that the cluster reserves to record a merge.
pub(in crate::node) fn is_marker(name: &[u8]) -> bool {
    name.starts_with(MARKER_PREFIX.as_bytes())
}

/// Returns the id and name of the node that owns a name, and its epoch.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct OwnerOf(Bytes);

impl Query for OwnerOf {
    type Answer = Option<(NodeId, String, u64)>;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Self::Answer, Error> {
        node.quorum().confirm(deadline).await?;
        Ok(node.consensus().with_claims(|claims, sessions| {
            let (session, epoch) = claims.owner(&self.0)?;
            let open = sessions.get(&session)?;
            Some((open.node, open.placement.name.clone(), epoch))
        }))
    }
}

/// See [`Node::survey_claims`].
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct SurveyClaims {
    names: Vec<Bytes>,
    tail_len: u8,
}

impl Query for SurveyClaims {
    type Answer = Vec<(bool, Option<Bytes>)>;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Self::Answer, Error> {
        node.quorum().confirm(deadline).await?;
        let tail = |state: Bytes| state.slice(state.len().saturating_sub(self.tail_len.into())..);
        Ok(node.consensus().with_claims(|claims, _| {
            let names = self.names.iter();
            names.map(|name| (claims.owner(name).is_some(), claims.saved(name).map(tail))).collect()
        }))
    }
}

/// Returns the saved state of a name.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct SavedState(Bytes);

impl Query for SavedState {
    type Answer = Option<Bytes>;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Self::Answer, Error> {
        node.quorum().confirm(deadline).await?;
        Ok(node.consensus().with_claims(|claims, _| claims.saved(&self.0)))
    }
}
