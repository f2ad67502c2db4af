//! Reads JSON as `cjson.decode` does.
//!
//! It accepts a little more than standard JSON. Source: lua-cjson 2.1.0 of Redis 7.2.

use mlua::{Lua, Value};

use super::fault::Raised;
use super::json_settings::{Settings, excess};

/// What stands next, as errors name it.
#[derive(Clone, Debug, PartialEq)]
enum Token {
    /// One of `{}[]:,`.
    Mark(u8),
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Error(&'static str),
}

impl Token {
    const fn name(&self) -> &'static str {
        match self {
            Self::Mark(b'{') => "T_OBJ_BEGIN",
            Self::Mark(b'}') => "T_OBJ_END",
            Self::Mark(b'[') => "T_ARR_BEGIN",
            Self::Mark(b']') => "T_ARR_END",
            Self::Mark(b':') => "T_COLON",
            Self::Mark(_) => "T_COMMA",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Error(what) => what,
        }
    }
}

/// A text that is read.
pub(super) struct Reader<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    /// Where the last token begins.
    begun: usize,
    settings: Settings,
}

impl<'a> Reader<'a> {
    pub(super) const fn new(lua: &'a Lua, text: &'a [u8], settings: Settings) -> Self {
        Self { lua, text, at: 0, begun: 0, settings }
    }

    /// Reads the only value.
    pub(super) fn read(mut self) -> mlua::Result<Value> {
        if let [first, second, ..] = self.text
            && (*first == 0 || *second == 0)
        {
            return Err(Raised::here(self.lua, "JSON parser does not support UTF-16 or UTF-32"));
        }
        let first = self.next();
        let value = self.value(first, 0)?;
        match self.next() {
            Token::End => Ok(value),
            other => Err(self.unexpected("the end", &other)),
        }
    }

    fn unexpected(&self, wanted: &str, found: &Token) -> mlua::Error {
        let (found, place) = (found.name(), self.begun + 1);
        let text = format!("Expected {wanted} but found {found} at character {place}");
        Raised::here(self.lua, text)
    }

    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn next(&mut self) -> Token {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.begun = self.at;
        let rest = self.text.get(self.at..).unwrap_or_default();
        let words = [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ];
        if let Some((word, token)) = words.into_iter().find(|(word, _)| rest.starts_with(word)) {
            self.at += word.len();
            return token;
        }
        match self.peek(0) {
            0 => Token::End,
            mark @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => {
                self.at += 1;
                Token::Mark(mark)
            }
            b'"' => self.string(),
            b'-' | b'0'..=b'9' => self.number(),
            b'+' | b'i' | b'I' | b'n' | b'N' if self.settings.reads_invalid => {
                match self.number() {
                    Token::Error(_) if self.peek(0) != b'+' => Token::Error("invalid token"),
                    token => token,
                }
            }
            _ => Token::Error("invalid token"),
        }
    }

    /// Reads a number as C's `strtod` does, as far as that is allowed.
    fn number(&mut self) -> Token {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let (sign, digits) = match rest {
            [b'-', digits @ ..] => (-1.0, digits),
            [b'+', digits @ ..] => (1.0, digits),
            digits => (1.0, digits),
        };
        let signed = rest.len() - digits.len();
        let starts = |word: &[u8]| {
            digits.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        let is_strange = starts(b"0x")
            || starts(b"inf")
            || starts(b"nan")
            || rest.first() == Some(&b'+')
            || matches!(digits, [b'0', b'0'..=b'9', ..]);
        if is_strange && !self.settings.reads_invalid {
            return Token::Error("invalid number");
        }
        let strange =
            [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)];
        if let Some((word, number)) = strange.into_iter().find(|(word, _)| starts(word)) {
            self.at += signed + word.len();
            return Token::Number(sign * number);
        }
        if starts(b"0x") {
            let hex = digits.iter().skip(2).take_while(|digit| digit.is_ascii_hexdigit());
            let (number, count) = hex.fold((0.0, 0), |(number, count), digit| {
                let digit = char::from(*digit).to_digit(16).unwrap_or(0);
                (number * 16.0 + f64::from(digit), count + 1)
            });
            self.at += signed + 2 + count;
            return Token::Number(sign * number);
        }
        let len = decimal_len(digits);
        let number: Option<f64> =
            digits.get(..len).and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        match number {
            Some(number) => {
                self.at += signed + len;
                Token::Number(sign * number)
            }
            None => Token::Error("invalid number"),
        }
    }

