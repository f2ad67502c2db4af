//! Retries deletions that failed during an outage, for data that is meant to disappear with its
//! writer (*bound* values), such as the listing of a closed room.
//!
//! Such a value goes away by itself if the outage ends the writer's session. If the session
//! survives, the value would stay for as long as the process runs.
//!
//! The log has no command that removes a value only for its owner. So the node reads what it owns
//! at some revision, and removes that in a transaction that watches the key. Invariant: a value
//! that another session has bound before that read is never removed, nor a string or field bound
//! after.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_base::ordered::ColdSort;
use quorate_cluster::{BoundItem, Target};
use quorate_data::command::bound::Exchange;
use quorate_data::command::conditional::{Comparison, ConditionalCommand};
use quorate_data::command::entry::Binding;
use quorate_data::command::{
    BoundCommand, Command, CounterCommand, HashCommand, KeyCommand, Operation, Reply, Request,
    SetCommand, SortedSetCommand, StringCommand, Watched,
};
use quorate_data::keyspace::{Keyspace, Taken, TakenWhat};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::queries::Query;
use crate::node::{Error, Node};

/// The pause between two rounds while there is work.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How often members that others hold too are checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The limit for the names in one round, each with [`ITEM_BYTES`]. A larger one goes alone.
const ROUND_BYTES_MAX: usize = 64 * 1024;
const ITEM_BYTES: usize = 64;
/// A busy key aborts every transaction that watches it. So one of this many rounds does without.
const UNWATCHED_EVERY: u64 = 4;
/// A client that is never registered. It owns a field for the length of one transaction.
const SCRATCH_CLIENT: u64 = u64::MAX;

pub(in crate::node) async fn run(node: Node) {
    let consensus = node.consensus();
    let pending = consensus.pending_writes();
    let mut remover = Remover { node: &node, is_caught_up: false, aborts: 0 };
    loop {
        let Some(has_new) = pending.mark_removals() else {
            pending.removal_failed().await;
            continue;
        };
        remover.is_caught_up &= !has_new;
        pending.prune_removals(&|| consensus.owned_values());
        let has_work = remover.round().await.unwrap_or_else(|error| {
            tracing::debug!(%error, "the failed removals are not carried out yet");
            remover.is_caught_up = false;
            true
        });
        if !has_work {
            let _is_new = timeout(RECHECK_INTERVAL, pending.removal_failed()).await.is_ok();
        }
        sleep(RETRY_DELAY).await;
    }
}

struct Remover<'a> {
    node: &'a Node,
    /// Whether every write that precedes a marked removal has been applied, or never will be.
    is_caught_up: bool,
    /// The number of consecutive rounds in which a transaction was aborted.
    aborts: u64,
}

impl Remover<'_> {
    /// Removes some withdrawn values. Returns `true` if another round should follow soon.
    async fn round(&mut self) -> Result<bool, Error> {
        let node = self.node;
        let consensus = node.consensus();
        let pending = consensus.pending_writes();
        let to_error = |error| node.quorum().client_error(error);
        if !self.is_caught_up {
            // Wait for a leader first, or each round would leave another write pending.
            node.quorum().confirm(consensus.deadline()).await?;
            let nothing = Request::Transaction { watched: Vec::new(), operations: Vec::new() };
            consensus.submit(vec![nothing]).await.map_err(to_error)?;
            self.is_caught_up = true;
        }
        let revision = node.revision().await?;
        let (session, owned) = consensus.owned_values().ok_or(Error::TryAgain)?;
        let withdrawn = pending.withdrawn(session, owned).ok_or(Error::TryAgain)?;
        let (mut items, shared) = self.choose(session, withdrawn).await;
        if items.is_empty() {
            self.aborts = 0;
            return Ok(false);
        }
        let is_watched = self.aborts % UNWATCHED_EVERY != UNWATCHED_EVERY - 1;
        let plan = Plan { revision, is_watched, shared };
        let build = |items: &[BoundItem]| by_key(items).map(|it| plan.transaction(it)).collect();
        let Some(replies) =
            pending.remove_withdrawn(session, &mut items, &build, consensus.deadline())
        else {
            return Ok(true);
        };
        let replies = replies.await.map_err(|_| Error::Stopped)?.map_err(to_error)?;
        let mut removed = Vec::new();
        let mut is_refused = false;
        for (items, reply) in by_key(&items).zip(replies) {
            if let Reply::Array(_) = reply {
                removed.extend_from_slice(items);
            } else if let Reply::Error(error) = reply {
                tracing::warn!(%error, "cannot remove bound values whose removal had failed");
                is_refused = true;
            }
        }
        pending.forget_removals(&removed);
        self.aborts = if removed.len() == items.len() { 0 } else { self.aborts.wrapping_add(1) };
        if !removed.is_empty() {
            tracing::info!(count = removed.len(), "removed bound values whose removal had failed");
        }
        Ok(!is_refused)
    }

    /// Returns the items for one round, and the counters among them in which others have a share.
    /// A member that others hold stays, because its removal would take it from them too.
    async fn choose(
        &self,
        session: SessionId,
        withdrawn: Vec<BoundItem>,
    ) -> (Vec<BoundItem>, Vec<Target>) {
        let mut chosen = Vec::new();
        let mut shared = Vec::new();
        let mut rest = &withdrawn[..];
        while chosen.is_empty() && !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(_, item): &&BoundItem| {
                let Target { key, element, .. } = Target::of(item);
                bytes += ITEM_BYTES + key.len() + element.map_or(0, |it| it.len());
                bytes <= ROUND_BYTES_MAX
            };
            let (part, tail) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            rest = tail;
            let (sole, joint): (Vec<_>, Vec<_>) =
                part.iter().partition(|(_, it)| has_one_owner(it));
            chosen.extend(sole.into_iter().cloned());
            if joint.is_empty() {
                continue;
            }
            let targets = joint.iter().map(|(_, it)| Target::of(it));
            let values = targets.map(|it| (it.database, it.key, it.element)).collect();
            // Without an answer, all of them count as shared.
            let answers = self.node.query(OwnsAlone { session, values }).await.unwrap_or_default();
            for (at, entry @ (_, item)) in joint.into_iter().enumerate() {
                if answers.get(at) == Some(&true) {
                    chosen.push(entry.clone());
                } else if is_counter(item) {
                    chosen.push(entry.clone());
                    shared.push(Target::of(item));
                }
            }
        }
        chosen.cold_sort_by_key(|(_, item)| Target::of(item));
        (chosen, shared)
    }
}

