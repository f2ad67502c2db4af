//! The bound and unbound test data, and a transaction that reads all of it.
//!
//! Only two replies are valid: all of the bound data, or none of it.

use crate::harness::client::encode;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

/// The amount of data to bind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BoundData {
    /// Number of fields in one hash.
    pub fields: usize,
    /// Number of string keys.
    pub keys: usize,
}

/// Whether a reader saw the bound data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// All bound and unbound data is present.
    Full,
    /// Only the unbound data is present.
    Gone,
}

type CommandLine = Vec<Vec<u8>>;

fn line(text: &str) -> CommandLine {
    text.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()
}

impl BoundData {
    /// Returns the victim's bound writes: fields, keys, counters, counter shares and a set member.
    #[must_use]
    pub fn bound_writes(self) -> Vec<CommandLine> {
        let mut lines = Vec::new();
        let fields: Vec<usize> = (0..self.fields).collect();
        for chunk in fields.chunks(100) {
            let pairs =
                chunk.iter().map(|n| format!(" field:{n} value-of-{n}")).collect::<String>();
            lines.push(line(&format!("HSET fields{pairs}")));
        }
        lines.extend((0..self.keys).map(|n| line(&format!("SET key:{n} value-of-{n}"))));
        let others = [
            "INCRBY total 60",
            "INCRBY total 40",
            "HINCRBY counts room 30",
            "HINCRBY counts own 4",
            "SADD members bound",
            "HSET whole a 1 b 2",
            "INCRBY solely 9",
        ];
        lines.extend(others.map(line));
        lines
    }

    /// Returns another client's writes, which must outlive the victim.
    #[must_use]
    pub fn unbound_writes() -> Vec<CommandLine> {
        let lines = [
            "HSET fields stays 1",
            "INCRBY total 7",
            "HINCRBY counts room 5",
            "SADD members stays",
        ];
        lines.map(line).to_vec()
    }

    /// Returns an encoded transaction that reads all the data.
    #[must_use]
    pub fn query(self) -> Vec<u8> {
        let keys = (0..self.keys).map(|n| format!(" key:{n}")).collect::<String>();
        let exists = format!("EXISTS{keys}");
        let lines = [
            "MULTI",
            "HLEN fields",
            &exists,
            "GET total",
            "HGET counts room",
            "HGET counts own",
            "SISMEMBER members bound",
            "EXISTS whole",
            "GET solely",
            "DBSIZE",
            "EXEC",
        ];
        let encoded = lines.iter().map(|text| {
            let words: Vec<&[u8]> = text.split_whitespace().map(str::as_bytes).collect();
            encode(&words)
        });
        encoded.flatten().collect()
    }

    /// Number of replies to [`Self::query`]. The last is the reply to EXEC.
    pub const QUERY_REPLIES: usize = 11;

    /// Classifies the final reply to [`Self::query`].
    ///
    /// # Errors
    /// Fails if the reply shows only part of the bound data.
    pub fn classify(self, reply: &Reply) -> Outcome<Visibility> {
        let elements = reply.elements().unwrap_or_default();
        if elements == self.reply_if_full() {
            Ok(Visibility::Full)
        } else if elements == Self::reply_if_gone() {
            Ok(Visibility::Gone)
        } else {
            Err(Failure::new(format!("neither all nor nothing of what was bound: {reply}")))
        }
    }

    /// Classifies the reply to HLEN.
    ///
    /// # Errors
    /// Fails if only some of the bound fields exist.
    pub fn classify_hlen(self, count: i64) -> Outcome<Visibility> {
        if count == to_i64(self.fields + 1) {
            Ok(Visibility::Full)
        } else if count == 1 {
            Ok(Visibility::Gone)
        } else {
            let text = format!("{count} fields are neither 1 nor {}", self.fields + 1);
            Err(Failure::new(text))
        }
    }

    fn reply_if_full(self) -> Vec<Reply> {
        let integer = |count: usize| Reply::Integer(to_i64(count));
        let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        vec![
            integer(self.fields + 1),
            integer(self.keys),
            bulk("107"),
            bulk("35"),
            bulk("4"),
            Reply::Integer(1),
            Reply::Integer(1),
            bulk("9"),
            integer(self.keys + 6),
        ]
    }

    fn reply_if_gone() -> Vec<Reply> {
        let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        vec![
            Reply::Integer(1),
            Reply::Integer(0),
            bulk("7"),
            bulk("5"),
            Reply::NilBulk,
            Reply::Integer(0),
            Reply::Integer(0),
            Reply::NilBulk,
            Reply::Integer(4),
        ]
    }
}

fn to_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: BoundData = BoundData { fields: 250, keys: 10 };

    #[test]
    fn partial_state_is_an_error() {
        let mut seen = DATA.reply_if_full();
        assert_eq!(DATA.classify(&Reply::Array(seen.clone())), Ok(Visibility::Full));
        assert_eq!(DATA.classify(&Reply::Array(BoundData::reply_if_gone())), Ok(Visibility::Gone));
        seen[0] = Reply::Integer(250);
        let failure = DATA.classify(&Reply::Array(seen)).unwrap_err().to_string();
        assert!(failure.starts_with("neither all nor nothing"), "{failure}");
        assert!(DATA.classify(&Reply::NilArray).is_err());
        assert_eq!(DATA.classify_hlen(251), Ok(Visibility::Full));
        assert_eq!(DATA.classify_hlen(1), Ok(Visibility::Gone));
        assert!(DATA.classify_hlen(0).is_err() && DATA.classify_hlen(250).is_err());
    }

    #[test]
    fn writes_and_query_have_the_expected_sizes() {
        let lines = DATA.bound_writes();
        let sets = lines.iter().filter(|line| line[0] == b"SET").count();
        let fields: usize = lines
            .iter()
            .filter(|line| line[..2] == [b"HSET".to_vec(), b"fields".to_vec()])
            .map(|line| (line.len() - 2) / 2)
            .sum();
        assert_eq!((sets, fields), (10, 250));
        let query = String::from_utf8(DATA.query()).unwrap();
        assert_eq!(query.matches("\r\n*").count() + 1, BoundData::QUERY_REPLIES);
    }
}
