//! Replays the logs that the nodes have left on their disks, and proves that each batch changed the
//! counters at most once.
//!
//! Each change is measured from the state before and after an entry, and compared with the entry's
//! commands, so the two sources check each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate::ids::{NodeId, SessionId};
use quorate_cluster::Store;
use quorate_data::command::{
    Action, Command, CounterCommand, Entry, HashCommand, KeyCommand, Operation, Reply, Request,
};
use quorate_data::keyspace::{Keyspace, Limits};
use quorate_disk::log::RealDisk;

use super::calls::request;
use super::connection::Words;
use super::workload::Workload;
use crate::check::history::Call;
use crate::harness::endpoint::read_number;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::Cluster;

/// Counter values by key. A missing key counts as 0.
type Counts = BTreeMap<String, i64>;

/// Reads the counters on each node, kills the nodes, and checks that each log replays to those
/// values.
pub(super) async fn logs(cluster: &mut Cluster, keys: &BTreeSet<String>) -> Outcome {
    if !cluster.is_durable() {
        figures::skipped("the audit of the logs, because the nodes kept nothing on disk");
        return Ok(());
    }
    let mut read = Vec::new();
    for endpoint in cluster.open() {
        let (mut client, mut counts) = (endpoint.open().await?, Counts::new());
        for key in keys.iter().filter(|key| is_counter(key)) {
            let words = read_command(key);
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            counts.insert(key.clone(), read_number(&mut client, &words).await?.cast_signed());
        }
        read.push(counts);
    }
    read.dedup();
    let [read] = &read[..] else { return Err(Failure::new(format!("the nodes read {read:?}"))) };
    ensure(!read.is_empty(), || "it needs the workload `counter`".to_owned())?;
    let (slots, mut full_logs) = (cluster.slots(), 0);
    cluster.kill_all(&slots).await?;
    for slot in slots {
        let to_failure =
            |error: quorate_disk::log::Error| Failure::new(format!("n{slot}: {error}"));
        let disk = RealDisk::open(&cluster.data_folder(slot)).map_err(to_failure)?;
        let store = Store::open(Arc::new(disk), NodeId::from_random(1)).map_err(to_failure)?;
        let (first, mut keyspace) = store.snapshot(Limits::default()).map_err(to_failure)?;
        let serials = replay(&mut keyspace, &store.entries(first));
        let serials = serials.map_err(|failure| failure.during(format!("n{slot}")))?;
        let last = counts(&keyspace, read.keys())?;
        ensure(last == *read, || format!("the log of n{slot} ends with {last:?}, not {read:?}"))?;
        full_logs += usize::from(first == 0);
        let (applied, repeated) = (serials.applied.len(), serials.repeated);
        figures::figure(format!(
            "log of n{slot} from index {first}: {applied} batches changed a counter, each once; {repeated} were logged again"
        ));
    }
    ensure(full_logs > 0, || "no node has kept the whole log".to_owned())
}

fn is_counter(key: &str) -> bool {
    Workload::from_key(key) == Some(Workload::Counter)
}

fn read_command(key: &str) -> Words {
    request(key, &Call::Count).unwrap_or_default()
}

fn counts<'a>(keyspace: &Keyspace, keys: impl Iterator<Item = &'a String>) -> Outcome<Counts> {
    let count = |key: &str| {
        let words: Vec<Bytes> = read_command(key).into_iter().map(Bytes::from).collect();
        let reply = keyspace.read(keyspace.now(), &Operation::new(0, Command::parse(&words).ok()?));
        let Reply::Bulk(bytes) = &reply else { return (reply == Reply::Nil).then_some(0) };
        std::str::from_utf8(bytes).ok()?.parse().ok()
    };
    let not_a_number = |key: &str| Failure::new(format!("{key} holds no number"));
    keys.map(|key| Ok((key.clone(), count(key).ok_or_else(|| not_a_number(key))?))).collect()
}

