//! Checks of the list calls, including blocking pops.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::{Backend, checks, ensure_eq, gives, refused, to_failure, value, values};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;

checks!(
    pushed_elements_keep_their_order,
    the_last_pop_removes_the_key,
    a_list_call_refuses_another_type,
    brpop_pops_from_the_first_non_empty_list,
    brpop_times_out,
    brpop_is_woken_by_a_push_on_any_node,
    waiters_are_served_in_arrival_order,
    a_cancelled_brpop_consumes_nothing,
    brpop_refuses_bad_keys_and_blocks_no_other_call,
);

async fn pushed_elements_keep_their_order(backend: &Backend) -> Outcome {
    let key = &backend.name("list");
    gives!(backend.any().rpush(key, values(["c", "d"])), 2);
    gives!(backend.any().lpush(key, values(["b", "a"])), 4);
    gives!(backend.any().rpush(key, values([""])), 5);
    gives!(backend.any().llen(key), 5);
    for expected in ["a", "b", "c", "d", ""] {
        gives!(backend.any().lpop(key), Some(value(expected)));
    }
    gives!(backend.any().lpush(key, values(["1", "2", "3"])), 3);
    gives!(backend.any().rpop(key), Some(value("1")));
    gives!(backend.any().lpop(key), Some(value("3")));
    refused!(
        backend.any().rpush(key, Vec::new()),
        "ERR wrong number of arguments for 'rpush' command"
    );
    refused!(
        backend.any().lpush(key, Vec::new()),
        "ERR wrong number of arguments for 'lpush' command"
    );
    Ok(())
}

async fn the_last_pop_removes_the_key(backend: &Backend) -> Outcome {
    let key = &backend.name("list");
    gives!(backend.any().rpop(key), None);
    gives!(backend.any().lpop(key), None);
    gives!(backend.any().llen(key), 0);
    gives!(backend.any().rpush(key, values(["\0"])), 1);
    gives!(backend.any().rpop(key), Some(Bytes::from_static(b"\0")));
    gives!(backend.any().exists(key), false);
    Ok(())
}

async fn a_list_call_refuses_another_type(backend: &Backend) -> Outcome {
    let key = &backend.name("string");
    gives!(backend.any().set(key, value("v")), ());
    refused!(backend.any().rpush(key, values(["e"])), "WRONGTYPE");
    refused!(backend.any().lpush(key, values(["e"])), "WRONGTYPE");
    refused!(backend.any().rpop(key), "WRONGTYPE");
    refused!(backend.any().lpop(key), "WRONGTYPE");
    refused!(backend.any().llen(key), "WRONGTYPE");
    Ok(())
}

async fn brpop_pops_from_the_first_non_empty_list(backend: &Backend) -> Outcome {
    let (a, b, c) = (&backend.name("{l}"), &backend.name("{l}"), &backend.name("{l}"));
    gives!(backend.any().rpush(b, values(["1", "2"])), 2);
    gives!(backend.any().rpush(c, values(["3"])), 1);
    let keys: [&str; 3] = [a, b, c];
    gives!(backend.any().brpop(&keys, None), Some((b.clone(), value("2"))));
    gives!(backend.any().brpop(&keys, Some(Duration::from_secs(1))), Some((b.clone(), value("1"))));
    gives!(backend.any().brpop(&keys, None), Some((c.clone(), value("3"))));
    Ok(())
}

async fn brpop_times_out(backend: &Backend) -> Outcome {
    let (a, b) = (&backend.name("{l}"), &backend.name("{l}"));
    let start = Instant::now();
    gives!(backend.any().brpop(&[a, b], Some(Duration::from_millis(300))), None);
    let waited = start.elapsed();
    ensure_eq(
        &format!("waited {waited:?} for 300 ms"),
        waited < Duration::from_millis(290),
        false,
    )?;
    gives!(backend.any().brpop(&[a], Some(Duration::from_micros(1))), None);
    // The timed-out calls must not consume a later push.
    gives!(backend.any().rpush(b, values(["e"])), 1);
    gives!(backend.any().llen(b), 1);
    Ok(())
}

