//! Loads the state from which this node restarts a cluster that Raft cannot continue.
//!
//! The state comes from this node's memory, from the log file (*journal*) that a dead process has
//! left on this machine, or from the object store.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use quorate_base::ids::NodeId;
use quorate_data::command::entry::Attachment;
use quorate_data::command::{Action, Level};
use quorate_data::keyspace::Keyspace;
use quorate_raft::error::Error;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::{Kind, Position, Record};

use super::lease;
use crate::recovery::machine::Event;
use crate::recovery::machine::founding::{Failure, Scan, Source};
use crate::recovery::shared::Recovery;
use crate::store::chain::Extent;
use crate::store::head::Chain;
use crate::store::recovery_edits::RecoveryEdits;
use crate::store::remote::Found;

/// The state that a new formation starts from.
pub(crate) enum Basis {
    /// This node's state and log.
    Local,
    /// Another copy, such as a journal or a backup, and how its state has been changed since.
    Loaded(Box<(Record, Keyspace, Option<RecoveryEdits>)>),
}

impl Basis {
    /// Returns `keyspace` as the state of `copy`. If none of its sessions is of a node that is
    /// `present`, they all end without a timeout.
    pub(crate) fn of(copy: Record, mut keyspace: Keyspace, present: &BTreeSet<NodeId>) -> Self {
        if !has_session(&keyspace, present) {
            keyspace.end_all_sessions();
        }
        Self::detached(copy, keyspace)
    }

    /// Like [`Self::of`], for a state that was loaded from the stored chain, and may continue it.
    fn of_chain(copy: Record, keyspace: Keyspace, present: &BTreeSet<NodeId>) -> Self {
        let mut recovery_edits = RecoveryEdits::after(&copy);
        if has_session(&keyspace, present) {
            return Self::Loaded(Box::new((copy, keyspace, Some(recovery_edits))));
        }
        match recovery_edits.end_sessions(&keyspace) {
            Some(ended) => Self::Loaded(Box::new((copy, ended, Some(recovery_edits)))),
            None => Self::of(copy, keyspace, present),
        }
    }

    /// Returns `keyspace` as the state of `copy`, which continues no stored chain.
    pub(crate) fn detached(copy: Record, keyspace: Keyspace) -> Self {
        Self::Loaded(Box::new((copy, keyspace, None)))
    }

    /// Changes the attachment of a loaded state.
    pub(super) fn attach(&mut self, attachment: &Attachment) {
        let Self::Loaded(loaded) = self else { return };
        let attachment = Some(attachment.clone());
        match &mut **loaded {
            // Below that level, the entry would have no effect.
            (_, keyspace, Some(recovery_edits)) if keyspace.level() >= Level::V0_5 => {
                recovery_edits.apply(keyspace, Action::set_store(attachment));
            }
            (_, keyspace, recovery_edits) => {
                *recovery_edits = None;
                keyspace.set_attachment(attachment);
            }
        }
    }
}

fn has_session(keyspace: &Keyspace, present: &BTreeSet<NodeId>) -> bool {
    keyspace.sessions().values().any(|it| present.contains(&it.node))
}

pub(super) async fn scan(shared: Arc<Recovery>, reads_journals: bool) -> Event {
    let newer = if reads_journals { shared.newer_copy().await } else { None };
    let records = shared.replica.state.recorder.get().map_or_else(Vec::new, |it| it.records());
    let scan = Scan { newer, log: shared.log_record(), records };
    Event::Scanned(Box::new(scan))
}

