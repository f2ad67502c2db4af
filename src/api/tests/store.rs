//! What a game on one machine can do while its store is down.

use std::net::UdpSocket;
use std::time::Duration;

use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, failure};
use crate::api::room::{Context, Event, Room};
use crate::api::{Effect, ErrorKind, Result};
use crate::node::Node;

/// Answers each input, and saves first if the input says so.
#[derive(Serialize, Deserialize)]
struct Table {
    has_loop: bool,
}

impl Room for Table {
    type Input = bool;
    type Output = bool;

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<bool>) -> Result<()> {
        if event == Event::Created && self.has_loop {
            room.every("tick", Duration::from_millis(100));
        }
        if matches!(event, Event::Timer(_)) && !self.has_loop {
            room.save();
            return room.set_metadata(&true);
        }
        let Event::Input(_, saves) = event else { return Ok(()) };
        room.after("turn", Duration::from_secs(4));
        if saves {
            room.save();
        }
        room.reply(&saves)
    }
}

#[tokio::test]
async fn players_join_during_an_outage_and_nothing_unsaved_is_confirmed() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let (store, away) = (folder.path().join("store"), folder.path().join("away"));
    std::fs::create_dir(&store).unwrap();
    let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let secret = "5e".repeat(32);
    let url = format!("quorate://{secret}@127.0.0.1:{port}/game?store=file://{}", store.display());
    let start = Node::builder().url(&url).folder(folder.path().join("meet")).start();
    let node = timeout(TIMEOUT, start).await.unwrap()?;
    let rooms = node.rooms::<Table>("table").await?;
    let mut seats = Vec::new();
    for (id, has_loop) in [("turns", false), ("saving", true), ("real-time", true)] {
        rooms.create(id, Table { has_loop }).await?;
        seats.push(rooms.join(id, "ann").await?);
    }

    std::fs::rename(&store, &away).unwrap();
    for (seat, saves) in seats.iter_mut().zip([false, true, false]) {
        seat.send(saves).await?;
    }
    assert_eq!(seats.pop().unwrap().next().await, Some(Ok(false)));
    let is_reported = async {
        while node.store_refusal().is_none() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, is_reported).await.unwrap();
    assert_eq!(failure(node.db().incr_by("gold", 1).await), (ErrorKind::Refused, Effect::None));
    node.db().bound().hset("online", "ann", "here").await?;
    rooms.join("turns", "bob").await?;
    rooms.create("new", Table { has_loop: false }).await?;
    assert!(seats.iter_mut().all(|seat| seat.next().now_or_never().is_none()));

    assert_eq!(rooms.find("turns").await?.unwrap().metadata::<Option<bool>>()?, None);

    std::fs::rename(&away, &store).unwrap();
    for (seat, saves) in seats.iter_mut().zip([false, true]) {
        assert_eq!(timeout(TIMEOUT, seat.next()).await.unwrap(), Some(Ok(saves)));
    }
    node.leave().await;
    Ok(())
}
