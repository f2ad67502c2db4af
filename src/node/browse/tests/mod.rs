//! Tests of the listing by prefix against a reference, and of values in pages.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_cluster::CopyMode;
use quorate_data::command::{Command, Operation, Request};
use quorate_net::transport::MemoryNetwork;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::prefixes::{ListKeys, Listing, PAGE_ROWS, Row};
use super::value::{Key, ReadKey};
use super::{ask, text_of};
use crate::node::Node;
use crate::node::tests::{command, config, exec, node, parts};

async fn ready_node(network: &MemoryNetwork) -> Node {
    let node = node(network, 1, &[], 1).await;
    node.ready().await;
    node
}

async fn write(node: &Node, commands: impl Iterator<Item = (u8, Vec<Bytes>)>) {
    let request = |(database, words): (u8, Vec<Bytes>)| {
        Request::One(Operation::new(database, Command::parse(&words).unwrap()))
    };
    assert!(node.execute(commands.map(request).collect()).await.iter().all(Result::is_ok));
}

async fn all_rows(node: &Node, query: &ListKeys) -> Vec<Row> {
    let mut rows = Vec::new();
    loop {
        let listing = ask(node, ListKeys { from: rows.len(), ..query.clone() }).await.unwrap();
        assert!(listing.rows.len() <= PAGE_ROWS);
        rows.extend(listing.rows);
        if rows.len() == listing.row_count {
            assert_eq!(listing.keys, rows.iter().map(|row| row.keys).sum::<u64>());
            assert!(rows.is_sorted_by(|one, other| one.bytes >= other.bytes));
            return rows;
        }
    }
}

fn draw_key(rng: &mut StdRng) -> Vec<u8> {
    const PARTS: [&[u8]; 9] = [b"user", b"u", b":", b":", b"_", b"cart", b"\xff", b"", b"*"];
    let mut part = |_| match PARTS.get(rng.random_range(0..12)) {
        Some(part) => part.to_vec(),
        None => rng.random_range(0..400).to_string().into_bytes(),
    };
    (0..4).flat_map(&mut part).collect()
}

