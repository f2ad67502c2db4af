//! Parses a script's first line, whose flags say what the script may do.
//!
//! Source: Redis 7.2, `evalExtractShebangFlags`.

use crate::command::Error;

/// The parsed `#!lua` line of a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Shebang {
    /// Length of the line, or 0 if there is none.
    len: usize,
    has_no_writes: bool,
    pub(super) allows_oom: bool,
}

/// Flags that are accepted for compatibility with Redis, but have no effect.
const IGNORED_FLAGS: [&str; 3] = ["allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl Shebang {
    pub(super) fn read(body: &[u8]) -> Result<Self, Error> {
        if !body.starts_with(b"#!") {
            return Ok(Self::default());
        }
        let error = |text: String| Error::Text(format!("ERR {text}").into());
        let end = memchr::memchr(b'\n', body);
        let len = end.ok_or_else(|| error("Invalid script shebang".to_owned()))?;
        let line = String::from_utf8_lossy(body.get(..len).unwrap_or_default()).into_owned();
        let mut words = line.split_ascii_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(error(format!("Unexpected engine in script shebang: {engine}")));
        }
        let mut shebang = Self { len, ..Self::default() };
        for word in words {
            let Some(flags) = word.strip_prefix("flags=") else {
                return Err(error(format!("Unknown lua shebang option: {word}")));
            };
            for flag in flags.split(',') {
                if flag == "no-writes" {
                    shebang.has_no_writes = true;
                } else if flag == "allow-oom" {
                    shebang.allows_oom = true;
                } else if !IGNORED_FLAGS.contains(&flag) {
                    return Err(error(format!("Unexpected flag in script shebang: {flag}")));
                }
            }
        }
        Ok(shebang)
    }

    /// Returns the code after the shebang. Keeps the newline, to preserve line numbers.
    pub(super) fn code<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        body.get(self.len..).unwrap_or_default()
    }

    pub(super) const fn forbids_writes(self) -> bool {
        self.has_no_writes
    }

    pub(super) const fn admit(self, is_read_only: bool) -> Result<(), Error> {
        if is_read_only && self.len > 0 && !self.has_no_writes {
            return Err(Error::text(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        Ok(())
    }
}
