//! A compiled glob pattern, for matches that would otherwise take too long.
//!
//! The search is bit-parallel: one step compares one byte of the pattern with 64 positions of the
//! text. `mod.rs` defines the syntax. Invariant: memory use depends on the pattern only, never on
//! the text.

use std::ops::Range;

use super::{Element, STARS_MAX, class, next_element};

/// The element code of `?`. Lower codes are literal bytes.
const ANY: u32 = 256;
/// Element codes from this value on are indexes into `Compiled::classes`.
const CLASS_BASE: u32 = 257;
/// Start positions per search block, and pattern elements compared per rebuild of the byte index.
const BLOCK: usize = 16 * 1024;
const WORD_BITS: usize = 64;
/// Number of naive comparisons after which the search switches to the bit-parallel algorithm.
const STEPS_MAX: usize = 64 * 1024;

/// A pattern split at its stars.
#[derive(Debug)]
pub(super) struct Compiled {
    /// The segments around the stars, made of bytes, [`ANY`] and classes.
    pub(super) pieces: Vec<Vec<u32>>,
    classes: Vec<Class>,
    /// Minimum length of a matching text.
    min_len: usize,
    never_matches: bool,
}

/// A character class, as ranges of byte ranks.
type Class = Vec<Range<u16>>;

/// Returns the position of `byte` in signed order.
const fn rank(byte: u8) -> u16 {
    (byte ^ 0x80) as u16
}

impl Compiled {
    pub(super) fn new(pattern: &[u8]) -> Self {
        let mut compiled =
            Self { pieces: Vec::new(), classes: Vec::new(), min_len: 0, never_matches: false };
        let mut piece = Vec::new();
        let mut rest = pattern;
        while let Some((element, tail)) = next_element(rest) {
            rest = tail;
            match element {
                Element::Stars => compiled.pieces.push(std::mem::take(&mut piece)),
                Element::Byte(byte) => piece.push(u32::from(byte)),
                Element::Any => piece.push(ANY),
                Element::Class(ranges) => piece.push(compiled.add_class(ranges)),
            }
        }
        // The last star counts only when something follows it.
        let stars = compiled.pieces.len().saturating_sub(usize::from(piece.is_empty()));
        compiled.never_matches |= stars > STARS_MAX;
        compiled.pieces.push(piece);
        compiled.min_len = compiled.pieces.iter().map(Vec::len).fold(0, usize::saturating_add);
        compiled
    }

    /// Compiles a class and returns its element code.
    fn add_class(&mut self, ranges: &[u8]) -> u32 {
        let mut is_in = [false; 256];
        let (is_negated, _) = class(ranges, |low, high| {
            let ranks = usize::from(rank(low))..=usize::from(rank(high));
            is_in.get_mut(ranks).unwrap_or_default().fill(true);
        });
        let mut class: Class = Vec::new();
        for (rank, is_in) in (0..256).zip(is_in) {
            if is_in != is_negated {
                match class.last_mut().filter(|range| range.end == rank) {
                    Some(range) => range.end = rank + 1,
                    None => class.push(rank..rank + 1),
                }
            }
        }
        match class.first() {
            None => self.never_matches = true,
            Some(range) if range.len() == 256 => return ANY,
            Some(_) => {}
        }
        self.classes.push(class);
        let number = u32::try_from(self.classes.len() - 1).unwrap_or(u32::MAX);
        CLASS_BASE.saturating_add(number)
    }

    pub(super) fn matches(&self, text: &[u8]) -> bool {
        if self.never_matches || text.len() < self.min_len {
            return false;
        }
        let Some((first, others)) = self.pieces.split_first() else { return false };
        let Some((last, middle)) = others.split_last() else {
            return text.len() == first.len() && self.matches_prefix(first, text);
        };
        // The text is long enough for all pieces, so these do not overlap.
        let end = text.len() - last.len();
        let (Some(tail), Some(mut text)) = (text.get(end..), text.get(..end)) else {
            return false;
        };
        if !self.matches_prefix(first, text) || !self.matches_prefix(last, tail) {
            return false;
        }
        text = text.get(first.len()..).unwrap_or_default();
        for piece in middle {
            let Some(at) = self.find(piece, text) else { return false };
            text = text.get(at + piece.len()..).unwrap_or_default();
        }
        true
    }

    fn matches_prefix(&self, piece: &[u32], text: &[u8]) -> bool {
        piece.len() <= text.len() && self.matched_len(piece, text) == piece.len()
    }

    fn matched_len(&self, piece: &[u32], text: &[u8]) -> usize {
        let fits = |(element, byte): (&u32, &u8)| {
            *element == ANY || self.ranges(*element).any(|range| range.contains(&rank(*byte)))
        };
        piece.iter().zip(text).take_while(|pair| fits(*pair)).count()
    }

    /// Returns the rank ranges that a byte or class matches.
    fn ranges(&self, element: u32) -> impl Iterator<Item = Range<u16>> {
        let byte = u8::try_from(element).ok().map(|byte| rank(byte)..rank(byte) + 1);
        let number =
            element.checked_sub(CLASS_BASE).and_then(|number| usize::try_from(number).ok());
        let class = number.and_then(|number| self.classes.get(number));
        byte.into_iter().chain(class.into_iter().flatten().cloned())
    }

