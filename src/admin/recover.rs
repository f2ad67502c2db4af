//! `quorate recover`: continues the cluster from one node after a permanent loss of the majority.

use std::io::{self, Write};

use serde_json::Value;

use super::arguments::Recover;
use super::connection::Connection;
use super::fleet::NodePreference;
use super::target::Environment;
use super::{Failure, confirm, plain};
use crate::node::monitoring::operator::Request;

pub(super) fn recover(arguments: &Recover) -> Result<String, Failure> {
    let request = if arguments.dry_run { Request::RecoverDryRun } else { Request::Recover };
    let environment = Environment::read();
    let connection = Connection::open(&arguments.choice, NodePreference::Newest, &environment)?;
    if let Some(warning) = connection.json(Request::Status).ok().as_ref().and_then(warning) {
        drop(writeln!(io::stderr().lock(), "quorate: {warning}"));
    }
    if !arguments.dry_run && !arguments.yes {
        confirm("Are the missing machines gone for good, with the writes that only they have?")?;
    }
    execute(&connection, request)
}

/// Returns a warning if the voters that the node does not hear could be serving without it.
fn warning(status: &Value) -> Option<String> {
    let voters = status["voters"].as_array().filter(|_| status["node"]["state"] != "ready")?;
    let members = status["members"].as_array()?;
    let member = |id: &Value| members.iter().find(|it| it["id"] == *id);
    let silent = voters.iter().filter(|id| member(id).is_none_or(|it| it["alive"] != true));
    let name = |id: &Value| member(id).map_or(id, |it| &it["address"]).as_str().map(plain);
    let silent: Vec<_> = silent.filter_map(name).collect();
    (silent.len() > voters.len() / 2).then(|| {
        format!(
            "WARNING: {} of {} voters do not answer this node: {}. If they are only cut off from it, they are still serving, \
             and a recovery DISCARDS EVERY WRITE that they have taken since. Recover only if they are gone for good.",
            silent.len(),
            voters.len(),
            silent.join(", ")
        )
    })
}

pub(super) fn execute(connection: &Connection, request: Request) -> Result<String, Failure> {
    let asked = match connection {
        Connection::Fleet(fleet) => Some(fleet.node.address.to_string()),
        Connection::Http(..) => None,
    };
    let response = connection.json(request)?;
    // The node may have passed the request on to one with a newer copy.
    let node = match response["address"].as_str().filter(|it| Some(*it) != asked.as_deref()) {
        Some(address) => format!("the node at {}", plain(address)),
        None => connection.to_string(),
    };
    Ok(format_report(&response, &node))
}

fn format_report(response: &Value, node: &str) -> String {
    let field = |key: &str| match response.get(key) {
        Some(Value::String(text)) => plain(text),
        Some(other) => plain(&other.to_string()),
        None => "-".to_owned(),
    };
    let is_dry_run = response["dry_run"] == true;
    // Earlier releases lack the field `empty`, so a start without data shows only in these zeros.
    if response["empty"] == true || response["last"] == 0 && response["voters"] == 0 {
        let outcome = match is_dry_run {
            true => {
                format!("Nothing was changed. A recovery would LOSE EVERY KEY: {node} would begin")
            }
            false => format!("EVERY KEY IS LOST: {node} has begun"),
        };
        return format!(
            "{outcome} an empty cluster, because no copy of the state is in reach.\n\
             All keys, saved rooms and functions are lost, and so are the users and settings that commands made.\n\
             The running nodes join that cluster, and restore their bound state.\n\
             If a machine comes back with the earlier state, the two are merged.\n"
        );
    }
    let outcome = match is_dry_run {
        true => "Nothing was changed. A recovery would continue".to_owned(),
        false => format!("Recovered as epoch {},", field("epoch")),
    };
    let age = response["age_seconds"].as_u64().map_or_else(String::new, |seconds| {
        let keys = field("keys");
        format!("That state has {keys} keys. Its last change is {} old.\n", age(seconds))
    });
    let missing = match response["missing_entries"].as_u64() {
        Some(count @ 1..) => {
            format!("Lost: at least {count} later log entries, which other nodes have seen.\n")
        }
        Some(0) | None => String::new(),
    };
    format!(
        "{outcome} from the state of {node} up to log entry {}. It is the only voter at first ({} before).\n\
         {age}{missing}\
         May be lost: writes that the other nodes had acknowledged and this node had not received.\n\
         When a node of the previous epoch comes back, it drops its state and follows this one. If it has a data folder,\n\
         it stops with an error instead. Machines that come back out of reach of this cluster can serve their old state,\n\
         so run `quorate reset` on them first.\n",
        field("last"),
        field("voters"),
    )
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_majority_is_named_before_it_is_replaced() {
        let status = |alive: bool| {
            serde_json::json!({"node": {"state": "halted"}, "voters": ["a", "b", "c"], "members": [
                {"id": "a", "alive": true}, {"id": "b", "alive": alive, "address": "10.0.0.2:7370"}]})
        };
        let text = warning(&status(false)).unwrap();
        assert!(text.contains("2 of 3 voters") && text.contains("10.0.0.2:7370, c"), "{text}");
        assert_eq!(warning(&status(true)), None);
    }

    #[test]
    fn answer_says_what_was_done_and_what_may_be_lost() {
        let response = serde_json::json!({"epoch": 2, "last": 17, "voters": 3, "formation": "x"});
        let text = format_report(&response, "node a");
        assert!(text.contains("epoch 2") && text.contains("entry 17") && text.contains("3 before"));
        assert!(text.contains("May be lost"));
        assert!(format_report(&serde_json::json!([]), "").contains("epoch -"));
        assert_eq!(plain("a\u{1b}[2Jb"), "a?[2Jb");
    }

    #[test]
    fn answer_gives_the_age_of_the_state_or_says_that_every_key_is_lost() {
        let kept =
            serde_json::json!({"last": 9, "keys": 4, "age_seconds": 125, "missing_entries": 2});
        let text = format_report(&kept, "node a");
        assert!(text.contains("4 keys") && text.contains("2 min 5 s old"), "{text}");
        assert!(text.contains("at least 2 later"), "{text}");
        let text = format_report(&serde_json::json!({"last": 0, "voters": 0}), "node a");
        assert!(text.starts_with("EVERY KEY IS LOST"), "{text}");
        let text = format_report(&serde_json::json!({"empty": true, "dry_run": true}), "node a");
        assert!(text.starts_with("Nothing was changed") && text.contains("EVERY KEY"), "{text}");
    }
}
