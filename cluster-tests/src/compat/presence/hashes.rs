//! Checks of the hash calls, including the TTL that `hincrbyex` sets.

use bytes::Bytes;
use quorate_data::command::Reply;

use super::{Backend, checks, ensure_eq, gives, refused, to_failure, value};
use crate::harness::failure::Outcome;

checks!(
    hset_tells_a_new_field_from_an_overwritten_one,
    a_missing_hash_or_field_reads_as_empty,
    hgetall_gives_every_field_once,
    hdel_of_the_last_field_removes_the_key,
    hincrby_adds_to_missing_and_numeric_fields,
    hincrby_refuses_non_integers_and_overflow,
    hincrbyex_adds_and_lets_the_hash_expire,
    hincrbyex_increments_and_expires_independently,
    a_hash_call_refuses_another_type,
);

async fn hset_tells_a_new_field_from_an_overwritten_one(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hset(key, "f", value("1")), true);
    gives!(backend.any().hset(key, "f", value("2")), false);
    gives!(backend.any().hset(key, "f", value("2")), false);
    gives!(backend.any().hset(key, "", value("")), true);
    gives!(backend.any().hset(key, "späße ☃", value("3")), true);
    gives!(backend.any().hget(key, "f"), Some(value("2")));
    gives!(backend.any().hget(key, ""), Some(value("")));
    gives!(backend.any().hget(key, "späße ☃"), Some(value("3")));
    gives!(backend.any().hlen(key), 3);
    Ok(())
}

async fn a_missing_hash_or_field_reads_as_empty(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hget(key, "f"), None);
    gives!(backend.any().hgetall(key), Vec::new());
    gives!(backend.any().hlen(key), 0);
    gives!(backend.any().hdel(key, "f"), false);
    gives!(backend.any().exists(key), false);
    gives!(backend.any().hset(key, "g", value("v")), true);
    gives!(backend.any().hget(key, "f"), None);
    gives!(backend.any().hget(key, "G"), None);
    gives!(backend.any().hdel(key, "f"), false);
    Ok(())
}

async fn hgetall_gives_every_field_once(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    let mut expected = Vec::new();
    for number in 0..300 {
        let (field, text) = (format!("field {number:03}"), Bytes::from(format!("value {number}")));
        gives!(backend.any().hset(key, &field, text.clone()), true);
        expected.push((field, text));
    }
    let mut actual = backend.any().hgetall(key).await.map_err(to_failure)?;
    actual.sort();
    ensure_eq("300 fields", actual, expected)
}

async fn hdel_of_the_last_field_removes_the_key(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hset(key, "a", value("1")), true);
    gives!(backend.any().hset(key, "b", value("2")), true);
    gives!(backend.any().hdel(key, "a"), true);
    gives!(backend.any().hdel(key, "a"), false);
    gives!(backend.any().exists(key), true);
    gives!(backend.any().hdel(key, "b"), true);
    gives!(backend.any().exists(key), false);
    Ok(())
}

async fn hincrby_adds_to_missing_and_numeric_fields(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hincrby(key, "n", 5), 5);
    gives!(backend.any().hincrby(key, "n", -7), -2);
    gives!(backend.any().hincrby(key, "n", 0), -2);
    gives!(backend.any().hget(key, "n"), Some(value("-2")));
    gives!(backend.any().hset(key, "m", value("40")), true);
    gives!(backend.any().hincrby(key, "m", 2), 42);
    Ok(())
}

async fn hincrby_refuses_non_integers_and_overflow(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hset(key, "x", value("abc")), true);
    refused!(backend.any().hincrby(key, "x", 1), "ERR hash value is not an integer");
    gives!(backend.any().hset(key, "max", i64::MAX.to_string().into()), true);
    refused!(backend.any().hincrby(key, "max", 1), "ERR increment or decrement would overflow");
    gives!(backend.any().hget(key, "max"), Some(i64::MAX.to_string().into()));
    Ok(())
}

async fn hincrbyex_adds_and_lets_the_hash_expire(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hset(key, "other", value("v")), true);
    gives!(backend.any().hincrbyex(key, "n", 3, 100), 3);
    expect_ttl(backend, key, 90, 100).await?;
    gives!(backend.any().hincrbyex(key, "n", -1, 500), 2);
    expect_ttl(backend, key, 490, 500).await?;
    gives!(backend.any().hincrby(key, "n", 1), 3);
    expect_ttl(backend, key, 490, 500).await?;
    gives!(backend.any().hincrbyex(key, "n", 1, 0), 4);
    gives!(backend.any().exists(key), false);
    Ok(())
}

async fn hincrbyex_increments_and_expires_independently(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    gives!(backend.any().hincrbyex(key, "n", 1, i64::MAX), 1);
    gives!(ttl(backend, key), -1);
    gives!(backend.any().hset(key, "x", value("abc")), true);
    refused!(backend.any().hincrbyex(key, "x", 1, 100), "ERR hash value is not an integer");
    expect_ttl(backend, key, 90, 100).await?;
    gives!(backend.any().hget(key, "x"), Some(value("abc")));
    let string = &backend.name("string");
    gives!(backend.any().set(string, value("v")), ());
    refused!(backend.any().hincrbyex(string, "x", 1, 100), "WRONGTYPE");
    expect_ttl(backend, string, 90, 100).await
}

async fn a_hash_call_refuses_another_type(backend: &Backend) -> Outcome {
    let key = &backend.name("string");
    gives!(backend.any().set(key, value("v")), ());
    refused!(backend.any().hset(key, "f", value("v")), "WRONGTYPE");
    refused!(backend.any().hget(key, "f"), "WRONGTYPE");
    refused!(backend.any().hgetall(key), "WRONGTYPE");
    refused!(backend.any().hdel(key, "f"), "WRONGTYPE");
    refused!(backend.any().hlen(key), "WRONGTYPE");
    refused!(backend.any().hincrby(key, "f", 1), "WRONGTYPE");
    gives!(backend.any().get(key), Some(value("v")));
    Ok(())
}

async fn ttl(backend: &Backend, key: &str) -> Result<i64, quorate::presence::Error> {
    let reply = backend.any().command(vec![value("TTL"), key.to_owned().into()]).await?;
    Ok(if let Reply::Integer(seconds) = reply { seconds } else { -100 })
}

/// Checks that the key's TTL is within `min..=max` seconds.
async fn expect_ttl(backend: &Backend, key: &str, min: i64, max: i64) -> Outcome {
    let seconds = ttl(backend, key).await.map_err(to_failure)?;
    ensure_eq(
        &format!("{seconds} s left are {min} to {max} s"),
        (min..=max).contains(&seconds),
        true,
    )
}
