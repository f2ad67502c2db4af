//! A saved game state as a tree that can be edited without its Rust type, for migrations and for
//! fields that a release does not know.
//!
//! Invariant: what is not edited keeps its order, its digits, and its notes on what JSON cannot
//! express.

use indexmap::IndexMap;
use serde_json::{Result, Value};

use super::notes::{self, Mark, Note, Part, Shape};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Tree {
    Object(IndexMap<String, Member>),
    Array(Vec<Self>),
    Leaf(Leaf),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Member {
    pub(super) key: Leaf,
    pub(crate) value: Tree,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Leaf {
    pub(super) json: String,
    pub(super) marks: Vec<Mark>,
}

impl Leaf {
    pub(super) fn new(value: &Value, mark: Option<Mark>) -> Self {
        Self { json: value.to_string(), marks: Vec::from_iter(mark) }
    }

    fn of(part: Part<'_>) -> Self {
        let marks = part.notes.iter().map(|note| note.1).collect();
        Self { json: String::from_utf8_lossy(part.json).into_owned(), marks }
    }

    fn write(&self, json: &mut Vec<u8>, notes: &mut Vec<Note>) {
        notes.extend(self.marks.iter().map(|mark| (json.len(), *mark)));
        json.extend_from_slice(self.json.as_bytes());
    }
}

impl Tree {
    pub(crate) fn string(text: &str) -> Self {
        Self::Leaf(Leaf::new(&text.into(), None))
    }

    pub(crate) fn decode(state: &[u8]) -> Result<Self> {
        let (json, notes) = notes::decode(state)?;
        Self::of(Part::whole(json, &notes))
    }

    fn of(part: Part<'_>) -> Result<Self> {
        Ok(match part.shape()? {
            Shape::Leaf => Self::Leaf(Leaf::of(part)),
            Shape::Array(items) => {
                Self::Array(items.into_iter().map(Self::of).collect::<Result<_>>()?)
            }
            Shape::Object(parts) => {
                let mut members = IndexMap::new();
                for (key, value) in parts {
                    let mut name: String = serde_json::from_slice(key.json)?;
                    // Different keys can have the same text, such as `None` and `Some("null")`.
                    while members.contains_key(&name) {
                        name = format!("{name}#{}", members.len());
                    }
                    members.insert(name, Member { key: Leaf::of(key), value: Self::of(value)? });
                }
                Self::Object(members)
            }
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut json = Vec::new();
        let mut notes = Vec::new();
        self.write(&mut json, &mut notes);
        notes::append(json, &notes, 0)
    }

    fn write(&self, json: &mut Vec<u8>, notes: &mut Vec<Note>) {
        match self {
            Self::Leaf(leaf) => leaf.write(json, notes),
            Self::Array(items) => {
                json.push(b'[');
                for item in items {
                    item.write(json, notes);
                    json.push(b',');
                }
                json.pop_if(|last| *last == b',');
                json.push(b']');
            }
            Self::Object(members) => {
                json.push(b'{');
                for member in members.values() {
                    member.key.write(json, notes);
                    json.push(b':');
                    member.value.write(json, notes);
                    json.push(b',');
                }
                json.pop_if(|last| *last == b',');
                json.push(b'}');
            }
        }
    }

    /// Follows keys and indexes.
    pub(crate) fn find(&mut self, path: &[String]) -> Option<&mut Self> {
        path.iter().try_fold(self, |tree, step| match tree {
            Self::Object(members) => members.get_mut(step).map(|member| &mut member.value),
            Self::Array(items) => items.get_mut(step.parse::<usize>().ok()?),
            Self::Leaf(_) => None,
        })
    }

    /// Sets a field of the object at `path`, if there is such an object.
    pub(crate) fn insert(&mut self, path: &[String], name: &str, value: Self) {
        if let Some(Self::Object(members)) = self.find(path) {
            members.insert(name.to_owned(), Member { key: Leaf::new(&name.into(), None), value });
        }
    }
}
