//! Clients that change one hash and follow it, and the checks of what a follower sees.
//!
//! Each write is a script that ends by storing a *seal* in the hash: a version, and a list of all
//! other fields. So a view can be checked without knowing which writes took effect. Between two
//! seals, only the fields that expire or are bound may change.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::ids::NodeId;
use quorate::{Change, ErrorKind, Node};
use tokio::time::{sleep, timeout};

use super::super::setup::{Setup, odds};
use super::context::ClientCtx;
use crate::harness::rng::Rng;

const KEY: &str = "followed";
const SEAL: &str = "seal";
/// The prefix of the fields that can go without a write.
const TRANSIENT: char = '~';
/// The longest time between two writes of a process.
const PAUSE_MAX: Duration = Duration::from_millis(600);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs each argument as a command on the hash, and then seals it.
const SCRIPT: &str = "
    local version = string.match(redis.call('hget', KEYS[1], 'seal') or '0', '%d+') + 1
    for _, line in ipairs(ARGV) do
        local words = {}
        for word in string.gmatch(line, '%S+') do table.insert(words, word) end
        redis.pcall(words[1], KEYS[1], unpack(words, 2))
    end
    redis.call('hdel', KEYS[1], 'seal')
    local fields = table.concat(redis.call('hgetall', KEYS[1]), ' ')
    redis.call('hset', KEYS[1], 'seal', version .. ' ' .. fields)";

type Fields = BTreeMap<String, String>;

/// The view of each node's follower.
#[derive(Debug, Default)]
pub struct Views(Mutex<BTreeMap<NodeId, View>>);

impl Views {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, View>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the numbers of snapshots and writes that were checked, for the report.
    #[must_use]
    pub fn counts(&self) -> Vec<(String, u64)> {
        let views = self.lock();
        let counts = [
            ("followers", views.len() as u64),
            ("followed snapshots", views.values().map(|view| view.snapshots).sum()),
            ("followed writes", views.values().map(|view| view.writes).sum()),
        ];
        counts.into_iter().filter(|it| it.1 > 0).map(|it| (it.0.to_owned(), it.1)).collect()
    }
}

#[derive(Debug, Default)]
struct View {
    fields: Fields,
    version: u64,
    /// Whether the cluster may split, so that a merge replaces the hash with the other side's.
    may_split: bool,
    snapshots: u64,
    writes: u64,
}

impl View {
    /// Applies a change, and checks the view unless more of the same write follows.
    fn apply(&mut self, change: Change<String>, is_mid_write: bool) -> Result<(), String> {
        let is_snapshot = matches!(change, Change::Snapshot(_));
        let has_effect = match change.clone() {
            Change::Snapshot(entries) => {
                self.fields = entries.into_iter().collect();
                self.snapshots += 1;
                true
            }
            Change::Set { field, value } => self.fields.insert(field, value.clone()) != Some(value),
            Change::Removed { field } => self.fields.remove(&field).is_some(),
            _ => false,
        };
        if !has_effect || self.snapshots == 0 {
            return Err(format!("{change:?} does not fit {:?}", self.fields));
        }
        if is_mid_write { Ok(()) } else { self.check(is_snapshot) }
    }

    fn check(&mut self, is_snapshot: bool) -> Result<(), String> {
        self.writes += u64::from(!is_snapshot);
        let mut seen = self.fields.clone();
        let seal = seen.remove(SEAL).unwrap_or_default();
        let mut words = seal.split_whitespace().map(str::to_owned);
        let version = words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        let mut sealed: Fields = std::iter::from_fn(|| words.next().zip(words.next())).collect();
        let before = std::mem::replace(&mut self.version, version);
        if !self.may_split && (version < before || !is_snapshot && version > before + 1) {
            return Err(format!("version {version} came after {before}"));
        }
        if is_snapshot || version != before + 1 {
            seen.retain(|field, _| !field.starts_with(TRANSIENT));
            sealed.retain(|field, _| !field.starts_with(TRANSIENT));
        }
        (seen == sealed).then_some(()).ok_or_else(|| format!("it never was {:?}", self.fields))
    }
}

