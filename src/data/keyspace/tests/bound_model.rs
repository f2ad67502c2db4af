//! Compares bound state with a simple model that stores the owners beside each value.
//!
//! The random histories have several owners, releases, session ends, expiry and snapshots. After
//! every entry the keyspace must equal the model, including deadlines and owners.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quorate_base::ids::SessionId;

use super::bound::Log;
use super::snapshot::{chunks, restore};
use crate::command::entry::Binding;
use crate::command::{Action, Reply};
use crate::keyspace::bound::stakes::Stake;
use crate::keyspace::records::value::Value;
use crate::keyspace::{Keyspace, Outcome, Owner};

#[derive(Clone, Debug, Default, PartialEq)]
enum Ownership {
    #[default]
    Free,
    By(Owner),
    Shared(BTreeMap<Owner, i64>, bool),
    /// A member of a set.
    Held(BTreeSet<Owner>),
}

#[derive(Clone, Debug, PartialEq)]
enum Kind {
    String,
    Hash,
    Set,
    List,
    Sorted,
}

/// A modelled key. A string has one unnamed element. The value of a set member is empty, and that
/// of a sorted set member is its score.
#[derive(Clone, Debug, PartialEq)]
struct Key {
    kind: Kind,
    deadline: Option<u64>,
    elements: BTreeMap<Option<String>, (String, Ownership)>,
}

impl Key {
    const fn new(kind: Kind) -> Self {
        Self { kind, deadline: None, elements: BTreeMap::new() }
    }
}

type ModelDb = BTreeMap<String, Key>;

#[derive(Clone, Debug, Default, PartialEq)]
struct Model([ModelDb; 2]);

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Converts the visible contents of a keyspace to a model.
fn to_model(keyspace: &Keyspace) -> Model {
    let mut model = Model::default();
    for (number, db) in (0..2_u8).zip(&mut model.0) {
        for (name, record) in keyspace.databases[usize::from(number)].iter() {
            if !keyspace.is_live(record) {
                continue;
            }
            let owned = |element: Option<&[u8]>| {
                let stakes = keyspace.bound.for_key(number, name);
                let element = element.map(bytes::Bytes::copy_from_slice);
                match stakes.and_then(|stakes| stakes.get(&element)) {
                    None => Ownership::Free,
                    Some(Stake::Owned(owner)) => Ownership::By(*owner),
                    Some(Stake::Held(holders)) => {
                        Ownership::Held(holders.iter().copied().collect())
                    }
                    Some(Stake::Shares { amounts, has_rest }) => {
                        Ownership::Shared(amounts.clone().into_iter().collect(), *has_rest)
                    }
                }
            };
            let (kind, elements): (_, BTreeMap<_, _>) = match &record.value {
                Value::String(text) => (Kind::String, [(None, (lossy(text), owned(None)))].into()),
                Value::Hash(hash) => {
                    let fields = hash.iter().map(|(field, text)| {
                        (Some(lossy(&field)), (lossy(&text), owned(Some(&field))))
                    });
                    (Kind::Hash, fields.collect())
                }
                Value::Set(set) => {
                    let members = set.iter().map(|member| {
                        (Some(lossy(&member)), (String::new(), owned(Some(&member))))
                    });
                    (Kind::Set, members.collect())
                }
                Value::List(list) => {
                    let elements = list.iter().enumerate().map(|(index, element)| {
                        (Some(index.to_string()), (lossy(&element), Ownership::Free))
                    });
                    (Kind::List, elements.collect())
                }
                Value::Sorted(set) => {
                    let members = set.iter().map(|(member, score)| {
                        (Some(lossy(member)), (score.to_string(), owned(Some(member))))
                    });
                    (Kind::Sorted, members.collect())
                }
                Value::Stream(_) => unreachable!("no request of these tests makes one"),
            };
            let deadline = record.deadline().map(|at| keyspace.clocks().due(at).as_millis());
            db.insert(lossy(name), Key { kind, deadline, elements });
        }
    }
    model
}

