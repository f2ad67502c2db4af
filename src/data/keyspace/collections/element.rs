//! A borrowed element of a collection, which may be packed or large.

use std::ops::Deref;

use bytes::Bytes;

/// A field, value or element, as its collection stores it.
#[derive(Clone, Copy, Debug)]
pub enum Element<'a> {
    /// A part of the collection's buffer.
    Packed(&'a [u8]),
    /// An allocation of its own, which a reply can share.
    Shared(&'a Bytes),
}

impl<'a> Element<'a> {
    pub(crate) fn as_slice(self) -> &'a [u8] {
        match self {
            Self::Packed(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }

    /// Returns the contents, without keeping any other element alive.
    pub fn bytes(self) -> Bytes {
        self.bytes_in(None)
    }

    /// Like [`Self::bytes`], but shares `buffer` instead of copying from it. That is faster for a
    /// reply with most of a packed collection. `buffer` must be that of the element's collection.
    #[inline]
    pub(crate) fn bytes_in(self, buffer: Option<&Bytes>) -> Bytes {
        match (self, buffer) {
            (Self::Packed(bytes), Some(buffer)) => buffer.slice_ref(bytes),
            (Self::Packed(bytes), None) => Bytes::copy_from_slice(bytes),
            (Self::Shared(bytes), _) => bytes.clone(),
        }
    }
}

impl Deref for Element<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Element<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}
