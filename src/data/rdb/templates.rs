//! Hashes that share their field names in a *template*, as Redis 8.10 and later can store them.
//!
//! They are read as ordinary hashes. A file lists its templates before the keys, and a payload has
//! the names itself. Invariant: each name has exactly one value. Source: Redis 8.12, `rdb.c`.
//!
//! ```text
//! template  242 | id | count | name …
//! names     0 | listpack of names,  or  1 | count | name …
//! type 29   names | listpack of an id and the values          in a payload
//! type 30   listpack of an id and the values                  in a file
//! type 31   names | value …                                   in a payload
//! type 32   id | value …                                      in a file
//! ```

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;

use super::Field;
use super::input::{Error, Input};
use super::packed::{Packing, unpack};

/// The field names of each template that a file has defined so far, by its ID.
#[derive(Debug, Default)]
pub(super) struct Templates(BTreeMap<u64, Vec<Bytes>>);

impl Templates {
    /// Reads the definition of a template, after its opcode.
    pub(super) fn define<R: Read>(&mut self, input: &mut Input<R>) -> Result<(), Error> {
        let id = input.length()?;
        let is_new = self.0.insert(id, input.texts()?).is_none();
        if is_new { Ok(()) } else { Err(input.damaged("a hash template that is defined twice")) }
    }

    /// Reads a hash with a type code from 29 to 32.
    pub(super) fn hash<R: Read>(
        &self,
        input: &mut Input<R>,
        kind: u8,
    ) -> Result<Vec<Field>, Error> {
        let own_names = if matches!(kind, 29 | 31) { Some(names(input)?) } else { None };
        let is_packed = matches!(kind, 29 | 30);
        let mut packed =
            if is_packed { unpack(input, Packing::Listpack)? } else { Vec::new() }.into_iter();
        let id = match kind {
            32 => Some(input.length()?),
            _ => packed.next().and_then(|id| str::from_utf8(&id).ok()?.parse().ok()),
        };
        let names = own_names.as_ref().or_else(|| self.0.get(&id?));
        let names = names.ok_or_else(|| input.damaged("a hash with an unknown template"))?;
        let values =
            if is_packed { packed.collect() } else { input.counted_texts(names.len() as u64)? };
        if values.len() != names.len() {
            return Err(input.damaged("a hash that does not match its template"));
        }
        let field = |(name, value)| Field { name, value, deadline: None };
        Ok(names.iter().cloned().zip(values).map(field).collect())
    }
}

fn names<R: Read>(input: &mut Input<R>) -> Result<Vec<Bytes>, Error> {
    match input.length()? {
        0 => unpack(input, Packing::Listpack),
        1 => input.texts(),
        _ => Err(input.damaged("field names in an unknown form")),
    }
}
