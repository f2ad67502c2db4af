//! Splits an inline request into words, with quotes and escapes.
//!
//! The caller finds the end of the line. Invariants: the work is linear in the line's length; no
//! word is longer than the line.

use bytes::Bytes;

/// Quotes that do not close, or close in the middle of a word.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct QuoteError;

/// Splits a line into words as redis-cli does. Returns `None` if the quotes are unbalanced.
pub fn split_words(line: &[u8]) -> Option<Vec<Bytes>> {
    split(line).ok()
}

/// Splits `line`, without its terminator, into words. Double quotes support `\xHH`, `\n`, `\r`,
/// `\t`, `\b` and `\a`, and any other escaped byte is literal. Single quotes support only `\'`.
/// Source: Redis 7.2, `sdssplitargs`.
pub(super) fn split(line: &[u8]) -> Result<Vec<Bytes>, QuoteError> {
    // Redis uses C strings, so it ignores everything after a NUL byte.
    let mut rest = line.split(|byte| *byte == 0).next().unwrap_or(line);
    let mut words = Vec::new();
    loop {
        rest = skip_spaces(rest);
        if rest.is_empty() {
            return Ok(words);
        }
        let (word, after) = take_word(rest)?;
        words.push(Bytes::from(word));
        rest = after;
    }
}

/// Equivalent to C's `isspace`.
const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}

fn skip_spaces(bytes: &[u8]) -> &[u8] {
    let start = bytes.iter().position(|byte| !is_space(*byte)).unwrap_or(bytes.len());
    bytes.get(start..).unwrap_or_default()
}

fn take_word(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), QuoteError> {
    let mut word = Vec::new();
    while let Some((&byte, after)) = rest.split_first() {
        match byte {
            b'"' => return finish_quoted(take_double_quoted(after, &mut word)?, word),
            b'\'' => return finish_quoted(take_single_quoted(after, &mut word)?, word),
            // Unlike in `is_space`, a vertical tab or form feed does not count here, as in Redis.
            b' ' | b'\t' | b'\n' | b'\r' => return Ok((word, after)),
            _ => word.push(byte),
        }
        rest = after;
    }
    Ok((word, rest))
}

/// Checks that a closing quote is followed by whitespace or the end of the line.
fn finish_quoted(after: &[u8], word: Vec<u8>) -> Result<(Vec<u8>, &[u8]), QuoteError> {
    match after.first() {
        Some(byte) if !is_space(*byte) => Err(QuoteError),
        _ => Ok((word, after)),
    }
}

fn take_double_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], QuoteError> {
    loop {
        rest = match rest {
            [] => return Err(QuoteError),
            [b'"', after @ ..] => return Ok(after),
            [b'\\', b'x', high, low, after @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                word.push(hex(*high) << 4 | hex(*low));
                after
            }
            [b'\\', escaped, after @ ..] => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => *other,
                });
                after
            }
            [byte, after @ ..] => {
                word.push(*byte);
                after
            }
        }
    }
}

fn take_single_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], QuoteError> {
    loop {
        rest = match rest {
            [] => return Err(QuoteError),
            [b'\'', after @ ..] => return Ok(after),
            [b'\\', b'\'', after @ ..] => {
                word.push(b'\'');
                after
            }
            [byte, after @ ..] => {
                word.push(*byte);
                after
            }
        }
    }
}

const fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        b'A'..=b'F' => digit - b'A' + 10,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, words: &[&str]) {
        let actual = split(line.as_bytes()).unwrap();
        assert_eq!(actual, words, "{line}");
    }

    #[test]
    fn words_are_split_at_spaces_and_kept_inside_quotes() {
        check("", &[]);
        check("  \t ", &[]);
        check("GET k", &["GET", "k"]);
        check(" GET   k ", &["GET", "k"]);
        check("SET k 'a b'", &["SET", "k", "a b"]);
        check(r#"SET k "a\x41\n\q\"" '\' x\n'"#, &["SET", "k", "aA\nq\"", r"' x\n"]);
        check(r#"SET "" ''"#, &["SET", "", ""]);
        check(r#"a"b c""#, &["ab c"]);
        check(r#""\xZZ""#, &["xZZ"]);
        check("GET a\0 b", &["GET", "a"]);
    }

    #[test]
    fn unbalanced_quotes_are_refused() {
        for line in ["set \"abc", "set 'abc'def 1", "set \"a\"b", "'", "\"\\", "\"\\\""] {
            assert_eq!(split(line.as_bytes()), Err(QuoteError), "{line}");
        }
    }
}
