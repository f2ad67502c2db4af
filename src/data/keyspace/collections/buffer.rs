//! The one allocation of a packed collection: a copy-on-write byte string behind a thin pointer.
//!
//! Invariant: the allocation has the smallest size class that holds the bytes, so a collection that
//! shrinks returns its memory. An empty buffer has no allocation.

use std::fmt;
use std::ops::Deref;

use triomphe::{Arc, ThinArc};

use super::capacity::size_class;

/// What a [`ThinArc`] stores before its bytes: the reference count and the capacity.
const ARC_HEADER: usize = 2 * size_of::<usize>();

/// The first bytes hold the length of the rest.
const LEN_BYTES: usize = size_of::<u16>();

/// The contents of a new allocation. It has room for every collection that may be packed.
static ZEROS: [u8; 20 * 1024] = [0; _];

#[derive(Clone, Default)]
pub(crate) struct Buffer(Option<ThinArc<(), u8>>);

impl Buffer {
    /// Changes the bytes, and their number to `len`. `edit` gets room for both the old and the new
    /// bytes, and is not called if `len` is 0.
    pub(crate) fn edit(&mut self, len: usize, edit: impl FnOnce(&mut [u8])) {
        if len == 0 {
            self.0 = None;
            return;
        }
        let room = len.max(self.len());
        write(self.fit(room), |bytes| {
            bytes[..LEN_BYTES].copy_from_slice(&narrow(len));
            edit(&mut bytes[LEN_BYTES..][..room]);
        });
        if len < room {
            self.fit(len);
        }
    }

    /// Returns an unshared allocation of the size class for `len` bytes, which must hold the
    /// present ones.
    fn fit(&mut self, len: usize) -> &mut ThinArc<(), u8> {
        let capacity = size_class(ARC_HEADER + LEN_BYTES + len) - ARC_HEADER;
        let used = LEN_BYTES + self.len();
        let is_fit =
            |old: &ThinArc<(), u8>| old.slice.len() == capacity && old.with_arc(Arc::is_unique);
        let old = self.0.take_if(|old| !is_fit(old));
        self.0.get_or_insert_with(|| {
            let mut new = ThinArc::from_header_and_slice((), &ZEROS[..capacity]);
            if let Some(old) = old {
                write(&mut new, |bytes| bytes[..used].copy_from_slice(&old.slice[..used]));
            }
            new
        })
    }
}

fn write(arc: &mut ThinArc<(), u8>, edit: impl FnOnce(&mut [u8])) {
    arc.with_arc_mut(|arc| edit(Arc::get_mut(arc).expect("`fit` unshares it").slice_mut()));
}

/// Encodes a length or an offset within a buffer.
pub(super) fn narrow(number: usize) -> [u8; 2] {
    u16::try_from(number).expect("no buffer is longer than `ZEROS`").to_le_bytes()
}

/// Decodes the result of [`narrow`] at the offset `at`.
#[inline]
pub(super) fn widen(bytes: &[u8], at: usize) -> usize {
    u16::from_le_bytes([bytes[at], bytes[at + 1]]).into()
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let Some(arc) = &self.0 else { return &[] };
        &arc.slice[LEN_BYTES..][..widen(&arc.slice, 0)]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.escape_ascii())
    }
}
