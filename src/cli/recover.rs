//! `quorate recover`: continues the cluster from one node, when the majority is gone for good.
//!
//! Owns the text that says what was done and what may be lost. Asks the HTTP port. Invariant: a refusal is shown in the node's
//! own words, and nothing in an answer can move the terminal's cursor.

use serde_json::Value;

use super::Failure;
use super::arguments::Recover;
use super::operator::{self, plain};

/// Gives the text that answers `quorate recover`.
pub(crate) fn recover(arguments: &Recover) -> Result<String, Failure> {
    let url = format!("{}/recover", arguments.http.trim_end_matches('/'));
    let text = operator::ask(&url, Some(("quorate-recover", "yes")))?;
    let wrong = |error| Failure::Fatal(format!("{url} did not return JSON: {error}"));
    Ok(told(&serde_json::from_str(&text).map_err(wrong)?))
}

fn told(answer: &Value) -> String {
    let at = |key: &str| match answer.get(key) {
        Some(Value::String(text)) => plain(text),
        Some(other) => plain(&other.to_string()),
        None => "-".to_owned(),
    };
    format!(
        "Recovered as epoch {}, from the state of this node up to log entry {}. It is the only voter for now ({} before).\n\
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
        let text = told(&answer);
        assert!(text.contains("epoch 2") && text.contains("entry 17") && text.contains("3 before"));
        assert!(text.contains("May be lost"));
        assert!(told(&serde_json::json!([])).contains("epoch -"));
        assert_eq!(plain("a\u{1b}[2Jb"), "a?[2Jb");
    }
}
