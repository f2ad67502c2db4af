//! Tests of value conversion, errors and their effects, transactions and scripts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{cluster, failure, nodes};
use crate::api::testing::Fleet;
use crate::api::{Effect, Error, ErrorKind, Json, Result, Value};
use crate::node::Config;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Player {
    name: String,
    level: u8,
}

fn short_timeout_config() -> Config {
    let mut config = Config::default();
    config.consensus.request_timeout = Duration::from_secs(3);
    config
}

#[tokio::test(start_paused = true)]
async fn values_come_back_as_they_were_written() -> Result<()> {
    let [db] = nodes().await;
    let ann = Player { name: "ann".to_owned(), level: 3 };
    db.mset((("json", Json(&ann)), ("bytes", b"\xff\0"), ("flag", true))).await?;
    db.mset((("large", u64::MAX), ("float", 0.1 + 0.2))).await?;
    assert_eq!(db.get::<String>("json").await?.unwrap(), r#"{"name":"ann","level":3}"#);
    assert_eq!(db.get("json").await?, Some(Json(ann)));
    assert_eq!(db.get::<Vec<u8>>("bytes").await?.unwrap(), b"\xff\0");
    assert_eq!((db.get("flag").await?, db.get("large").await?), (Some(true), Some(u64::MAX)));
    assert_eq!(db.get("float").await?, Some(0.1_f64 + 0.2));
    let raw = db.call::<Value>(("MGET", "flag", None::<&str>, "none")).await?;
    assert_eq!(raw, Value::Array(vec![Value::Bytes(Bytes::from("1")), Value::Nil]));

    let lossy = (ErrorKind::Conversion, Effect::None);
    assert_eq!(failure(db.get::<String>("bytes").await), lossy);
    assert_eq!(failure(db.get::<i64>("large").await), lossy);
    assert_eq!(failure(db.get::<i64>("float").await), lossy);
    assert_eq!(failure(db.get::<Json<Player>>("flag").await), lossy);
    assert_eq!(failure(db.call::<Vec<(i8, i8)>>(("MGET", "flag", "flag", "flag")).await), lossy);
    let missing = db.call::<i64>(("GET", "none")).await.unwrap_err();
    assert_eq!(missing.to_string(), "cannot read nil as i64");
    let no_json = Json(BTreeMap::from([((1, 2), 3)]));
    assert_eq!(failure(db.set("json", no_json).await), lossy);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refused_call_reports_its_effect() -> Result<()> {
    let mut config = Config::default();
    (config.cluster.key_max.0, config.cluster.value_max.0) = (1024, 4096);
    let [db] = cluster(config).await;
    db.sadd("set", "a").await?;
    let error = db.incr("set").await.unwrap_err();
    assert_eq!((error.kind(), error.code()), (ErrorKind::Refused, Some("WRONGTYPE")));
    assert!(error.effect_is_none());

    let converted = db.call::<Vec<String>>(("INCR", "n")).await;
    assert_eq!(failure(converted), (ErrorKind::Conversion, Effect::Applied));
    let script = db.eval::<()>("redis.call('INCR', KEYS[1]) error('no')", "n", ()).await;
    assert_eq!(failure(script), (ErrorKind::Refused, Effect::Unknown));
    let partial = db.transaction((db.incr("set"), db.incr("n"))).await;
    assert_eq!(failure(partial), (ErrorKind::Refused, Effect::Applied));
    assert_eq!(db.get("n").await?, Some(3_i64));

    for (call, expected) in [
        (db.call(()), "unknown command"),
        (db.call(("NOSUCH", 1)), "unknown command 'NOSUCH'"),
        (db.call(("SUBSCRIBE", "news")), "no command on keys"),
        (db.call("GET"), "wrong number of arguments"),
        (db.set(vec![0_u8; 1025], 1), "cluster.key_max"),
        (db.set("n", vec![0_u8; 4097]), "cluster.value_max"),
        (db.publish(vec![0_u8; 100_000], 1), "name_max"),
        (db.select(16).set("n", 1), "database 16 is not 0 to 15"),
        (db.transaction((db.incr("n"), db.del(()))).map(drop), "wrong number of arguments"),
        (db.transaction(db.transaction(db.set("n", 1))), "cannot be nested"),
    ] {
        let error = call.await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Invalid, Effect::None));
    }
    assert_eq!((db.get("n").await?, db.select(1).exists("n").await?), (Some(3_i64), false));

    let claim = db.node().claim(b"room").await?.unwrap();
    claim.finish().await?;
    assert_eq!(Error::from(claim.finish().await.unwrap_err()).kind(), ErrorKind::ClaimLost);
    db.node().leave().await;
    assert_eq!(failure(db.incr("n").await), (ErrorKind::Stopped, Effect::None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn isolated_node_reports_unknown_write_effect_and_serves_local_reads() -> Result<()> {
    let mut fleet = Fleet::builder().config(short_timeout_config()).start(3).await?;
    let leader = fleet.settle().await?;
    let db = fleet.node(leader).db();
    db.set("n", 1).await?;
    fleet.isolate(leader);
    assert_eq!(failure(db.incr("m").await), (ErrorKind::Unavailable, Effect::Unknown));
    assert_eq!(failure(db.get::<i64>("n").await), (ErrorKind::Unavailable, Effect::None));
    assert_eq!(db.local().get("n").await?, Some(1_i64));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn node_that_never_gets_ready_fails_its_calls() {
    let mut fleet = Fleet::builder().config(short_timeout_config()).start(3).await.unwrap();
    fleet.isolate(0);
    let db = fleet.restart(0).await.unwrap().db();
    let not_ready = (ErrorKind::Unavailable, Effect::None);
    assert_eq!(failure(db.incr("n").await), not_ready);
    assert_eq!(failure(db.subscribe::<String>("news").await), not_ready);
}

#[tokio::test(start_paused = true)]
async fn transactions_and_scripts_give_typed_results() -> Result<()> {
    let [db, other, _] = nodes().await;
    let pushes: Vec<_> = (0..3).map(|it| db.rpush("list", it)).collect();
    let all = db.transaction((db.incr("n"), pushes, db.blpop::<i32>("none", Duration::MAX)));
    assert_eq!(all.await?, (1, vec![1, 2, 3], None));
    let script = "return {redis.call('INCRBY', KEYS[2], ARGV[1]), KEYS[1]}";
    assert_eq!(db.eval::<(i64, String)>(script, ["a", "n"], 9).await?, (10, "a".to_owned()));

    let watch = db.watch("n").await?;
    other.incr("n").await?;
    assert_eq!(watch.transaction(db.incr("n")).await?, None);
    assert_eq!(db.watch("n").await?.transaction(db.incr("n")).await?, Some(12));
    assert_eq!(failure(db.transaction(other.incr("n")).await), (ErrorKind::Invalid, Effect::None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn bound_writes_end_with_their_node() -> Result<()> {
    let [db, other, _] = nodes().await;
    db.bound().hset("players", "ann", "lobby").await?;
    db.transaction((db.bound().incr("online"), db.incr("visits"))).await?;
    assert_eq!((other.hlen("players").await?, other.get("online").await?), (1, Some(1_i64)));
    db.node().leave().await;
    assert_eq!(other.hlen("players").await?, 0);
    assert_eq!(other.get::<i64>("online").await?.unwrap_or(0), 0);
    assert_eq!(other.get("visits").await?, Some(1_i64));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn popped_element_goes_back_only_if_its_receipt_is_dropped() -> Result<()> {
    let [db] = nodes().await;
    db.rpush("jobs", ("no number", 7)).await?;
    let pop = || db.blpop::<i32>("jobs", Duration::from_secs(2));
    assert_eq!(failure(pop().await), (ErrorKind::Conversion, Effect::Applied));
    let (job, receipt) = pop().with_receipt().await?;
    assert!(job == Some(7) && receipt.is_some());
    drop(receipt);
    assert_eq!((pop().await?, pop().await?), (Some(7), None));
    assert_eq!(db.blpop::<i32>("jobs", Duration::ZERO).await?, None);
    Ok(())
}
