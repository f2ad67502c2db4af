//! Tests of `TickHandle`: call order, queue limit and shutdown.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, failure, nodes};
use crate::api::{Effect, ErrorKind, Pending, Result, TickHandle};
use crate::node::Node;

async fn poll_result<T>(mut pending: Pending<T>) -> Result<T> {
    let ticks = async {
        loop {
            match pending.try_take() {
                Some(result) => return result,
                None => sleep(Duration::from_millis(16)).await,
            }
        }
    };
    timeout(TIMEOUT, ticks).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn calls_stay_ordered_and_do_not_wait_for_blocking_calls() -> Result<()> {
    let [db] = nodes().await;
    let handle = TickHandle::new(db.node().clone(), Handle::current());
    let mut news = db.subscribe::<usize>("news").await?;
    let popped = handle.send(db.blpop::<String>("jobs", Duration::MAX));
    let mut lengths = Vec::new();
    for number in 0..100_usize {
        handle.send(db.rpush("list", number));
        if number % 10 == 0 {
            handle.send(db.publish("news", number));
            lengths.push((number, handle.send(db.local().llen("list"))));
        }
    }
    let list = handle.send(db.lrange::<usize>("list", 0, -1));
    handle.send(db.rpush("jobs", "last"));
    assert_eq!(poll_result(list).await?, Vec::from_iter(0..100));
    for (number, length) in lengths {
        assert_eq!(poll_result(length).await?, number as u64 + 1);
        assert_eq!(news.try_receive().unwrap()?.payload, number);
    }
    assert_eq!(poll_result(popped).await?.unwrap(), "last");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn full_queue_rejects_calls_until_drained() -> Result<()> {
    let [db] = nodes().await;
    let handle = TickHandle::new(db.node().clone(), Handle::current());
    let field = bytes::Bytes::from(vec![0; 15 * 1024 * 1024]);
    let send = || handle.send(db.hexists("hash", &field));
    let queued = [send(), send(), send(), send()];
    assert_eq!(failure(send().try_take().unwrap()), (ErrorKind::Unavailable, Effect::None));
    for pending in queued {
        assert!(!poll_result(pending).await?);
    }
    assert!(!poll_result(send()).await?);
    Ok(())
}

#[test]
fn handle_that_is_dropped_finishes_its_calls_and_leaves() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let start = || Node::builder().cluster("ticks").folder(folder.path()).start_blocking();
    let first = start()?;
    let second = start()?;
    let db = first.db();
    assert!(first.send(db.bound().hset("players", "ann", 1)).wait()?);
    let node = first.node().clone();
    assert!(first.spawn(async move { Ok(node.claim(b"room").await?) }).wait()?.is_some());
    for _ in 0..100 {
        first.send(db.incr("n"));
    }
    drop(first);
    assert_eq!(second.wait(second.db().get("n"))?, Some(100_i64));
    assert_eq!(second.wait(second.db().hlen("players"))?, 0);
    Ok(())
}
