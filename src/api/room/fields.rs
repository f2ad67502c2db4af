//! Lets one release of a game load a room that another has saved, without losing the fields that it
//! does not know, as after a rollback.
//!
//! serde skips an unknown field, so the next save would drop it. Such fields are set aside in the
//! save instead, and put back for a release that reads them. Invariant: a field is never put back
//! into another object than the one that it came from. The room is always the same, but a path in it
//! can come to mean another player or round. So a nested field lasts only while its object is unchanged.
//!
//! Refusing such a room instead would block each rollback, and each deploy that removes a field,
//! and nothing tells those two cases apart. The price is that a field which is set aside keeps its
//! old value while the other release plays.

use bytes::Bytes;
use quorate_base::ordered::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::rules::{Rules, from_json};
use super::save::Save;
use super::state::{self, Tree};
use crate::api::{Error, Result};

/// How often a state is read again to learn whether a field is skipped.
const PROBES_MAX: usize = 64;
/// How many fields a message names.
const NAMES_MAX: usize = 5;
/// A text that no game's state contains.
const PROBE: &str = "quorate:probe:5f0c9d2e";

/// A field that the release which runs the room does not know.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Field {
    /// The keys and indexes that lead to its object.
    path: Vec<String>,
    name: String,
    value: Box<RawValue>,
    /// The notes on `value`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    notes: String,
    /// The hash of its object, unless that is the room.
    object: Option<u64>,
}

/// A state that this release can read.
pub(super) struct Fitted {
    pub(super) state: Bytes,
    pub(super) unknown: Vec<Field>,
}

impl Field {
    fn new(path: &[String], name: &str, value: &Tree, object: Option<u64>) -> Result<Self> {
        let encoded = value.encode();
        let (json, notes) = state::split(&encoded);
        let notes = String::from_utf8_lossy(notes).into_owned();
        Ok(Self {
            path: path.to_vec(),
            name: name.to_owned(),
            value: from_json(json)?,
            notes,
            object,
        })
    }

    fn has_place_in(&self, tree: &mut Tree) -> bool {
        tree.find(&self.path).is_some_and(|object| {
            matches!(object, Tree::Object(fields) if !fields.contains_key(&self.name))
                && self.object.is_none_or(|expected| expected == hash(object))
        })
    }
}

fn decode(state: &[u8]) -> Result<Tree> {
    Tree::decode(state).map_err(Error::conversion)
}

/// Leaves out the notes, so that all releases agree on it.
fn hash(object: &Tree) -> u64 {
    let mut value: serde_json::Value =
        from_json(state::split(&object.encode()).0).unwrap_or_default();
    // A hash map writes its keys in a new order in each process.
    value.sort_all_objects();
    xxh3_64(value.to_string().as_bytes())
}

/// Fails if this release cannot read `save`.
pub(super) fn fit(rules: &Rules, save: &Save) -> Result<Fitted> {
    let annex = &save.annex;
    if annex.release == rules.release {
        (rules.check)(&save.state)?;
        let unknown = annex.unknown.clone();
        return Ok(Fitted { state: save.state.clone(), unknown });
    }
    if !annex.unknown.is_empty() {
        let mut tree = decode(&save.state)?;
        let kept: Vec<_> = annex.unknown.iter().filter(|it| it.has_place_in(&mut tree)).collect();
        for field in kept {
            let value = state::join(field.value.get().as_bytes(), field.notes.as_bytes());
            tree.insert(&field.path, &field.name, decode(&value)?);
        }
        if let Ok(fitted) = read(rules, tree.encode().into(), annex.version) {
            return Ok(fitted);
        }
    }
    // This release may refuse unknown fields, or have used one of their names for something else.
    let mut fitted = read(rules, save.state.clone(), annex.version)?;
    fitted.unknown.extend(annex.unknown.iter().cloned());
    Ok(fitted)
}

/// Removes and returns the fields of `unknown` whose object has changed in `state`.
pub(super) fn take_outdated(unknown: &mut Vec<Field>, state: &[u8]) -> Result<Vec<Field>> {
    if unknown.iter().all(|field| field.object.is_none()) {
        return Ok(Vec::new());
    }
    let mut tree = decode(state)?;
    Ok(unknown.extract_if(.., |field| !field.has_place_in(&mut tree)).collect())
}

/// Names some of `fields`, for a message.
pub(super) fn describe(fields: &[Field]) -> String {
    let names: OrdSet<_> = fields.iter().map(|field| field.name.as_str()).collect();
    let first: Vec<_> = names.iter().take(NAMES_MAX).map(|name| format!("`{name}`")).collect();
    first.join(", ") + if names.len() > NAMES_MAX { " and more" } else { "" }
}

fn read(rules: &Rules, mut state: Bytes, version: u32) -> Result<Fitted> {
    if version != rules.version {
        state = (rules.migrate)(&state, version)?;
    }
    let rewritten = (rules.rewrite)(&state)?;
    let mut unknown = Vec::new();
    if rewritten != state {
        let saved = decode(&state)?;
        find_missing(&saved, &decode(&rewritten)?, &mut Vec::new(), &mut unknown)?;
        let mut verdicts = OrdMap::new();
        unknown.retain(|field| {
            let may_probe = verdicts.len() < PROBES_MAX;
            let verdict = verdicts.entry((field.path.len(), field.name.clone()));
            *verdict.or_insert_with(|| !may_probe || is_skipped(rules, &saved, field))
        });
    }
    Ok(Fitted { state, unknown })
}

/// Collects the fields that `saved` has, and `rewritten` lacks.
fn find_missing(
    saved: &Tree,
    rewritten: &Tree,
    path: &mut Vec<String>,
    missing: &mut Vec<Field>,
) -> Result<()> {
    match (saved, rewritten) {
        (Tree::Array(saved), Tree::Array(rewritten)) => {
            for (index, (saved, rewritten)) in saved.iter().zip(rewritten).enumerate() {
                path.push(index.to_string());
                find_missing(saved, rewritten, path, missing)?;
                path.pop();
            }
        }
        (Tree::Object(fields), Tree::Object(written)) => {
            for (name, member) in fields {
                if let Some(written) = written.get(name) {
                    path.push(name.clone());
                    find_missing(&member.value, &written.value, path, missing)?;
                    path.pop();
                    continue;
                }
                // A hash set writes its items in a new order. No object then matches the hash.
                let is_same = fields.iter().all(|(name, member)| {
                    !matches!(member.value, Tree::Leaf(_))
                        || written.get(name).is_none_or(|it| it.value == member.value)
                });
                let object = (!path.is_empty()).then(|| if is_same { hash(rewritten) } else { 0 });
                missing.push(Field::new(path, name, &member.value, object)?);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns `true` if the value of `field` makes no difference to this release. A field that is
/// missing after a rewrite may also have been read under an alias, or left out as empty.
fn is_skipped(rules: &Rules, saved: &Tree, field: &Field) -> bool {
    let mut probed = saved.clone();
    probed.insert(&field.path, &field.name, Tree::string(PROBE));
    let rewritten = (rules.rewrite)(&probed.encode());
    rewritten.is_ok_and(|json| memchr::memmem::find(&json, PROBE.as_bytes()).is_none())
}
