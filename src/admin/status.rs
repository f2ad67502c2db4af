//! `quorate status`: prints a node's view of itself and its cluster, as a table or as JSON.
//!
//! Depends only on the node's JSON, so it works across versions: a missing field shows as `-`. The
//! response is bounded in time and size, and terminal control characters are replaced.

use std::io::{self, IsTerminal};
use std::time::Duration;

use quorate_base::ordered::OrdMap;
use serde_json::Value;

use super::arguments::Status;
use super::connection::Connection;
use super::fleet::{NodePreference, is_light};
use super::target::Environment;
use super::{Failure, answer, plain};
use crate::node::monitoring::operator::Request;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Above this many light nodes, the table has a row for each host. It is also the most such rows.
const LIGHT_ROWS_MAX: usize = 20;
/// ANSI sequence that moves the cursor to the top left and clears the screen.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[J";

pub(super) fn status(arguments: &Status) -> Result<String, Failure> {
    let response = connect(arguments)?.json(Request::Status)?;
    Ok(if arguments.json {
        format!("{response:#}\n")
    } else {
        format_table(&response, arguments.all)
    })
}

/// Prints the status repeatedly until standard output closes. Reconnects only after a failure.
pub(super) fn watch(arguments: &Status) -> Result<(), Failure> {
    let clear = if io::stdout().is_terminal() { CLEAR_SCREEN } else { "\n" };
    let mut cached = None;
    loop {
        let connection = cached.take().map_or_else(|| connect(arguments), Ok);
        let text = match connection.and_then(|it| Ok((it.json(Request::Status)?, it))) {
            Ok((status, connection)) => {
                cached = Some(connection);
                format_table(&status, arguments.all)
            }
            Err(Failure::Fatal(reason)) => format!("{reason}\n"),
            Err(usage) => return Err(usage),
        };
        answer(&format!("{clear}{text}"))?;
        // A spurious wakeup only causes an early refresh.
        std::thread::park_timeout(WATCH_INTERVAL);
    }
}

fn connect(arguments: &Status) -> Result<Connection, Failure> {
    Connection::open(&arguments.choice, NodePreference::Any, &Environment::read())
}

fn format_table(response: &Value, lists_all: bool) -> String {
    let field = |pointer: &str| format_value(response.pointer(pointer));
    let source = if is_light(&response["node"]) {
        ("gateway", format!("{}; this node has no copy of the state", field("/node/gateway")))
    } else {
        let [source, lag, feeds] =
            ["/follow/source", "/follow/lag_entries", "/follow/feeds"].map(field);
        ("follows", format!("{source}, {lag} entries behind it; relays the log to {feeds} nodes"))
    };
    // A light node knows only its own bound state.
    let scope = if is_light(&response["node"]) { " of this node" } else { "" };
    let mut text = String::new();
    for (label, value) in [
        (
            "node",
            format!("{} ({}), {}", field("/node/id"), field("/node/name"), field("/node/state")),
        ),
        ("cluster", format!("{}, epoch {}", field("/cluster/id"), field("/cluster/epoch"))),
        ("leader", format!("{}, term {}", field("/raft/leader"), field("/raft/term"))),
        ("applied", format!("{}, lag {}", field("/raft/applied"), field("/raft/lag"))),
        source,
        ("voters", format_list(response.pointer("/voters"))),
        (
            "sessions",
            format!("{}, with {} bound entries{scope}", field("/sessions"), field("/bound")),
        ),
        ("votes", field("/manager/decision").replacen("nothing: ", "no change: ", 1)),
    ] {
        text.push_str(&format!("{label:<9} {value}\n"));
    }
    if response["counts"]["light"].as_u64() > Some(0) {
        let [replicas, light, served] =
            ["/counts/replicas", "/counts/light", "/counts/served"].map(field);
        text.push_str(&format!(
            "replicas  {replicas}\nlight     {light}, of which this node serves {served}\n"
        ));
    }
    if let Some(reason) = response.pointer("/node/reason").filter(|reason| !reason.is_null()) {
        text.push_str(&format!("reason    {}\n", format_value(Some(reason))));
    }
    for problem in response.pointer("/problems").and_then(Value::as_array).into_iter().flatten() {
        text.push_str(&format!("problem   {}\n", format_value(Some(problem))));
    }
    for room in response.pointer("/set_aside").and_then(Value::as_array).into_iter().flatten() {
        let [id, reason] = ["id", "reason"].map(|key| format_value(room.get(key)));
        text.push_str(&format!("set aside {id}: {reason}\n"));
    }
    if response.get("set_aside_unknown").is_some() {
        let reason = field("/set_aside_unknown");
        text.push_str(&format!("rooms     unknown whether any are set aside: {reason}\n"));
    }
    format!("{text}\n{}", format_members(response, lists_all))
}

