//! Glob patterns as Redis matches them: `KEYS`, `SCAN … MATCH`, `PSUBSCRIBE`, `CONFIG GET`.
//!
//! Defines `*`, `?`, `[…]` and `\`. Works on bytes, without text encoding or case. Invariant: the
//! cost of a match is bounded. It is a few steps per byte of text, and at worst pattern length ×
//! text length / 64 steps (Redis takes pattern length × text length).

mod compiled;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::OnceLock;

use self::compiled::Compiled;

/// A pattern with more non-trailing stars than this never matches, as in Redis 7.2.6.
const STARS_MAX: usize = 1000;

/// Backtracking budget before a pattern is compiled. Only pathological patterns exceed it.
const STEPS_PER_BYTE: usize = 16;
const STEPS_MIN: usize = 4096;

/// Returns `true` if `pattern` matches all of `text`.
///
/// ```text
/// *      any bytes, none included        [abc]    one of these
/// ?      any one byte                    [a-z]    one of this range, whichever end comes first
/// \x     x itself, in a class too        [^…]     one that is not in the class
/// ```
///
/// An unclosed class ends with the pattern, a trailing `\` is literal, and `[]` never matches.
/// Ranges compare signed bytes, as Redis does on x86: `[\x01-\xff]` is -1 to 1. Only the empty
/// pattern matches an empty text; `*` does not. Source: Redis 7.2, `stringmatchlen`.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Glob::new(pattern).matches(text)
}

/// A pattern for matching against many texts.
#[derive(Debug)]
pub struct Glob<'a> {
    pattern: &'a [u8],
    /// Whether the pattern is a lone `*` that also matches the empty text.
    matches_all: bool,
    /// Built once a match exceeds the backtracking budget.
    compiled: OnceLock<Compiled>,
}

impl<'a> Glob<'a> {
    /// Creates a pattern with the semantics of [`matches()`].
    #[must_use]
    pub const fn new(pattern: &'a [u8]) -> Self {
        Self { pattern, matches_all: false, compiled: OnceLock::new() }
    }

    /// Creates a pattern as `KEYS` and `SCAN` use it: a lone `*` also matches the empty name.
    #[must_use]
    pub const fn of_names(pattern: &'a [u8]) -> Self {
        Self { pattern, matches_all: matches!(pattern, b"*"), compiled: OnceLock::new() }
    }

    /// Returns `true` if the pattern matches all of `text`.
    #[must_use]
    pub fn matches(&self, text: &[u8]) -> bool {
        if text.is_empty() || self.matches_all {
            return self.matches_all || self.pattern.is_empty();
        }
        if let Some(compiled) = self.compiled.get() {
            return compiled.matches(text);
        }
        let steps = text.len().saturating_mul(STEPS_PER_BYTE).max(STEPS_MIN);
        backtrack(self.pattern, text, steps).unwrap_or_else(|| {
            self.compiled.get_or_init(|| Compiled::new(self.pattern)).matches(text)
        })
    }
}

/// Returns the ranges of consecutive literal bytes in `pattern`, excluding escaped bytes.
#[must_use]
pub fn literals(pattern: &[u8]) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let mut rest = pattern;
    while let Some((element, tail)) = next_element(rest) {
        let span =
            pattern.len().saturating_sub(rest.len())..pattern.len().saturating_sub(tail.len());
        if matches!(element, Element::Byte(_)) && span.len() == 1 {
            match ranges.last_mut().filter(|range| range.end == span.start) {
                Some(range) => range.end = span.end,
                None => ranges.push(span),
            }
        }
        rest = tail;
    }
    ranges
}

enum Element<'a> {
    /// One star or more.
    Stars,
    Byte(u8),
    Any,
    /// A character class. Holds the rest of the pattern after the opening bracket.
    Class(&'a [u8]),
}

fn next_element(pattern: &[u8]) -> Option<(Element<'_>, &[u8])> {
    Some(match pattern {
        [] => return None,
        [b'*', rest @ ..] => {
            let more = rest.iter().take_while(|byte| **byte == b'*').count();
            (Element::Stars, rest.get(more..).unwrap_or_default())
        }
        [b'?', rest @ ..] => (Element::Any, rest),
        [b'[', rest @ ..] => (Element::Class(rest), class(rest, |_, _| ()).1),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (Element::Byte(*literal), rest),
    })
}

/// Calls `visit` for each range or byte of a class. Returns `(is_negated, rest of the pattern)`.
fn class(class: &[u8], mut visit: impl FnMut(u8, u8)) -> (bool, &[u8]) {
    let (is_negated, mut class) = match class {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, class),
    };
    loop {
        class = match class {
            [b'\\', literal, rest @ ..] => {
                visit(*literal, *literal);
                rest
            }
            [] => return (is_negated, class),
            [b']', rest @ ..] => return (is_negated, rest),
            [one, b'-', other, rest @ ..] => {
                if one.cast_signed() <= other.cast_signed() {
                    visit(*one, *other);
                } else {
                    visit(*other, *one);
                }
                rest
            }
            [literal, rest @ ..] => {
                visit(*literal, *literal);
                rest
            }
        };
    }
}

/// Matches a non-empty `text` without allocating. Returns `None` if `steps` runs out.
fn backtrack(mut pattern: &[u8], mut text: &[u8], mut steps: usize) -> Option<bool> {
    // On a mismatch, resume after the last star, one byte further into the text. Earlier stars need
    // no retry: the last star can skip anything that they could.
    let mut retry: Option<(&[u8], &[u8])> = None;
    let mut stars = 0_usize;
    loop {
        let front = next_element(pattern);
        let length = pattern.len().saturating_sub(front.as_ref().map_or(0, |(_, rest)| rest.len()));
        steps = steps.checked_sub(length.max(1))?;
        if let Some((Element::Stars, tail)) = front {
            stars = stars.saturating_add(1);
            if tail.is_empty() || stars > STARS_MAX {
                return Some(tail.is_empty());
            }
            pattern = tail;
            retry = Some((tail, text));
            continue;
        }
        let Some((byte, rest)) = text.split_first() else {
            return Some(front.is_none());
        };
        let matched = front.filter(|(element, _)| element.matches(*byte));
        let step = matched.map(|(_, tail)| (tail, rest));
        if let Some(next) = step {
            (pattern, text) = next;
            continue;
        }
        let Some((tail, from)) = retry else {
            return Some(false);
        };
        let Some((_, from)) = from.split_first() else {
            return Some(false);
        };
        (pattern, text) = (tail, from);
        retry = Some((tail, from));
    }
}

impl Element<'_> {
    fn matches(&self, byte: u8) -> bool {
        match self {
            Self::Stars => false,
            Self::Byte(literal) => *literal == byte,
            Self::Any => true,
            Self::Class(ranges) => {
                let mut is_in = false;
                let (is_negated, _) = class(ranges, |low, high| {
                    is_in |= (low.cast_signed()..=high.cast_signed()).contains(&byte.cast_signed());
                });
                is_in != is_negated
            }
        }
    }
}
