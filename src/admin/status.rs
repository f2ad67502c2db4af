//! `quorate status`: prints a node's verdict and its view of the cluster, as a table or as JSON.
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
use super::{CLEAR_SCREEN, Failure, answer, plain};
use crate::node::monitoring::operator::Request;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Above this many light nodes, the table has a row for each host. It is also the most such rows.
const LIGHT_ROWS_MAX: usize = 20;

pub(super) fn status(arguments: &Status) -> Result<String, Failure> {
    let (response, _) = ask(connect(arguments)?, arguments)?;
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
        let text = match connection.and_then(|it| ask(it, arguments)) {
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

/// Returns a status, and the connection that gave it. A light node knows only its own troubles, so
/// its gateway is asked instead, unless the user has chosen the node.
fn ask(connection: Connection, arguments: &Status) -> Result<(Value, Connection), Failure> {
    let status = connection.json(Request::Status)?;
    let is_free =
        matches!(connection, Connection::Fleet(_)) && arguments.choice.fleet.node.is_none();
    if let Some(gateway) = status["node"]["gateway"].as_str().filter(|_| is_free)
        && let Ok(other) = Connection::open(
            &arguments.choice,
            NodePreference::Named(gateway),
            &Environment::read(),
        )
        && let Ok(status) = other.json(Request::Status)
    {
        return Ok((status, other));
    }
    Ok((status, connection))
}

/// Returns the severity and the text of each notice in a status. A node of an earlier release has
/// only problems.
pub(super) fn notices(response: &Value) -> Vec<(&str, String)> {
    let Some(notices) = response["health"]["notices"].as_array() else {
        let problems = response["problems"].as_array().into_iter().flatten();
        return problems.map(|it| ("warning", format_value(Some(it)))).collect();
    };
    let notices = notices.iter().map(|notice| {
        let [title, cause, remedy] =
            ["title", "cause", "remedy"].map(|key| format_value(notice.get(key)));
        let text = format!("{title}. {cause} {remedy}").trim_end().to_owned();
        (notice["severity"].as_str().unwrap_or_default(), text)
    });
    notices.collect()
}

/// Names the member with this id as its row does.
fn format_member(response: &Value, id: &Value) -> String {
    let member = response["members"].as_array().into_iter().flatten().find(|it| it["id"] == *id);
    let Some(member) = member else { return format_value(Some(id)) };
    let [name, host, pid] = ["process", "host", "pid"].map(|key| format_cell(member, key));
    let host = (host != name && host != "-").then(|| format!(" on {host}"));
    let pid = (pid != "-").then(|| format!(" (pid {pid})"));
    format!("{name}{}{}", host.unwrap_or_default(), pid.unwrap_or_default())
}

fn format_cell(member: &Value, key: &str) -> String {
    let value = member.get(key).filter(|value| *value != "");
    match key {
        "role" if is_light(member) => "light".to_owned(),
        "process" => format_value(value.or_else(|| member.get("name"))),
        "state" if value.is_none() => {
            if member["alive"] == true { "alive" } else { "down" }.to_owned()
        }
        _ => format_value(value),
    }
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
    let member = |id: &Value| format_member(response, id);
    let is_halted = response["node"]["state"] == "halted";
    let leader = member(if is_halted { &Value::Null } else { &response["raft"]["leader"] });
    let voters = Vec::from_iter(response["voters"].as_array().into_iter().flatten().map(member));
    let mut text = String::new();
    for (severity, notice) in notices(response) {
        let label = if matches!(severity, "ok" | "note") { severity } else { "problem" };
        text.push_str(&format!("{label:<9} {notice}\n"));
    }
    for (label, value) in [
        ("node", format!("{}, {}", member(&response["node"]["id"]), field("/node/state"))),
        ("cluster", format!("{}, epoch {}", field("/cluster/id"), field("/cluster/epoch"))),
        ("leader", format!("{leader}, term {}", field("/raft/term"))),
        ("applied", format!("{}, lag {}", field("/raft/applied"), field("/raft/lag"))),
        source,
        ("voters", if voters.is_empty() { "-".to_owned() } else { voters.join(", ") }),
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
    if let Some(reason) = response["node"]
        .get("reason")
        .filter(|it| it.is_string() && response.get("health").is_none())
    {
        text.push_str(&format!("reason    {}\n", format_value(Some(reason))));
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

/// Lists the replicas, then the light nodes. Of many light nodes, only those in trouble get a row.
fn format_members(response: &Value, lists_all: bool) -> String {
    let (light, replicas): (Vec<_>, Vec<_>) =
        response["members"].as_array().into_iter().flatten().partition(|member| is_light(member));
    let lists_all = lists_all || light.len() <= LIGHT_ROWS_MAX;
    let is_troubled =
        |it: &Value| !matches!(format_cell(it, "state").as_str(), "running" | "alive");
    let listed = light.iter().filter(|member| lists_all || is_troubled(member));
    let keys = ["process", "host", "pid", "state", "role", "address", "id", "bound"];
    let mut rows = vec![keys.map(str::to_uppercase)];
    for member in replicas.iter().chain(listed) {
        rows.push(keys.map(|key| match key {
            "bound" if is_light(&response["node"]) => "-".to_owned(),
            _ => format_cell(member, key),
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
            "health": {"notices": [{"severity": "warning", "title": "c died", "cause": "It crashed.", "remedy": ""}]},
            "members": [
                {"id": "00000000000a1", "process": "one", "host": "a", "pid": 41, "address": "127.0.0.1:1", "state": "running", "role": "leader", "bound": 2},
                {"id": "00000000000b2", "name": "t\u{1b}[2Jo", "address": "127.0.0.1:22222", "state": "left"},
                {"id": "00000000000c3", "process": "c", "host": "c", "pid": 7, "address": "127.0.0.1:3", "state": "died"},
            ],
        });
        let expected = "\
problem   c died. It crashed.
node      one on a (pid 41), ready
cluster   game, epoch 1
leader    one on a (pid 41), term 3
applied   12, lag 0
follows   -, - entries behind it; relays the log to - nodes
voters    one on a (pid 41), t?[2Jo
sessions  2, with 3 bound entries
votes     no change: 3 of 3 voters answer

PROCESS  HOST  PID  STATE    ROLE    ADDRESS          ID             BOUND
one      a     41   running  leader  127.0.0.1:1      00000000000a1  2
t?[2Jo   -     -    left     -       127.0.0.1:22222  00000000000b2  -
c        c     7    died     -       127.0.0.1:3      00000000000c3  -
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
        for part in
            ["gateway n3;", "light 995", "h77 - down light - n777", "h00 - 5", "80 more 800"]
        {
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
