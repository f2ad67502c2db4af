//! Tests expiry and TIME on real nodes whose wall clocks change while they run.
//!
//! `libfaketime` shifts the wall clocks but not the timers; without it the tests are skipped. The
//! test process's own clock is the reference.

use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::{Cluster, wait_for};
use cluster_tests::harness::reply::Reply;
use cluster_tests::jepsen::nemesis::{faketime, faketime_vars, set_wall_clock};
use quorate::time::Clock;
use tokio::time::Instant;

const HOUR: i64 = 3_600_000;
const MINUTE: i64 = 60_000;
/// Generous, for busy machines.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Allowed difference between two time readings; generous, for busy machines.
const TOLERANCE_MS: i64 = 5_000;

/// A cluster whose wall clocks are controlled through files.
struct SkewedCluster {
    cluster: Cluster,
    clocks: Vec<PathBuf>,
}

impl SkewedCluster {
    /// Starts a cluster with all clocks `ahead` milliseconds off. Returns `None` without
    /// `libfaketime`.
    async fn start(count: usize, ahead: i64) -> Outcome<Option<Self>> {
        let library = match faketime() {
            Ok(library) => library,
            Err(why) => {
                crate::left_out(&format!("wall clocks that are set: {why}"));
                return Ok(None);
            }
        };
        let mut clocks = Vec::new();
        let cluster = Cluster::start_with(count, |slot, options, folder| {
            let clock = folder.join(format!("n{slot}.clock"));
            set_wall_clock(&clock, ahead)?;
            options.environment = faketime_vars(&library, &clock);
            clocks.push(clock);
            Ok(())
        });
        let cluster = cluster.await?;
        Ok(Some(Self { cluster, clocks }))
    }

    /// Sets all clocks and waits until TIME reflects the change on every node.
    async fn set(&self, ahead: i64) -> Outcome {
        self.clocks.iter().try_for_each(|clock| set_wall_clock(clock, ahead))?;
        for node in self.cluster.nodes() {
            await_offset(&mut node.client().await?, ahead).await?;
        }
        Ok(())
    }
}

/// Returns the true Unix time in milliseconds.
fn now() -> i64 {
    i64::try_from(Clock::system().now().as_millis()).unwrap_or(i64::MAX)
}

async fn number(client: &mut Client, line: &str) -> Outcome<i64> {
    let reply = client.ask(line).await?;
    let Reply::Integer(number) = reply else {
        return Err(Failure::new(format!("{line}: {reply}")));
    };
    Ok(number)
}

/// Returns the result of TIME in milliseconds.
async fn time(client: &mut Client) -> Outcome<i64> {
    let reply = client.ask("TIME").await?;
    let number = |at: usize| {
        let text = std::str::from_utf8(reply.elements()?.get(at)?.bytes()?).ok()?;
        text.parse::<i64>().ok()
    };
    let millis = number(0).zip(number(1)).map(|(seconds, micros)| seconds * 1_000 + micros / 1_000);
    millis.ok_or_else(|| Failure::new(format!("TIME: {reply}")))
}

/// Waits until TIME is `ahead` milliseconds ahead.
async fn await_offset(client: &mut Client, ahead: i64) -> Outcome {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let off = time(client).await? - now() - ahead;
        if off.abs() < TOLERANCE_MS {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Failure::new(format!("TIME is {off} ms from a clock {ahead} ms ahead")));
        }
    }
}

#[track_caller]
fn assert_near(label: &str, actual: i64, expected: i64) {
    assert!(
        (actual - expected).abs() < TOLERANCE_MS,
        "{label}: {actual}, expected about {expected}"
    );
}

async fn await_expiry(client: &mut Client, key: &str) -> Outcome {
    let deadline = Instant::now() + TIMEOUT;
    while number(client, &format!("EXISTS {key}")).await? == 1 {
        if Instant::now() > deadline {
            return Err(Failure::new(format!("{key} is still there")));
        }
    }
    Ok(())
}