const fn has_one_owner(item: &Taken) -> bool {
    matches!(
        item.what,
        TakenWhat::Key { .. } | TakenWhat::Field { .. } | TakenWhat::TimedField { .. }
    )
}

const fn is_counter(item: &Taken) -> bool {
    matches!(item.what, TakenWhat::Share { .. } | TakenWhat::FieldShare { .. })
}

fn by_key(items: &[BoundItem]) -> impl Iterator<Item = &[BoundItem]> {
    items.chunk_by(|(_, a), (_, b)| (a.database, &a.key) == (b.database, &b.key))
}

/// How one round removes its items.
struct Plan {
    revision: u64,
    is_watched: bool,
    shared: Vec<Target>,
}

impl Plan {
    /// Returns the transaction that removes `items`, which are in one key.
    fn transaction(&self, items: &[BoundItem]) -> Request {
        let must_watch = |(_, it): &BoundItem| is_counter(it) || Target::of(it).element.is_none();
        let is_watched = self.is_watched || items.iter().any(must_watch);
        let mut operations = Vec::new();
        for (client, item) in items {
            self.push_removal(*client, item, is_watched, &mut operations);
        }
        if !is_watched {
            operations
                .push(Operation::new(0, BoundCommand::Release { client: SCRATCH_CLIENT }.into()));
        }
        let watch = |(_, it): &BoundItem| Watched {
            database: it.database,
            key: it.key.clone(),
            revision: self.revision,
        };
        let watched = items.first().filter(|_| is_watched).map(watch).into_iter().collect();
        Request::Transaction { watched, operations }
    }

    fn push_removal(&self, client: u64, item: &Taken, is_watched: bool, out: &mut Vec<Operation>) {
        let key = item.key.clone();
        let owner = if client == 0 { Binding::Node } else { Binding::Client(client) };
        let mut push =
            |binding, command| out.push(Operation { database: item.database, binding, command });
        let is_shared = || self.shared.contains(&Target::of(item));
        let zero = Bytes::from_static(b"0");
        match item.what.clone() {
            TakenWhat::Key { .. } => push(owner, KeyCommand::Delete { keys: vec![key] }.into()),
            TakenWhat::Field { field, .. } | TakenWhat::TimedField { field, .. } if is_watched => {
                push(owner, HashCommand::Delete { key, fields: vec![field] }.into());
            }
            // Hands the field to a client that ends at once, unless another session has bound it.
            TakenWhat::Field { field, .. } | TakenWhat::TimedField { field, .. } => {
                let set = BoundCommand::SetField { key, field, value: Bytes::new() };
                push(Binding::Client(SCRATCH_CLIENT), set.into());
            }
            TakenWhat::Member { member } => {
                push(owner, Command::Set(SetCommand::Remove { key, members: vec![member] }));
            }
            TakenWhat::Scored { member, .. } => {
                let remove = SortedSetCommand::Remove { key, members: vec![member] };
                push(owner, Command::SortedSet(remove));
            }
            // A counter loses this owner's share, and goes if nothing else was in it.
            TakenWhat::Share { amount } => {
                let amount = amount.saturating_neg();
                push(owner, Command::Counter(CounterCommand::Add { key: key.clone(), amount }));
                let comparison = Comparison { with: zero, is_digest: false, is_equal: true };
                let delete = ConditionalCommand::Delete { key, comparison, reply_wrong_type: true };
                let delete = Command::String(StringCommand::Conditional(Box::new(delete)));
                if !is_shared() {
                    push(owner, delete);
                }
            }
            TakenWhat::FieldShare { field, amount } => {
                let increment = amount.saturating_neg();
                let fields = vec![Exchange { field: field.clone(), held: zero, value: None }];
                push(owner, HashCommand::Increment { key: key.clone(), field, increment }.into());
                if !is_shared() {
                    push(owner, BoundCommand::Exchange { key, fields }.into());
                }
            }
        }
    }
}

/// Asks for each value, by its database, key and element, whether only `session` has bound it.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct OwnsAlone {
    session: SessionId,
    values: Vec<(u8, Bytes, Option<Bytes>)>,
}

impl Query for OwnsAlone {
    type Answer = Vec<bool>;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Vec<bool>, Error> {
        node.quorum().confirm(deadline).await?;
        let is_alone = |state: &Keyspace, (database, key, element): &(u8, Bytes, Option<Bytes>)| {
            let owners = match element {
                Some(element) => state.element_owners(*database, key, element.clone()),
                None => state.owners(*database, key).pop().unwrap_or_default().1,
            };
            !owners.is_empty() && owners.iter().all(|owner| owner.session == self.session)
        };
        Ok(node
            .consensus()
            .with_state(|it| self.values.iter().map(|value| is_alone(it, value)).collect()))
    }
}