impl Model {
    fn expire(&mut self, now: u64) {
        for db in &mut self.0 {
            db.retain(|_, key| key.deadline.is_none_or(|deadline| deadline > now));
        }
    }

    /// Removes the bound state of the matching owners and returns the number of stakes.
    fn end(&mut self, is_owner: impl Fn(&Owner) -> bool) -> usize {
        let mut removed = 0;
        for db in &mut self.0 {
            for key in db.values_mut() {
                key.elements.retain(|_, (text, owned)| match owned {
                    Ownership::By(owner) if is_owner(owner) => {
                        removed += 1;
                        false
                    }
                    Ownership::Free | Ownership::By(_) => true,
                    Ownership::Held(holders) => {
                        let before = holders.len();
                        holders.retain(|owner| !is_owner(owner));
                        removed += before - holders.len();
                        !holders.is_empty()
                    }
                    Ownership::Shared(amounts, has_rest) => {
                        let mut number: i64 = text.parse().unwrap();
                        amounts.retain(|owner, amount| {
                            if is_owner(owner) {
                                removed += 1;
                                number = number.saturating_sub(*amount);
                            }
                            !is_owner(owner)
                        });
                        *text = number.to_string();
                        let stays = *has_rest || !amounts.is_empty();
                        if amounts.is_empty() {
                            *owned = Ownership::Free;
                        }
                        stays
                    }
                });
            }
            db.retain(|_, key| !key.elements.is_empty());
        }
        removed
    }

    /// Applies the command `line`, using the real `reply` to tell whether it took effect.
    fn apply(&mut self, number: usize, owner: Option<Owner>, now: u64, line: &str, reply: &Reply) {
        let words: Vec<_> = line.split(' ').collect();
        if matches!(reply, Reply::Error(_) | Reply::Nil) {
            return;
        }
        let succeeded = matches!(reply, Reply::Integer(1));
        match words[..] {
            ["FLUSHDB"] => self.0[number].clear(),
            ["SWAPDB", ..] => self.0.swap(0, 1),
            ["MOVE", key, _] if succeeded => {
                let moved = self.0[number].remove(key).unwrap();
                self.0[1 - number].insert(key.to_owned(), moved);
            }
            _ => {}
        }
        let db = &mut self.0[number];
        apply_key_command(db, owner, now, &words, succeeded);
        apply_value_command(db, owner, now, &words, reply);
        apply_member_command(db, owner, &words, reply);
    }
}

fn owned_by(owner: Option<Owner>) -> Ownership {
    owner.map_or(Ownership::Free, Ownership::By)
}

fn apply_value_command(
    db: &mut ModelDb,
    owner: Option<Owner>,
    now: u64,
    words: &[&str],
    reply: &Reply,
) {
    let succeeded = matches!(reply, Reply::Integer(1));
    let written = |value: &str| (value.to_owned(), owned_by(owner));
    match *words {
        ["SET", key, value, ref rest @ ..] => {
            let mut new = Key::new(Kind::String);
            new.deadline = if let ["PX", ms] = rest { Some(now + millis(ms)) } else { None };
            new.elements.insert(None, written(value));
            db.insert(key.to_owned(), new);
        }
        ["APPEND", key, value] => {
            let entry = element(db, Kind::String, key, None);
            entry.0.push_str(value);
            entry.1 = owned_by(owner);
        }
        ["INCRBY", key, amount] => increment(db, Kind::String, key, None, amount, owner),
        ["HINCRBY", key, field, amount] => {
            increment(db, Kind::Hash, key, Some(field), amount, owner);
        }
        ["INCRBYFLOAT", key, _] => {
            *element(db, Kind::String, key, None) = (bulk(reply), Ownership::Free);
        }
        ["HINCRBYFLOAT", key, field, _] => {
            *element(db, Kind::Hash, key, Some(field)) = (bulk(reply), Ownership::Free);
        }
        ["HSET", key, field, value] => {
            *element(db, Kind::Hash, key, Some(field)) = written(value);
        }
        ["HSETNX", key, field, value] if succeeded => {
            *element(db, Kind::Hash, key, Some(field)) = written(value);
        }
        _ => {}
    }
}

