//! Deadlines and TIME of real nodes whose wall clocks are set while they run.
//!
//! Owns: what clients see before and after a clock is set. Does not own: how it is set; `libfaketime` does that, and leaves the timers
//! alone. Without it the tests say what they left out. Invariant: the clock of this process is the right one.

use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::{Cluster, wait_for};
use cluster_tests::harness::reply::Reply;
use cluster_tests::jepsen::nemesis::{faketime, set_wall_clock, steered_by};
use quorate::time::Clock;
use tokio::time::Instant;

const HOUR: i64 = 3_600_000;
const MINUTE: i64 = 60_000;
/// How long something may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);
/// How many milliseconds two replies may be apart for the same reason.
const APART: i64 = 5_000;

/// Nodes whose wall clocks follow files.
struct Steered {
    cluster: Cluster,
    clocks: Vec<PathBuf>,
}

impl Steered {
    /// Starts a cluster whose wall clocks are all `ahead` milliseconds ahead. None where there is no `libfaketime`.
    async fn start(count: usize, ahead: i64) -> Outcome<Option<Self>> {
        let library = match faketime() {
            Ok(library) => library,
            Err(why) => {
                crate::left_out(&format!("wall clocks that are set: {why}"));
                return Ok(None);
            }
        };
        let mut clocks = Vec::new();
        let cluster = Cluster::start_with(count, |place, options, folder| {
            let clock = folder.join(format!("n{place}.clock"));
            set_wall_clock(&clock, ahead)?;
            options.environment = steered_by(&library, &clock);
            clocks.push(clock);
            Ok(())
        });
        let cluster = cluster.await?;
        Ok(Some(Self { cluster, clocks }))
    }

    /// Sets the clocks of all nodes, and waits until TIME says so everywhere.
    async fn set(&self, ahead: i64) -> Outcome {
        self.clocks.iter().try_for_each(|clock| set_wall_clock(clock, ahead))?;
        for node in &self.cluster.nodes {
            is_time(&mut node.client().await?, ahead).await?;
        }
        Ok(())
    }
}

/// Unix time in milliseconds, which this process has right.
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

/// What TIME tells, in milliseconds.
async fn time(client: &mut Client) -> Outcome<i64> {
    let reply = client.ask("TIME").await?;
    let number = |at: usize| {
        let text = std::str::from_utf8(reply.elements()?.get(at)?.bytes()?).ok()?;
        text.parse::<i64>().ok()
    };
    let told = number(0).zip(number(1)).map(|(seconds, micros)| seconds * 1_000 + micros / 1_000);
    told.ok_or_else(|| Failure::new(format!("TIME: {reply}")))
}

/// Waits until TIME is `ahead` milliseconds ahead.
async fn is_time(client: &mut Client, ahead: i64) -> Outcome {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let off = time(client).await? - now() - ahead;
        if off.abs() < APART {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Failure::new(format!("TIME is {off} ms from a clock {ahead} ms ahead")));
        }
    }
}

#[track_caller]
fn near(what: &str, found: i64, expected: i64) {
    assert!((found - expected).abs() < APART, "{what}: {found}, expected about {expected}");
}

/// Waits until `key` is gone.
async fn goes(client: &mut Client, key: &str) -> Outcome {
    let deadline = Instant::now() + PATIENCE;
    while number(client, &format!("EXISTS {key}")).await? == 1 {
        if Instant::now() > deadline {
            return Err(Failure::new(format!("{key} is still there")));
        }
    }
    Ok(())
}

/// A key that expires after some time, and one that expires at an instant, each with all that tells of its end.
async fn agree(client: &mut Client) -> Outcome {
    let time = time(client).await?;
    for key in ["after", "until"] {
        let left = number(client, &format!("PTTL {key}")).await?;
        let end = number(client, &format!("PEXPIRETIME {key}")).await?;
        near(&format!("the end of {key}"), end, time + left);
        near("in seconds", number(client, &format!("EXPIRETIME {key}")).await? * 1_000, end);
        near("in seconds", number(client, &format!("TTL {key}")).await? * 1_000, left);
    }
    Ok(())
}

