//! Processes that compete for names, save while they own one, and try to save when they no longer do.
//!
//! Owns the promises of claims: epochs only grow, a former owner saves nothing, and a successor gets every acknowledged save.
//! Invariant: a save holds its epoch and its number, so of two saves the later one compares as greater.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::command::{ClaimCommand, Command, Reply};
use quorate::node::Claim;
use tokio::time::{sleep, timeout};

use super::super::setup::odds;
use super::ground::Ground;
use crate::harness::chance::Chance;

const NAMES: [&str; 2] = ["room-a", "room-b"];
/// The longest time between two operations.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Longer than any step of a wall clock.
const KEEP: Duration = Duration::from_secs(1 << 30);
/// A state may be given up by the claim with this number since it was saved.
const GIVEN_UP_BY: usize = 6;

/// The epoch of a save, and its number within that.
type Save = (u64, u64);

/// What became of all claims.
#[derive(Debug, Default)]
pub struct Claims(Mutex<BTreeMap<&'static str, Book>>);

/// What became of one name.
#[derive(Debug, Default)]
struct Book {
    /// What each epoch was given.
    granted: BTreeMap<u64, Option<Save>>,
    /// The number of the last acknowledged save of each epoch.
    acknowledged: BTreeMap<u64, u64>,
    /// How many calls may have taken the name without their client learning of it.
    doubtful: usize,
}

impl Claims {
    fn books(&self) -> MutexGuard<'_, BTreeMap<&'static str, Book>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Book {
    fn newest(&self) -> u64 {
        self.granted.keys().next_back().copied().unwrap_or(0)
    }

    /// Notes a claim. `before` was the newest epoch when it was asked for.
    fn grant(&mut self, epoch: u64, saved: Option<Save>, before: u64) -> Result<(), String> {
        if self.granted.insert(epoch, saved).is_some() || epoch <= before {
            return Err(format!("epoch {epoch} was given twice, or after {before}"));
        }
        let last = self.acknowledged.range(..epoch).next_back().map(|(a, b)| (*a, *b));
        last.map_or(Ok(()), |save| self.check(save, epoch, saved))
    }

    /// Notes an acknowledged save. `before` was the newest epoch when it was sent.
    fn acknowledge(&mut self, save: Save, before: u64) -> Result<(), String> {
        if save.0 < before {
            return Err(format!("save {save:?} was acknowledged after epoch {before} began"));
        }
        self.acknowledged.insert(save.0, save.1);
        let mut later = self.granted.range(save.0 + 1..);
        later.try_for_each(|(epoch, saved)| self.check(save, *epoch, *saved))
    }

    fn check(&self, save: Save, epoch: u64, saved: Option<Save>) -> Result<(), String> {
        let claims = self.granted.range(save.0 + 1..=epoch).count() + self.doubtful;
        let is_sound = saved.map_or(claims >= GIVEN_UP_BY, |it| it >= save && it.0 < epoch);
        let missed =
            || format!("epoch {epoch} began with {saved:?}, but {save:?} was acknowledged");
        is_sound.then_some(()).ok_or_else(missed)
    }
}

fn encode((epoch, number): Save) -> Bytes {
    format!("{epoch} {number}").into()
}

fn decode(bytes: &Bytes) -> Option<Save> {
    let (epoch, number) = str::from_utf8(bytes).ok()?.split_once(' ')?;
    epoch.parse().ok().zip(number.parse().ok())
}

/// One process at work on one name.
struct Owner<'a> {
    node: &'a Node,
    ground: &'a Ground,
    name: &'static str,
    patience: Duration,
}

impl Owner<'_> {
    fn book<R>(&self, work: impl FnOnce(&mut Book) -> R) -> R {
        work(self.ground.claims().books().entry(self.name).or_default())
    }

    fn judge(&self, work: impl FnOnce(&mut Book) -> Result<(), String>) {
        if let Err(finding) = self.book(work) {
            self.ground.find(format!("claims: {}: {finding}", self.name));
        }
    }

    async fn claim(&self) -> Option<Claim> {
        let before = self.book(|book| {
            book.doubtful += 1;
            book.newest()
        });
        let asking = self.node.claim_keeping(self.name.as_bytes(), KEEP);
        let claim = timeout(self.patience, asking).await.ok()?.ok()?;
        self.book(|book| book.doubtful -= 1);
        let claim = claim?;
        self.judge(|book| book.grant(claim.epoch(), claim.saved().and_then(decode), before));
        Some(claim)
    }

    async fn save(&self, save: Save, is_done: impl Future<Output = bool>) {
        let before = self.book(|book| book.newest());
        if timeout(self.patience, is_done).await == Ok(true) {
            self.judge(|book| book.acknowledge(save, before));
        }
    }

    /// Saves for a while, and then releases the claim or drops it.
    async fn own(&self, claim: Claim, chance: &mut Chance) {
        let (epoch, saves) = (claim.epoch(), chance.below(12) as u64);
        for number in 0..saves {
            let save = (epoch, number);
            self.save(save, async { claim.save(encode(save)).await.is_ok() }).await;
            sleep(chance.between(Duration::ZERO, PAUSE_MAX)).await;
        }
        if odds(chance, 70) {
            let save = (epoch, saves);
            self.save(save, async { claim.release(Some(encode(save))).await.is_ok() }).await;
        }
    }

    /// Saves as an owner would that has not heard of its end. A `Claim` would not even ask.
    async fn save_late(&self, epoch: u64) {
        let save = (epoch, self.ground.value() + 100);
        let command = ClaimCommand::Save { name: self.name.into(), epoch, state: encode(save) };
        let asking = self.node.command(Command::Claim(command));
        Box::pin(self.save(save, async { asking.await == Ok(Reply::Integer(1)) })).await;
    }
}

/// Competes for the names until the process leaves or the load ends.
pub(super) async fn run(
    node: Node,
    ground: Ground,
    leaves: Arc<AtomicBool>,
    patience: Duration,
    mut chance: Chance,
) {
    node.ready().await;
    let mut ended = BTreeMap::new();
    while !ground.is_stopping() && !leaves.load(Ordering::Relaxed) {
        let under_way = ground.begin();
        let name = chance.pick(&NAMES).unwrap_or(NAMES[0]);
        let owner = Owner { node: &node, ground: &ground, name, patience };
        let claim = owner.claim().await;
        if let Some(epoch) = ended.remove(name) {
            owner.save_late(epoch).await;
        }
        if let Some(claim) = claim {
            ended.insert(name, claim.epoch());
            owner.own(claim, &mut chance).await;
        }
        drop(under_way);
        sleep(chance.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_promise_is_found() {
        let story = || {
            let mut book = Book::default();
            book.grant(10, None, 0).and(book.acknowledge((10, 1), 10)).unwrap();
            book.grant(20, Some((10, 2)), 10).and(book.acknowledge((10, 2), 10)).unwrap();
            book
        };
        assert!(story().grant(20, Some((10, 2)), 10).is_err(), "an epoch twice");
        assert!(story().grant(15, Some((10, 2)), 20).is_err(), "an epoch that went back");
        assert!(story().grant(30, Some((10, 1)), 20).is_err(), "an old state");
        assert!(story().grant(30, None, 20).is_err(), "no state");
        assert!(story().acknowledge((10, 2), 20).is_err(), "a former owner");
        assert!(story().acknowledge((10, 3), 10).is_err(), "a save that the successor missed");
    }
}