fn apply_member_command(db: &mut ModelDb, owner: Option<Owner>, words: &[&str], reply: &Reply) {
    match *words {
        ["HDEL" | "SREM" | "ZREM", key, ref elements @ ..] => {
            elements.iter().for_each(|element| remove(db, key, element));
        }
        ["SPOP", key] => remove(db, key, &bulk(reply)),
        ["SADD", key, ref members @ ..] => {
            members.iter().for_each(|member| add_member(db, Kind::Set, key, member, owner));
        }
        ["ZADD", key, score, member] => {
            add_member(db, Kind::Sorted, key, member, owner);
            element(db, Kind::Sorted, key, Some(member)).0 = score.to_owned();
        }
        ["ZINCRBY", key, _, member] => {
            let Reply::Double(sum) = reply else { panic!("no score: {reply:?}") };
            add_member(db, Kind::Sorted, key, member, owner);
            element(db, Kind::Sorted, key, Some(member)).0 = sum.to_string();
        }
        ["ZPOPMIN", key] => {
            if let Reply::Array(popped) = reply
                && let Some(member) = popped.first()
            {
                remove(db, key, &bulk(member));
            }
        }
        ["SMOVE", key, to, member] if *reply == Reply::Integer(1) && key != to => {
            remove(db, key, member);
            add_member(db, Kind::Set, to, member, owner);
        }
        ["SUNIONSTORE", key, ref sources @ ..] => {
            let sets = sources.iter().filter_map(|source| db.get(*source));
            let members: BTreeSet<_> = sets.flat_map(|set| set.elements.keys().cloned()).collect();
            db.remove(key);
            members
                .iter()
                .flatten()
                .for_each(|member| add_member(db, Kind::Set, key, member, owner));
        }
        ["RPUSH", key, value] => {
            let Reply::Integer(length) = reply else { panic!("a length") };
            let index = (length - 1).to_string();
            element(db, Kind::List, key, Some(&index)).0 = value.to_owned();
        }
        _ => {}
    }
}

fn apply_key_command(
    db: &mut ModelDb,
    owner: Option<Owner>,
    now: u64,
    words: &[&str],
    succeeded: bool,
) {
    match *words {
        ["GETDEL" | "DEL", key] => {
            db.remove(key);
        }
        ["RENAME", key, to] => {
            let moved = db.remove(key).unwrap();
            db.insert(to.to_owned(), moved);
        }
        ["COPY", key, to, "REPLACE"] if succeeded => {
            let mut copy = db[key].clone();
            for (_, owned) in copy.elements.values_mut() {
                *owned = match copy.kind {
                    Kind::Set | Kind::Sorted => held_by(owner),
                    Kind::List => Ownership::Free,
                    Kind::String | Kind::Hash => owned_by(owner),
                };
            }
            db.insert(to.to_owned(), copy);
        }
        ["PEXPIRE", key, ms] if succeeded => {
            db.get_mut(key).unwrap().deadline = Some(now + millis(ms));
        }
        _ => {}
    }
}

fn millis(word: &str) -> u64 {
    word.parse().unwrap()
}

fn bulk(reply: &Reply) -> String {
    let Reply::Bulk(text) = reply else { panic!("no text: {reply:?}") };
    lossy(text)
}

fn held_by(owner: Option<Owner>) -> Ownership {
    owner.map_or(Ownership::Free, |owner| Ownership::Held([owner].into()))
}

/// Returns an element of a key, creating both if missing.
fn element<'a>(
    db: &'a mut ModelDb,
    kind: Kind,
    key: &str,
    name: Option<&str>,
) -> &'a mut (String, Ownership) {
    let key = db.entry(key.to_owned()).or_insert_with(|| Key::new(kind));
    key.elements.entry(name.map(str::to_owned)).or_default()
}

fn remove(db: &mut ModelDb, key: &str, name: &str) {
    if let Some(entry) = db.get_mut(key) {
        entry.elements.remove(&Some(name.to_owned()));
        if entry.elements.is_empty() {
            db.remove(key);
        }
    }
}

