//! `quorate recover`: continues the cluster from one node, when the majority is gone for good.
//!
//! Owns the text that says what was done and what may be lost. Invariant: a refusal is shown in the node's
//! own words, and nothing in an answer can move the terminal's cursor.

use serde_json::Value;

use super::arguments::Recover;
use super::connection::Connection;
use super::fleet::Wanted;
use super::target::Environment;
use super::{Failure, plain};
use crate::node::operator::Request;

/// Gives the text that answers `quorate recover`.
pub(super) fn recover(arguments: &Recover) -> Result<String, Failure> {
    carry_out(&Connection::open(&arguments.choice, Wanted::Newest, &Environment::read())?)
}

pub(super) fn carry_out(connection: &Connection) -> Result<String, Failure> {
    Ok(told(&connection.json(Request::Recover)?, &connection.to_string()))
}

fn told(answer: &Value, node: &str) -> String {
    let at = |key: &str| match answer.get(key) {
        Some(Value::String(text)) => plain(text),
        Some(other) => plain(&other.to_string()),
        None => "-".to_owned(),
    };
    format!(
        "Recovered as epoch {}, from the state of {node} up to log entry {}. It is the only voter for now ({} before).\n\
         May be lost: writes that the other nodes had acknowledged and this node had not received.\n\
         When a node of the previous epoch comes back, it drops its state and follows this one. If it has a data folder,\n\
         it stops with an error instead.\n",
        at("epoch"),
        at("last"),
        at("voters"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_says_what_was_done_and_what_may_be_lost() {
        let answer = serde_json::json!({"epoch": 2, "last": 17, "voters": 3, "formation": "x"});
        let text = told(&answer, "node a");
        assert!(text.contains("epoch 2") && text.contains("entry 17") && text.contains("3 before"));
        assert!(text.contains("May be lost"));
        assert!(told(&serde_json::json!([]), "").contains("epoch -"));
        assert_eq!(plain("a\u{1b}[2Jb"), "a?[2Jb");
    }
}
