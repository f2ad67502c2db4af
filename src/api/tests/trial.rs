//! A trial of a release gets no lock.

use quorate_base::variables::Variables;

use crate::api::Result;
use crate::node::{Config, Node};

#[tokio::test]
async fn every_lock_seems_taken_and_a_default_is_still_set() -> Result<()> {
    let variables = Variables::new(vec![("QUORATE_TRIAL".to_owned(), "1".to_owned())]);
    let node = variables.scope(Box::pin(Node::start(Config::default()))).await?;
    let db = node.db();
    assert_eq!(db.call::<Option<String>>(("SET", "lock", "a", "NX", "EX", 60)).await?, None);
    assert!(db.call::<Option<String>>(("SET", "other", "a", "NX", "GET")).await?.is_some());
    assert_eq!(db.call::<i64>(("SETNX", "price", 5)).await?, 0);
    assert_eq!(db.get::<i64>("price").await?, Some(5));
    assert_eq!(db.call::<i64>(("HSETNX", "paid", "monday", 1)).await?, 0);
    assert_eq!(db.call::<i64>(("HSET", "paid", "tuesday", 1)).await?, 1);
    assert!(node.claim(b"rewards").await?.is_none());
    node.leave().await;
    Ok(())
}