fn add_member(db: &mut ModelDb, kind: Kind, key: &str, member: &str, owner: Option<Owner>) {
    let key = db.entry(key.to_owned()).or_insert_with(|| Key::new(kind));
    match (key.elements.get_mut(&Some(member.to_owned())), owner) {
        (None, _) => {
            key.elements.insert(Some(member.to_owned()), (String::new(), held_by(owner)));
        }
        (Some((_, Ownership::Held(holders))), Some(owner)) => {
            holders.insert(owner);
        }
        (Some((_, owned)), None) => *owned = Ownership::Free,
        (Some(_), Some(_)) => {}
    }
}

fn increment(
    db: &mut ModelDb,
    kind: Kind,
    key: &str,
    name: Option<&str>,
    amount: &str,
    owner: Option<Owner>,
) {
    let amount: i64 = amount.parse().unwrap();
    let (text, owned) = element(db, kind, key, name);
    let before = text.parse::<i64>().ok();
    *text = (before.unwrap_or(0) + amount).to_string();
    if matches!(owned, Ownership::By(sole) if Some(*sole) == owner)
        || (*owned == Ownership::Free && owner.is_none())
    {
        return;
    }
    let (mut amounts, mut has_rest) = match std::mem::take(owned) {
        Ownership::Free => (BTreeMap::new(), before.is_some()),
        Ownership::By(sole) => ([(sole, before.unwrap())].into(), false),
        Ownership::Shared(amounts, has_rest) => (amounts, has_rest),
        Ownership::Held(_) => panic!("a counter is no member"),
    };
    has_rest |= owner.is_none();
    if let Some(owner) = owner {
        let share = amounts.entry(owner).or_default();
        *share = share.saturating_add(amount);
    }
    *owned = Ownership::Shared(amounts, has_rest);
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        node: usize,
        binding: Binding,
        database: u8,
        millis: u64,
        line: String,
    },
    Release {
        node: usize,
        client: u64,
    },
    /// The session ends; its node opens another one.
    End {
        node: usize,
    },
    /// The node starts again before its session has ended.
    Restart {
        node: usize,
    },
    Snapshot,
}

const TEMPLATES: &str = "SET K V|SET K V PX 15|SET K V NX|APPEND K 1|INCRBY K N|INCRBY K N|INCRBYFLOAT K 0.5|GETDEL K|\
    DEL K|RENAME K L|COPY K L REPLACE|MOVE K 1|MOVE K 0|PEXPIRE K 12|FLUSHDB|SWAPDB 0 1|HSET K F V|HSET K F V|HSETNX K F V|\
    HDEL K F|HDEL K F G|HINCRBY K F N|HINCRBY K F N|HINCRBYFLOAT K F 0.5|SADD K F G|SADD K F|SADD K 1 G|SREM K F|SPOP K|\
    SMOVE K L F|SUNIONSTORE K K L|SUNIONSTORE L K|RPUSH K V|ZADD K 3 F|ZADD K -5 G|ZADD K 3 F|ZINCRBY K 2 F|ZREM K F|ZPOPMIN K";

fn line() -> impl Strategy<Value = String> {
    let templates: Vec<_> = TEMPLATES.split('|').map(str::trim).collect();
    let keys = || prop::sample::select(vec!["a", "b", "c"]);
    let elements = || prop::sample::select(vec!["f", "g", "7"]);
    let values = prop::sample::select(vec!["1", "-7", "x"]);
    let amounts =
        prop::sample::select(vec!["1", "-3", "9223372036854775807", "-9223372036854775807"]);
    let words = (keys(), keys(), elements(), elements(), values, amounts);
    (prop::sample::select(templates), words).prop_map(|(template, (k, l, f, g, v, n))| {
        let word = |word| match word {
            "K" => k,
            "L" => l,
            "F" => f,
            "G" => g,
            "V" => v,
            "N" => n,
            other => other,
        };
        template.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
    })
}

