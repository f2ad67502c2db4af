//! Creates a game room on a suitable process, and deletes the saves of rooms that do not run.
//!
//! Invariant: a creation fails if every host that has tried the room has panicked in `Created`.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::ordered::OrdSet;

use super::kind::Kind;
use super::listing;
use super::placement::{Offer, ask};
use super::save::{Notice, Save};
use super::wire::Request;
use crate::api::{Error, ErrorKind, Result};
use crate::node::Claim;

/// On how many hosts a new room may panic before its creation fails.
const HOSTS_MAX: usize = 3;
const VACATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `false` if `id` is taken.
pub(super) async fn create(
    kind: &Kind,
    id: &str,
    state: Bytes,
    filter: Option<String>,
) -> Result<bool> {
    // Claiming a room that is being handed over would take it from its successor.
    if kind.exists(id).await? && !vacate(kind, id).await? {
        return Ok(false);
    }
    let claim = kind.node.take_claim(&kind.claim_name(id), Claim::KEEP_FOR_EVER, true).await?;
    let Some(claim) = claim.filter(|claim| is_free(claim.saved())) else { return Ok(false) };
    let save = Save::of_new_room(&kind.rules, state, filter).encode();
    let mut offer = Offer { id, save, is_stored: false };
    if offer.is_large() {
        claim.save(offer.save.clone()).await?;
        offer.is_stored = true;
    }
    let mut tried = OrdSet::new();
    let mut host = match kind.find_host(&offer, &tried).await {
        Ok(Some(host)) => host,
        refusal => {
            claim.finish().await?;
            refusal?;
            let text = format!("no process hosts rooms of the kind '{}'", kind.name);
            return Err(Error::new(ErrorKind::Unavailable, text));
        }
    };
    claim.release(Some(offer.save.clone())).await?;
    loop {
        tried.insert(host.node());
        let started = host.start(&kind.path(id), Notice::Created).await;
        let Some(failure) = started.err().filter(|it| it.code() == Some("FAILED")) else {
            return Ok(true);
        };
        match kind.find_host(&offer, &tried).await {
            Ok(Some(next)) if tried.len() < HOSTS_MAX => host = next,
            // The room stays only if `recovery.rs` has found it a host meanwhile.
            _ => return if discard(kind, id).await? { Err(failure) } else { Ok(true) },
        }
    }
}

fn is_free(save: Option<&Bytes>) -> bool {
    save.is_none_or(|save| Save::decode(save).is_ok_and(|save| save.is_finished))
}

/// Frees the id of a finished room, which stays until all of its seats have heard of the end.
/// Returns `false` if the room has not finished.
async fn vacate(kind: &Kind, id: &str) -> Result<bool> {
    if listing::find(kind, id).await?.is_some() {
        return Ok(false);
    }
    let name = kind.claim_name(id);
    if let Some(owner) = kind.node.owner(&name).await?
        && let Ok(mut wire) = kind.connect(owner.node).await
        && ask(&mut wire, Request::Vacate(id.to_owned()), VACATE_TIMEOUT).await.is_ok()
    {
        return Ok(true);
    }
    Ok(is_free(kind.node.saved(&name).await?.as_ref()))
}

/// Returns `false` if the room runs or does not exist.
pub(super) async fn discard(kind: &Kind, id: &str) -> Result<bool> {
    // A room is listed throughout a hand-over, although it briefly has no owner.
    if listing::find(kind, id).await?.is_some() {
        return Ok(false);
    }
    let Some(claim) =
        kind.node.take_claim(&kind.claim_name(id), Claim::KEEP_FOR_EVER, true).await?
    else {
        return Ok(false);
    };
    claim.finish().await?;
    Ok(claim.saved().is_some())
}
