//! Matches replies against expectations.
//!
//! Matching is exact unless the script uses `any`, a range, a pattern or `unordered`.

use std::collections::BTreeMap;

use crate::harness::reply::Reply;

/// Values captured from replies, by name.
pub type Captures = BTreeMap<String, Vec<u8>>;

/// An expected reply or connection event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expected {
    /// Exactly this value.
    Exact(Reply),
    /// Any value of this kind, optionally captured under a name.
    Any(Shape, Option<String>),
    /// An integer within these bounds, both included.
    Between(i64, i64),
    /// A bulk, simple, verbatim or error text that a `*` pattern matches.
    Like(Shape, String),
    /// An array, set or push.
    List {
        /// The kind of aggregate.
        shape: Shape,
        /// Whether the order matters.
        order: Order,
        /// The expected elements.
        items: Vec<Self>,
        /// Whether further elements may follow.
        open: bool,
    },
    /// A RESP3 map, in any order.
    Map {
        /// The expected entries.
        pairs: Vec<(Self, Self)>,
        /// Whether there may be further entries.
        open: bool,
    },
    /// The server closes the connection.
    Closed,
    /// Nothing arrives.
    Nothing,
}

/// A kind of reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the kinds are named as the protocol names them")]
pub enum Shape {
    Anything,
    Simple,
    Error,
    Integer,
    Bulk,
    Verbatim,
    Array,
    Set,
    Push,
}

/// How the order of elements is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Element by element.
    Exact,
    /// Any order.
    Any,
    /// Any order of pairs, as in a flat list of fields and values.
    AnyPairs,
}

impl Shape {
    fn matches(self, reply: &Reply) -> bool {
        match self {
            Self::Anything => true,
            Self::Simple => matches!(reply, Reply::Simple(_)),
            Self::Error => matches!(reply, Reply::Error(_)),
            Self::Integer => matches!(reply, Reply::Integer(_)),
            Self::Bulk => matches!(reply, Reply::Bulk(_)),
            Self::Verbatim => matches!(reply, Reply::Verbatim(_)),
            Self::Array => matches!(reply, Reply::Array(_)),
            Self::Set => matches!(reply, Reply::Set(_)),
            Self::Push => matches!(reply, Reply::Push(_)),
        }
    }
}

impl Expected {
    /// Returns `true` if `reply` matches, and stores any named values in `captures`.
    pub fn accepts(&self, reply: &Reply, captures: &mut Captures) -> bool {
        match self {
            Self::Exact(exact) => exact == reply,
            Self::Any(shape, name) => {
                if shape.matches(reply)
                    && let Some(name) = name
                {
                    let bytes = match reply.integer() {
                        Some(n) => n.to_string().into_bytes(),
                        None => reply.bytes().unwrap_or_default().to_vec(),
                    };
                    captures.insert(name.clone(), bytes);
                }
                shape.matches(reply)
            }
            Self::Between(low, high) => {
                reply.integer().is_some_and(|n| (*low..=*high).contains(&n))
            }
            Self::Like(shape, pattern) => {
                let text = reply.error_text().map(String::into_bytes);
                let text = text.as_deref().or(reply.bytes());
                shape.matches(reply)
                    && text.is_some_and(|text| glob_match(pattern.as_bytes(), text))
            }
            Self::List { shape, order, items, open } => {
                let elements = reply.elements().unwrap_or_default();
                shape.matches(reply) && list_accepts(*order, items, *open, elements, captures)
            }
            Self::Map { pairs, open } => {
                let Reply::Map(entries) = reply else { return false };
                let expected: Vec<_> = pairs.iter().map(|(k, v)| [k, v]).collect();
                let entries: Vec<_> = entries.iter().map(|(k, v)| [k, v]).collect();
                unordered_accepts(&expected, *open, &entries, captures)
            }
            Self::Closed | Self::Nothing => false,
        }
    }
}

fn list_accepts(
    order: Order,
    items: &[Expected],
    open: bool,
    elements: &[Reply],
    captures: &mut Captures,
) -> bool {
    match order {
        Order::Exact => {
            (items.len() == elements.len() || (open && items.len() < elements.len()))
                && items.iter().zip(elements).all(|(item, element)| item.accepts(element, captures))
        }
        Order::Any => {
            let items: Vec<_> = items.iter().map(|item| [item]).collect();
            let elements: Vec<_> = elements.iter().map(|element| [element]).collect();
            unordered_accepts(&items, open, &elements, captures)
        }
        Order::AnyPairs => {
            let (items, odd_items) = items.as_chunks::<2>();
            let (elements, odd_elements) = elements.as_chunks::<2>();
            let items: Vec<_> = items.iter().map(|[a, b]| [a, b]).collect();
            let elements: Vec<_> = elements.iter().map(|[a, b]| [a, b]).collect();
            odd_items.is_empty()
                && odd_elements.is_empty()
                && unordered_accepts(&items, open, &elements, captures)
        }
    }
}

/// Matches each expected group to a distinct actual group. Matching is greedy, so scripts should
/// list specific expectations before general ones.
fn unordered_accepts<const N: usize>(
    expected: &[[&Expected; N]],
    open: bool,
    actual: &[[&Reply; N]],
    captures: &mut Captures,
) -> bool {
    let mut unmatched: Vec<_> = actual.to_vec();
    for group in expected {
        let fits = |candidate: &[&Reply; N], captures: &mut Captures| {
            group.iter().zip(candidate).all(|(item, reply)| item.accepts(reply, captures))
        };
        let Some(index) = unmatched.iter().position(|candidate| fits(candidate, captures)) else {
            return false;
        };
        unmatched.swap_remove(index);
    }
    open || unmatched.is_empty()
}

/// Matches `text` against a pattern in which `*` stands for any bytes and nothing else is special.
fn glob_match(pattern: &[u8], text: &[u8]) -> bool {
    match pattern.split_first() {
        None => text.is_empty(),
        Some((b'*', rest)) => {
            (0..=text.len()).any(|skip| glob_match(rest, text.get(skip..).unwrap_or_default()))
        }
        Some((byte, rest)) => {
            text.split_first().is_some_and(|(first, text)| first == byte && glob_match(rest, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    #[test]
    fn free_order_needs_each_element_once() {
        let expected = |order| Expected::List {
            shape: Shape::Array,
            order,
            items: vec![Expected::Exact(bulk("a")), Expected::Exact(bulk("b"))],
            open: false,
        };
        let reply = |words: &[&str]| Reply::Array(words.iter().map(|word| bulk(word)).collect());
        let mut captures = Captures::new();
        assert!(expected(Order::Any).accepts(&reply(&["b", "a"]), &mut captures));
        assert!(!expected(Order::Exact).accepts(&reply(&["b", "a"]), &mut captures));
        assert!(!expected(Order::AnyPairs).accepts(&reply(&["b", "a"]), &mut captures));
        assert!(!expected(Order::Any).accepts(&reply(&["a", "a"]), &mut captures));
        assert!(!expected(Order::Any).accepts(&reply(&["a", "b", "b"]), &mut captures));
    }

    #[test]
    fn a_like_pattern_knows_only_the_star() {
        assert!(
            glob_match(b"*b*", b"abc") && glob_match(b"a*", b"a") && glob_match(b"[a]", b"[a]")
        );
        assert!(!glob_match(b"a*d", b"abc") && !glob_match(b"", b"a"));
    }
}
