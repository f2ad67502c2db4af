//! Clients that compete for claims, save while they own one, and try to save after losing it.
//!
//! Checks that epochs only grow, former owners cannot save, and a successor sees every acknowledged
//! save. Each save holds its epoch and number, so later saves compare as greater.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::node::Claim;
use quorate_data::command::{ClaimCommand, Command, Reply};
use tokio::time::{sleep, timeout};

use super::super::setup::odds;
use super::context::ClientCtx;
use crate::harness::rng::Rng;

const NAMES: [&str; 2] = ["room-a", "room-b"];
/// The longest time between two operations.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Retention of saved state; longer than any wall clock jump.
const RETENTION: Duration = Duration::from_secs(1 << 30);
/// Saved state may be discarded once this many claims have followed the save.
const DISCARD_AFTER_CLAIMS: usize = 6;

/// A save's epoch and its sequence number within that epoch.
type Save = (u64, u64);

/// The grants and saves of all claims, by name.
#[derive(Debug, Default)]
pub struct Claims(Mutex<BTreeMap<&'static str, ClaimLog>>);

#[derive(Debug, Default)]
struct ClaimLog {
    /// The saved state that each epoch started with.
    granted: BTreeMap<u64, Option<Save>>,
    /// The number of the last acknowledged save of each epoch.
    acknowledged: BTreeMap<u64, u64>,
    /// Number of claim requests that may have succeeded without a reply.
    unconfirmed: usize,
}

impl Claims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, ClaimLog>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClaimLog {
    fn newest(&self) -> u64 {
        self.granted.keys().next_back().copied().unwrap_or(0)
    }

    /// Records and checks a grant. `before` was the newest epoch when the claim was requested.
    fn grant(&mut self, epoch: u64, saved: Option<Save>, before: u64) -> Result<(), String> {
        if self.granted.insert(epoch, saved).is_some() || epoch <= before {
            return Err(format!("epoch {epoch} was given twice, or after {before}"));
        }
        let last = self.acknowledged.range(..epoch).next_back().map(|(a, b)| (*a, *b));
        last.map_or(Ok(()), |save| self.check(save, epoch, saved))
    }

    /// Records and checks an acknowledged save. `before` was the newest epoch when it was sent.
    fn acknowledge(&mut self, save: Save, before: u64) -> Result<(), String> {
        if save.0 < before {
            return Err(format!("save {save:?} was acknowledged after epoch {before} began"));
        }
        self.acknowledged.insert(save.0, save.1);
        let mut later = self.granted.range(save.0 + 1..);
        later.try_for_each(|(epoch, saved)| self.check(save, *epoch, *saved))
    }

    fn check(&self, save: Save, epoch: u64, saved: Option<Save>) -> Result<(), String> {
        let claims = self.granted.range(save.0 + 1..=epoch).count() + self.unconfirmed;
        let is_sound =
            saved.map_or(claims >= DISCARD_AFTER_CLAIMS, |it| it >= save && it.0 < epoch);
        let missed =
            || format!("epoch {epoch} began with {saved:?}, but {save:?} was acknowledged");
        is_sound.then_some(()).ok_or_else(missed)
    }
}

/// Pads a save, so that it is sent as a difference. One mark moves with each save, which shows a
/// difference that was applied to the wrong state.
fn encode((epoch, number): Save) -> Bytes {
    let word = |index| format!("{index:03}{}", if index == number % 100 { '!' } else { '.' });
    format!("{epoch} {number} {}", (0..100).map(word).collect::<String>()).into()
}

/// Returns a save that no check accepts if the bytes are damaged.
fn decode(bytes: &Bytes) -> Save {
    let mut numbers = str::from_utf8(bytes).unwrap_or_default().split(' ').flat_map(str::parse);
    numbers
        .next()
        .zip(numbers.next())
        .filter(|save| encode(*save) == bytes)
        .unwrap_or((u64::MAX, 0))
}

/// A process competing for one name.
struct Claimant<'a> {
    node: &'a Node,
    ctx: &'a ClientCtx,
    name: &'static str,
    max_wait: Duration,
}