/// Lists the replicas, then the light nodes. Of many light nodes, only dead ones get a row.
fn format_members(response: &Value, lists_all: bool) -> String {
    let (light, replicas): (Vec<_>, Vec<_>) =
        response["members"].as_array().into_iter().flatten().partition(|member| is_light(member));
    let lists_all = lists_all || light.len() <= LIGHT_ROWS_MAX;
    let listed = light.iter().filter(|member| lists_all || member["alive"] == false);
    let mut rows = vec![["ID", "NAME", "ADDRESS", "ROLE", "ALIVE", "BOUND"].map(str::to_owned)];
    for member in replicas.iter().chain(listed) {
        rows.push(["id", "name", "address", "role", "alive", "bound"].map(|key| match key {
            "role" if is_light(member) => "light".to_owned(),
            "bound" if is_light(&response["node"]) => "-".to_owned(),
            _ => format_value(member.get(key)),
        }));
    }
    let table = format_columns(&rows);
    if lists_all { table } else { format!("{table}\n{}", format_hosts(&light)) }
}

fn format_hosts(light: &[&Value]) -> String {
    let mut hosts = OrdMap::<_, usize>::new();
    for member in light {
        let text = |key| format_value(member.get(key).filter(|value| *value != ""));
        *hosts.entry(["host", "zone"].map(text)).or_default() += 1;
    }
    let mut hosts = hosts.iter();
    let mut rows = vec![["HOST", "ZONE", "LIGHT NODES"].map(str::to_owned)];
    let first = hosts.by_ref().take(LIGHT_ROWS_MAX);
    rows.extend(first.map(|([host, zone], count)| [host.clone(), zone.clone(), count.to_string()]));
    if let more @ 1.. = hosts.len() {
        let count: usize = hosts.map(|(_, count)| count).sum();
        rows.push([format!("{more} more"), String::new(), count.to_string()]);
    }
    format!("{}\n--all lists each light node.\n", format_columns(&rows))
}

fn format_columns<const N: usize>(rows: &[[String; N]]) -> String {
    let mut widths = [0_usize; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

fn format_list(value: Option<&Value>) -> String {
    match value.and_then(Value::as_array) {
        Some(items) if !items.is_empty() => {
            items.iter().map(|item| format_value(Some(item))).collect::<Vec<_>>().join(", ")
        }
        _ => "-".to_owned(),
    }
}

/// Formats a value on one line, replacing terminal control characters with `?`.
fn format_value(value: Option<&Value>) -> String {
    let text = match value {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::Bool(flag)) => if *flag { "yes" } else { "no" }.to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(items)) => items.len().to_string(),
        Some(other @ (Value::Number(_) | Value::Object(_))) => other.to_string(),
    };
    plain(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_says_when_the_rooms_that_are_set_aside_are_unknown() {
        let table = format_table(&serde_json::json!({"set_aside_unknown": "no gateway"}), false);
        assert!(table.contains("unknown whether any are set aside: no gateway\n"), "{table}");
    }

    #[test]
    fn table_shows_members_voters_leader_and_lag() {
        let answer = serde_json::json!({
            "node": {"id": "00000000000a1", "name": "one", "state": "ready"},
            "cluster": {"id": "game", "epoch": 1},
            "raft": {"role": "leader", "leader": "00000000000a1", "term": 3, "applied": 12, "lag": 0},
            "voters": ["00000000000a1", "00000000000b2"],
            "sessions": 2,
            "bound": 3,
            "manager": {"decision": "nothing: 3 of 3 voters answer", "at_ms": 1},
            "members": [
                {"id": "00000000000a1", "name": "one", "address": "127.0.0.1:1", "alive": true, "role": "leader", "bound": 2},
                {"id": "00000000000b2", "name": "t\u{1b}[2Jo", "address": "127.0.0.1:22222", "alive": false},
            ],
        });
        let expected = "\
node      00000000000a1 (one), ready
cluster   game, epoch 1
leader    00000000000a1, term 3
applied   12, lag 0
follows   -, - entries behind it; relays the log to - nodes
voters    00000000000a1, 00000000000b2
sessions  2, with 3 bound entries
votes     no change: 3 of 3 voters answer

ID             NAME    ADDRESS          ROLE    ALIVE  BOUND
00000000000a1  one     127.0.0.1:1      leader  yes    2
00000000000b2  t?[2Jo  127.0.0.1:22222  -       no     -
";
        assert_eq!(format_table(&answer, false), expected);
    }

    #[test]
    fn a_thousand_members_are_summarized_by_host() {
        let member = |n: u32| {
            let id = format!("n{n}");
            let host = format!("h{:02}", n / 10);
            serde_json::json!({"id": id, "host": host, "zone": "", "copy": n < 5, "alive": n != 777})
        };
        let answer = serde_json::json!({
            "node": {"copy": false, "gateway": "n3"},
            "counts": {"replicas": 5, "light": 995, "served": 0},
            "members": Vec::from_iter((0..1_000).map(member)),
        });
        let table = format_table(&answer, false);
        let words = Vec::from_iter(table.split_whitespace()).join(" ");
        for part in ["gateway n3;", "light 995", "n777 - - light no", "h00 - 5", "80 more 800"] {
            assert!(words.contains(part), "{part}: {table}");
        }
        assert!(table.lines().count() < 50, "{table}");
        assert!(format_table(&answer, true).lines().count() > 1_000);
    }

    #[test]
    fn empty_answer_is_a_table_of_dashes() {
        assert!(format_table(&serde_json::json!([]), false).contains("leader    -, term -\n"));
    }
}
