//! Conversion of replies to Rust values.
//!
//! Conversions are lossless: an out-of-range number, invalid UTF-8 or a missing value is an error.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};
use std::str::FromStr;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_data::command::{Reply, StreamId};
use serde::de::DeserializeOwned;

use super::{Error, ErrorKind, Result};

/// A reply of any shape.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// No value.
    Nil,
    /// An integer. A script's `true` and `false` are 1 and 0.
    Integer(i64),
    /// A floating-point number, such as a score or a coordinate.
    Double(f64),
    /// A string, or a status such as `OK`.
    Bytes(Bytes),
    /// A list of values. A map is flattened into alternating keys and values.
    Array(Vec<Self>),
}

/// A serde value that is stored or sent as JSON, so that programs in other languages can read it.
///
/// ```no_run
/// # async fn example(db: quorate::Db) -> quorate::Result<()> {
/// use quorate::Json;
///
/// db.set("spawn", Json([12, 40])).await?;
/// if let Some(Json([x, y])) = db.get::<Json<[u32; 2]>>("spawn").await? {
///     println!("players begin at {x}, {y}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Json<T>(pub T);

/// A type that a reply can be converted to: text, bytes, numbers, `bool`, [`Json`], and options,
/// tuples and collections of these. `()` accepts any reply, and [`Value`] keeps it unchanged.
///
/// Conversions are strict: a reply that does not fit the requested type is an error. Numbers are
/// never rounded, and a reply that can be nil needs an `Option`. `u8` is not supported as a number,
/// because `Vec<u8>` stands for one byte string.
pub trait FromValue: Sized + Send + 'static {
    /// Number of items of a flat array that make up one value of this type.
    #[doc(hidden)]
    const WIDTH: usize = 1;

    /// Converts a reply.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Conversion`] if the value cannot be represented as this type.
    fn from_value(value: Value) -> Result<Self>;
}

impl Value {
    /// Converts a reply, failing on the first error that it contains.
    pub(super) fn from_reply(reply: Reply) -> Result<Self> {
        Ok(match reply {
            Reply::Ok => Self::Bytes("OK".into()),
            Reply::Status(text) => Self::Bytes(text.into()),
            Reply::Text(text) => Self::Bytes(text.into()),
            Reply::Bulk(bytes) => Self::Bytes(bytes),
            Reply::Nil | Reply::NilArray | Reply::Blocked(_) => Self::Nil,
            Reply::Integer(number) => Self::Integer(number),
            Reply::Boolean(flag) => Self::Integer(flag.into()),
            Reply::Double(number) | Reply::Coordinate(number) => Self::Double(number),
            Reply::Array(items)
            | Reply::Set(items)
            | Reply::Map(items)
            | Reply::Pairs(items)
            | Reply::Keyed(items) => {
                Self::Array(items.into_iter().map(Self::from_reply).collect::<Result<_>>()?)
            }
            Reply::Published(_, reply) => Self::from_reply(*reply)?,
            Reply::Error(error) => return Err(Error::new(ErrorKind::Refused, error)),
        })
    }

    /// Builds the error for a failed conversion to `T`. Omits string contents, which may be secret.
    fn mismatch<T>(&self) -> Error {
        let actual = match self {
            Self::Nil => "nil".to_owned(),
            Self::Integer(number) => format!("the integer {number}"),
            Self::Double(number) => format!("the score {number}"),
            Self::Bytes(bytes) => format!("a string of {} bytes", bytes.len()),
            Self::Array(items) => format!("an array of {} items", items.len()),
        };
        Error::conversion(format_args!("cannot read {actual} as {}", type_name::<T>()))
    }

    fn parse<T: FromStr>(&self) -> Result<T> {
        let parsed = match self {
            Self::Bytes(bytes) => str::from_utf8(bytes).ok().and_then(|text| text.parse().ok()),
            Self::Integer(number) => number.to_string().parse().ok(),
            Self::Double(number) => number.to_string().parse().ok(),
            Self::Nil | Self::Array(_) => None,
        };
        parsed.ok_or_else(|| self.mismatch::<T>())
    }