fn step() -> impl Strategy<Value = Step> {
    let bindings =
        vec![Binding::None, Binding::None, Binding::Node, Binding::Client(1), Binding::Client(2)];
    let write = (0..2_usize, prop::sample::select(bindings), 0..2_u8, 0..6_u64, line());
    prop_oneof![
        30 => write.prop_map(|(node, binding, database, millis, line)| {
            Step::Write { node, binding, database, millis, line }
        }),
        1 => (0..2_usize, 0..3_u64).prop_map(|(node, client)| Step::Release { node, client }),
        1 => (0..2_usize).prop_map(|node| Step::End { node }),
        1 => (0..2_usize).prop_map(|node| Step::Restart { node }),
        2 => Just(Step::Snapshot),
    ]
}

fn released_count(outcome: &Outcome) -> usize {
    outcome.taken.iter().map(|(_, pieces)| pieces.len()).sum()
}

/// Applies `step` to the keyspace and the model. Returns how many stakes each released.
fn apply_step(
    log: &mut Log,
    model: &mut Model,
    open: &mut [SessionId; 2],
    step: &Step,
) -> (usize, usize) {
    match *step {
        Step::Write { node, binding, database, millis, ref line } => {
            log.at += millis;
            model.expire(log.at);
            let session = open[node];
            let owner = match binding {
                Binding::None => None,
                Binding::Node => Some(Owner { session, client: 0 }),
                Binding::Client(client) => Some(Owner { session, client }),
            };
            let reply = log.execute(session, binding, database, line);
            model.apply(usize::from(database), owner, log.at, line, &reply);
            (0, 0)
        }
        Step::Release { node, client } => {
            let owner = Owner { session: open[node], client };
            (released_count(&log.release(open[node], client)), model.end(|other| *other == owner))
        }
        Step::End { node } => {
            let preview = log.keyspace.bound_by(open[node]);
            let outcome = log.end(open[node]);
            let actual = outcome.taken.iter().map(|(owner, pieces)| (*owner, pieces.len()));
            let preview = preview.iter().map(|(owner, pieces)| (*owner, pieces.len()));
            assert_eq!(actual.collect::<Vec<_>>(), preview.collect::<Vec<_>>());
            let session = std::mem::replace(&mut open[node], log.open(node as u64 + 1));
            (released_count(&outcome), model.end(|owner| owner.session == session))
        }
        Step::Restart { node } => {
            let session = std::mem::replace(&mut open[node], log.open(node as u64 + 1));
            model.end(|owner| owner.session == session);
            (0, 0)
        }
        Step::Snapshot => {
            let snapshot = chunks(&log.keyspace);
            log.keyspace = restore(&snapshot).unwrap();
            assert_eq!(chunks(&log.keyspace), snapshot);
            (0, 0)
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn bound_state_matches_the_model(steps in prop::collection::vec(step(), 1..120)) {
        let mut log = Log::new();
        let mut model = Model::default();
        let mut open = [log.open(1), log.open(2)];
        for step in &steps {
            let (actual, expected) = apply_step(&mut log, &mut model, &mut open, step);
            prop_assert_eq!(actual, expected, "{:?}", step);
            prop_assert_eq!(&to_model(&log.keyspace), &model, "after {:?}", step);
        }
        for session in open {
            log.end(session);
            model.end(|owner| owner.session == session);
        }
        prop_assert_eq!(to_model(&log.keyspace), model);
        prop_assert!(log.keyspace.bound.is_empty() && log.keyspace.bound_counts().is_empty());
        log.append(Action::Tick);
    }

    #[test]
    fn binding_changes_only_ownership(
        steps in prop::collection::vec((0..2_u8, line()), 1..80),
    ) {
        let mut free = Log::new();
        let mut bound = Log::new();
        let free_id = free.open(1);
        let bound_id = bound.open(1);
        for (database, line) in steps {
            let reply = free.execute(free_id, Binding::None, database, &line);
            prop_assert_eq!(bound.execute(bound_id, Binding::Client(3), database, &line), reply);
        }
        prop_assert!(free.keyspace.bound.is_empty());
        bound.keyspace.bound = Default::default();
        prop_assert_eq!(chunks(&free.keyspace), chunks(&bound.keyspace));
    }
}
