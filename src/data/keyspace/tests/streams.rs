//! Stream tests: block storage against a model, and the effect of sessions, snapshots and clocks.
//!
//! Replies are tested in `cluster-tests/redis/scripts`.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::codec;
use quorate_base::ids::SessionId;
use quorate_base::time::UnixOffset;

use super::bound::Log;
use super::snapshot::{chunks, restore};
use crate::command::entry::Binding;
use crate::command::stream::{Trim, TrimMode, TrimRule};
use crate::command::{Action, Command, Operation, Reply, Request, StreamId};
use crate::keyspace::Outcome;
use crate::keyspace::snapshot::{Item, Kind};
use crate::keyspace::streams::entries::{EntryIter, Stream};
use crate::keyspace::tests::runner::{Runner, show, words};

#[derive(Clone, Debug)]
enum Step {
    /// Adds this many entries; if `true`, they all have the same field names.
    Add(u16, bool),
    Remove(prop::sample::Index, u16),
    Trim(TrimRule),
    Share,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let trim = prop_oneof![
        (0..600_u64).prop_map(TrimRule::Newest),
        (0..2000_u64).prop_map(|millis| TrimRule::From(id(millis))),
    ];
    let step = prop_oneof![
        5 => (0..300_u16, any::<bool>()).prop_map(|(count, is_same)| Step::Add(count, is_same)),
        4 => (any::<prop::sample::Index>(), 0..400_u16)
            .prop_map(|(index, count)| Step::Remove(index, count)),
        1 => trim.prop_map(Step::Trim),
        1 => Just(Step::Share),
    ];
    prop::collection::vec(step, 1..15)
}

const fn id(millis: u64) -> StreamId {
    StreamId { millis, number: millis % 3 }
}

type Model = Vec<(StreamId, Vec<(Bytes, Bytes)>)>;

fn entry((id, fields): &(StreamId, Vec<(Bytes, Bytes)>)) -> (StreamId, Reply) {
    let words = fields.iter().flat_map(|(field, value)| [field, value]);
    let words = words.cloned().map(Reply::Bulk).collect();
    (*id, Reply::Array(vec![(*id).into(), Reply::Array(words)]))
}