#[tokio::test(start_paused = true)]
async fn following_the_groups_leads_to_each_key_once_and_their_sums_are_exact() {
    for rng_seed in 0..3 {
        let rng = &mut StdRng::seed_from_u64(rng_seed);
        let keys: BTreeSet<_> =
            (0..1_000).map(|_| (rng.random_range(0..5_u8) / 4, draw_key(rng))).collect();
        let node = ready_node(&MemoryNetwork::new(rng_seed)).await;
        let set = |(database, key): &(u8, Vec<u8>)| {
            (*database, vec!["SET".into(), key.clone().into(), "v".into()])
        };
        write(&node, keys.iter().map(set)).await;
        let find = ["", "1", "r:"][usize::try_from(rng_seed).unwrap()];
        let mut expected = keys.clone();
        expected.retain(|(_, key)| memchr::memmem::find(key, find.as_bytes()).is_some());
        let mut found = Vec::new();
        let mut queries = vec![(ListKeys { find: find.into(), ..ListKeys::default() }, None)];
        while let Some((query, bytes)) = queries.pop() {
            let rows = all_rows(&node, &query).await;
            assert!(bytes.is_none_or(|it| it == rows.iter().map(|row| row.bytes).sum::<u64>()));
            for Row { database, name, keys, bytes, .. } in rows {
                if keys == 1 {
                    found.push((database, name));
                    continue;
                }
                let under =
                    expected.iter().filter(|it| it.0 == database && it.1.starts_with(&name));
                assert_eq!(under.count() as u64, keys, "seed {rng_seed}: {name:?}");
                assert!(name.len() > query.prefix.len());
                let database = Some(database);
                queries.push((
                    ListKeys { database, prefix: name.into(), ..query.clone() },
                    Some(bytes),
                ));
            }
        }
        found.sort();
        assert_eq!(found, Vec::from_iter(expected), "seed {rng_seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn many_small_keys_outweigh_a_large_one_however_they_are_named() {
    let node = ready_node(&MemoryNetwork::new(1)).await;
    exec(&node, &format!("SET report {}", "x".repeat(10_000))).await;
    for (prefix, count) in [("rate_limit:", 400), ("session", 300), ("cart.", 200)] {
        let set = |at| (0, vec!["SET".into(), format!("{prefix}{at}").into(), "v".into()]);
        write(&node, (0..count).map(set)).await;
    }
    let rows = all_rows(&node, &ListKeys::default()).await;
    let labels: Vec<_> = rows.iter().map(|row| (row.label(), row.keys)).collect();
    let expected = [("rate_limit:*", 400), ("session*", 300), ("cart.*", 200), ("report", 1)];
    assert_eq!(labels, expected.map(|(label, keys)| (label.to_owned(), keys)));
}

#[tokio::test(start_paused = true)]
async fn patterns_show_the_keys_that_no_prefix_groups() {
    let node = ready_node(&MemoryNetwork::new(1)).await;
    let keys = |at| {
        [
            (format!("player:{at}:name"), 1),
            (format!("player:{at}:cart"), 900),
            (format!("{at}f-{at}"), 99),
        ]
    };
    let set =
        |(key, size): (String, _)| (0, vec!["SET".into(), key.into(), "x".repeat(size).into()]);
    write(&node, (0..300).flat_map(keys).map(set)).await;
    let Listing { patterns, bytes, .. } = ask(&node, ListKeys::default()).await.unwrap();
    let labels: Vec<_> = patterns.iter().map(|it| (it.label.as_str(), it.keys)).collect();
    assert_eq!(labels, [("player:*:cart", 300), ("*-*", 300), ("player:*:name", 300)]);
    assert_eq!(patterns.iter().map(|it| it.bytes).sum::<u64>(), bytes);
}

async fn read(node: &Node, key: &'static str, cursor: Option<String>) -> Option<Key> {
    ask(node, ReadKey { database: 0, key: key.into(), cursor }).await.unwrap()
}

async fn all_pages(node: &Node, key: &'static str) -> Vec<Vec<String>> {
    let mut pages = Vec::new();
    let mut cursor = Some(String::new());
    while cursor.is_some() {
        let page = read(node, key, cursor).await.unwrap().page.unwrap();
        cursor = page.next;
        pages.push(page.rows);
    }
    assert!(pages.len() > 1, "{key}");
    pages.concat()
}

#[tokio::test(start_paused = true)]
async fn the_pages_of_each_type_add_up_to_its_value_on_a_light_node() {
    let network = MemoryNetwork::new(1);
    let replica = ready_node(&network).await;
    let start = Node::assemble_with_copy(config(2, &[1], 1), parts(&network, 2), CopyMode::Never);
    let light = start.await.unwrap();
    light.ready().await;
    type Text = fn(u32) -> String;
    let types: [(_, Text, Text); 5] = [
        ("list", |at| format!("RPUSH list e{at}"), |at| format!("{at} e{at}")),
        ("set", |at| format!("SADD set e{at}"), |at| format!("e{at}")),
        ("hash", |at| format!("HSET hash f{at} e{at}"), |at| format!("f{at} e{at}")),
        ("zset", |at| format!("ZADD zset {at}.5 e{at}"), |at| format!("e{at} {at}.5")),
        ("stream", |at| format!("XADD stream 1-{at} a 1 b 2"), |at| format!("1-{at} a: 1\nb: 2")),
    ];
    for (key, add, row) in types {
        let words = |at| (0, add(at).split(' ').map(|word| word.to_owned().into()).collect());
        write(&replica, (0..600).map(words)).await;
        let mut rows: Vec<_> = all_pages(&light, key).await.iter().map(|it| it.join(" ")).collect();
        let mut expected: Vec<_> = (0..600).map(row).collect();
        rows.sort();
        expected.sort();
        assert_eq!(rows, expected, "{key}");
        let Key { kind, length, page, .. } = read(&light, key, None).await.unwrap();
        assert_eq!((kind.as_str(), length, page.is_none()), (key, Some(600), true));
    }
    let text = "né€😀".repeat(5_000);
    replica.bound().command(command(&format!("SET . {text} EX 1000"))).await.unwrap();
    assert_eq!(all_pages(&light, ".").await.concat().concat(), text);
    let key = read(&light, ".", None).await.unwrap();
    assert!(key.expires_ms.is_some() && key.owners.contains_key("node-1"));
    assert!(read(&light, "missing", Some(String::new())).await.is_none());
    assert_eq!(ask(&light, ListKeys::default()).await.unwrap().keys, 6);
    assert!(!light.has_copy());
}

#[test]
fn text_has_no_control_characters_and_says_what_is_left_out() {
    assert_eq!(text_of(b"a\"\\\n\x1b\xff\xc3\xa9\xc2\x9b", 99), r#"a"\\\n\x1b\xffé\xc2\x9b"#);
    assert_eq!(text_of("aé€".as_bytes(), 4), "aé… (3 more bytes)");
}
