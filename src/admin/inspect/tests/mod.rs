//! Tests of `cli`, `proxy`, `monitor` and `keys` against embedded nodes that have no Redis port.

use std::cell::RefCell;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_data::resp::{Value, decode_value};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::reply_text::{self, Style};
use super::top::Top;
use super::{Fleet, cli, monitor, proxy};
use crate::admin::Command;
use crate::admin::arguments::FleetSelector;
use crate::admin::tests::{Machine, parse};
use crate::node::Node;
use crate::node::config::Password;
use crate::node::monitoring::operator::Request;
use crate::node::rendezvous::Options;

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

/// Runs `test` with the way to a cluster of two nodes, `a` and `b`.
fn with_two_nodes(test: impl AsyncFnOnce(&Fleet, [Node; 2])) {
    let machine = Machine::new();
    let nodes = ["a", "b"].map(|name| machine.start("game", name, Options::default()));
    nodes.iter().for_each(crate::server::resp::serve_operators);
    machine.runtime.block_on(async {
        let fleet = Fleet::open(&FleetSelector::default(), machine.environment.clone()).await;
        timeout(Duration::from_secs(120), test(&fleet.unwrap(), nodes.clone())).await.unwrap();
        for node in nodes {
            node.leave().await;
        }
    });
}

/// Sends inline commands on a new connection, and returns the first line of the last reply.
async fn reply(listener: &TcpListener, commands: &[&str]) -> String {
    let mut stream =
        BufReader::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
    let mut line = String::new();
    for command in commands {
        line.clear();
        stream.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
        stream.read_line(&mut line).await.unwrap();
    }
    line.trim_end().to_owned()
}

#[test]
fn cli_and_keys_read_the_data_without_joining() {
    with_two_nodes(async |fleet, [a, _b]| {
        let large = "x".repeat(300_000);
        a.db().select(2).set("player:7", &large).await.unwrap();
        let mut connection = cli::Connection::open(fleet, Some(2)).await.unwrap();
        let value = connection.call(&words("GET player:7")).await.unwrap();
        assert_eq!(value, Value::Bulk(large.into()));
        assert!(cli::Connection::open(fleet, Some(99)).await.is_err());
        let Ok(Command::Keys(keys)) = parse("keys player* --find 7") else { panic!() };
        let table = keys.table(fleet).await.unwrap();
        assert!(table.contains("KiB          1   2  string  player:7\n"), "{table}");
        assert_eq!(a.status().counts.members, 2);
    });
}

#[test]
fn the_proxy_obeys_users_and_its_password_and_outlasts_its_node() {
    with_two_nodes(async |fleet, nodes| {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let guarded = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let password = Password::new("sesame".to_owned());
        let test = async {
            assert_eq!(reply(&open, &["INCR n"]).await, ":1");
            assert!(reply(&guarded, &["INCR n"]).await.starts_with("-NOAUTH"));
            let used = fleet.node.lock().id;
            nodes.iter().find(|node| node.id() == used).unwrap().leave().await;
            assert_eq!(reply(&open, &["INCR n"]).await, ":2");
            assert_eq!(reply(&open, &["ACL SETUSER default resetpass >other"]).await, "+OK");
            assert!(reply(&open, &["INCR n"]).await.starts_with("-NOAUTH"));
            assert_eq!(reply(&guarded, &["AUTH sesame", "INCR n"]).await, ":3");
            let mut connection = cli::Connection::open(fleet, None).await.unwrap();
            assert_eq!(connection.call(&words("INCR n")).await.unwrap(), Value::Integer(4));
            assert!(proxy::probe(fleet, None).await.is_ok());
            nodes.iter().for_each(|node| node.port_auth().add_port_credentials(None, true));
            let refusal = proxy::probe(fleet, None).await.unwrap_err();
            assert!(refusal.text().contains("--password-file"));
            assert!(reply(&open, &["AUTH other"]).await.starts_with("-DENIED"));
            assert!(proxy::probe(fleet, Some(&password)).await.is_ok());
        };
        tokio::select! {
            () = test => {}
            ended = proxy::serve(fleet, &open, None) => panic!("{ended:?}"),
            ended = proxy::serve(fleet, &guarded, Some(&password)) => panic!("{ended:?}"),
        }
    });
}

