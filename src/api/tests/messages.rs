//! Tests of subscriptions, lost or unreadable messages, and publishing in transactions.

use futures_util::StreamExt;
use tokio::time::timeout;

use super::{TIMEOUT, cluster, failure, nodes};
use crate::api::{Effect, ErrorKind, FromValue, Json, Result, Subscription};
use crate::node::Config;

async fn next<T: FromValue>(subscription: &mut Subscription<T>) -> Result<T> {
    timeout(TIMEOUT, subscription.next()).await.unwrap().unwrap().map(|it| it.payload)
}

#[tokio::test(start_paused = true)]
async fn subscription_survives_unreadable_message_and_ends_with_its_node() -> Result<()> {
    let [db, other, _] = nodes().await;
    let moves = db.psubscribe::<Json<[u8; 2]>>("room:*").await?;
    other.publish("room:1", "no JSON").await?;
    other.publish("room:2", Json([3, 4])).await?;
    let mut moves = moves.map(|it| it.map(|message| (message.channel, message.payload.0)));
    let first: Vec<_> = timeout(TIMEOUT, moves.by_ref().take(2).collect()).await.unwrap();
    assert_eq!(failure(first[0].clone()), (ErrorKind::Conversion, Effect::None));
    assert_eq!(first[1], Ok(("room:2".to_owned(), [3, 4])));
    db.node().leave().await;
    assert_eq!(timeout(TIMEOUT, moves.next()).await, Ok(None));
    assert_eq!(failure(other.subscribe::<String>(()).await), (ErrorKind::Invalid, Effect::None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_gets_loss_error_then_newest_messages() -> Result<()> {
    let [db] = nodes().await;
    let mut news = db.subscribe::<Vec<u8>>("news").await?;
    for number in 0..100_u8 {
        db.publish("news", vec![number; 1024 * 1024]).await?;
    }
    let error = next(&mut news).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::MessagesLost);
    let kept: Vec<u8> =
        std::iter::from_fn(|| news.try_receive()).map(|it| it.unwrap().payload[0]).collect();
    assert_eq!(kept.last(), Some(&99));
    assert!(error.to_string().starts_with(&format!("{} messages are lost", kept[0])), "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn transaction_publishes_only_if_applied() -> Result<()> {
    let [db, other, _] = cluster(Config::default()).await;
    let mut news = other.subscribe::<String>("news").await?;
    let watch = db.watch("n").await?;
    db.incr("n").await?;
    assert_eq!(watch.transaction((db.publish("news", "no"), db.incr("n"))).await?, None);
    let calls = (db.publish("news", "one"), db.incr("n"), db.publish("news", "two"));
    assert_eq!(db.transaction(calls).await?, ((), 2, ()));
    assert_eq!([next(&mut news).await?, next(&mut news).await?], ["one", "two"]);
    Ok(())
}
