//! `quorate::testing` as a game's tests use it: each fault has its effect, and ends.

use std::time::Duration;

use quorate::testing::Fleet;
use quorate::{ErrorKind, Result};
use tokio::time::{sleep, timeout};

/// Longer than a failover and a session's timeout, on the paused clock.
const LONG: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn only_the_larger_side_of_a_cut_writes() -> Result<()> {
    let mut fleet = Fleet::start(5).await?;
    assert_eq!(fleet.node(0).status().voters.len(), 5);
    fleet.cut(&[0, 1], &[2, 3, 4]);
    sleep(LONG).await;
    assert!(fleet.node(0).db().incr("lost").await.is_err());
    assert_eq!(fleet.node(2).db().incr("n").await?, 1);
    fleet.heal();
    fleet.settle().await?;
    assert_eq!(fleet.node(0).db().incr("n").await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn faults_of_a_link_hold_back_its_messages() -> Result<()> {
    let mut fleet = Fleet::start(3).await?;
    let dbs = [fleet.node(0).db(), fleet.node(1).db()];
    let mut count = 0;
    let mut arrives = async |fault: fn(&mut Fleet)| {
        count += 1;
        let channel = format!("news-{count}");
        let mut news = dbs[1].subscribe::<String>(&channel).await?;
        fault(&mut fleet);
        dbs[0].publish(&channel, "hi").await?;
        let has_arrived = timeout(Duration::from_millis(100), news.next()).await.is_ok();
        fleet.heal();
        sleep(Duration::from_secs(2)).await;
        fleet.settle().await.map(|_| has_arrived)
    };
    assert!(arrives(|it| it.cut_one_way(&[1], &[0])).await?);
    assert!(!arrives(|it| it.cut_one_way(&[0], &[1])).await?);
    assert!(!arrives(|it| it.lose(&[1], &[0], 1.0)).await?);
    assert!(!arrives(|it| it.delay(&[1], &[0], Duration::from_millis(150))).await?);
    assert!(arrives(|it| it.delay(&[1], &[0], Duration::from_millis(20))).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_kill_hands_nothing_over_and_a_stop_does() -> Result<()> {
    let mut fleet = Fleet::start(3).await?;
    let leader = fleet.settle().await?;
    let other = (leader + 1) % 3;
    let killed = fleet.node(other);
    let claim = killed.claim(b"room").await?;
    let game = fleet.spawn(other, |_| async move {
        let _held = claim;
        std::future::pending::<()>().await;
    });
    fleet.kill(other).await;
    assert!(game.await.unwrap_err().is_cancelled());
    assert!(fleet.node(leader).owner(b"room").await?.is_some());
    fleet.settle().await?;
    assert!(fleet.node(leader).owner(b"room").await?.is_none());
    assert!(killed.db().incr("n").await.is_err());

    let restarted = fleet.restart(other).await?;
    fleet.settle().await?;
    restarted.db().bound().set("online", 1).await?;
    fleet.stop(other).await;
    assert!(!fleet.node(leader).db().exists("online").await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_state_outlives_a_crash_of_all_machines() -> Result<()> {
    for size in 1..=3 {
        let mut fleet = Fleet::start(size).await?;
        fleet.node(0).db().incr("n").await?;
        for machine in 0..size {
            fleet.kill(machine).await;
        }
        for machine in 0..size {
            fleet.restart(machine).await?;
        }
        fleet.settle().await?;
        assert_eq!(fleet.node(0).db().incr("n").await?, 2, "{size} machines");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn options_of_the_url_apply_and_a_split_fleet_does_not_settle() -> Result<()> {
    let options = "lost_majority=continue&lost_majority_after=4s";
    let mut fleet = Fleet::builder().url_options(options).start(2).await?;
    fleet.isolate(0);
    sleep(LONG).await;
    assert_eq!(fleet.settle().await.unwrap_err().kind(), ErrorKind::Unavailable);
    for machine in 0..2 {
        assert_eq!(fleet.node(machine).db().incr("n").await?, 1);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "there is no machine 1; the fleet has 0 to 0")]
async fn wrong_arguments_name_the_limit() {
    assert!(Fleet::start(0).await.unwrap_err().to_string().contains("1 to 64"));
    let unknown = Fleet::builder().url_options("colour=red").start(1).await;
    assert_eq!(unknown.unwrap_err().kind(), ErrorKind::Config);
    Fleet::start(1).await.unwrap().cut(&[0], &[1]);
}