    fn string(&mut self) -> Token {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let failed = |reader: &mut Self, what| {
                reader.begun = reader.at;
                Token::Error(what)
            };
            match self.peek(0) {
                b'"' => {
                    self.at += 1;
                    return Token::Text(text);
                }
                0 => return failed(self, "unexpected end of string"),
                b'\\' => {
                    let byte = match self.peek(1) {
                        byte @ (b'"' | b'\\' | b'/') => byte,
                        b'b' => 0x08,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 0x0c,
                        b'r' => b'\r',
                        b'u' => match self.escaped() {
                            Some((letter, len)) => {
                                let mut bytes = [0; 4];
                                text.extend(letter.encode_utf8(&mut bytes).bytes());
                                self.at += len;
                                continue;
                            }
                            None => return failed(self, "invalid unicode escape code"),
                        },
                        _ => return failed(self, "invalid escape code"),
                    };
                    text.push(byte);
                    self.at += 2;
                }
                byte => {
                    text.push(byte);
                    self.at += 1;
                }
            }
        }
    }

    /// The letter of `\u…` here, and how long that is; two of them can be one letter.
    fn escaped(&self) -> Option<(char, usize)> {
        let unit = |ahead: usize| {
            let digits = self.text.get(self.at + ahead..self.at + ahead + 4)?;
            digits
                .iter()
                .try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
        };
        let first = unit(2)?;
        if let Some(letter) = char::from_u32(first) {
            return Some((letter, 6));
        }
        let is_pair = first < 0xdc00 && self.peek(6) == b'\\' && self.peek(7) == b'u';
        let second = unit(8).filter(|second| is_pair && (0xdc00..0xe000).contains(second))?;
        let letter = 0x1_0000 + ((first & 0x3ff) << 10) + (second & 0x3ff);
        Some((char::from_u32(letter)?, 12))
    }

    fn value(&mut self, token: Token, depth: i64) -> mlua::Result<Value> {
        Ok(match token {
            Token::Text(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::Mark(mark @ (b'{' | b'[')) => {
                let depth = depth + 1;
                if let Some(limit) = excess(depth, self.settings.read_depth_max) {
                    let text = format!(
                        "Found too many nested data structures ({depth}) at character {}{limit}",
                        self.at
                    );
                    return Err(Raised::here(self.lua, text));
                }
                if mark == b'{' { self.object(depth)? } else { self.array(depth)? }
            }
            other => return Err(self.unexpected("value", &other)),
        })
    }

    fn object(&mut self, depth: i64) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token == Token::Mark(b'}') {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Text(key) = token else {
                return Err(self.unexpected("object key string", &token));
            };
            let key = self.lua.create_string(key)?;
            token = self.next();
            if token != Token::Mark(b':') {
                return Err(self.unexpected("colon", &token));
            }
            token = self.next();
            table.raw_set(key, self.value(token, depth)?)?;
            match self.next() {
                Token::Mark(b'}') => return Ok(Value::Table(table)),
                Token::Mark(b',') => token = self.next(),
                other => return Err(self.unexpected("comma or object end", &other)),
            }
        }
    }

    fn array(&mut self, depth: i64) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token == Token::Mark(b']') {
            return Ok(Value::Table(table));
        }
        for at in 1_i64.. {
            table.raw_set(at, self.value(token, depth)?)?;
            match self.next() {
                Token::Mark(b']') => break,
                Token::Mark(b',') => token = self.next(),
                other => return Err(self.unexpected("comma or array end", &other)),
            }
        }
        Ok(Value::Table(table))
    }
}

/// How much of a text is a decimal number without a sign.
fn decimal_len(text: &[u8]) -> usize {
    let digits =
        |from: usize| text.iter().skip(from).take_while(|digit| digit.is_ascii_digit()).count();
    let mut len = digits(0);
    if text.get(len) == Some(&b'.') {
        len += 1 + digits(len + 1);
    }
    if matches!(text.get(len), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(text.get(len + 1), Some(b'+' | b'-')));
        let exponent = digits(len + 1 + sign);
        if exponent > 0 {
            len += 1 + sign + exponent;
        }
    }
    len
}