/// Checks that TIME and the TTL commands agree, for a relative and an absolute deadline.
async fn check_ttls(client: &mut Client) -> Outcome {
    let time = time(client).await?;
    for key in ["after", "until"] {
        let ttl = number(client, &format!("PTTL {key}")).await?;
        let end = number(client, &format!("PEXPIRETIME {key}")).await?;
        assert_near(&format!("the end of {key}"), end, time + ttl);
        assert_near("in seconds", number(client, &format!("EXPIRETIME {key}")).await? * 1_000, end);
        assert_near("in seconds", number(client, &format!("TTL {key}")).await? * 1_000, ttl);
    }
    Ok(())
}

/// Tests a node whose clock starts `ahead`, is corrected, and is then skewed again.
async fn check_skew(ahead: i64) -> Outcome {
    let Some(skewed) = SkewedCluster::start(1, ahead).await? else { return Ok(()) };
    let mut client = skewed.cluster.node(1)?.client().await?;
    await_offset(&mut client, ahead).await?;
    client.ask("SET after v PX 1200000").await?;
    client.ask(&format!("SET until v PXAT {}", now() + ahead + 20 * MINUTE)).await?;
    check_ttls(&mut client).await?;

    // Started with a wrong clock, then set right.
    skewed.set(0).await?;
    let start = Instant::now();
    client.ask(&format!("SET s v PXAT {}", now() + 10 * MINUTE)).await?;
    assert_eq!(client.ask("GET s").await?, Reply::Bulk(b"v".to_vec()), "{ahead}");
    assert_near("after a correction", number(&mut client, "PTTL s").await?, 10 * MINUTE);
    assert_near("a time that goes by", number(&mut client, "PTTL after").await?, 20 * MINUTE);
    let ttl = 20 * MINUTE + ahead;
    let expected = if ttl > 0 { ttl } else { -2 };
    assert_near("an instant", number(&mut client, "PTTL until").await?, expected);

    // The clock is set wrong while the node runs.
    skewed.set(ahead).await?;
    let at = time(&mut client).await? + 1_500;
    client.ask("SET after v PX 1200000").await?;
    client.ask(&format!("SET until v PXAT {}", at + 20 * MINUTE)).await?;
    check_ttls(&mut client).await?;
    client.ask(&format!("SET a v PXAT {at}")).await?;
    assert_eq!(client.ask("GET a").await?, Reply::Bulk(b"v".to_vec()), "{ahead}");
    await_expiry(&mut client, "a").await?;
    assert!(time(&mut client).await? >= at, "it went before its time");
    client.ask("SET short v PX 1000").await?;
    await_expiry(&mut client, "short").await?;
    assert!(start.elapsed() < TIMEOUT * 2);
    assert_eq!(number(&mut client, "EXISTS after").await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn clock_ahead_affects_only_absolute_deadlines() -> Outcome {
    check_skew(HOUR).await?;
    check_skew(8 * HOUR).await
}

#[tokio::test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn clock_behind_affects_only_absolute_deadlines() -> Outcome {
    check_skew(-HOUR).await?;
    check_skew(-8 * HOUR).await
}

#[tokio::test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_leader_whose_clock_is_set_hours_ahead_of_the_others_expires_nothing() -> Outcome {
    let Some(skewed) = SkewedCluster::start(3, 0).await? else { return Ok(()) };
    let leader = skewed.cluster.leader().await?;
    let mut client = skewed.cluster.node(leader)?.client().await?;
    client.ask("SET after v PX 1200000").await?;
    client.ask(&format!("SET until v PXAT {}", now() + 20 * MINUTE)).await?;
    set_wall_clock(&skewed.clocks[leader - 1], 8 * HOUR)?;
    wait_for("the clock to be set", TIMEOUT, || async {
        let reply = skewed.cluster.node(leader)?.client().await?.ask("INFO server").await?;
        let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
        let micros = text.lines().find_map(|line| line.strip_prefix("server_time_usec:"));
        let millis = micros.and_then(|micros| micros.parse::<i64>().ok()).unwrap_or(0) / 1_000;
        if millis > now() + HOUR { Ok(()) } else { Err(Failure::new("not yet")) }
    })
    .await?;
    for node in skewed.cluster.nodes() {
        let mut client = node.client().await?;
        assert_near("TIME", time(&mut client).await?, now());
        check_ttls(&mut client).await?;
    }
    // Once the other clocks agree, the cluster adopts the new time.
    skewed.set(8 * HOUR).await?;
    assert_eq!(number(&mut client, "EXISTS after until").await?, 1);
    Ok(())
}
