//! A compact byte string for key names and string values.
//!
//! Client data arrives as `Bytes`, whose 32-byte handle and separate reference count are larger
//! than most keys. Short strings are therefore copied in and out, which is as cheap as sharing
//! them. Long ones are shared. Invariant: only the length decides the representation.
//!
//! Stored as `Bytes`, the handles and counts took a third of a small record. The price of copying
//! is that `GET` copies a value that is shorter than 1 KiB.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use triomphe::Arc;

/// Maximum length stored inline, chosen so that a `Text` takes 24 bytes.
const INLINE_MAX: usize = 22;

/// From this length on, the client's buffer is shared instead of copied.
const LONG_MIN: usize = 1024;

/// An immutable byte string that is cheap to clone.
#[derive(Clone)]
pub(crate) struct Text(Repr);

#[derive(Clone)]
enum Repr {
    Inline {
        len: u8,
        bytes: [u8; INLINE_MAX],
    },
    /// One allocation for both the bytes and the reference count.
    Short(Arc<[u8]>),
    /// Boxed to keep the enum smaller than `Bytes`.
    Long(Arc<Bytes>),
}

impl Text {
    /// Returns the text if it is short enough to need no allocation.
    pub(crate) fn inline(bytes: &[u8]) -> Option<Self> {
        let mut inline = [0; INLINE_MAX];
        inline.get_mut(..bytes.len())?.copy_from_slice(bytes);
        Some(Self(Repr::Inline { len: u8::try_from(bytes.len()).ok()?, bytes: inline }))
    }

    /// Returns the contents as `Bytes`, copying them unless they are long.
    pub(crate) fn bytes(&self) -> Bytes {
        if let Repr::Long(bytes) = &self.0 {
            Bytes::clone(bytes)
        } else {
            Bytes::copy_from_slice(self)
        }
    }

    /// Converts into `Bytes`. A long, unshared text stays unique, so it can be edited in place.
    pub(crate) fn into_bytes(self) -> Bytes {
        if let Repr::Long(bytes) = self.0 { Arc::unwrap_or_clone(bytes) } else { self.bytes() }
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Self {
        if let Some(text) = Self::inline(bytes) {
            return text;
        }
        if bytes.len() < LONG_MIN {
            return Self(Repr::Short(bytes.into()));
        }
        Self(Repr::Long(Arc::new(Bytes::copy_from_slice(bytes))))
    }
}

impl From<Bytes> for Text {
    fn from(bytes: Bytes) -> Self {
        if bytes.len() < LONG_MIN { bytes[..].into() } else { Self(Repr::Long(Arc::new(bytes))) }
    }
}

impl From<&Bytes> for Text {
    fn from(bytes: &Bytes) -> Self {
        // Cloning a short `Bytes` could allocate a needless reference count.
        if bytes.len() < LONG_MIN { bytes[..].into() } else { bytes.clone().into() }
    }
}

impl Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { len, bytes } => bytes.get(..usize::from(*len)).unwrap_or_default(),
            Repr::Short(bytes) => bytes,
            Repr::Long(bytes) => bytes,
        }
    }
}

impl Default for Text {
    fn default() -> Self {
        Self(Repr::Inline { len: 0, bytes: [0; INLINE_MAX] })
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Text {}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lengths_round_trip_and_compare_like_bytes() {
        let lengths = [0, 1, INLINE_MAX, INLINE_MAX + 1, 300, LONG_MIN - 1, LONG_MIN, 3 * LONG_MIN];
        let all = lengths.map(|length| Bytes::from(vec![b'x'; length]));
        for bytes in &all {
            let text = Text::from(bytes);
            assert_eq!(text, Text::from(&bytes[..]));
            assert_eq!(text, Text::from(bytes.clone()));
            assert_eq!((&text.bytes(), &text.clone().into_bytes()), (bytes, bytes));
            let order = |other: &Bytes| text.cmp(&other.into());
            assert!(all.iter().map(order).eq(all.iter().map(|other| bytes.cmp(other))));
        }
        assert_eq!(format!("{:?}", Text::from(&b"a\r\"\xff"[..])), r#"b"a\r\"\xff""#);
    }

    #[test]
    fn long_bytes_are_never_copied() {
        let bytes = Bytes::from(vec![b'x'; LONG_MIN]);
        let text = Text::from(&bytes);
        let pointers = [text.bytes(), text.clone().into_bytes()].map(|same| same.as_ptr());
        assert_eq!(pointers, [bytes.as_ptr(); 2]);
        drop(bytes);
        assert!(text.into_bytes().try_into_mut().is_ok(), "somebody else holds them");
    }
}
