//! Calls every typed command once to check its arguments and result type. Command semantics are
//! tested in `keyspace`.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use quorate_data::command::StreamId;
use tokio::time::sleep;

use super::nodes;
use crate::api::{Result, Ttl};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn strings_and_keys_have_typed_results() -> Result<()> {
    let [db] = nodes().await;
    db.set("a", "x").await?;
    db.mset([("b", 2), ("c", 3)]).await?;
    assert_eq!(db.mget::<u16>(("b", "none", "c")).await?, [Some(2), None, Some(3)]);
    assert_eq!((db.set_nx("a", "y").await?, db.set_nx("d", "y").await?), (false, true));
    assert_eq!(db.append("a", "z").await?, 2);
    assert_eq!(db.getdel::<String>("a").await?.unwrap(), "xz");
    assert_eq!((db.incr("b").await?, db.incr_by("b", 10).await?, db.decr("b").await?), (3, 13, 12));
    assert_eq!(db.incr_by_float("b", 0.5).await?, 12.5);
    assert!(!db.setbit("bits", 9, true).await? && db.getbit("bits", 9).await?);
    assert_eq!(db.bitcount("bits").await?, 1);

    db.rename("d", "e").await?;
    assert_eq!(db.keys::<String>("[de]").await?, ["e"]);
    assert_eq!(db.scan::<String>(0, "bi*", 100).await?, (0, vec!["bits".to_owned()]));
    assert_eq!(db.del(["e", "bits", "none"]).await?, 2);

    assert_eq!((db.ttl("none").await?, db.ttl("b").await?), (Ttl::Missing, Ttl::Forever));
    assert!(db.expire("b", SECOND).await? && db.expire("c", SECOND).await?);
    assert!(matches!(db.ttl("b").await?, Ttl::Left(left) if left <= SECOND && left > SECOND / 2));
    assert!(db.persist("c").await?);
    db.set_ex("f", 1, SECOND).await?;
    db.set_ex("short", 1, Duration::from_nanos(1)).await?;
    assert!(db.set_nx_ex("g", 1, SECOND).await? && !db.set_nx_ex("g", 1, SECOND).await?);
    assert!(db.exists("f").await?);
    sleep(SECOND * 2).await;
    assert_eq!(db.keys::<String>("*").await?, ["c"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn hashes_and_sets_have_typed_results() -> Result<()> {
    let [db] = nodes().await;
    assert!(db.hset("h", "a", 1).await? && !db.hset_nx("h", "a", 2).await?);
    assert_eq!(db.hset_all("h", &BTreeMap::from([("a", 5), ("b", 6)])).await?, 1);
    assert_eq!(db.hincr_by("h", "b", -7).await?, -1);
    assert_eq!(db.hget("h", "a").await?, Some(5_u32));
    assert_eq!(db.hmget::<i8>("h", ["b", "none"]).await?, [Some(-1), None]);
    let all: HashMap<String, i64> = db.hgetall("h").await?;
    assert_eq!(all, HashMap::from([("a".to_owned(), 5), ("b".to_owned(), -1)]));
    assert_eq!(db.hdel("h", "b").await?, 1);
    db.hset_ex("h", "brief", 1, SECOND).await?;
    assert!(db.hexists("h", "brief").await? && db.hlen("h").await? == 2);
    sleep(SECOND * 2).await;
    assert_eq!(db.hkeys::<String>("h").await?, ["a"]);
    assert_eq!(db.hvals::<u64>("h").await?, [5]);

    assert_eq!((db.sadd("s", vec![1, 2, 3]).await?, db.sadd("t", (3, 4)).await?), (3, 2));
    assert!(db.srem("s", 1).await? == 1 && db.sismember("s", 2).await?);
    assert_eq!(db.smembers::<BTreeSet<u16>>("s").await?, BTreeSet::from([2, 3]));
    assert_eq!(db.sinter::<Vec<u16>>(("s", "t")).await?, [3]);
    assert_eq!(db.sunion::<HashSet<u16>>(("s", "t")).await?, HashSet::from([2, 3, 4]));
    assert!(matches!(db.spop::<u16>("t").await?, Some(3 | 4)) && db.scard("t").await? == 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lists_and_sorted_sets_have_typed_results() -> Result<()> {
    let [db] = nodes().await;
    assert_eq!((db.rpush("l", [3, 4, 4, 5, 6, 7]).await?, db.lpush("l", [2, 1]).await?), (6, 8));
    assert_eq!(db.lrem("l", 1, 4).await?, 1);
    db.ltrim("l", 0, -2).await?;
    assert_eq!((db.lpop("l").await?, db.rpop("l").await?), (Some(1_i32), Some(6_i32)));
    assert_eq!(db.blpop("l", SECOND).await?, Some(2_i32));
    assert_eq!(db.brpop("l", SECOND).await?, Some(5_i32));
    assert_eq!(db.lrange::<i32>("l", 0, -1).await?, [3, 4]);
    assert_eq!((db.lindex("l", -1).await?, db.llen("l").await?), (Some(4_i32), 2));

    for (member, score) in [(1, 10.0), (2, 20.0), (3, 29.5), (4, f64::INFINITY)] {
        assert!(db.zadd("z", member, score).await?);
    }
    assert_eq!(db.zincr_by("z", 3, 0.5).await?, 30.0);
    assert_eq!(db.zscore("z", 4).await?, Some(f64::INFINITY));
    assert_eq!((db.zrem("z", 4).await?, db.zcard("z").await?), (1, 3));
    assert_eq!((db.zrank("z", 3).await?, db.zrevrank("z", 3).await?), (Some(2), Some(0)));
    assert_eq!(db.zrange::<i32>("z", 0, 1).await?, [1, 2]);
    assert_eq!(db.zrevrange::<i32>("z", 0, 1).await?, [3, 2]);
    assert_eq!(db.zrange_with_scores::<i32, f64>("z", 0, 1).await?, [(1, 10.0), (2, 20.0)]);
    assert_eq!(db.zrevrange_with_scores::<i32, u32>("z", 0, 0).await?, [(3, 30)]);
    assert_eq!(db.zrange_by_score::<i32>("z", f64::NEG_INFINITY, 20.0).await?, [1, 2]);
    assert_eq!(db.zpopmin::<i32, u32>("z", 1).await?, [(1, 10)]);
    assert_eq!(db.zpopmax::<i32, u32>("z", 5).await?, [(3, 30), (2, 20)]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn streams_have_typed_results() -> Result<()> {
    type Fields = Vec<(u16, u16)>;
    let [db] = nodes().await;
    db.xgroup_create("x", "workers", StreamId::MIN).await?;
    let first = db.xadd("x", [(1, 10), (2, 20)]).await?;
    let entries = db.xrange::<Fields>("x", StreamId::MIN, StreamId::MAX, 10).await?;
    assert_eq!(entries, [(first, vec![(1, 10), (2, 20)])]);
    assert_eq!(db.xreadgroup::<Fields>("x", "workers", "one", 10, SECOND).await?, entries);
    assert_eq!(db.xreadgroup::<Fields>("x", "workers", "one", 10, Duration::ZERO).await?, []);
    assert_eq!(db.xack("x", "workers", first).await?, 1);

    let later = async {
        sleep(SECOND).await;
        db.xadd("x", (3, 30)).await
    };
    let (read, second) =
        tokio::try_join!(db.xread::<Fields>("x", first, 10, Duration::MAX), later)?;
    assert_eq!(read, [(second, vec![(3, 30)])]);
    assert_eq!(db.xread::<Fields>("x", second, 10, SECOND).await?, []);
    assert_eq!((db.xtrim("x", 1).await?, db.xdel("x", second).await?), (1, 1));
    assert_eq!(db.xlen("x").await?, 0);
    Ok(())
}
