//! Tests that each part of the Rust API reports its commands once.

use super::nodes;
use crate::api::presence::driver::{ClusterDriver, Conditions, Driver, Row, Sort};
use crate::api::presence::{ClusterPresence, Presence};
use crate::api::{TickHandle, Value};

#[tokio::test(start_paused = true)]
async fn each_call_is_shown_counted_and_timed_once() {
    let [db] = nodes().await;
    let node = db.node();
    let traffic = node.traffic();
    let monitor = traffic.monitors.register();
    traffic.slow_log.set_slower_than(0);

    db.select(3).incr("a").await.unwrap();
    db.transaction((db.incr("b"), db.call::<Value>(("GET", "b")))).await.unwrap();
    db.publish("news", "hello").await.unwrap();
    drop(db.subscribe::<String>("news").await.unwrap());
    let tick = TickHandle::new(node.clone(), tokio::runtime::Handle::current());
    let mut pending = tick.send(db.incr("c"));
    while pending.try_take().is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    ClusterPresence::new(node.clone()).incr("d").await.unwrap();
    let driver = ClusterDriver::new(node.clone());
    driver.persist(&Row::parse(r#"{"roomId":"r"}"#.to_owned()).unwrap()).await.unwrap();
    driver.query(&Conditions::none().and("name", "chess"), &Sort::none()).await.unwrap();
    let claim = node.claim(b"job").await.unwrap().unwrap();
    claim.save("secret".into()).await.unwrap();

    let lines: Vec<_> = std::iter::from_fn(|| monitor.try_next()).collect();
    let shown = lines.iter().map(|line| line.split_once(' ').unwrap().1.to_lowercase());
    let expected = [
        r#"[3 game:0] "incr" "a""#,
        r#"[0 game:0] "multi""#,
        r#"[0 game:0] "incr" "b""#,
        r#"[0 game:0] "get" "b""#,
        r#"[0 game:0] "exec""#,
        r#"[0 game:0] "publish" "news" "hello""#,
        r#"[0 game:0] "subscribe" "news""#,
        r#"[0 game:0] "incr" "c""#,
        r#"[0 game:0] "incr" "d""#,
        r#"[0 game:0] "hset" "roomcaches" "r" "{\"roomid\":\"r\"}""#,
        r#"[0 game:0] "quorate.search" "roomcaches" "name=chess""#,
        r#"[0 game:0] "quorate.claim" "job""#,
        r#"[0 game:0] "quorate.save" "job""#,
    ];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    assert_eq!(traffic.counts.total(), expected.len() as u64);
    let increments = traffic.counts.used().find(|(name, _)| *name == "incr").unwrap();
    assert_eq!(increments.1.calls.get(), 4);
    // The transaction has one entry.
    assert_eq!(traffic.slow_log.len(), expected.len() - 3);
}