/// Follows the hash until the node ends.
pub(super) async fn follow(node: Node, ctx: ClientCtx, may_split: bool) {
    ctx.views().lock().insert(node.id(), View { may_split, ..View::default() });
    let mut follower = loop {
        match node.db().follow::<String>(KEY).await {
            Ok(follower) => break follower,
            Err(error) if error.kind() == ErrorKind::Unavailable => sleep(RETRY_DELAY).await,
            Err(error) if error.kind() == ErrorKind::Stopped => return,
            Err(error) => return ctx.report(format!("cannot follow: {error}")),
        }
    };
    while let Some(Ok(change)) = follower.next().await {
        let mut views = ctx.views().lock();
        let view = views.entry(node.id()).or_default();
        if let Err(finding) = view.apply(change, follower.is_mid_write()) {
            return ctx.report(format!("the follower of {}: {finding}", node.id()));
        }
    }
}

/// Changes the hash until the process leaves or the load ends.
pub(super) async fn write(
    node: Node,
    ctx: ClientCtx,
    leaving: Arc<AtomicBool>,
    setup: Setup,
    mut rng: Rng,
) {
    node.ready().await;
    while !ctx.is_stopping() && !leaving.load(Ordering::Relaxed) {
        let in_flight = ctx.begin();
        let value = ctx.next_value();
        let call = if odds(&mut rng, 20) {
            node.db().bound().call::<()>(("HSET", KEY, format!("{TRANSIENT}{}", node.id()), value))
        } else {
            let lines = [random_command(&mut rng, value), random_command(&mut rng, value)];
            node.db().eval::<()>(SCRIPT, KEY, lines)
        };
        let max_wait = Duration::from_millis(setup.patience);
        if let Ok(Err(error)) = timeout(max_wait, call.into_future()).await
            && matches!(error.kind(), ErrorKind::Refused | ErrorKind::Invalid)
        {
            ctx.report(format!("a write to the followed hash was refused: {error}"));
        }
        drop(in_flight);
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

fn random_command(rng: &mut Rng, value: u64) -> String {
    let field = rng.below(6);
    match rng.below(100) {
        0..35 => format!("hset {field} {value} {} {value}", field + 1),
        35..50 => format!("hincrby {field} 1"),
        50..75 => format!("hdel {field} {}", field + 1),
        75..97 => format!("hsetex px {} fields 1 {TRANSIENT}{field} {value}", 1 + rng.below(500)),
        _ => "del".to_owned(),
    }
}

/// Checks that the view of this node's follower, if it has one, comes to equal the hash.
pub(in crate::sim) async fn check_final_view(node: &Node, ctx: &ClientCtx, max_wait: Duration) {
    let view = || ctx.views().lock().get(&node.id()).map(|view| view.fields.clone());
    let mut hash = None;
    let converge = async {
        while hash != view() {
            sleep(RETRY_DELAY).await;
            hash = node.db().call::<Fields>(("HGETALL", KEY)).await.ok();
        }
    };
    if timeout(max_wait, converge).await.is_err() {
        ctx.report(format!("at rest, {} sees {:?} and not {hash:?}", node.id(), view()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_each_violation() {
        let set =
            |field: &str, value: &str| Change::Set { field: field.into(), value: value.into() };
        let is_accepted = |change| {
            let entries = [("a", "1"), (SEAL, "5 a 1")].map(|it| (it.0.into(), it.1.into()));
            let mut view = View::default();
            view.apply(Change::Snapshot(entries.into()), false).unwrap();
            view.apply(change, false).is_ok()
        };
        assert!(is_accepted(set(SEAL, "6 a 1")));
        assert!(!is_accepted(set(SEAL, "7 a 1")), "a missed write");
        assert!(!is_accepted(set(SEAL, "6 a 1 ~b 2")), "a missed bound field");
        assert!(!is_accepted(set("a", "2")), "half a write");
        assert!(!is_accepted(set("a", "1")), "a repeated change");
        assert!(!is_accepted(Change::Snapshot(Vec::new())), "an older snapshot");
    }
}
