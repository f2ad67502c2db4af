//! Checks of the set calls.

use bytes::Bytes;

use super::{Backend, checks, ensure_eq, gives, refused, to_failure, value, values};
use crate::harness::failure::Outcome;

checks!(
    sadd_counts_new_members,
    a_missing_set_has_no_members,
    members_are_bytes,
    srem_of_the_last_member_removes_the_key,
    sinter_returns_the_common_members,
    sinter_of_a_missing_set_is_empty,
    sinter_needs_a_key,
    a_set_call_refuses_another_type,
);

async fn members(backend: &Backend, key: &str) -> Outcome<Vec<Bytes>> {
    let mut members = backend.any().smembers(key).await.map_err(to_failure)?;
    members.sort();
    Ok(members)
}

async fn sadd_counts_new_members(backend: &Backend) -> Outcome {
    let key = &backend.name("set");
    gives!(backend.any().sadd(key, values(["a", "b", "a"])), 2);
    gives!(backend.any().sadd(key, values(["b", "c"])), 1);
    gives!(backend.any().sadd(key, values(["a"])), 0);
    gives!(backend.any().scard(key), 3);
    ensure_eq("members", members(backend, key).await?, values(["a", "b", "c"]))?;
    refused!(
        backend.any().sadd(key, Vec::new()),
        "ERR wrong number of arguments for 'sadd' command"
    );
    // Redis stores sets of integers in a different encoding.
    let numbers = &backend.name("set");
    gives!(backend.any().sadd(numbers, values(["10", "9", "-1"])), 3);
    gives!(backend.any().sismember(numbers, value("9")), true);
    gives!(backend.any().sismember(numbers, value("09")), false);
    gives!(backend.any().sadd(numbers, values(["x"])), 1);
    ensure_eq("members", members(backend, numbers).await?, values(["-1", "10", "9", "x"]))
}

async fn a_missing_set_has_no_members(backend: &Backend) -> Outcome {
    let key = &backend.name("set");
    gives!(backend.any().smembers(key), Vec::new());
    gives!(backend.any().scard(key), 0);
    gives!(backend.any().sismember(key, value("a")), false);
    gives!(backend.any().srem(key, values(["a"])), 0);
    gives!(backend.any().exists(key), false);
    Ok(())
}

async fn members_are_bytes(backend: &Backend) -> Outcome {
    let key = &backend.name("set");
    let odd: Vec<Bytes> =
        vec![Bytes::from_static(b""), Bytes::from_static(b"\x00\xff\r\n"), "☃".into()];
    gives!(backend.any().sadd(key, odd.clone()), 3);
    for member in &odd {
        gives!(backend.any().sismember(key, member.clone()), true);
    }
    let mut sorted = odd;
    sorted.sort();
    ensure_eq("members", members(backend, key).await?, sorted)
}

async fn srem_of_the_last_member_removes_the_key(backend: &Backend) -> Outcome {
    let key = &backend.name("set");
    gives!(backend.any().sadd(key, values(["a", "b", "c"])), 3);
    gives!(backend.any().srem(key, values(["a", "x", "b"])), 2);
    gives!(backend.any().sismember(key, value("a")), false);
    gives!(backend.any().exists(key), true);
    gives!(backend.any().srem(key, values(["c"])), 1);
    gives!(backend.any().exists(key), false);
    refused!(
        backend.any().srem(key, Vec::new()),
        "ERR wrong number of arguments for 'srem' command"
    );
    Ok(())
}

async fn sinter_returns_the_common_members(backend: &Backend) -> Outcome {
    let (a, b, c) = (&backend.name("{i}"), &backend.name("{i}"), &backend.name("{i}"));
    gives!(backend.any().sadd(a, values(["1", "2", "3", "4"])), 4);
    gives!(backend.any().sadd(b, values(["2", "3", "4", "5"])), 4);
    gives!(backend.any().sadd(c, values(["3", "4", "x"])), 3);
    for (keys, expected) in [
        (vec![a], vec!["1", "2", "3", "4"]),
        (vec![a, a], vec!["1", "2", "3", "4"]),
        (vec![a, b], vec!["2", "3", "4"]),
        (vec![c, a, b], vec!["3", "4"]),
    ] {
        let keys: Vec<&str> = keys.into_iter().map(String::as_str).collect();
        let mut actual = backend.any().sinter(&keys).await.map_err(to_failure)?;
        actual.sort();
        let expected: Vec<Bytes> = expected.into_iter().map(Bytes::from).collect();
        ensure_eq(&format!("{keys:?}"), actual, expected)?;
    }
    Ok(())
}

async fn sinter_of_a_missing_set_is_empty(backend: &Backend) -> Outcome {
    let (a, b) = (&backend.name("{i}"), &backend.name("{i}"));
    gives!(backend.any().sadd(a, values(["1"])), 1);
    gives!(backend.any().sinter(&[a, b]), Vec::new());
    gives!(backend.any().sinter(&[b, a]), Vec::new());
    gives!(backend.any().sinter(&[b]), Vec::new());
    Ok(())
}

async fn sinter_needs_a_key(backend: &Backend) -> Outcome {
    refused!(backend.any().sinter(&[]), "ERR wrong number of arguments for 'sinter' command");
    Ok(())
}

async fn a_set_call_refuses_another_type(backend: &Backend) -> Outcome {
    let (key, set) = (&backend.name("{i}"), &backend.name("{i}"));
    gives!(backend.any().set(key, value("v")), ());
    gives!(backend.any().sadd(set, values(["a"])), 1);
    refused!(backend.any().sadd(key, values(["a"])), "WRONGTYPE");
    refused!(backend.any().smembers(key), "WRONGTYPE");
    refused!(backend.any().sismember(key, value("a")), "WRONGTYPE");
    refused!(backend.any().srem(key, values(["a"])), "WRONGTYPE");
    refused!(backend.any().scard(key), "WRONGTYPE");
    refused!(backend.any().sinter(&[set, key]), "WRONGTYPE");
    Ok(())
}