    /// Collects an array whose tuples may be nested or flattened. Nil counts as an empty array.
    fn collect<T: FromValue, C: FromIterator<T>>(self) -> Result<C> {
        let is_flat = |items: &[Self]| T::WIDTH > 1 && !matches!(items, [Self::Array(_), ..]);
        match self {
            Self::Nil => std::iter::empty().collect(),
            Self::Array(items) if is_flat(&items) => {
                let groups = items.chunks(T::WIDTH);
                groups.map(|group| T::from_value(Self::Array(group.to_vec()))).collect()
            }
            Self::Array(items) => items.into_iter().map(T::from_value).collect(),
            Self::Integer(_) | Self::Double(_) | Self::Bytes(_) => Err(self.mismatch::<C>()),
        }
    }
}

impl FromValue for Value {
    fn from_value(value: Value) -> Result<Self> {
        Ok(value)
    }
}

impl FromValue for () {
    fn from_value(_: Value) -> Result<Self> {
        Ok(())
    }
}

macro_rules! parsed {
    ($($type:ty),+) => {$(
        impl FromValue for $type {
            fn from_value(value: Value) -> Result<Self> {
                value.parse()
            }
        }
    )+};
}

// `u8` is left out so that `Vec<u8>` converts as a single byte string.
parsed!(String, i8, i16, i32, i64, isize, u16, u32, u64, usize, f32, f64, NodeId);

/// Nil and 0 are false. `OK` and other integers are true.
impl FromValue for bool {
    fn from_value(value: Value) -> Result<Self> {
        match &value {
            Value::Nil => Ok(false),
            Value::Integer(number) => Ok(*number != 0),
            Value::Bytes(text) if text == "0" || text == "false" => Ok(false),
            Value::Bytes(text) if text == "1" || text == "true" || text == "OK" => Ok(true),
            Value::Bytes(_) | Value::Double(_) | Value::Array(_) => Err(value.mismatch::<Self>()),
        }
    }
}

impl FromValue for Bytes {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Bytes(bytes) => Ok(bytes),
            Value::Integer(_) | Value::Double(_) => value.parse::<String>().map(Self::from),
            Value::Nil | Value::Array(_) => Err(value.mismatch::<Self>()),
        }
    }
}

impl FromValue for Vec<u8> {
    fn from_value(value: Value) -> Result<Self> {
        Bytes::from_value(value).map(Self::from)
    }
}

impl FromValue for StreamId {
    fn from_value(value: Value) -> Result<Self> {
        let text = Bytes::from_value(value.clone()).ok();
        text.and_then(|text| Self::parse(&text, 0).ok()).ok_or_else(|| value.mismatch::<Self>())
    }
}

impl<T: DeserializeOwned + Send + 'static> FromValue for Json<T> {
    fn from_value(value: Value) -> Result<Self> {
        serde_json::from_slice(&Bytes::from_value(value)?).map(Self).map_err(|error| {
            Error::conversion(format_args!("cannot read JSON as {}: {error}", type_name::<T>()))
        })
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Result<Self> {
        if value == Value::Nil { Ok(None) } else { T::from_value(value).map(Some) }
    }
}

macro_rules! collected {
    ($([$($generics:tt)+] $type:ty: $item:ty),+) => {$(
        impl<$($generics)+> FromValue for $type {
            fn from_value(value: Value) -> Result<Self> {
                value.collect::<$item, Self>()
            }
        }
    )+};
}

collected!(
    [T: FromValue] Vec<T>: T,
    [T: FromValue + Ord] BTreeSet<T>: T,
    [K: FromValue + Ord, V: FromValue] BTreeMap<K, V>: (K, V),
    [T: FromValue + Eq + Hash, S: BuildHasher + Default + Send + 'static] HashSet<T, S>: T,
    [K: FromValue + Eq + Hash, V: FromValue, S: BuildHasher + Default + Send + 'static] HashMap<K, V, S>: (K, V)
);

macro_rules! tuples {
    ($last:ident) => {};
    ($first:ident $($rest:ident)+) => {
        impl<$first: FromValue, $($rest: FromValue),+> FromValue for ($first, $($rest),+) {
            const WIDTH: usize = [stringify!($first), $(stringify!($rest)),+].len();

            #[expect(non_snake_case, reason = "each part is named after its type")]
            fn from_value(value: Value) -> Result<Self> {
                let Value::Array(items) = value else { return Err(value.mismatch::<Self>()) };
                let [$first, $($rest),+] =
                    items.try_into().map_err(|items| Value::Array(items).mismatch::<Self>())?;
                Ok((FromValue::from_value($first)?, $(FromValue::from_value($rest)?),+))
            }
        }
        tuples!($($rest)+);
    };
}

tuples!(A B C D E F G H);
