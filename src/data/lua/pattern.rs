//! A matcher for Lua patterns that counts its steps.
//!
//! Lua's own matcher is C code that cannot be interrupted, and a short pattern can keep it busy for
//! years. This one gives the same results, but can be stopped. Source: Lua 5.1.5, `lstrlib.c`.

use std::ops::Range;

const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth of a match, as in Lua 5.4.
const DEPTH_MAX: usize = 200;
/// Number of steps between checks of the time limit.
const CHECK_INTERVAL: u32 = 10_000;

#[derive(Debug)]
pub(super) enum MatchError<E> {
    /// The pattern is invalid.
    Pattern(&'static str),
    /// The caller stopped the match.
    Stopped(E),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    Text(Range<usize>),
    /// A 1-based position, captured by `()`.
    Position(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Len {
    Unfinished,
    Position,
    Bytes(usize),
}

pub(super) struct Matcher<'a, E> {
    text: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    captures: Vec<(usize, Len)>,
    depth: usize,
    steps: u32,
    /// Called periodically with the number of steps taken. An error aborts the match.
    check: &'a mut dyn FnMut(u32) -> Result<(), E>,
}

impl<'a, E> Matcher<'a, E> {
    /// Creates a matcher. A leading `^` is an anchor only if `may_anchor` is set.
    pub(super) fn new(
        text: &'a [u8],
        pattern: &'a [u8],
        may_anchor: bool,
        check: &'a mut dyn FnMut(u32) -> Result<(), E>,
    ) -> Self {
        // As in Lua 5.1, a pattern ends at its first NUL byte.
        let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
        let anchored = pattern.strip_prefix(b"^").filter(|_| may_anchor);
        let pattern = anchored.unwrap_or(pattern);
        let is_anchored = anchored.is_some();
        Self { text, pattern, is_anchored, captures: Vec::new(), depth: 0, steps: 0, check }
    }

    pub(super) const fn is_anchored(&self) -> bool {
        self.is_anchored
    }

    pub(super) fn has_captures(&self) -> bool {
        !self.captures.is_empty()
    }

    pub(super) fn find(&mut self, from: usize) -> Result<Option<Range<usize>>, MatchError<E>> {
        let last = if self.is_anchored { from } else { self.text.len() };
        for start in from..=last {
            self.captures.clear();
            if let Some(end) = self.run(start, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Returns the captures of the last match, or the whole match if there are none.
    pub(super) fn captured(&self, whole: &Range<usize>) -> Result<Vec<Capture>, MatchError<E>> {
        if self.captures.is_empty() {
            return Ok(vec![Capture::Text(whole.clone())]);
        }
        (0..self.captures.len()).map(|number| self.capture(number, whole)).collect()
    }

    /// Returns the capture with the 0-based index `number`.
    pub(super) fn capture(
        &self,
        number: usize,
        whole: &Range<usize>,
    ) -> Result<Capture, MatchError<E>> {
        match self.captures.get(number) {
            None if number == 0 => Ok(Capture::Text(whole.clone())),
            None => Err(MatchError::Pattern("invalid capture index")),
            Some((_, Len::Unfinished)) => Err(MatchError::Pattern("unfinished capture")),
            Some((start, Len::Position)) => Ok(Capture::Position(start + 1)),
            Some((start, Len::Bytes(len))) => Ok(Capture::Text(*start..start + len)),
        }
    }

    fn step(&mut self) -> Result<(), MatchError<E>> {
        // One step may scan a long character set, so long patterns cost more per step.
        self.steps += 1 + u32::try_from(self.pattern.len() / 1024).unwrap_or(CHECK_INTERVAL);
        if self.steps >= CHECK_INTERVAL {
            self.steps = 0;
            (self.check)(CHECK_INTERVAL).map_err(MatchError::Stopped)?;
        }
        Ok(())
    }

    fn byte(&self, at: usize) -> Option<u8> {
        self.pattern.get(at).copied()
    }

    /// Matches `pattern[p..]` against `text[s..]`, and returns the end of the match.
    fn run(&mut self, s: usize, p: usize) -> Result<Option<usize>, MatchError<E>> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(MatchError::Pattern("pattern too complex"));
        }
        let end = self.run_inner(s, p);
        self.depth -= 1;
        end
    }

    fn run_inner(&mut self, mut s: usize, mut p: usize) -> Result<Option<usize>, MatchError<E>> {
        loop {
            self.step()?;
            match (self.byte(p), self.byte(p + 1)) {
                (None, _) => return Ok(Some(s)),
                (Some(b'('), Some(b')')) => return self.open(s, p + 2, Len::Position),
                (Some(b'('), _) => return self.open(s, p + 1, Len::Unfinished),
                (Some(b')'), _) => return self.close(s, p + 1),
                (Some(b'$'), None) => return Ok((s == self.text.len()).then_some(s)),
                (Some(b'%'), Some(b'b')) => match self.balanced(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                (Some(b'%'), Some(b'f')) => {
                    p += 2;
                    if self.byte(p) != Some(b'[') {
                        return Err(MatchError::Pattern("missing '[' after '%f' in pattern"));
                    }
                    let end = self.class_end(p)?;
                    let before = s.checked_sub(1).and_then(|at| self.text.get(at));
                    let here = self.text.get(s);
                    let is_in =
                        |byte: Option<&u8>| self.is_in_set(byte.copied().unwrap_or(0), p, end - 1);
                    if is_in(before) || !is_in(here) {
                        return Ok(None);
                    }
                    p = end;
                }
                (Some(b'%'), Some(digit @ b'0'..=b'9')) => match self.backref(s, digit)? {
                    Some(end) => (s, p) = (end, p + 2),
                    None => return Ok(None),
                },
                (Some(_), _) => {
                    let end = self.class_end(p)?;
                    let is_match = self.single_match(s, p, end);
                    match self.byte(end) {
                        Some(b'?') => {
                            if is_match && let Some(match_end) = self.run(s + 1, end + 1)? {
                                return Ok(Some(match_end));
                            }
                            p = end + 1;
                        }
                        Some(b'*') => return self.max_expand(s, p, end),
                        Some(b'+') if is_match => return self.max_expand(s + 1, p, end),
                        Some(b'+') => return Ok(None),
                        Some(b'-') => return self.min_expand(s, p, end),
                        _ if is_match => (s, p) = (s + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    fn max_expand(
        &mut self,
        s: usize,
        p: usize,
        end: usize,
    ) -> Result<Option<usize>, MatchError<E>> {
        let mut count = 0;
        while self.single_match(s + count, p, end) {
            self.step()?;
            count += 1;
        }
        for count in (0..=count).rev() {
            if let Some(match_end) = self.run(s + count, end + 1)? {
                return Ok(Some(match_end));
            }
        }
        Ok(None)
    }

    fn min_expand(
        &mut self,
        mut s: usize,
        p: usize,
        end: usize,
    ) -> Result<Option<usize>, MatchError<E>> {
        loop {
            if let Some(match_end) = self.run(s, end + 1)? {
                return Ok(Some(match_end));
            }
            if !self.single_match(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn open(&mut self, s: usize, p: usize, len: Len) -> Result<Option<usize>, MatchError<E>> {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(MatchError::Pattern("too many captures"));
        }
        self.captures.push((s, len));
        let match_end = self.run(s, p)?;
        if match_end.is_none() {
            self.captures.pop();
        }
        Ok(match_end)
    }

    fn close(&mut self, s: usize, p: usize) -> Result<Option<usize>, MatchError<E>> {
        let open = self.captures.iter().rposition(|(_, len)| *len == Len::Unfinished);
        let open = open.ok_or(MatchError::Pattern("invalid pattern capture"))?;
        if let Some((start, len)) = self.captures.get_mut(open) {
            *len = Len::Bytes(s - *start);
        }
        let match_end = self.run(s, p)?;
        if match_end.is_none()
            && let Some((_, len)) = self.captures.get_mut(open)
        {
            *len = Len::Unfinished;
        }
        Ok(match_end)
    }

    /// Matches a back-reference such as `%1`.
    fn backref(&self, s: usize, digit: u8) -> Result<Option<usize>, MatchError<E>> {
        let number = usize::from(digit).checked_sub(usize::from(b'1'));
        let Some((start, len)) = number.and_then(|number| self.captures.get(number)) else {
            return Err(MatchError::Pattern("invalid capture index"));
        };
        let len = match len {
            Len::Unfinished => return Err(MatchError::Pattern("invalid capture index")),
            // A position capture never matches as a back-reference.
            Len::Position => return Ok(None),
            Len::Bytes(len) => *len,
        };
        let captured = self.text.get(*start..start + len);
        let rest = self.text.get(s..s + len);
        Ok((captured.is_some() && captured == rest).then_some(s + len))
    }

    /// Matches `%bxy`: text between balanced delimiters.
    fn balanced(&mut self, s: usize, p: usize) -> Result<Option<usize>, MatchError<E>> {
        let (Some(open), Some(close)) = (self.byte(p), self.byte(p + 1)) else {
            return Err(MatchError::Pattern("unbalanced pattern"));
        };
        if self.text.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for at in s + 1..self.text.len() {
            self.step()?;
            let byte = self.text.get(at).copied();
            if byte == Some(close) {
                level -= 1;
                if level == 0 {
                    return Ok(Some(at + 1));
                }
            } else if byte == Some(open) {
                level += 1;
            }
        }
        Ok(None)
    }

    /// Returns the end of the character class that starts at `p`.
    fn class_end(&self, p: usize) -> Result<usize, MatchError<E>> {
        match self.byte(p) {
            Some(b'%') if self.byte(p + 1).is_none() => {
                Err(MatchError::Pattern("malformed pattern (ends with '%')"))
            }
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                let mut at = p + 1 + usize::from(self.byte(p + 1) == Some(b'^'));
                loop {
                    let byte = self.byte(at);
                    let byte =
                        byte.ok_or(MatchError::Pattern("malformed pattern (missing ']')"))?;
                    at += 1;
                    if byte == b'%' && self.byte(at).is_some() {
                        at += 1;
                    }
                    if self.byte(at) == Some(b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Returns `true` if `text[s]` matches the class `pattern[p..end]`.
    fn single_match(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(s).copied() else { return false };
        match self.byte(p) {
            Some(b'.') => true,
            Some(b'%') => self.byte(p + 1).is_some_and(|class| in_class(byte, class)),
            Some(b'[') => self.is_in_set(byte, p, end - 1),
            other => other == Some(byte),
        }
    }

    /// Returns `true` if `byte` is in the set whose brackets are at `p` and `end`.
    fn is_in_set(&self, byte: u8, p: usize, end: usize) -> bool {
        let is_inverted = self.byte(p + 1) == Some(b'^');
        let mut at = p + 1 + usize::from(is_inverted);
        while at < end {
            let here = self.byte(at);
            if here == Some(b'%') {
                at += 1;
                if self.byte(at).is_some_and(|class| in_class(byte, class)) {
                    return !is_inverted;
                }
            } else if self.byte(at + 1) == Some(b'-') && at + 2 < end {
                if here <= Some(byte) && Some(byte) <= self.byte(at + 2) {
                    return !is_inverted;
                }
                at += 2;
            } else if here == Some(byte) {
                return !is_inverted;
            }
            at += 1;
        }
        is_inverted
    }
}

/// Returns `true` if `byte` is in a `%` class. An uppercase letter negates the class.
const fn in_class(byte: u8, class: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member != class.is_ascii_uppercase()
}
