//! Clients that read and write through a node while it reports being ready.
//!
//! Every reply goes to the checker. No write is sent twice.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::Node;
use quorate::node::Claim;
use quorate::node::status::State;
use quorate_data::command::settings::{Setting, Settings};
use quorate_data::command::users::{Rules, UsersChange};
use quorate_data::command::{Reply, Request};
use tokio::time::{Instant, sleep};

use super::checker::{Holder, Item, Round, SharedChecker};
use super::machines::SLOTS;
use super::pods::BYTES_PER_MEGABYTE;
use crate::sim::clients::level3::request;

/// How long a ready node may leave a client without an answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a waiting client checks that its node is still ready.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long [`Work::Load`] lasts.
pub(super) const LOAD_TIME: Duration = Duration::from_millis(200);

/// The task of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Reads the keys.
    Read,
    /// Reads and writes keys.
    Write,
    /// Also writes a user, a function, a setting and a claim's save.
    WriteAll,
    /// Reads and writes keys without a pause.
    Load,
    /// Writes keys that stand for this many megabytes.
    Ballast(u32),
    /// Reads everything. This deletes the users, because a node has no call that lists them.
    FinalRead,
}

/// A client inside one process.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) node: Node,
    pub(super) process: usize,
    pub(super) holder: Option<Holder>,
    pub(super) checker: SharedChecker,
}

impl Client {
    /// Returns `true` if all of `work` was answered.
    pub(super) async fn run(&self, work: Work) -> bool {
        let start = Instant::now();
        let watchdog = async {
            while start.elapsed() < REPLY_TIMEOUT {
                sleep(POLL_INTERVAL).await;
                if self.node.status().node.state != State::Ready {
                    return;
                }
            }
            let text = format!(
                "machine {} is ready, but serves no {work:?} for {REPLY_TIMEOUT:?}",
                self.process / SLOTS
            );
            self.checker.lock().report(text);
        };
        let rounds = async {
            while Box::pin(self.round(work)).await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
            while work == Work::Load && start.elapsed() < LOAD_TIME {
                sleep(LOAD_TIME / 20).await;
                Box::pin(self.round(work)).await;
            }
        };
        tokio::select! {
            biased;
            () = rounds => true,
            () = watchdog => false,
        }
    }

    async fn round(&self, work: Work) -> Option<()> {
        if let Work::Ballast(megabytes) = work {
            let value = "x".repeat(5 * BYTES_PER_MEGABYTE);
            for number in 0..megabytes / 5 {
                let set = request(["SET", &format!("ballast-{number}"), &value]);
                self.execute(vec![set]).await?;
            }
            return Some(());
        }
        let mut round = self.checker.lock().begin(self.process, self.holder);
        let tenure = self.checker.lock().takes.tenure;
        let mut seen = self.read_keys().await?;
        self.checker.lock().check_tenure(tenure, &self.node);
        if work == Work::FinalRead {
            self.read_others(&mut seen).await?;
        }
        self.checker.lock().read(&mut round, &seen, work == Work::FinalRead);
        if !matches!(work, Work::Read | Work::FinalRead) {
            self.write_keys(round, &seen).await?;
        }
        if work == Work::WriteAll {
            self.write_others(round).await;
        }
        Some(())
    }

    /// No write waits for the store, as with `store_loss`, so each must succeed while that is down.
    /// The seeded platform checks those that wait.
    async fn execute(&self, requests: Vec<Request>) -> Option<Vec<Reply>> {
        let deadline = Instant::now() + self.node.config().consensus.request_timeout;
        self.node.commit_by(requests, deadline).await.into_iter().map(Result::ok).collect()
    }

    async fn read_keys(&self) -> Option<BTreeSet<Item>> {
        let replies = self.execute(vec![command("KEYS *"), command("GET counter")]).await?;
        let [Reply::Array(keys) | Reply::Set(keys), counter] = replies.as_slice() else {
            return None;
        };
        let item = |key| {
            number(key, "key-").map(Item::Key).or_else(|| number(key, "token-").map(Item::Token))
        };
        Some(keys.iter().filter_map(item).chain(number(counter, "").map(Item::Counter)).collect())
    }

