//! Reads JSON as `cjson.decode` does.
//!
//! Accepts slightly more than standard JSON. Source: lua-cjson 2.1.0 of Redis 7.2.

use mlua::{Lua, Value};

use super::fault::ScriptError;
use super::json_settings::{Settings, depth_exceeded};

#[derive(Clone, Debug, PartialEq)]
enum Token {
    /// One of `{}[]:,`.
    Punct(u8),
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
            Self::Punct(b'{') => "T_OBJ_BEGIN",
            Self::Punct(b'}') => "T_OBJ_END",
            Self::Punct(b'[') => "T_ARR_BEGIN",
            Self::Punct(b']') => "T_ARR_END",
            Self::Punct(b':') => "T_COLON",
            Self::Punct(_) => "T_COMMA",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Error(message) => message,
        }
    }
}

/// A recursive-descent JSON parser.
pub(super) struct Reader<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    token_start: usize,
    settings: Settings,
}

impl<'a> Reader<'a> {
    pub(super) const fn new(lua: &'a Lua, text: &'a [u8], settings: Settings) -> Self {
        Self { lua, text, at: 0, token_start: 0, settings }
    }

    /// Parses the whole input as one value.
    pub(super) fn read(mut self) -> mlua::Result<Value> {
        if let [first, second, ..] = self.text
            && (*first == 0 || *second == 0)
        {
            return Err(ScriptError::at_call(
                self.lua,
                "JSON parser does not support UTF-16 or UTF-32",
            ));
        }
        let first = self.next();
        let value = self.value(first, 0)?;
        match self.next() {
            Token::End => Ok(value),
            other => Err(self.unexpected("the end", &other)),
        }
    }

    fn unexpected(&self, expected: &str, found: &Token) -> mlua::Error {
        let found = found.name();
        let position = self.token_start + 1;
        let text = format!("Expected {expected} but found {found} at character {position}");
        ScriptError::at_call(self.lua, text)
    }

    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn next(&mut self) -> Token {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_start = self.at;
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
            punct @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => {
                self.at += 1;
                Token::Punct(punct)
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

    /// Parses a number like C's `strtod`. Non-JSON forms need `decode_invalid_numbers`.
    fn number(&mut self) -> Token {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let (sign, digits) = match rest {
            [b'-', digits @ ..] => (-1.0, digits),
            [b'+', digits @ ..] => (1.0, digits),
            digits => (1.0, digits),
        };
        let sign_len = rest.len() - digits.len();
        let starts = |word: &[u8]| {
            digits.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        let is_non_standard = starts(b"0x")
            || starts(b"inf")
            || starts(b"nan")
            || rest.first() == Some(&b'+')
            || matches!(digits, [b'0', b'0'..=b'9', ..]);
        if is_non_standard && !self.settings.reads_invalid {
            return Token::Error("invalid number");
        }
        let specials =
            [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)];
        if let Some((word, number)) = specials.into_iter().find(|(word, _)| starts(word)) {
            self.at += sign_len + word.len();
            return Token::Number(sign * number);
        }
        if starts(b"0x") {
            let hex = digits.iter().skip(2).take_while(|digit| digit.is_ascii_hexdigit());
            let (number, count) = hex.fold((0.0, 0), |(number, count), digit| {
                let digit = char::from(*digit).to_digit(16).unwrap_or(0);
                (number * 16.0 + f64::from(digit), count + 1)
            });
            self.at += sign_len + 2 + count;
            return Token::Number(sign * number);
        }
        let len = decimal_len(digits);
        let number: Option<f64> =
            digits.get(..len).and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        match number {
            Some(number) => {
                self.at += sign_len + len;
                Token::Number(sign * number)
            }
            None => Token::Error("invalid number"),
        }
    }

    fn string(&mut self) -> Token {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let failed = |reader: &mut Self, message| {
                reader.token_start = reader.at;
                Token::Error(message)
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
                        b'u' => match self.unicode_escape() {
                            Some((ch, len)) => {
                                let mut bytes = [0; 4];
                                text.extend(ch.encode_utf8(&mut bytes).bytes());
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

    /// Decodes a `\uXXXX` escape or surrogate pair. Returns the character and the bytes consumed.
    fn unicode_escape(&self) -> Option<(char, usize)> {
        let unit = |ahead: usize| {
            let digits = self.text.get(self.at + ahead..self.at + ahead + 4)?;
            digits
                .iter()
                .try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
        };
        let first = unit(2)?;
        if let Some(ch) = char::from_u32(first) {
            return Some((ch, 6));
        }
        let is_pair = first < 0xdc00 && self.peek(6) == b'\\' && self.peek(7) == b'u';
        let second = unit(8).filter(|second| is_pair && (0xdc00..0xe000).contains(second))?;
        let ch = 0x1_0000 + ((first & 0x3ff) << 10) + (second & 0x3ff);
        Some((char::from_u32(ch)?, 12))
    }

    fn value(&mut self, token: Token, depth: i64) -> mlua::Result<Value> {
        Ok(match token {
            Token::Text(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::Punct(punct @ (b'{' | b'[')) => {
                let depth = depth + 1;
                if let Some(limit) = depth_exceeded(depth, self.settings.read_depth_max) {
                    let text = format!(
                        "Found too many nested data structures ({depth}) at character {}{limit}",
                        self.at
                    );
                    return Err(ScriptError::at_call(self.lua, text));
                }
                if punct == b'{' { self.object(depth)? } else { self.array(depth)? }
            }
            other => return Err(self.unexpected("value", &other)),
        })
    }

    fn object(&mut self, depth: i64) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token == Token::Punct(b'}') {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Text(key) = token else {
                return Err(self.unexpected("object key string", &token));
            };
            let key = self.lua.create_string(key)?;
            token = self.next();
            if token != Token::Punct(b':') {
                return Err(self.unexpected("colon", &token));
            }
            token = self.next();
            table.raw_set(key, self.value(token, depth)?)?;
            match self.next() {
                Token::Punct(b'}') => return Ok(Value::Table(table)),
                Token::Punct(b',') => token = self.next(),
                other => return Err(self.unexpected("comma or object end", &other)),
            }
        }
    }

    fn array(&mut self, depth: i64) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token == Token::Punct(b']') {
            return Ok(Value::Table(table));
        }
        for at in 1_i64.. {
            table.raw_set(at, self.value(token, depth)?)?;
            match self.next() {
                Token::Punct(b']') => break,
                Token::Punct(b',') => token = self.next(),
                other => return Err(self.unexpected("comma or array end", &other)),
            }
        }
        Ok(Value::Table(table))
    }
}

/// Returns the length of the unsigned decimal number at the start of `text`.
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
