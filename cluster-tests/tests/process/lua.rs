//! Tests concurrent Lua scripts during a leader failure, and scripts that never finish.
//!
//! An acknowledged script must take effect exactly once, with all of its calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_tests::harness::endpoint::{Effect, Endpoint, attempt, pick_other, read_number};
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::{Cluster, Settings};
use cluster_tests::harness::rng::Rng;
use tokio::time::{Instant, sleep};

const CLIENTS: usize = 64;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Increments a shared key ten times by read-modify-write, and a per-client counter once.
const COUNTER_SCRIPT: &str = "
    for call = 1, 10 do
        redis.call('SET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1)
    end
    return redis.call('HINCRBY', 'clients', ARGV[1], 1)";

/// One client's acknowledged scripts, and those with an unknown outcome.
#[derive(Debug, Default)]
struct ScriptCounts {
    done: u64,
    unknown: u64,
}

/// State shared by all clients.
#[derive(Debug, Default)]
struct Progress {
    is_over: AtomicBool,
    answered: AtomicU64,
}

impl Progress {
    /// Waits until `more` further scripts have been acknowledged.
    async fn await_replies(&self, more: u64) {
        let (goal, deadline) =
            (self.answered.load(Ordering::Relaxed) + more, Instant::now() + PROGRESS_TIMEOUT);
        while self.answered.load(Ordering::Relaxed) < goal {
            assert!(Instant::now() < deadline, "no {more} scripts within {PROGRESS_TIMEOUT:?}");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn client(
    number: usize,
    endpoints: Vec<Endpoint>,
    work: Arc<Progress>,
) -> Outcome<ScriptCounts> {
    let (mut counts, mut rng) = (ScriptCounts::default(), Rng::new(Some(number as u64)));
    let mut endpoint = endpoints.get(number % endpoints.len()).cloned();
    let name = number.to_string();
    while let Some(node) = endpoint.take() {
        if let Ok(mut client) = node.open().await {
            while !work.is_over.load(Ordering::Relaxed) {
                let words =
                    [&b"EVAL"[..], COUNTER_SCRIPT.as_bytes(), b"1", b"sum", name.as_bytes()];
                match attempt(&mut client, &words).await {
                    Effect::Done(_) => {
                        counts.done += 1;
                        work.answered.fetch_add(1, Ordering::Relaxed);
                    }
                    Effect::Refused(_) => {}
                    Effect::Unknown(text) if text.starts_with("UNKNOWN") => counts.unknown += 1,
                    Effect::Unknown(text) => return Err(Failure::new(text)),
                    Effect::Closed => {
                        counts.unknown += 1;
                        break;
                    }
                }
            }
        }
        if !work.is_over.load(Ordering::Relaxed) {
            endpoint = pick_other(&endpoints, Some(node.slot), &mut rng);
        }
    }
    Ok(counts)
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_of_many_clients_take_effect_once_though_the_leader_is_killed() -> Outcome {
    let mut cluster = Cluster::new(Settings::default())?;
    cluster.start_nodes(&[1, 2, 3]).await?;
    let work = Arc::new(Progress::default());
    let start = |number| tokio::spawn(client(number, cluster.open(), Arc::clone(&work)));
    let clients: Vec<_> = (0..CLIENTS).map(start).collect();
    work.await_replies(500).await;
    let leader = cluster.leader().await?;
    cluster.kill(leader).await?;
    work.await_replies(500).await;
    work.is_over.store(true, Ordering::Relaxed);
    let endpoint =
        cluster.open().first().cloned().ok_or_else(|| Failure::new("no node is left"))?;
    let (mut total, mut answered) = (0, 0);
    for (number, client) in clients.into_iter().enumerate() {
        let ScriptCounts { done, unknown } =
            client.await.map_err(|error| Failure::new(error.to_string()))??;
        let name = number.to_string();
        let counted =
            read_number(&mut endpoint.open().await?, &[b"HGET", b"clients", name.as_bytes()])
                .await?;
        let message = format!("client {number}: {counted}, answered {done}, unknown {unknown}");
        assert!((done..=done + unknown).contains(&counted), "{message}");
        (total, answered) = (total + counted, answered + done);
    }
    let sum = read_number(&mut endpoint.open().await?, &[b"GET", b"sum"]).await?;
    assert_eq!(sum, 10 * total, "each script has ten calls");
    assert!(answered > 100, "{answered} scripts were answered");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn endless_script_delays_writes_but_not_reads() -> Outcome {
    // On a busy machine, the default could take longer than a client waits.
    let config = "[scripts]\ntime_max = \"1s\"\n".to_owned();
    let mut cluster = Cluster::new(Settings { config, ..Settings::default() })?;
    cluster.start_nodes(&[1, 2, 3]).await?;
    let endpoints = cluster.open();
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
            let mut max_reads = 0;
            while !is_over.load(Ordering::Relaxed) {
                let before = reads.load(Ordering::Relaxed);
                let written = attempt(writer, &[b"INCR", b"n"]).await;
                assert!(matches!(written, Effect::Done(_)), "{written:?}");
                max_reads = max_reads.max(reads.load(Ordering::Relaxed) - before);
            }
            max_reads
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