    async fn read_others(&self, seen: &mut BTreeSet<Item>) -> Option<()> {
        let items: BTreeSet<_> = self.checker.lock().writes.iter().map(|it| it.item).collect();
        let (mut queried, mut requests) = (Vec::new(), Vec::new());
        for item in items {
            requests.push(match item {
                Item::User(n) => delete_user(n),
                Item::Function(n) => command(&format!("FCALL f{n} 0")),
                Item::Claim(n) => {
                    let saved = self.node.saved(format!("claim-{n}").as_bytes()).await.ok()?;
                    seen.extend(saved.map(|_| item));
                    continue;
                }
                _ => continue,
            });
            queried.push(item);
        }
        let answers = queried.into_iter().zip(self.execute(requests).await?);
        seen.extend(answers.filter(|(_, reply)| *reply == Reply::Integer(1)).map(|(item, _)| item));
        let setting = self.node.settings().get(Setting::KeyMax);
        seen.insert(Item::Setting(setting.saturating_sub(key_max(0))));
        Some(())
    }

    async fn write_keys(&self, round: Round, seen: &BTreeSet<Item>) -> Option<()> {
        let n = round.number;
        let mut writes = vec![
            (Item::Key(n), false, command(&format!("SET key-{n} 1"))),
            (Item::Token(n), false, command(&format!("SET token-{n} 1"))),
            (Item::Counter(0), false, command("INCR counter")),
        ];
        for item in seen {
            if let Item::Token(old) = item {
                writes.push((*item, true, command(&format!("DEL token-{old}"))));
            }
        }
        self.write(round, writes).await
    }

    /// Writes the other kinds of state.
    async fn write_others(&self, round: Round) -> Option<()> {
        let n = round.number;
        let library =
            format!("#!lua name=l{n}\nredis.register_function('f{n}', function() return 1 end)");
        let user = UsersChange::Set(format!("user-{n}").into(), Rules::parse(&["on".into()]).ok()?);
        let mut writes = vec![
            (Item::User(n), false, user.into()),
            (Item::Function(n), false, request(["FUNCTION", "LOAD", &library])),
            (Item::Setting(n), false, command(&format!("QUORATE.SET key_max {}", key_max(n)))),
        ];
        if let Some(old) = self.spare_user().filter(|_| !round.is_isolated) {
            writes.push((Item::User(old), true, delete_user(old)));
        }
        self.write(round, writes).await?;
        let name = format!("claim-{n}");
        let claim =
            self.node.take_claim(name.as_bytes(), Claim::KEEP_FOR_EVER, true).await.ok()??;
        claim.save("saved".into()).await.ok()?;
        self.checker.lock().acknowledge(round, Item::Claim(n), false);
        Some(())
    }

    /// Returns a user to delete. The first user always stays.
    fn spare_user(&self) -> Option<u64> {
        let checker = self.checker.lock();
        let mut users = checker.writes.iter().filter_map(|write| match write.item {
            Item::User(n) if !checker.delete_sent.contains(&write.item) => Some(n),
            _ => None,
        });
        users.nth(1)
    }

    /// Sends `(item, is_delete, request)` writes in one batch and records the acknowledged ones.
    async fn write(&self, round: Round, writes: Vec<(Item, bool, Request)>) -> Option<()> {
        let (items, requests): (Vec<_>, Vec<_>) = writes
            .into_iter()
            .map(|(item, is_delete, request)| ((item, is_delete), request))
            .unzip();
        self.checker.lock().delete_sent.extend(items.iter().filter(|it| it.1).map(|it| it.0));
        let replies = self.execute(requests).await?;
        let mut checker = self.checker.lock();
        for ((item, is_delete), reply) in items.into_iter().zip(&replies) {
            match (item, reply) {
                (_, Reply::Error(_) | Reply::Integer(0)) => {}
                (Item::Counter(_), Reply::Integer(value)) => {
                    checker.acknowledge(round, Item::Counter(value.unsigned_abs()), false);
                }
                _ => checker.acknowledge(round, item, is_delete),
            }
        }
        (!replies.iter().any(|reply| matches!(reply, Reply::Error(_)))).then_some(())
    }
}

fn command(line: &str) -> Request {
    request(line.split(' '))
}

fn delete_user(round: u64) -> Request {
    UsersChange::Delete(vec![format!("user-{round}").into()]).into()
}

/// Returns the value that a round gives to the setting.
fn key_max(round: u64) -> u64 {
    Settings::default().get(Setting::KeyMax) + round
}

fn number(reply: &Reply, prefix: &str) -> Option<u64> {
    let Reply::Bulk(bytes) = reply else { return None };
    str::from_utf8(bytes).ok()?.strip_prefix(prefix)?.parse().ok()
}