impl Claimant<'_> {
    fn with_log<R>(&self, work: impl FnOnce(&mut ClaimLog) -> R) -> R {
        work(self.ctx.claims().lock().entry(self.name).or_default())
    }

    fn verify(&self, work: impl FnOnce(&mut ClaimLog) -> Result<(), String>) {
        if let Err(finding) = self.with_log(work) {
            self.ctx.report(format!("claims: {}: {finding}", self.name));
        }
    }

    async fn claim(&self) -> Option<Claim> {
        let before = self.with_log(|log| {
            log.unconfirmed += 1;
            log.newest()
        });
        let request = self.node.claim_keeping(self.name.as_bytes(), RETENTION);
        let claim = timeout(self.max_wait, request).await.ok()?.ok()?;
        self.with_log(|log| log.unconfirmed -= 1);
        let claim = claim?;
        self.verify(|log| log.grant(claim.epoch(), claim.saved().map(decode), before));
        Some(claim)
    }

    async fn save(&self, save: Save, is_done: impl Future<Output = bool>) {
        let before = self.with_log(|log| log.newest());
        if timeout(self.max_wait, is_done).await == Ok(true) {
            self.verify(|log| log.acknowledge(save, before));
        }
    }

    /// Saves for a while, and then releases the claim or drops it.
    async fn hold(&self, claim: Claim, rng: &mut Rng) {
        let (epoch, saves) = (claim.epoch(), rng.below(12) as u64);
        for number in 0..saves {
            let save = (epoch, number);
            self.save(save, async { claim.save(encode(save)).await.is_ok() }).await;
            sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
        }
        if odds(rng, 70) {
            let save = (epoch, saves);
            self.save(save, async { claim.release(Some(encode(save))).await.is_ok() }).await;
        }
    }

    /// Saves like a former owner that missed its expiry. Bypasses `Claim`, which would refuse
    /// locally.
    async fn save_late(&self, epoch: u64) {
        let save = (epoch, self.ctx.next_value() + 100);
        let command = ClaimCommand::Save { name: self.name.into(), epoch, state: encode(save) };
        let request = self.node.command(Command::Claim(command));
        Box::pin(self.save(save, async { request.await == Ok(Reply::Integer(1)) })).await;
    }
}

/// Competes for the names until the process leaves or the load ends.
pub(super) async fn run(
    node: Node,
    ctx: ClientCtx,
    leaving: Arc<AtomicBool>,
    max_wait: Duration,
    mut rng: Rng,
) {
    node.ready().await;
    let mut ended = BTreeMap::new();
    while !ctx.is_stopping() && !leaving.load(Ordering::Relaxed) {
        let in_flight = ctx.begin();
        let name = rng.pick(&NAMES).unwrap_or(NAMES[0]);
        let claimant = Claimant { node: &node, ctx: &ctx, name, max_wait };
        let claim = claimant.claim().await;
        if let Some(epoch) = ended.remove(name) {
            claimant.save_late(epoch).await;
        }
        if let Some(claim) = claim {
            ended.insert(name, claim.epoch());
            claimant.hold(claim, &mut rng).await;
        }
        drop(in_flight);
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_each_violation() {
        let fixture = || {
            let mut log = ClaimLog::default();
            log.grant(10, None, 0).and(log.acknowledge((10, 1), 10)).unwrap();
            log.grant(20, Some((10, 2)), 10).and(log.acknowledge((10, 2), 10)).unwrap();
            log
        };
        assert!(fixture().grant(20, Some((10, 2)), 10).is_err(), "an epoch twice");
        assert!(fixture().grant(15, Some((10, 2)), 20).is_err(), "an epoch that went back");
        assert!(fixture().grant(30, Some((10, 1)), 20).is_err(), "an old state");
        assert!(fixture().grant(30, None, 20).is_err(), "no state");
        assert!(fixture().acknowledge((10, 2), 20).is_err(), "a former owner");
        assert!(fixture().acknowledge((10, 3), 10).is_err(), "a save that the successor missed");
    }
}
