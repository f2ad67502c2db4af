//! Converts replies and messages to JavaScript values.
//!
//! Invariant: bytes become text only if text was requested. Invalid UTF-8 is replaced, as Redis
//! clients for Node.js do.

use bytes::Bytes;
use napi::bindgen_prelude::{Array, BufferSlice, Null, ToNapiValue, Unknown};
use napi::{Env, Result};
use quorate_data::command::Reply;

/// A value to be passed to JavaScript.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    Boolean(bool),
    Number(i64),
    Double(f64),
    /// A string.
    Text(Bytes),
    /// A buffer.
    Bytes(Bytes),
    Array(Vec<Self>),
    /// An error in the place of a value: its code and its text.
    Error(Failure),
}

/// An error code and message for JavaScript.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) code: String,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn new(code: &str, text: impl Into<String>) -> Self {
        Self { code: code.to_owned(), text: text.into() }
    }

    /// Takes the code from the first word of a Redis-style error, defaulting to `ERR`.
    pub(crate) fn from_text(text: impl Into<String>) -> Self {
        let text = text.into();
        let first = text.split(' ').next().unwrap_or_default();
        let is_code = !first.is_empty() && first.bytes().all(|b| b.is_ascii_uppercase());
        Self { code: if is_code { first.to_owned() } else { "ERR".to_owned() }, text }
    }
}

impl Value {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Text(Bytes::from(text.into()))
    }

    /// Wraps bytes as a buffer or a string.
    pub(crate) fn bulk(bytes: Bytes, as_buffers: bool) -> Self {
        if as_buffers { Self::Bytes(bytes) } else { Self::Text(bytes) }
    }

    pub(crate) fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(number.try_into().unwrap_or(i64::MAX))
    }

    /// Converts a reply. A top-level error fails the call; errors inside arrays stay in place.
    pub(crate) fn from_reply(reply: Reply, as_buffers: bool) -> Self {
        let items = |items: Vec<Reply>| {
            Self::Array(items.into_iter().map(|item| Self::from_reply(item, as_buffers)).collect())
        };
        match reply {
            Reply::Ok => Self::Text(Bytes::from_static(b"OK")),
            Reply::Status(text) => Self::Text(Bytes::from_static(text.as_bytes())),
            Reply::Nil | Reply::NilArray | Reply::Blocked(_) => Self::Null,
            Reply::Integer(number) => Self::Number(number),
            Reply::Bulk(bytes) => Self::bulk(bytes, as_buffers),
            Reply::Double(number) | Reply::Coordinate(number) => Self::Double(number),
            Reply::Text(text) => Self::Text(text.into()),
            Reply::Boolean(value) => Self::Number(i64::from(value)),
            Reply::Published(_, reply) => Self::from_reply(*reply, as_buffers),
            Reply::Array(all) | Reply::Set(all) | Reply::Map(all) | Reply::Pairs(all) => items(all),
            Reply::Keyed(all) => items(Reply::in_pairs(all)),
            Reply::Error(error) => Self::Error(Failure::from_text(error.to_string())),
        }
    }

    pub(crate) fn into_js(self, env: &Env) -> Result<Unknown<'_>> {
        match self {
            Self::Null => Null.into_unknown(env),
            Self::Boolean(value) => value.into_unknown(env),
            Self::Number(number) => number.into_unknown(env),
            Self::Double(number) => number.into_unknown(env),
            Self::Text(bytes) => String::from_utf8_lossy(&bytes).as_ref().into_unknown(env),
            Self::Bytes(bytes) => BufferSlice::copy_from(env, &bytes)?.into_unknown(env),
            Self::Array(items) => array(env, items)?.into_unknown(env),
            // JavaScript turns this into an `Error`. No other value has this shape.
            Self::Error(Failure { code, text }) => {
                let mut error = napi::bindgen_prelude::Object::new(env)?;
                error.set("code", code)?;
                error.set("message", text)?;
                error.into_unknown(env)
            }
        }
    }
}

pub(crate) fn array(env: &Env, items: Vec<Value>) -> Result<Array<'_>> {
    let mut array = env.create_array(u32::try_from(items.len()).unwrap_or(u32::MAX))?;
    for (index, item) in (0u32..).zip(items) {
        array.set(index, item.into_js(env)?)?;
    }
    Ok(array)
}
