//! Compares the keys of a cluster that has yielded with those of the surviving cluster.
//!
//! Decides which keys are carried over and which conflict. Changes neither state. Invariant: no key
//! of the surviving cluster is replaced.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::command::expire::Expiry;
use crate::command::{KeyCommand, Operation, Request};
use crate::keyspace::Keyspace;
use crate::keyspace::keys::dump::payload;
use crate::rdb;

/// A database and a key in it.
pub(crate) type KeyName = (u8, Bytes);

/// How the keys of one state differ from those of another.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Difference {
    /// The other state lacks them.
    pub(crate) missing: Vec<KeyName>,
    /// The other state has another value.
    pub(crate) conflicts: BTreeSet<KeyName>,
}

impl Keyspace {
    /// Compares the keys that have changed here after the revision `since`. Cost: O(keys), and that of encoding those which both have.
    pub(crate) fn difference(&self, other: &Self, since: u64) -> Difference {
        let mut found = Difference::default();
        for (database, home) in (0_u8..).zip(&self.databases) {
            let records = home.shards.iter().flat_map(|shard| shard.iter());
            let changed =
                records.filter(|(_, it)| it.revision > since && it.is_live(self.clocks()));
            for (key, own) in changed {
                let name = (database, key.bytes());
                let Some(theirs) = other.live(database, &name.1) else {
                    found.missing.push(name);
                    continue;
                };
                if own.value != theirs.value
                    && payload(&own.value, self.clocks()) != payload(&theirs.value, other.clocks())
                {
                    found.conflicts.insert(name);
                }
            }
        }
        found.missing.sort();
        found
    }

    /// The request that writes a key of this state where there is none, with its deadline, and its size in bytes.
    pub(crate) fn carry(&self, (database, key): &KeyName) -> Option<(Request, usize)> {
        let (record, clocks) = (self.live(*database, key)?, self.clocks());
        let bytes = payload(&record.value, clocks);
        let value = Box::new(rdb::restore(&bytes, rdb::Limits::NONE).ok()?);
        let instant = record.deadline().map(|at| clocks.instant(at).as_millis());
        let expiry = instant.map(|at| Expiry::At(i64::try_from(at).unwrap_or(i64::MAX)));
        let restore = KeyCommand::Restore { key: key.clone(), value, expiry, replace: false };
        Some((Request::One(Operation::new(*database, restore.into())), bytes.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Reply};
    use crate::keyspace::Limits;
    use crate::rdb::FileReader;
    use crate::time::Timestamp;

    fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
        let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        let request = Request::One(Operation::new(0, Command::parse(&words).unwrap()));
        keyspace.apply_request(Timestamp::from_millis(1), &request)
    }

    fn name(key: &'static str) -> KeyName {
        (0, key.into())
    }

    #[test]
    fn only_what_changed_after_the_split_is_carried_or_conflicts() {
        let mut lost = Keyspace::new(Limits::default());
        for line in ["SET deleted 1", "SET changed 1", "SET both 1"] {
            run(&mut lost, line);
        }
        let (mut kept, split) = (lost.fork(), lost.revision());
        for line in ["DEL deleted", "SET changed 2", "SET both 2", "SADD equal a"] {
            run(&mut kept, line);
        }
        for line in ["SET both 3", "SADD equal a", "RPUSH own a b"] {
            run(&mut lost, line);
        }
        let Difference { missing, conflicts } = lost.difference(&kept, split);
        assert_eq!((&missing[..], &conflicts), (&[name("own")][..], &[name("both")].into()));
        for key in ["own", "both"] {
            kept.apply_request(Timestamp::from_millis(1), &lost.carry(&name(key)).unwrap().0);
        }
        assert_eq!(run(&mut kept, "LLEN own"), Reply::Integer(2));
        assert_eq!(run(&mut kept, "GET both"), Reply::Bulk("2".into()));
        let snapshot = lost.snapshot();
        let is_meant = |database, key: &[u8]| conflicts.contains(&(database, key.to_vec().into()));
        let file = snapshot.redis_file_of(&is_meant).collect::<Vec<_>>().concat();
        let mut reader = FileReader::new(&file[..]).unwrap();
        assert_eq!(reader.next_key().unwrap().unwrap().key, "both");
        assert!(reader.next_key().unwrap().is_none());
    }
}
