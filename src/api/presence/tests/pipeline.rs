//! The order of writes that are in flight together, while nodes are cut off.

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use quorate_net::transport::Link;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::*;
use crate::api::presence::Pipeline;

fn ask(text: &str) -> Asked {
    Asked::one(text.split(' ').map(|word| word.to_owned().into()).collect())
}

fn number_in(reply: &Reply) -> u32 {
    let Reply::Bulk(text) = reply else { return 0 };
    str::from_utf8(text).unwrap().parse().unwrap()
}

/// Writes rising numbers, as the call queue of the Node.js package does. `SET` may be retried, and
/// `RPUSH` only if it has had no effect. Returns the numbers whose `RPUSH` has succeeded.
async fn write(presence: &ClusterPresence, until: Instant) -> Vec<u32> {
    let (mut pipeline, mut in_flight) = (Pipeline::default(), FuturesOrdered::new());
    let (mut next, mut pushed) = (1, Vec::new());
    while Instant::now() < until || !in_flight.is_empty() {
        if in_flight.is_empty() {
            pipeline = Pipeline::default();
        }
        let calls = [ask(&format!("SET last {next}")), ask(&format!("RPUSH all {next}"))];
        if in_flight.len() < 4
            && Instant::now() < until
            && let Some(started) = presence.try_start(&mut pipeline, Duration::ZERO, calls.iter())
        {
            in_flight.push_back(async move { started.await[1].is_ok().then_some(next) });
            next += 1;
            sleep(Duration::from_millis(15)).await;
        } else {
            pushed.extend(in_flight.next().await.unwrap());
        }
    }
    pushed
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn no_write_overtakes_another_in_cuts_that_end_sessions() {
    for seed in 1..=4 {
        let network = MemoryNetwork::new(seed);
        let [writer, reader, _third] = fleet(&network).await.map(ClusterPresence::new);
        network.set_default(Link { delay: Duration::from_millis(20), ..Link::default() });
        let (mut rng, until) =
            (StdRng::seed_from_u64(seed), Instant::now() + Duration::from_secs(20));
        let cut = async {
            while Instant::now() < until {
                sleep(Duration::from_millis(rng.random_range(500..2_000))).await;
                match rng.random_range(0..3) {
                    0 => network.isolate(address(rng.random_range(1..=3))),
                    1 => [2, 3].into_iter().for_each(|it| network.cut(address(it), address(1))),
                    _ => network.isolate(address(1)),
                }
                sleep(Duration::from_millis(rng.random_range(200..7_000))).await;
                network.heal();
            }
        };
        let watch = async {
            let mut highest = 0;
            while Instant::now() < until {
                if let [Ok(reply)] = &*reader.execute(vec![ask("GET last")]).await {
                    assert!(number_in(reply) >= highest, "seed {seed}: {highest} was overwritten");
                    highest = number_in(reply);
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        let (pushed, (), ()) = tokio::join!(write(&writer, until), cut, watch);
        let replies = reader.execute(vec![ask("LRANGE all 0 -1"), ask("GET last")]).await;
        let [Ok(Reply::Array(all)), Ok(last)] = &*replies else { panic!("{replies:?}") };
        let all: Vec<u32> = all.iter().map(number_in).collect();
        assert!(all.is_sorted_by(|a, b| a < b), "seed {seed}: {all:?}");
        assert!(pushed.len() > 20 && pushed.iter().all(|it| all.contains(it)), "seed {seed}");
        assert!(Some(&number_in(last)) >= pushed.last(), "seed {seed}");
    }
}