/// What happens to clients of a node whose clock starts `ahead` and is then set right, and set wrong again.
async fn one_clock(ahead: i64) -> Outcome {
    let Some(steered) = Steered::start(1, ahead).await? else { return Ok(()) };
    let mut client = steered.cluster.nodes[0].client().await?;
    is_time(&mut client, ahead).await?;
    client.ask("SET after v PX 1200000").await?;
    client.ask(&format!("SET until v PXAT {}", now() + ahead + 20 * MINUTE)).await?;
    agree(&mut client).await?;

    // Started with a wrong clock, then set right.
    steered.set(0).await?;
    let begun = Instant::now();
    client.ask(&format!("SET s v PXAT {}", now() + 10 * MINUTE)).await?;
    assert_eq!(client.ask("GET s").await?, Reply::Bulk(b"v".to_vec()), "{ahead}");
    near("after a correction", number(&mut client, "PTTL s").await?, 10 * MINUTE);
    near("a time that goes by", number(&mut client, "PTTL after").await?, 20 * MINUTE);
    let left = 20 * MINUTE + ahead;
    let expected = if left > 0 { left } else { -2 };
    near("an instant", number(&mut client, "PTTL until").await?, expected);

    // The clock is set wrong while the node runs.
    steered.set(ahead).await?;
    let at = time(&mut client).await? + 1_500;
    client.ask("SET after v PX 1200000").await?;
    client.ask(&format!("SET until v PXAT {}", at + 20 * MINUTE)).await?;
    agree(&mut client).await?;
    client.ask(&format!("SET a v PXAT {at}")).await?;
    assert_eq!(client.ask("GET a").await?, Reply::Bulk(b"v".to_vec()), "{ahead}");
    goes(&mut client, "a").await?;
    assert!(time(&mut client).await? >= at, "it went before its time");
    client.ask("SET short v PX 1000").await?;
    goes(&mut client, "short").await?;
    assert!(begun.elapsed() < PATIENCE * 2);
    assert_eq!(number(&mut client, "EXISTS after").await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_clock_that_is_hours_ahead_or_set_so_moves_absolute_deadlines_alone() -> Outcome {
    one_clock(HOUR).await?;
    one_clock(8 * HOUR).await
}

#[tokio::test]
async fn a_clock_that_is_hours_behind_or_set_so_moves_absolute_deadlines_alone() -> Outcome {
    one_clock(-HOUR).await?;
    one_clock(-8 * HOUR).await
}

#[tokio::test]
async fn a_leader_whose_clock_is_set_hours_ahead_of_the_others_expires_nothing() -> Outcome {
    let Some(steered) = Steered::start(3, 0).await? else { return Ok(()) };
    let leader = steered.cluster.leader().await?;
    let mut client = steered.cluster.nodes[leader].client().await?;
    client.ask("SET after v PX 1200000").await?;
    client.ask(&format!("SET until v PXAT {}", now() + 20 * MINUTE)).await?;
    set_wall_clock(&steered.clocks[leader], 8 * HOUR)?;
    wait_for("the clock to be set", PATIENCE, || async {
        let reply = steered.cluster.nodes[leader].client().await?.ask("INFO server").await?;
        let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
        let micros = text.lines().find_map(|line| line.strip_prefix("server_time_usec:"));
        let millis = micros.and_then(|micros| micros.parse::<i64>().ok()).unwrap_or(0) / 1_000;
        if millis > now() + HOUR { Ok(()) } else { Err(Failure::new("not yet")) }
    })
    .await?;
    for node in &steered.cluster.nodes {
        let mut client = node.client().await?;
        near("TIME", time(&mut client).await?, now());
        agree(&mut client).await?;
    }
    // The others are set too: then that is the time.
    steered.set(8 * HOUR).await?;
    assert_eq!(number(&mut client, "EXISTS after until").await?, 1);
    Ok(())
}
