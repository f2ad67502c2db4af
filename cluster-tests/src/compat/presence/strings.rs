//! Checks of strings, counters, deletion and expiry.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Backend, checks, gives, refused, to_failure, value, values};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;

checks!(
    a_string_is_set_read_and_overwritten,
    values_are_bytes_and_keys_are_text,
    a_large_value_survives,
    set_replaces_any_type_and_clears_the_ttl,
    a_missing_key_differs_from_a_wrong_type,
    setex_expires_after_its_ttl,
    expire_works_on_any_type,
    del_and_exists_work_on_any_type,
    counters_start_from_zero_or_a_stored_number,
    counters_refuse_non_integers_and_overflow,
    concurrent_increments_add_up,
);

async fn a_string_is_set_read_and_overwritten(backend: &Backend) -> Outcome {
    let key = &backend.name("string");
    gives!(backend.any().set(key, value("one")), ());
    gives!(backend.any().get(key), Some(value("one")));
    gives!(backend.any().set(key, value("")), ());
    gives!(backend.any().get(key), Some(value("")));
    Ok(())
}

async fn values_are_bytes_and_keys_are_text(backend: &Backend) -> Outcome {
    let all: Vec<u8> = (0..=255).collect();
    for key in ["", "späße ☃ 🎲", "with space\r\nand lines\0"] {
        let key = &backend.name(key);
        gives!(backend.any().set(key, all.clone().into()), ());
        gives!(backend.any().get(key), Some(Bytes::from(all.clone())));
        gives!(backend.any().hset(&format!("{key}h"), key, all.clone().into()), true);
        gives!(
            backend.any().hgetall(&format!("{key}h")),
            vec![(key.clone(), Bytes::from(all.clone()))]
        );
    }
    Ok(())
}

async fn a_large_value_survives(backend: &Backend) -> Outcome {
    let key = &backend.name("large");
    let large: Bytes =
        (0..4_000_000_u32).map(|number| number.to_le_bytes()[0]).collect::<Vec<_>>().into();
    gives!(backend.any().set(key, large.clone()), ());
    gives!(backend.any().get(key), Some(large.clone()));
    gives!(backend.any().rpush(&format!("{key}l"), vec![large.clone(), value("x")]), 2);
    gives!(backend.any().lpop(&format!("{key}l")), Some(large));
    Ok(())
}

async fn set_replaces_any_type_and_clears_the_ttl(backend: &Backend) -> Outcome {
    let key = &backend.name("replaced");
    gives!(backend.any().hset(key, "f", value("v")), true);
    gives!(backend.any().expire(key, 1), true);
    gives!(backend.any().set(key, value("v")), ());
    gives!(
        backend.any().command(vec![value("TTL"), key.clone().into()]),
        quorate_data::command::Reply::Integer(-1)
    );
    gives!(backend.any().sadd(&format!("{key}s"), values(["m"])), 1);
    gives!(backend.any().setex(&format!("{key}s"), value("v"), 100), ());
    gives!(backend.any().get(&format!("{key}s")), Some(value("v")));
    Ok(())
}

async fn a_missing_key_differs_from_a_wrong_type(backend: &Backend) -> Outcome {
    let (key, list) = (&backend.name("missing"), &backend.name("list"));
    gives!(backend.any().get(key), None);
    gives!(backend.any().rpush(list, values(["e"])), 1);
    refused!(
        backend.any().get(list),
        "WRONGTYPE Operation against a key holding the wrong kind of value"
    );
    refused!(backend.any().incr(list), "WRONGTYPE");
    Ok(())
}

async fn setex_expires_after_its_ttl(backend: &Backend) -> Outcome {
    let key = &backend.name("setex");
    for seconds in [0, -1, i64::MIN] {
        refused!(
            backend.any().setex(key, value("v"), seconds),
            "ERR invalid expire time in 'setex' command"
        );
    }
    gives!(backend.any().exists(key), false);
    let start = Instant::now();
    gives!(backend.any().setex(key, value("v"), 1), ());
    gives!(backend.any().get(key), Some(value("v")));
    wait_for_expiry(backend, key).await?;
    ensure_not_early(start)?;
    gives!(backend.any().get(key), None);
    gives!(backend.any().setex(key, value("w"), 1_000), ());
    gives!(backend.any().incr(&format!("{key}n")), 1);
    Ok(())
}