fn check(stream: &Stream, model: &Model) {
    assert_eq!(stream.len(), model.len());
    assert!(
        EntryIter::new(stream, StreamId::MIN, StreamId::MAX, false).eq(model.iter().map(entry))
    );
    for index in [0, 1, 99, 100, 101, model.len() / 2, model.len().saturating_sub(1)] {
        let Some((start, _)) = model.get(index) else { continue };
        assert!(stream.contains(*start) && !stream.contains(start.next().unwrap()));
        assert_eq!(stream.get(*start), Some(entry(&model[index]).1));
        let end = model[(index + 150).min(model.len() - 1)].0;
        let between = model.iter().filter(|(id, _)| (*start..=end).contains(id)).map(entry);
        assert!(EntryIter::new(stream, *start, end, false).eq(between.clone()));
        assert!(EntryIter::new(stream, *start, end, true).eq(between.rev()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn stream_matches_model_and_shared_copies_are_unchanged(steps in steps()) {
        let mut next = 1;
        let mut stream = Arc::new(Stream::default());
        let mut model = Model::new();
        let mut shared = Vec::new();
        for step in steps {
            match step {
                Step::Add(count, is_same) => for _ in 0..count {
                    let text = Bytes::from(next.to_string());
                    let field = if is_same { Bytes::from("field") } else { text.clone() };
                    let fields = vec![(field, text), (Bytes::new(), Bytes::from("v"))];
                    Arc::make_mut(&mut stream).push(id(next), &fields);
                    model.push((id(next), fields));
                    next += 1 + next % 2;
                },
                Step::Remove(index, count) if !model.is_empty() => {
                    let start = index.index(model.len());
                    let end = (start + usize::from(count)).min(model.len());
                    for (id, _) in model.drain(start..end) {
                        let stream = Arc::make_mut(&mut stream);
                        assert!(stream.remove(id) && !stream.remove(id));
                    }
                }
                Step::Remove(..) => assert!(!Arc::make_mut(&mut stream).remove(id(1))),
                Step::Trim(kept) => {
                    let trim = Trim { kept, mode: TrimMode::Exact, limit: 0 };
                    let removed = match kept {
                        TrimRule::Newest(max_len) => model.len().saturating_sub(usize::try_from(max_len).unwrap()),
                        TrimRule::From(first) => model.partition_point(|(id, _)| *id < first),
                    };
                    model.drain(..removed);
                    assert_eq!(Arc::make_mut(&mut stream).trim(trim).0, removed);
                }
                Step::Share => shared.push((Arc::clone(&stream), model.clone())),
            }
            check(&stream, &model);
        }
        shared.iter().for_each(|(stream, model)| check(stream, model));
    }
}

/// Removes all entries but the first and last, which empties the blocks between them.
#[test]
fn empty_blocks_are_dropped() {
    let mut stream = Stream::default();
    let fields = [(Bytes::from("f"), Bytes::from("v"))];
    (1..=20_000).for_each(|millis| stream.push(id(millis), &fields));
    assert_eq!(stream.count_blocks(), 200);
    assert!((2..20_000).all(|millis| stream.remove(id(millis))));
    assert_eq!((stream.len(), stream.count_blocks()), (2, 2));
    assert!(stream.allocations() < 100, "{} pieces", stream.allocations());
    assert_eq!((stream.first_id(), stream.last_id()), (Some(id(1)), Some(id(20_000))));
}

const READ: &str = "XREADGROUP GROUP g c STREAMS s >";

#[test]
fn a_restored_stream_is_the_same() {
    let mut runner = Runner::new();
    for number in 1..=250 {
        runner.run(&format!("XADD s {number} f {number}"));
    }
    for request in [
        "XDEL s 7 8",
        "XGROUP CREATE s g 0",
        "XGROUP CREATE s h 5 ENTRIESREAD 5",
        "XREADGROUP GROUP g b COUNT 3 STREAMS s >",
        "XREADGROUP GROUP g a COUNT 3 STREAMS s >",
        "XACK s g 2",
        "XGROUP CREATE empty g $ MKSTREAM",
        "XADD gone 1 f v",
        "XTRIM gone MAXLEN 0",
    ] {
        runner.run(request);
    }
    let snapshot = chunks(&runner.keyspace);
    let mut restored = restore(&snapshot).unwrap();
    assert_eq!(chunks(&restored), snapshot);
    assert_eq!(restored.snapshot().digest(), runner.keyspace.snapshot().digest());
    let mut other = Runner::new();
    std::mem::swap(&mut other.keyspace, &mut restored);
    for request in [
        "XTRIM s MAXLEN ~ 100",
        "XADD s MAXLEN ~ 40 * f v",
        "XPENDING s g",
        "XPENDING s g - + 10 a",
        READ,
        "XINFO STREAM s FULL COUNT 0",
        "XINFO GROUPS s",
        "XADD gone 1 f v",
        "XINFO STREAM empty FULL",
    ] {
        assert_eq!(runner.run(request), other.run(request), "{request}");
    }
    assert_eq!(chunks(&runner.keyspace), chunks(&other.keyspace));
}

#[test]
fn ids_grow_though_unix_time_goes_back() {
    let mut log = Log::new();
    let node = log.open(1);
    log.append(Action::SetUnixTime { offset: UnixOffset::from_millis(5_000) });
    let first = show(&log.execute(node, Binding::None, 0, "XADD s * f v"));
    log.append(Action::SetUnixTime { offset: UnixOffset::from_millis(-5_000) });
    let second = show(&log.execute(node, Binding::None, 0, "XADD s * f v"));
    assert_eq!(second, first.replace("-0", "-1"));
}

fn submit(log: &mut Log, session: SessionId, line: &str) -> Outcome {
    let command = Command::parse(&words(line)).unwrap();
    log.submit(session, vec![Request::One(Operation::new(0, command))])
}

fn served(outcome: &Outcome) -> Vec<String> {
    let served = |(wait, reply): &(quorate_base::ids::WaitId, Reply)| {
        format!("{} {}", wait.session.0, show(reply))
    };
    outcome.served.iter().map(served).collect()
}

#[test]
fn a_consumer_that_waits_survives_a_snapshot_and_its_entry_stays_pending() {
    let mut log = Log::new();
    let one = log.open(1);
    let two = log.open(2);
    submit(&mut log, one, "XGROUP CREATE s g $ MKSTREAM");
    submit(&mut log, one, "XREADGROUP GROUP g a COUNT 1 BLOCK 0 STREAMS s >");
    submit(&mut log, two, "XREADGROUP GROUP g b COUNT 1 BLOCK 0 STREAMS s >");
    let snapshot = chunks(&log.keyspace);
    log.keyspace = restore(&snapshot).unwrap();
    assert_eq!(chunks(&log.keyspace), snapshot);
    let outcome = submit(&mut log, two, "XADD s 1 f v");
    assert_eq!(served(&outcome), [format!("{} @[$s, *[*[$1-0, *[$f, $v]]]]", one.0)]);
    log.end(one);
    let pending = show(&log.execute(two, Binding::None, 0, "XPENDING s g"));
    assert_eq!(pending, "*[:1, $1-0, $1-0, *[*[$a, $1]]]");
    let outcome = submit(&mut log, two, "DEL s");
    assert_eq!(served(&outcome).len(), 1, "its group has gone");
    assert_eq!(log.keyspace.waiting(), 0);
}

#[test]
fn blocked_consumer_gets_nogroup_when_its_stream_expires() {
    let mut log = Log::new();
    let one = log.open(1);
    submit(&mut log, one, "XGROUP CREATE s g $ MKSTREAM");
    submit(&mut log, one, "PEXPIRE s 500");
    submit(&mut log, one, "XREADGROUP GROUP g a BLOCK 0 STREAMS s >");
    log.at += 500;
    let outcome = log.append(Action::Tick);
    assert!(served(&outcome)[0].contains("NOGROUP"), "{:?}", served(&outcome));
    assert_eq!(log.keyspace.waiting(), 0);
}

#[test]
fn pending_entries_of_a_departed_client_are_claimable_at_once() {
    let mut log = Log::new();
    let one = log.open(1);
    let two = log.open(2);
    let client = Binding::Client(5);
    for line in ["XGROUP CREATE s g $ MKSTREAM", "XADD s 1 f v", "XADD s 2 f v", "XADD s 3 f v"] {
        log.execute(two, Binding::None, 0, line);
    }
    log.execute(one, client, 0, "XREADGROUP GROUP g a COUNT 1 BLOCK 0 STREAMS s >");
    log.execute(one, Binding::Node, 0, "XREADGROUP GROUP g b COUNT 1 STREAMS s >");
    log.execute(two, Binding::None, 0, "XREADGROUP GROUP g c STREAMS s >");
    let claim = |log: &mut Log| {
        show(&log.execute(two, Binding::None, 0, "XAUTOCLAIM s g d 60000 0 JUSTID"))
    };
    assert_eq!(claim(&mut log), "*[$0-0, *[], *[]]");
    let snapshot = chunks(&log.keyspace);
    log.keyspace = restore(&snapshot).unwrap();
    assert_eq!(chunks(&log.keyspace), snapshot);
    log.release(one, 5);
    assert_eq!(claim(&mut log), "*[$0-0, *[$1-0], *[]]");
    log.end(one);
    assert_eq!(claim(&mut log), "*[$0-0, *[$2-0], *[]]");
    assert_eq!(show(&log.execute(two, Binding::None, 0, "XLEN s")), ":3");
}

/// The snapshot encoding of a stream must never change.
#[test]
fn the_golden_stream_holds() {
    let mut runner = Runner::new();
    for request in [
        "XADD s 300-1 f a g b",
        "XADD s 300-5 f c g d",
        "XADD s 301-0 h e",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
    ] {
        runner.run(request);
    }
    let snapshot = chunks(&runner.keyspace);
    let items: Vec<Item> = codec::decode(&snapshot[0]).unwrap();
    let is_begin = |item: &Item| matches!(item, Item::Collection { kind: Kind::Stream, .. });
    let begin = items.iter().position(is_begin).unwrap();
    let bytes = codec::encode(&items[begin..begin + 6].to_vec());
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, GOLDEN);
    let damaged = |change: &dyn Fn(&mut Item)| {
        let mut items = items.clone();
        items.iter_mut().for_each(change);
        let chunk = codec::encode(&items);
        let first = crate::keyspace::records::shards::hash_of(b"");
        let digest = crate::keyspace::snapshot::extend_digest(runner.keyspace.level, first, &chunk);
        let count = items.len() as u64;
        restore(&[chunk, codec::encode(&vec![Item::End { chunks: 1, items: count, digest }])])
    };
    assert!(damaged(&|_| {}).is_ok());
    let block = items.iter().find_map(|item| {
        if let Item::Block { bytes, .. } = item { Some(bytes.clone()) } else { None }
    });
    let block = block.unwrap();
    for len in 0..block.len() {
        let cut = damaged(&|item| {
            if let Item::Block { bytes, .. } = item {
                *bytes = block.slice(..len);
            }
        });
        // A block truncated at an entry boundary is still valid.
        let is_valid = cut.is_ok();
        assert!(!is_valid || [13, 21].contains(&len), "{len} bytes");
    }
    assert!(
        damaged(&|item| if let Item::History { last, .. } = item {
            *last = id(1)
        })
        .is_err()
    );
    assert!(
        damaged(&|item| if let Item::Block { added, .. } = item {
            *added = 2
        })
        .is_err()
    );
}

const GOLDEN: &str = "010603017300030518fb2d010000000319fb2c0101031d02016601670000050001610162000405000163016401000501\
    016801651a0167fb2c010101011b0163fd00505c18a301000001fd00505c18a30100001cfb2c0101fd00505c18a301000001";