/// Returns the counter that a request changes, with its increment or `None` for a delete.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other command changes a counter")]
fn change(request: &Request) -> Option<(String, Option<i64>)> {
    let Request::One(operation) = request else { return None };
    let (key, amount) = match &operation.command {
        Command::Counter(CounterCommand::Add { key, amount }) => (key, Some(*amount)),
        Command::Hash(HashCommand::Increment { key, increment, .. }) => (key, Some(*increment)),
        Command::Key(KeyCommand::Delete { keys }) => (keys.first()?, None),
        _ => return None,
    };
    let key = String::from_utf8_lossy(key).into_owned();
    is_counter(&key).then_some((key, amount))
}

fn replay(keyspace: &mut Keyspace, entries: &[(u64, Entry)]) -> Outcome<BatchAudit> {
    let mut serials = BatchAudit::default();
    for (index, entry) in entries {
        let Action::Batch { session, serial, requests, .. } = &entry.action else {
            keyspace.apply(*index, entry);
            continue;
        };
        let changes: Vec<_> = requests.iter().filter_map(change).collect();
        let before = counts(keyspace, changes.iter().map(|(key, _)| key))?;
        keyspace.apply(*index, entry);
        let (after, mut expected) = (counts(keyspace, before.keys())?, before.clone());
        for (key, amount) in changes {
            expected.entry(key).and_modify(|count| *count = amount.map_or(0, |by| *count + by));
        }
        let result = serials.check_batch((*session, *serial), [&before, &after, &expected]);
        result.map_err(|failure| failure.during(format!("entry {index}")))?;
    }
    Ok(serials)
}

/// The batches of a log, by session and serial.
#[derive(Debug, Default)]
struct BatchAudit {
    seen: BTreeSet<(SessionId, u64)>,
    applied: BTreeSet<(SessionId, u64)>,
    repeated: usize,
}

impl BatchAudit {
    fn check_batch(
        &mut self,
        batch: (SessionId, u64),
        [before, after, expected]: [&Counts; 3],
    ) -> Outcome {
        self.repeated += usize::from(!self.seen.insert(batch));
        if before == after {
            return Ok(());
        }
        ensure(self.applied.insert(batch), || {
            format!("the batch {batch:?} changed a counter again")
        })?;
        ensure(after == expected, || format!("{before:?} became {after:?}, not {expected:?}"))
    }
}

#[cfg(test)]
mod tests {
    use quorate::ids::Placement;
    use quorate::time::Timestamp;

    use super::*;

    #[test]
    fn repeated_serials_are_counted_and_change_nothing() {
        let at = Timestamp::from_millis(1);
        let placement = Placement::new("a", "127.0.0.1:1".parse().unwrap());
        let open = Action::Open { nonce: 1, node: NodeId::from_random(1), placement };
        let mut entries = vec![(1, Entry { at, action: open })];
        let keys = ["counter-1", "counter-2"].map(str::to_owned);
        let increment = |key: &String| {
            let words = request(key, &Call::Increment(2)).unwrap().into_iter().map(Bytes::from);
            Request::One(Operation::new(0, Command::parse(&words.collect::<Vec<_>>()).unwrap()))
        };
        for (serial, index) in [1, 2, 1, 2, 3].into_iter().zip(2..) {
            let requests = keys.iter().map(increment).collect();
            let action = Action::Batch { session: SessionId(1), serial, acknowledged: 0, requests };
            entries.push((index, Entry { at, action }));
        }
        let mut keyspace = Keyspace::new(Limits::default());
        let serials = replay(&mut keyspace, &entries).unwrap();
        assert_eq!((serials.applied.len(), serials.repeated), (3, 2));
        assert!(counts(&keyspace, keys.iter()).unwrap().into_values().eq([6, 6]));
    }

    #[test]
    fn a_serial_that_changes_a_counter_twice_or_wrongly_is_found() {
        let mut serials = BatchAudit::default();
        let mut check = |serial, counts: [i64; 3]| {
            let counts = counts.map(|count| Counts::from([("counter-1".to_owned(), count)]));
            serials
                .check_batch((SessionId(1), serial), counts.each_ref())
                .map_err(|it| it.to_string())
        };
        assert!(check(1, [0, 2, 2]).is_ok());
        assert!(check(1, [2, 2, 4]).is_ok(), "repeated without effect");
        assert!(check(1, [2, 4, 4]).unwrap_err().contains("again"));
        assert!(check(2, [2, 3, 4]).unwrap_err().contains("became"));
    }
}
