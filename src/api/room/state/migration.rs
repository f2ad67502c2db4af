//! Lets `Room::migrate` edit a saved game state as a JSON `Value`, without damaging the parts that
//! it leaves alone.
//!
//! A `Value` sorts its keys, and has neither 128-bit numbers nor the notes on what JSON cannot
//! express. So each part of the result is traced to its origin in the saved state, which supplies
//! those. Invariant: the origin never changes the `Value` that a part has, and a field that is left
//! alone is its own origin.

use std::collections::VecDeque;

use indexmap::IndexMap;
use quorate_base::ordered::OrdMap;
use serde_json::{Map, Result, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::notes::Mark;
use super::reader::is_json;
use super::tree::{Leaf, Member, Tree};

pub(crate) struct Migration {
    exact: Tree,
    pub(crate) before: Value,
}

/// A part of the saved state, and how the migration saw it.
type Origin<'a> = (&'a Tree, &'a Value);

impl Migration {
    pub(crate) fn begin(state: &[u8]) -> Result<Self> {
        let exact = Tree::decode(state)?;
        Ok(Self { before: show(&exact)?, exact })
    }

    pub(crate) fn finish(&self, after: &Value) -> Vec<u8> {
        let root = (&self.exact, &self.before);
        let mut all = Origins::default();
        all.add_recursively(root);
        all.rebuild(after, Some(root)).encode()
    }
}

/// Numbers that a `Value` cannot hold are shown as strings.
fn show(tree: &Tree) -> Result<Value> {
    match tree {
        Tree::Object(members) => {
            members.iter().map(|(name, it)| Ok((name.clone(), show(&it.value)?))).collect()
        }
        Tree::Array(items) => items.iter().map(show).collect(),
        Tree::Leaf(Leaf { json, marks }) => {
            if let Some(float) = marks.last().and_then(|mark| mark.float()) {
                return Ok(float.to_string().into());
            }
            let value: Value = serde_json::from_str(json)?;
            let is_rounded = value.is_f64() && !json.contains(['.', 'e', 'E']);
            Ok(if is_rounded { json.as_str().into() } else { value })
        }
    }
}

fn children((tree, value): Origin<'_>) -> Vec<Origin<'_>> {
    match tree {
        Tree::Object(members) => {
            members.iter().map(|(name, it)| (&it.value, &value[name])).collect()
        }
        Tree::Array(items) => items.iter().zip(value.as_array().into_iter().flatten()).collect(),
        Tree::Leaf(_) => Vec::new(),
    }
}

fn hash(value: &Value) -> u64 {
    xxh3_64(value.to_string().as_bytes())
}

fn hash_keys(value: &Value) -> Option<u64> {
    Some(value.as_object()?.keys().fold(0, |sum, key| sum ^ xxh3_64(key.as_bytes())))
}

/// Parts that the migration may have moved, by the hash of their contents and of their keys.
#[derive(Default)]
struct Origins<'a>(OrdMap<u64, VecDeque<Origin<'a>>>);

impl<'a> Origins<'a> {
    fn add(&mut self, origin: Origin<'a>) {
        for key in hash_keys(origin.1).into_iter().chain([hash(origin.1)]) {
            self.0.entry(key).or_default().push_back(origin);
        }
    }

    /// Leaves out the leaves: that one is equal to a distant one is no sign of a move.
    fn add_recursively(&mut self, origin: Origin<'a>) {
        if !matches!(origin.0, Tree::Leaf(_)) {
            self.add(origin);
            children(origin).into_iter().for_each(|child| self.add_recursively(child));
        }
    }

    /// Parts with the same hash are returned in turn.
    fn next(&mut self, hash: u64) -> Option<Origin<'a>> {
        let equals = self.0.get_mut(&hash)?;
        equals.rotate_left(1);
        equals.back().copied()
    }

    /// Returns a part that is equal to `value`, or else an object with the same keys.
    fn find(&mut self, value: &Value) -> Option<Origin<'a>> {
        self.next(hash(value)).or_else(|| self.next(hash_keys(value)?))
    }

    fn rebuild(&mut self, after: &Value, origin: Option<Origin<'a>>) -> Tree {
        let origin =
            origin.filter(|it| std::mem::discriminant(it.1) == std::mem::discriminant(after));
        match (after, origin.or_else(|| self.find(after))) {
            (_, Some((exact, before))) if before == after => exact.clone(),
            (Value::Object(fields), origin) => self.rebuild_object(fields, origin),
            (Value::Array(items), origin) => self.rebuild_array(items, origin),
            _ => Tree::Leaf(Leaf::new(after, after.is_string().then_some(Mark::Untyped))),
        }
    }

    fn rebuild_array(&mut self, items: &[Value], origin: Option<Origin<'a>>) -> Tree {
        let before = origin.map(children).unwrap_or_default();
        let mut siblings = Self::default();
        before.iter().for_each(|item| siblings.add(*item));
        let equals: Vec<_> = items.iter().map(|item| siblings.next(hash(item))).collect();
        let is_same_length = before.len() == items.len();
        let is_reordered = !is_same_length || equals.iter().all(Option::is_some);
        let items = items.iter().zip(equals).enumerate().map(|(index, (item, equal))| {
            let in_place = before.get(index).copied();
            let is_untouched = is_same_length && in_place.is_some_and(|it| it.1 == item);
            self.rebuild(item, equal.filter(|_| is_reordered && !is_untouched).or(in_place))
        });
        Tree::Array(items.collect())
    }

    fn rebuild_object(&mut self, fields: &Map<String, Value>, origin: Option<Origin<'a>>) -> Tree {
        let mut members = IndexMap::new();
        let mut removed = Self::default();
        let mut has_typed_keys = false;
        if let Some((Tree::Object(exact), before)) = origin {
            has_typed_keys = exact.values().any(|member| member.key.marks == [Mark::Key]);
            for (name, member) in exact {
                let origin = (&member.value, &before[name]);
                let Some(after) = fields.get(name) else {
                    removed.add(origin);
                    continue;
                };
                let value = self.rebuild(after, Some(origin));
                members.insert(name.clone(), Member { key: member.key.clone(), value });
            }
        }
        for (name, after) in fields {
            members.entry(name.clone()).or_insert_with(|| {
                let is_typed = has_typed_keys && is_json(name.as_bytes());
                let mark = if is_typed { Mark::Key } else { Mark::Untyped };
                let key = Leaf::new(&name.as_str().into(), Some(mark));
                Member { key, value: self.rebuild(after, removed.find(after)) }
            });
        }
        // With the feature `preserve_order` of `serde_json`, the migration has chosen the order.
        if !fields.keys().is_sorted() {
            members = fields.keys().filter_map(|name| members.swap_remove_entry(name)).collect();
        }
        Tree::Object(members)
    }
}
