//! The log of a program whose subscriber has no filter.

use std::io::{Read, Seek};
use std::time::Duration;

use quorate::Result;
use quorate::testing::Fleet;
use tracing::{Dispatch, Level};

/// Returns what a subscriber at `level` gets while each node of a fleet is restarted, and one is killed.
async fn log_of_restarts(level: Level) -> Result<String> {
    let mut file = tempfile::tempfile().unwrap();
    let lines = tracing_subscriber::fmt().with_max_level(level).with_ansi(false);
    // With only one subscriber, `tracing` would let the threads of other tests switch lines off.
    let _second = Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _scope =
        tracing::subscriber::set_default(lines.with_writer(file.try_clone().unwrap()).finish());
    let mut fleet = Fleet::start(3).await?;
    for number in 0..3 {
        fleet.stop(number).await;
        fleet.restart(number).await?.db().incr("starts").await?;
        fleet.settle().await?;
    }
    tracing::info!("the kill");
    let leader = fleet.settle().await?;
    fleet.kill(leader).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    fleet.settle().await?;
    let mut log = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut log).unwrap();
    Ok(log)
}

#[tokio::test(start_paused = true)]
async fn a_log_without_a_filter_has_no_lines_of_libraries() -> Result<()> {
    let log = log_of_restarts(Level::INFO).await?;
    let is_foreign = |line: &&str| line.contains(" openraft") || line.contains(" chitchat");
    assert_eq!(log.lines().filter(is_foreign).collect::<Vec<_>>(), [""; 0]);
    let (clean, killed) = log.split_once("the kill").unwrap();
    assert!(clean.contains(" INFO quorate"), "{clean}");
    assert!(!clean.contains(" WARN ") && !clean.contains(" ERROR "), "{clean}");
    assert!(killed.contains(" WARN quorate"), "{killed}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_level_debug_shows_the_raft_library() -> Result<()> {
    assert!(log_of_restarts(Level::DEBUG).await?.contains("openraft::"));
    Ok(())
}