    /// Returns the first offset in `text` at which `piece` matches.
    pub(super) fn find(&self, piece: &[u32], text: &[u8]) -> Option<usize> {
        let last = text.len().checked_sub(piece.len())?;
        let mut steps = 0_usize;
        for at in 0..=last {
            if steps > STEPS_MAX {
                return self.find_bit_parallel(piece, text.get(at..)?).map(|offset| at + offset);
            }
            let matched = self.matched_len(piece, text.get(at..)?);
            if matched == piece.len() {
                return Some(at);
            }
            steps += matched + 1;
        }
        None
    }

    /// Like `find`, but tests 64 offsets per step.
    pub(super) fn find_bit_parallel(&self, piece: &[u32], text: &[u8]) -> Option<usize> {
        let count = text.len().checked_sub(piece.len())? + 1;
        let mut index = ByteIndex::default();
        for block in (0..count).step_by(BLOCK) {
            let mut candidates = Candidates::new(BLOCK.min(count - block));
            for (number, part) in piece.chunks(BLOCK).enumerate() {
                if candidates.is_empty() {
                    break;
                }
                let from = block + number * BLOCK;
                index.rebuild(text.get(from..text.len().min(from + 2 * BLOCK))?);
                for (shift, element) in part.iter().enumerate().filter(|(_, one)| **one != ANY) {
                    if !candidates.retain(&index, shift, self.ranges(*element)) {
                        break;
                    }
                }
            }
            if let Some(offset) = candidates.first() {
                return Some(block + offset);
            }
        }
        None
    }
}

/// Bitmaps of the positions at which each byte value occurs in a window of the text.
#[derive(Default)]
struct ByteIndex {
    /// 257 cumulative bitmaps: row `r` marks the positions of all bytes with a rank below `r`.
    rows: Vec<u64>,
    /// Words per row.
    width: usize,
}

impl ByteIndex {
    fn rebuild(&mut self, text: &[u8]) {
        // One word of padding, because a shifted read also touches the next word.
        self.width = text.len().div_ceil(WORD_BITS) + 1;
        self.rows.clear();
        self.rows.resize(self.width * 257, 0);
        for (at, byte) in text.iter().enumerate() {
            let word = (usize::from(rank(*byte)) + 1) * self.width + at / WORD_BITS;
            if let Some(word) = self.rows.get_mut(word) {
                *word |= 1 << (at % WORD_BITS);
            }
        }
        // Accumulate the rows, so that any range of ranks is the difference of two rows.
        for at in self.width..self.rows.len() {
            let lower = self.rows.get(at - self.width).copied().unwrap_or(0);
            if let Some(word) = self.rows.get_mut(at) {
                *word |= lower;
            }
        }
    }

    /// Returns the bitmap of the bytes below `rank`, starting at word `from`.
    fn row(&self, rank: u16, from: usize) -> &[u64] {
        let row = usize::from(rank) * self.width;
        self.rows.get(row + from..row + self.width).unwrap_or_default()
    }
}

/// A bitmap of the offsets at which a piece may still start.
struct Candidates {
    words: Vec<u64>,
    /// Scratch bitmap of the offsets at which the current element matches.
    matching: Vec<u64>,
}

impl Candidates {
    fn new(count: usize) -> Self {
        let mut words = vec![u64::MAX; count.div_ceil(WORD_BITS)];
        if let (Some(last), tail_bits @ 1..) = (words.last_mut(), count % WORD_BITS) {
            *last = (1 << tail_bits) - 1;
        }
        Self { matching: vec![0; words.len()], words }
    }

    /// Keeps the offsets whose byte at `offset + shift` is in `ranges`; `false` if none is left.
    fn retain(
        &mut self,
        index: &ByteIndex,
        shift: usize,
        ranges: impl Iterator<Item = Range<u16>>,
    ) -> bool {
        let from = shift / WORD_BITS;
        let bit = shift % WORD_BITS;
        self.matching.fill(0);
        for range in ranges {
            let low = index.row(range.start, from);
            let high = index.row(range.end, from);
            for ((matching, low), high) in
                self.matching.iter_mut().zip(low.windows(2)).zip(high.windows(2))
            {
                let [here, next] =
                    [0, 1].map(|at| high.get(at).unwrap_or(&0) & !low.get(at).unwrap_or(&0));
                // Shift in two steps: a single shift by 64 would overflow when `bit` is 0.
                *matching |= (here >> bit) | (next << 1 << (WORD_BITS - 1 - bit));
            }
        }
        let mut any = 0;
        for (word, matching) in self.words.iter_mut().zip(&self.matching) {
            *word &= matching;
            any |= *word;
        }
        any != 0
    }

    fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    fn first(&self) -> Option<usize> {
        let at = self.words.iter().position(|word| *word != 0)?;
        Some(at * WORD_BITS + usize::try_from(self.words.get(at)?.trailing_zeros()).ok()?)
    }
}
