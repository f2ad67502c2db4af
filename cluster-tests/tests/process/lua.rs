//! Lua scripts of many clients while the leader is killed, and scripts that do not end.
//!
//! Owns: the clients and the sums. Invariant: a script that was answered took effect once, with all of its calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_tests::harness::chance::Chance;
use cluster_tests::harness::endpoint::{Effect, Endpoint, another, attempt, read_number};
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::{Group, Plan};
use tokio::time::{Instant, sleep};

const CLIENTS: usize = 64;
const PATIENCE: Duration = Duration::from_secs(30);

/// Ten calls on one key, of which each reads what the one before has written, and one on the client's own.
const COUNT: &str = "
    for call = 1, 10 do
        redis.call('SET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1)
    end
    return redis.call('HINCRBY', 'clients', ARGV[1], 1)";

/// How many scripts of a client surely took effect, and how many more may have.
#[derive(Debug, Default)]
struct Sum {
    done: u64,
    unknown: u64,
}

/// What the clients share: whether they are to end, and how many scripts were answered.
#[derive(Debug, Default)]
struct Work {
    is_over: AtomicBool,
    answered: AtomicU64,
}

impl Work {
    /// Waits until so many more scripts were answered.
    async fn goes_on(&self, more: u64) {
        let (wanted, deadline) =
            (self.answered.load(Ordering::Relaxed) + more, Instant::now() + PATIENCE);
        while self.answered.load(Ordering::Relaxed) < wanted {
            assert!(Instant::now() < deadline, "no {more} scripts within {PATIENCE:?}");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn client(number: usize, endpoints: Vec<Endpoint>, work: Arc<Work>) -> Outcome<Sum> {
    let (mut sum, mut chance) = (Sum::default(), Chance::new(Some(number as u64)));
    let mut endpoint = endpoints.get(number % endpoints.len()).cloned();
    let name = number.to_string();
    while let Some(here) = endpoint.take() {
        if let Ok(mut client) = here.open().await {
            while !work.is_over.load(Ordering::Relaxed) {
                let words = [&b"EVAL"[..], COUNT.as_bytes(), b"1", b"sum", name.as_bytes()];
                match attempt(&mut client, &words).await {
                    Effect::Done(_) => {
                        sum.done += 1;
                        work.answered.fetch_add(1, Ordering::Relaxed);
                    }
                    Effect::Refused(_) => {}
                    Effect::Unknown(text) if text.starts_with("UNKNOWN") => sum.unknown += 1,
                    Effect::Unknown(text) => return Err(Failure::new(text)),
                    Effect::Cut => {
                        sum.unknown += 1;
                        break;
                    }
                }
            }
        }
        if !work.is_over.load(Ordering::Relaxed) {
            endpoint = another(&endpoints, Some(here.slot), &mut chance);
        }
    }
    Ok(sum)
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_of_many_clients_take_effect_once_though_the_leader_is_killed() -> Outcome {
    let mut group = Group::new(Plan::default())?;
    group.start(&[1, 2, 3]).await?;
    let work = Arc::new(Work::default());
    let start = |number| tokio::spawn(client(number, group.open(), Arc::clone(&work)));
    let clients: Vec<_> = (0..CLIENTS).map(start).collect();
    work.goes_on(500).await;
    let leader = group.leader().await?;
    group.kill(leader).await?;
    work.goes_on(500).await;
    work.is_over.store(true, Ordering::Relaxed);
    let endpoint = group.open().first().cloned().ok_or_else(|| Failure::new("no node is left"))?;
    let (mut total, mut answered) = (0, 0);
    for (number, client) in clients.into_iter().enumerate() {
        let Sum { done, unknown } =
            client.await.map_err(|error| Failure::new(error.to_string()))??;
        let name = number.to_string();
        let counted =
            read_number(&mut endpoint.open().await?, &[b"HGET", b"clients", name.as_bytes()])
                .await?;
        let told = format!("client {number}: {counted}, answered {done}, unknown {unknown}");
        assert!((done..=done + unknown).contains(&counted), "{told}");
        (total, answered) = (total + counted, answered + done);
    }
    let sum = read_number(&mut endpoint.open().await?, &[b"GET", b"sum"]).await?;
    assert_eq!(sum, 10 * total, "each script has ten calls");
    assert!(answered > 100, "{answered} scripts were answered");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_does_not_end_keeps_nobody_from_reading_and_others_from_writing_for_a_while()
-> Outcome {
    // On a busy machine, the default could take longer than a client waits.
    let config = "[scripts]\ntime_max = \"1s\"\n".to_owned();
    let mut group = Group::new(Plan { config, ..Plan::default() })?;
    group.start(&[1, 2, 3]).await?;
    let endpoints = group.open();
    let mut clients = Vec::new();
    for endpoint in &endpoints {
        clients.push(endpoint.open().await?);
    }
    let [endless, writer, reader] = &mut clients[..] else { panic!("three nodes") };
    assert!(matches!(attempt(writer, &[b"SET", b"k", b"0"]).await, Effect::Done(_)));
    let script = [&b"EVAL"[..], b"redis.call('SET', 'k', 'x') while true do end", b"0"];
    let is_over = AtomicBool::new(false);
    let reads = AtomicU64::new(0);
    let (ended, overtaking, read) = tokio::join!(
        async {
            let ended = attempt(endless, &script).await;
            is_over.store(true, Ordering::Relaxed);
            ended
        },
        async {
            let mut most = 0;
            while !is_over.load(Ordering::Relaxed) {
                let before = reads.load(Ordering::Relaxed);
                let written = attempt(writer, &[b"INCR", b"n"]).await;
                assert!(matches!(written, Effect::Done(_)), "{written:?}");
                most = most.max(reads.load(Ordering::Relaxed) - before);
            }
            most
        },
        async {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(read_number(reader, &[b"GET", b"k"]).await?, 0, "no effect is seen");
                reads.fetch_add(1, Ordering::Relaxed);
            }
            Outcome::Ok(())
        }
    );
    assert!(matches!(&ended, Effect::Unknown(text) if text.contains("ran longer")), "{ended:?}");
    read?;
    assert!(overtaking > 5, "only {overtaking} reads were answered while a write waited");
    Ok(())
}
