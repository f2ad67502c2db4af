//! Converts Rust values into command arguments.
//!
//! Invariant: a value written by [`Arg`] round-trips through [`FromValue`](super::FromValue).

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_data::command::StreamId;
use serde::Serialize;

use super::{Error, Json, Result};

/// A single command argument, such as a key, field or value. Implemented for strings, bytes,
/// numbers, `bool` and [`Json`].
///
/// `u8` is not supported as a number, because `Vec<u8>` stands for one byte string.
pub trait Arg {
    /// Encodes the argument as bytes.
    ///
    /// # Errors
    /// Fails if the value cannot be encoded.
    fn to_bytes(&self) -> Result<Bytes>;
}

/// Zero or more arguments: an [`Arg`], or a tuple, array, slice, `Vec`, `Option` or borrowed map of
/// them. `()` is empty.
pub trait Args {
    /// Appends the encoded arguments to `words`.
    ///
    /// # Errors
    /// Fails if a value cannot be encoded.
    fn append_to(&self, words: &mut Vec<Bytes>) -> Result<()>;
}

macro_rules! impl_arg {
    (|$value:ident| $bytes:expr, $($type:ty),+) => {$(
        impl Arg for $type {
            fn to_bytes(&self) -> Result<Bytes> {
                let $value = self;
                Ok($bytes)
            }
        }
    )+};
}

impl_arg!(|text| Bytes::copy_from_slice(text.as_bytes()), str, String, Cow<'_, str>);
impl_arg!(|bytes| Bytes::copy_from_slice(bytes), [u8], Vec<u8>);
impl_arg!(|bytes| bytes.clone(), Bytes);
impl_arg!(|flag| Bytes::from(if *flag { "1" } else { "0" }), bool);
// `u8` is omitted so that a byte slice is a single argument.
impl_arg!(|number| number.to_string().into(), i8, i16, i32, i64, isize, u16, u32, u64, usize);
impl_arg!(|value| value.to_string().into(), f32, f64, StreamId, NodeId);

impl<const N: usize> Arg for [u8; N] {
    fn to_bytes(&self) -> Result<Bytes> {
        Ok(Bytes::copy_from_slice(self))
    }
}

impl<T: Arg + ?Sized> Arg for &T {
    fn to_bytes(&self) -> Result<Bytes> {
        (**self).to_bytes()
    }
}

impl<T: Serialize> Arg for Json<T> {
    fn to_bytes(&self) -> Result<Bytes> {
        let json_error = |error| Error::conversion(format_args!("cannot write JSON: {error}"));
        serde_json::to_vec(&self.0).map(Bytes::from).map_err(json_error)
    }
}

impl<T: Arg> Args for T {
    fn append_to(&self, words: &mut Vec<Bytes>) -> Result<()> {
        words.push(self.to_bytes()?);
        Ok(())
    }
}

impl Args for () {
    fn append_to(&self, _: &mut Vec<Bytes>) -> Result<()> {
        Ok(())
    }
}

macro_rules! impl_args_for_collections {
    ($([$($generics:tt)+] $type:ty),+) => {$(
        impl<$($generics)+> Args for $type {
            fn append_to(&self, words: &mut Vec<Bytes>) -> Result<()> {
                self.iter().try_for_each(|item| item.append_to(words))
            }
        }
    )+};
}

impl_args_for_collections!(
    [T: Args] Option<T>,
    [T: Args] Vec<T>,
    [T: Args] &Vec<T>,
    [T: Args] &[T],
    [T: Args, const N: usize] [T; N],
    [T: Args, const N: usize] &[T; N],
    [K: Arg, V: Arg] &BTreeMap<K, V>,
    [K: Arg, V: Arg, S] &HashMap<K, V, S>
);

macro_rules! args_of_tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Args, $($rest: Args),*> Args for ($first, $($rest,)*) {
            #[expect(non_snake_case, reason = "each part is named after its type")]
            fn append_to(&self, words: &mut Vec<Bytes>) -> Result<()> {
                let ($first, $($rest,)*) = self;
                $first.append_to(words)?;
                $($rest.append_to(words)?;)*
                Ok(())
            }
        }
        args_of_tuples!($($rest)*);
    };
}

args_of_tuples!(A B C D E F G H I J K L);

pub(super) fn encode_args(arguments: &impl Args) -> Result<Vec<Bytes>> {
    let mut words = Vec::new();
    arguments.append_to(&mut words)?;
    Ok(words)
}
