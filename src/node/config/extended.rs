//! Lets one table of the configuration file be read into two structs.
//!
//! Adding a field to the published port settings would break users' struct literals, so new keys go
//! into a second struct. Invariant: an error in either part is reported with its line.
//!
//! The later settings of the ports are therefore in `Access`, beside `resp::Config` and
//! `http::Config`. The price is that the error for an unknown key lists only the keys of the first
//! struct.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// A table with the keys of both `B` and `E`. Dereferences to `B`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Extended<B, E> {
    /// The original settings, which reject unknown keys.
    #[serde(flatten)]
    pub base: B,
    /// The settings added later.
    #[serde(flatten)]
    pub extension: E,
}

/// The second part of an [`Extended`] table.
pub trait Extension: Default {
    /// The keys that belong to the extension.
    const KEYS: &'static [&'static str];

    /// Reads the value of `key`, one of [`Self::KEYS`], from `table`.
    ///
    /// # Errors
    /// Fails if the value has the wrong type.
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, table: &mut A) -> Result<(), A::Error>;
}

impl<B, E> Deref for Extended<B, E> {
    type Target = B;

    fn deref(&self) -> &B {
        &self.base
    }
}

impl<B, E> DerefMut for Extended<B, E> {
    fn deref_mut(&mut self) -> &mut B {
        &mut self.base
    }
}

impl<'de, B: Deserialize<'de>, E: Extension> Deserialize<'de> for Extended<B, E> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(ExtendedVisitor(PhantomData))
    }
}

struct ExtendedVisitor<B, E>(PhantomData<(B, E)>);

impl<'de, B: Deserialize<'de>, E: Extension> Visitor<'de> for ExtendedVisitor<B, E> {
    type Value = Extended<B, E>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table")
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<Self::Value, A::Error> {
        let mut extension = E::default();
        let rest = BaseEntries { table, extension: &mut extension };
        Ok(Extended { base: B::deserialize(MapAccessDeserializer::new(rest))?, extension })
    }
}

/// Yields the base's entries, and diverts the others to the extension.
struct BaseEntries<'a, A, E> {
    table: A,
    extension: &'a mut E,
}

impl<'de, A: MapAccess<'de>, E: Extension> MapAccess<'de> for BaseEntries<'_, A, E> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        mut base: K,
    ) -> Result<Option<K::Value>, A::Error> {
        loop {
            match self.table.next_key_seed(KeyReader { base, extension_keys: E::KEYS })? {
                None => return Ok(None),
                Some(Key::Base(key)) => return Ok(Some(key)),
                Some(Key::Extension(key, unused)) => {
                    self.extension.read(&key, &mut self.table)?;
                    base = unused;
                }
            }
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, value: V) -> Result<V::Value, A::Error> {
        self.table.next_value_seed(value)
    }
}

struct KeyReader<K> {
    base: K,
    extension_keys: &'static [&'static str],
}

enum Key<K, V> {
    Base(V),
    Extension(String, K),
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for KeyReader<K> {
    type Value = Key<K, K::Value>;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Self::Value, D::Error> {
        let key = String::deserialize(input)?;
        if self.extension_keys.contains(&key.as_str()) {
            return Ok(Key::Extension(key, self.base));
        }
        self.base.deserialize(IntoDeserializer::<D::Error>::into_deserializer(key)).map(Key::Base)
    }
}
