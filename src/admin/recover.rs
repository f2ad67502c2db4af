//! `quorate recover`: continues the cluster from one node after a permanent loss of the majority.

use serde_json::Value;

use super::arguments::Recover;
use super::connection::Connection;
use super::fleet::NodePreference;
use super::target::Environment;
use super::{Failure, plain};
use crate::node::operator::Request;

pub(super) fn recover(arguments: &Recover) -> Result<String, Failure> {
    execute(&Connection::open(&arguments.choice, NodePreference::Newest, &Environment::read())?)
}

pub(super) fn execute(connection: &Connection) -> Result<String, Failure> {
    Ok(format_report(&connection.json(Request::Recover)?, &connection.to_string()))
}

fn format_report(response: &Value, node: &str) -> String {
    let field = |key: &str| match response.get(key) {
        Some(Value::String(text)) => plain(text),
        Some(other) => plain(&other.to_string()),
        None => "-".to_owned(),
    };
    format!(
        "Recovered as epoch {}, from the state of {node} up to log entry {}. It is the only voter for now ({} before).\n\
         May be lost: writes that the other nodes had acknowledged and this node had not received.\n\
         When a node of the previous epoch comes back, it drops its state and follows this one. If it has a data folder,\n\
         it stops with an error instead.\n",
        field("epoch"),
        field("last"),
        field("voters"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_says_what_was_done_and_what_may_be_lost() {
        let response = serde_json::json!({"epoch": 2, "last": 17, "voters": 3, "formation": "x"});
        let text = format_report(&response, "node a");
        assert!(text.contains("epoch 2") && text.contains("entry 17") && text.contains("3 before"));
        assert!(text.contains("May be lost"));
        assert!(format_report(&serde_json::json!([]), "").contains("epoch -"));
        assert_eq!(plain("a\u{1b}[2Jb"), "a?[2Jb");
    }
}