/// Reads `source` for a founding, unless its state is `given`.
pub(super) async fn load(
    shared: Arc<Recovery>,
    source: Box<Source>,
    given: Option<Basis>,
) -> (Event, Option<Basis>) {
    let loaded = async {
        // A store that refuses writes must fail the acquisition before other nodes stop voting for
        // it.
        if let Source::Copy { lease: Some(store_read), .. } = &*source {
            shared.store.remote(&store_read.address)?.check(shared.replica.random_u64()).await?;
        }
        match given {
            Some(basis) => Ok(basis),
            None => shared.load_basis(*source).boxed().await,
        }
    };
    match loaded.await {
        Ok(basis) => {
            let attachment = if let Basis::Loaded(it) = &basis { it.1.attachment() } else { None };
            (Event::Loaded(Ok(attachment.map(|it| it.address.clone()))), Some(basis))
        }
        Err(failure) => (Event::Loaded(Err(failure)), None),
    }
}

impl Recovery {
    pub(crate) async fn load_basis(&self, source: Source) -> Result<Basis, Failure> {
        match source {
            Source::Copy { copy, present, lease } => {
                let stored = lease.and_then(|it| Some((it.address, it.chain?)));
                if let Some((address, chain)) = stored.filter(|(_, chain)| chain.record() == copy) {
                    let keyspace = self.load_chain(&address, &chain).await?;
                    return Ok(Basis::of_chain(copy, keyspace, &present));
                }
                if copy.kind == Kind::Log {
                    return Ok(Basis::Local);
                }
                Ok(match self.load_equal_chain(&copy).await {
                    Some(keyspace) => Basis::of_chain(copy, keyspace, &present),
                    None => {
                        let keyspace = self.load_copy(&copy).await?;
                        Basis::of(copy, keyspace, &present)
                    }
                })
            }
            Source::Journal(copy) => {
                let history = self.replica.links.history();
                let keyspace = self.load_copy(&copy).await?;
                let copy = copy.continuing(&history);
                tracing::warn!(
                    epoch = copy.formation().epoch,
                    index = copy.position.index,
                    "continuing with the journal of a dead process, which is ahead of this node"
                );
                Ok(Basis::detached(copy, keyspace))
            }
            Source::Empty(history) => self.store_empty_state(history).boxed().await,
        }
    }

    async fn load_chain(&self, address: &str, chain: &Chain) -> Result<Keyspace, Failure> {
        let remote = self.store.remote(address)?;
        let loaded = remote.load(chain, self.replica.state.limits(), Extent::Whole).boxed().await;
        self.store.notes.lock().has_load_failed = loaded.is_err();
        Ok(loaded?.1)
    }

    /// Loads the stored chain in place of a journal that ends with the same entry.
    ///
    /// Only that shows that the chain is intact, and has exactly the state that the new log builds
    /// on. Otherwise no write would be safe until the whole state was uploaded again.
    async fn load_equal_chain(&self, copy: &Record) -> Option<Keyspace> {
        let store_read = self.store_read()?;
        let chain = &store_read.head()?.chain;
        if !copy.is_stored() || !RecoveryEdits::after(copy).fits(chain) {
            return None;
        }
        let loaded = self.load_chain(&store_read.address, chain).await;
        loaded.inspect_err(|error| tracing::warn!(%error, "cannot load the stored copy")).ok()
    }

    /// Returns the state of a copy that is on this node or on its machine.
    pub(crate) async fn load_copy(&self, copy: &Record) -> Result<Keyspace, Error> {
        let state = &self.replica.state;
        match state.recorder.get().filter(|_| copy.is_stored()) {
            Some(recorder) => recorder.load(copy, state.limits()).await.map_err(Error::Fatal),
            None => Ok(state.with(Keyspace::fork)),
        }
    }

    async fn store_empty_state(&self, history: History) -> Result<Basis, Failure> {
        let replica = &self.replica;
        let remote = self.store.setting().ok_or_else(|| lease::failed("no store is set"))?;
        let position = Position { index: 1, ..Position::default() };
        let copy = Record::new(replica.node, Kind::Memory, history, position);
        let mut keyspace = Keyspace::at_start_of_log(replica.state.limits());
        lease::store_first_state(self, remote, &Found::Absent, &copy, &mut keyspace).await?;
        self.requests.features.skip_wait(replica);
        Ok(Basis::detached(copy, keyspace))
    }
}