async fn brpop_is_woken_by_a_push_on_any_node(backend: &Backend) -> Outcome {
    for number in 0..6 {
        let (a, b) = (backend.name("{l}"), backend.name("{l}"));
        let waiter =
            spawn_brpop(backend, number, vec![a.clone(), b.clone()], Duration::from_secs(30));
        wait_until_blocked(backend, number, &waiter).await;
        gives!(backend.at(number + 1).rpush(&b, values(["e", "f"])), 2);
        ensure_eq("served", join_brpop(waiter).await?, Some((b.clone(), value("f"))))?;
        gives!(backend.at(number + 2).llen(&b), 1);
    }
    Ok(())
}

async fn waiters_are_served_in_arrival_order(backend: &Backend) -> Outcome {
    let key = backend.name("list");
    let mut all = Vec::new();
    for number in 0..3 {
        let waiter = spawn_brpop(backend, number, vec![key.clone()], Duration::from_secs(30));
        wait_until_blocked(backend, number, &waiter).await;
        all.push(waiter);
    }
    for (index, waiter) in all.into_iter().enumerate() {
        let element = Bytes::from(index.to_string());
        gives!(backend.any().rpush(&key, vec![element.clone()]), 1);
        ensure_eq("served in turn", join_brpop(waiter).await?, Some((key.clone(), element)))?;
    }
    Ok(())
}

async fn a_cancelled_brpop_consumes_nothing(backend: &Backend) -> Outcome {
    let key = &backend.name("list");
    for number in 0..3 {
        let limit = Duration::from_millis(200);
        let waited = timeout(limit, backend.at(number).brpop(&[key], None)).await;
        ensure_eq("it waits", waited.is_err(), true)?;
    }
    // Cancellation is asynchronous, so retry until a pushed element stays.
    wait_for("the waits to end", Duration::from_secs(20), || async {
        backend.any().rpush(key, values(["e"])).await.map_err(to_failure)?;
        match backend.any().llen(key).await.map_err(to_failure)? {
            0 => Err(Failure::new("somebody took it")),
            _more => Ok(()),
        }
    })
    .await
}

async fn brpop_refuses_bad_keys_and_blocks_no_other_call(backend: &Backend) -> Outcome {
    let (string, list) = (&backend.name("{l}"), backend.name("{l}"));
    gives!(backend.any().set(string, value("v")), ());
    refused!(backend.any().brpop(&[string], None), "WRONGTYPE");
    refused!(backend.any().brpop(&[], None), "ERR wrong number of arguments for 'brpop' command");
    let waiter = spawn_brpop(backend, 0, vec![list.clone()], Duration::from_secs(30));
    wait_until_blocked(backend, 0, &waiter).await;
    let start = Instant::now();
    for _ in 0..20 {
        gives!(backend.at(0).get(string), Some(value("v")));
    }
    ensure_eq("calls beside a wait", start.elapsed() < Duration::from_secs(10), true)?;
    gives!(backend.at(0).lpush(&list, values(["e"])), 1);
    ensure_eq("served", join_brpop(waiter).await?, Some((list, value("e"))))
}

type Popped = Option<(String, Bytes)>;

fn spawn_brpop(
    backend: &Backend,
    number: usize,
    keys: Vec<String>,
    time: Duration,
) -> JoinHandle<Outcome<Popped>> {
    let presence = backend.at(number).clone();
    tokio::spawn(async move {
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        presence.brpop(&keys, Some(time)).await.map_err(to_failure)
    })
}

/// Allows the BRPOP time to block, since no API reports when it has.
async fn wait_until_blocked(
    backend: &Backend,
    number: usize,
    waiter: &JoinHandle<Outcome<Popped>>,
) {
    let start = Instant::now();
    while start.elapsed() < Duration::from_millis(150) && !waiter.is_finished() {
        // Make a round trip through the same presence.
        drop(backend.at(number).exists("nothing").await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn join_brpop(waiter: JoinHandle<Outcome<Popped>>) -> Outcome<Popped> {
    waiter.await.map_err(|error| Failure::new(error.to_string()))?
}