async fn expire_works_on_any_type(backend: &Backend) -> Outcome {
    gives!(backend.any().expire(&backend.name("nothing"), 10), false);
    let keys: Vec<String> = (0..4).map(|_| backend.name("expiring")).collect();
    let [string, hash, set, list] = keys.as_slice() else {
        return Err(Failure::new("four names"));
    };
    gives!(backend.any().set(string, value("v")), ());
    gives!(backend.any().hset(hash, "f", value("v")), true);
    gives!(backend.any().sadd(set, values(["m"])), 1);
    gives!(backend.any().lpush(list, values(["e"])), 1);
    refused!(backend.any().expire(string, i64::MAX), "ERR invalid expire time in 'expire' command");
    let start = Instant::now();
    for key in &keys {
        gives!(backend.any().expire(key, 1), true);
        gives!(backend.any().exists(key), true);
    }
    for key in &keys {
        wait_for_expiry(backend, key).await?;
    }
    ensure_not_early(start)?;
    for seconds in [0, -1] {
        gives!(backend.any().set(string, value("v")), ());
        gives!(backend.any().expire(string, seconds), true);
        gives!(backend.any().exists(string), false);
    }
    Ok(())
}

async fn del_and_exists_work_on_any_type(backend: &Backend) -> Outcome {
    let key = &backend.name("key");
    gives!(backend.any().exists(key), false);
    gives!(backend.any().del(key), false);
    gives!(backend.any().set(key, value("")), ());
    gives!(backend.any().exists(key), true);
    gives!(backend.any().del(key), true);
    gives!(backend.any().exists(key), false);
    gives!(backend.any().hset(key, "f", value("v")), true);
    gives!(backend.any().exists(key), true);
    gives!(backend.any().del(key), true);
    gives!(backend.any().sadd(key, values(["m"])), 1);
    gives!(backend.any().exists(key), true);
    gives!(backend.any().del(key), true);
    gives!(backend.any().rpush(key, values(["e"])), 1);
    gives!(backend.any().exists(key), true);
    gives!(backend.any().del(key), true);
    gives!(backend.any().del(key), false);
    // A topic does not count as a key.
    let topic = backend.any().subscribe(key).await.map_err(to_failure)?;
    gives!(backend.any().exists(key), false);
    drop(topic);
    Ok(())
}

async fn counters_start_from_zero_or_a_stored_number(backend: &Backend) -> Outcome {
    let key = &backend.name("counter");
    gives!(backend.any().incr(key), 1);
    gives!(backend.any().incr(key), 2);
    gives!(backend.any().decr(key), 1);
    gives!(backend.any().get(key), Some(value("1")));
    gives!(backend.any().set(key, value("-7")), ());
    gives!(backend.any().incr(key), -6);
    gives!(backend.any().decr(&backend.name("counter")), -1);
    Ok(())
}

async fn counters_refuse_non_integers_and_overflow(backend: &Backend) -> Outcome {
    let key = &backend.name("counter");
    for text in ["x", "", "1.5", " 1", "01", "9223372036854775808"] {
        gives!(backend.any().set(key, value(text)), ());
        refused!(backend.any().incr(key), "ERR value is not an integer or out of range");
        gives!(backend.any().get(key), Some(value(text)));
    }
    gives!(backend.any().set(key, i64::MAX.to_string().into()), ());
    refused!(backend.any().incr(key), "ERR increment or decrement would overflow");
    gives!(backend.any().set(key, i64::MIN.to_string().into()), ());
    refused!(backend.any().decr(key), "ERR increment or decrement would overflow");
    Ok(())
}

async fn concurrent_increments_add_up(backend: &Backend) -> Outcome {
    let key = backend.name("counter");
    let tasks: Vec<_> = (0..100)
        .map(|number| {
            let (presence, key) = (backend.at(number).clone(), key.clone());
            tokio::spawn(async move { presence.incr(&key).await })
        })
        .collect();
    let mut sums = Vec::new();
    for task in tasks {
        let sum = task.await.map_err(|error| Failure::new(error.to_string()))?;
        sums.push(sum.map_err(to_failure)?);
    }
    sums.sort_unstable();
    super::ensure_eq("the sums that 100 callers saw", sums, (1..=100).collect())
}

async fn wait_for_expiry(backend: &Backend, key: &str) -> Outcome {
    wait_for("a key to expire", Duration::from_secs(20), || async {
        match backend.any().exists(key).await.map_err(to_failure)? {
            false => Ok(()),
            true => Err(Failure::new("it is still there")),
        }
    })
    .await
}

/// Fails if a one-second TTL that began at `start` expired early.
fn ensure_not_early(start: Instant) -> Outcome {
    let lived = start.elapsed();
    if lived < Duration::from_millis(990) {
        return Err(Failure::new(format!("it expired after {lived:?} in place of 1 s")));
    }
    Ok(())
}