#[test]
fn the_monitor_names_each_process_and_its_end_frees_the_nodes() {
    with_two_nodes(async |fleet, nodes| {
        let shown = RefCell::new(Vec::new());
        let show = |process: &str, lines: &str| {
            assert!(process.ends_with(&format!(" (pid {})", std::process::id())), "{process}");
            let process = process.split(' ').next().unwrap();
            let command = |line: &str| format!("{process} {}", line.split_once(' ').unwrap().1);
            shown.borrow_mut().extend(lines.lines().map(command));
            Ok(())
        };
        let until = async |condition: &dyn Fn() -> bool| {
            while !condition() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let is_followed = |node: &Node| node.traffic().monitors.has_monitors();
        let test = async {
            until(&|| nodes.iter().all(is_followed)).await;
            for (node, key) in nodes.iter().zip(["x", "y\n"]) {
                node.db().incr(key).await.unwrap();
            }
            until(&|| shown.borrow().len() >= 2).await;
        };
        tokio::select! {
            () = test => {}
            ended = monitor::follow_all(fleet, &show) => panic!("{ended:?}"),
        }
        shown.borrow_mut().sort();
        assert_eq!(shown.take(), [r#"a [0 game:0] "INCR" "x""#, r#"b [0 game:0] "INCR" "y\n""#]);
        until(&|| !nodes.iter().any(is_followed)).await;
    });
}

#[test]
fn monitors_that_do_not_read_hold_up_neither_the_game_nor_the_status() {
    with_two_nodes(async |fleet, nodes| {
        let remote = fleet.node.lock().clone();
        let node = nodes.iter().find(|node| node.id() == remote.id).unwrap();
        let mut streams = Vec::new();
        let refusal = loop {
            match fleet.client.request(&remote, Request::Monitor).await {
                Ok(stream) => streams.push(stream),
                Err(reason) => break reason,
            }
        };
        assert!(streams.len() == 64 && refusal.contains("limit of 64"), "{refusal}");
        let keys = vec!["k".repeat(1_000); 100];
        for _ in 0..60 {
            node.db().call::<i64>(("EXISTS", &keys)).await.unwrap();
        }
        assert!(fleet.client.request(&remote, Request::Status).await.is_ok());
        let mut lines = BufReader::new(streams.remove(0)).lines();
        while !lines.next_line().await.unwrap().unwrap().contains("\"quorate.lost\"") {}
    });
}

#[test]
fn replies_look_as_in_redis_cli() {
    let ten = format!("*10\r\n{}*2\r\n+a\r\n*0\r\n", ":1\r\n".repeat(9));
    let ten_typed: String = (1..10).map(|at| format!(" {at}) (integer) 1\n")).collect();
    let ten_typed = ten_typed + "10) 1) a\n    2) (empty array)\n";
    for (reply, raw, typed) in [
        ("$-1\r\n", "\n", "(nil)\n"),
        ("-ERR no\r\n", "ERR no\n\n", "(error) ERR no\n"),
        ("$3\r\n\"\x1b\n\r\n", "\"\x1b\n\n", "\"\\\"\\x1b\\n\"\n"),
        ("%1\r\n+a\r\n,1.5\r\n", "a 1.5\n", "1# a => (double) 1.5\n"),
        (&ten, &("1\n".repeat(9) + "a\n\n"), &ten_typed),
    ] {
        let reply = decode_value(&mut BytesMut::from(reply)).unwrap().unwrap();
        let text = |style| String::from_utf8(reply_text::format(&reply, style)).unwrap();
        assert_eq!([text(Style::Raw), text(Style::Typed)], [raw, typed]);
    }
}

#[test]
fn the_table_puts_the_busiest_process_first_and_counts_dropped_lines() {
    let mut top = Top::default();
    top.add("calm", "1.0 [0 game:0] \"EVAL\" \"return 1\" \"1\" \"lock\"\n");
    top.add(
        "loud",
        &(0..4).map(|at| format!("1.0 [0 game:0] \"INCR\" \"hits:{at}:n\"\n")).collect::<String>(),
    );
    top.add("loud", "0.0 [0 quorate:0] \"quorate.lost\" \"2\"\nno command\n");
    let table = top.table(Duration::from_secs(2));
    let lines: Vec<_> = table.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let expected = [
        "3.5/s  all processes",
        "3.0/s  loud",
        "2.0/s    incr hits:*:n",
        "1.0/s    (dropped, because they came too fast)",
        "0.5/s  calm",
        "0.5/s    eval lock",
    ];
    assert_eq!(lines, expected);
}
