//! The Lua scripts that are stored for EVALSHA, with their limits and eviction.
//!
//! When the store is full, `EVAL` scripts are evicted first if they take up more than a tenth of
//! it. Otherwise scripts from `SCRIPT LOAD` are.

use std::sync::Arc;

use bytes::Bytes;

use crate::command::script::ScriptName;
use crate::keyspace::Keyspace;
use crate::keyspace::collections::sorted_map::SortedMap;

const SCRIPTS_MAX: usize = 10_000;
const STORE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A script in use is refreshed once newer scripts of this total weight have been added. This is
/// well below the tenth of the store at which it could be evicted.
const AGE_MAX: usize = STORE_BYTES_MAX / 32;

/// The script cache. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptStore(Arc<Inner>);

#[derive(Clone, Debug, Default)]
struct Inner {
    bodies: SortedMap<ScriptName, StoredScript>,
    evaluated: Queue,
    /// Empty below level 3, where `SCRIPT LOAD` counts as `EVAL`.
    loaded: Queue,
    /// Total weight of all scripts ever added. Node-local; affects only the leader's choices.
    added_weight: usize,
}

#[derive(Clone, Debug)]
struct StoredScript {
    body: Bytes,
    is_loaded: bool,
    /// The script's key in [`Queue::order`].
    position: u64,
    /// The value of [`Inner::added_weight`] when the script was last stored.
    stored_at: usize,
}

#[derive(Clone, Debug, Default)]
struct Queue {
    /// Script names, oldest first.
    order: SortedMap<u64, ScriptName>,
    bytes: usize,
}

impl ScriptStore {
    pub(crate) fn get(&self, name: ScriptName) -> Option<&Bytes> {
        self.0.bodies.get(&name).map(|script| &script.body)
    }

    /// Returns `true` if a script in use should be stored, because it is unknown or near eviction.
    pub(crate) fn should_keep(&self, name: ScriptName) -> bool {
        self.0
            .bodies
            .get(&name)
            .is_none_or(|script| self.0.added_weight.wrapping_sub(script.stored_at) > AGE_MAX)
    }

    /// Stores a script as the newest of its queue. A loaded script stays loaded.
    pub(crate) fn keep(&mut self, body: Bytes) {
        Arc::make_mut(&mut self.0).put(body, false);
    }

    /// Stores a script as the newest loaded one.
    pub(crate) fn load(&mut self, body: Bytes) {
        Arc::make_mut(&mut self.0).put(body, true);
    }

    pub(crate) fn bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.evaluated().chain(self.loaded())
    }

    /// Returns the scripts stored by `EVAL`, oldest first.
    pub(crate) fn evaluated(&self) -> impl Iterator<Item = &Bytes> {
        self.0.evaluated.order.values().filter_map(|name| self.get(*name))
    }

    /// Returns the scripts stored by `SCRIPT LOAD`, oldest first.
    pub(crate) fn loaded(&self) -> impl Iterator<Item = &Bytes> {
        self.0.loaded.order.values().filter_map(|name| self.get(*name))
    }
}

impl Keyspace {
    /// Returns the source of every stored script and library.
    pub fn stored_code(&self) -> Vec<Bytes> {
        self.scripts.bodies().chain(self.libraries.iter().map(|it| &it.code)).cloned().collect()
    }
}

impl Inner {
    const fn queue(&mut self, is_loaded: bool) -> &mut Queue {
        if is_loaded { &mut self.loaded } else { &mut self.evaluated }
    }

    fn put(&mut self, body: Bytes, is_loaded: bool) {
        let name = ScriptName::of(&body);
        let before = self.remove(name);
        if before.is_none() {
            let weight = body.len().saturating_add(STORE_BYTES_MAX / SCRIPTS_MAX);
            self.added_weight = self.added_weight.wrapping_add(weight);
        }
        let is_loaded = is_loaded || before.is_some_and(|before| before.is_loaded);
        let queue = self.queue(is_loaded);
        let position = queue.order.last_key().map_or(0, |last| last.saturating_add(1));
        queue.bytes = queue.bytes.saturating_add(body.len());
        queue.order.insert(position, name);
        self.bodies
            .insert(name, StoredScript { body, is_loaded, position, stored_at: self.added_weight });
        while let Some(evicted) = self.next_evicted(name) {
            self.remove(evicted);
        }
    }

    /// Returns the next script to evict if the store is over its limits. Never returns `newest`.
    fn next_evicted(&self, newest: ScriptName) -> Option<ScriptName> {
        let Self { evaluated, loaded, .. } = self;
        let is_over_share = if self.bodies.len() > SCRIPTS_MAX {
            evaluated.order.len() > SCRIPTS_MAX / 10
        } else if evaluated.bytes.saturating_add(loaded.bytes) > STORE_BYTES_MAX {
            evaluated.bytes > STORE_BYTES_MAX / 10
        } else {
            return None;
        };
        let queues = if is_over_share { [evaluated, loaded] } else { [loaded, evaluated] };
        queues.into_iter().flat_map(|queue| queue.order.values()).copied().find(|it| *it != newest)
    }

    fn remove(&mut self, name: ScriptName) -> Option<StoredScript> {
        let (_, script) = self.bodies.remove(&name)?;
        let queue = self.queue(script.is_loaded);
        queue.order.remove(&script.position);
        queue.bytes = queue.bytes.saturating_sub(script.body.len());
        Some(script)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_scripts_are_evicted() {
        let mut scripts = ScriptStore::default();
        let body = |number: usize| Bytes::from(format!("return {number}"));
        for number in 0..SCRIPTS_MAX + 10 {
            scripts.keep(body(number));
            // Storing a script again refreshes it.
            scripts.keep(body(0));
        }
        assert_eq!(scripts.0.bodies.len(), SCRIPTS_MAX);
        assert_eq!(scripts.0.evaluated.order.len(), SCRIPTS_MAX);
        let is_kept = |number| scripts.get(ScriptName::of(&body(number))).is_some();
        assert!(is_kept(0) && !is_kept(1) && !is_kept(10) && is_kept(11));
        let large = Bytes::from(vec![b' '; STORE_BYTES_MAX]);
        scripts.keep(large.clone());
        assert_eq!(scripts.bodies().collect::<Vec<_>>(), [&large]);
    }

    #[test]
    fn loaded_and_evaluated_scripts_each_keep_their_share() {
        let mut scripts = ScriptStore::default();
        let body = |number: usize| Bytes::from(format!("return {number}"));
        scripts.load(body(0));
        (0..SCRIPTS_MAX + 10).for_each(|number| scripts.keep(body(number)));
        assert_eq!(scripts.loaded().collect::<Vec<_>>(), [&body(0)]);
        (SCRIPTS_MAX * 2..SCRIPTS_MAX * 3).for_each(|number| scripts.load(body(number)));
        assert_eq!(scripts.bodies().count(), SCRIPTS_MAX);
        assert_eq!(scripts.evaluated().count(), SCRIPTS_MAX / 10);
    }
}
