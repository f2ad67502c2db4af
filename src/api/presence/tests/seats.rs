//! The search of a join, and the lock under which its room is created.

use futures_util::future::{join_all, select_all};
use serde_json::json;
use tokio::time::sleep;

use super::*;
use crate::api::presence::driver::{Accuracy, Conditions, CreationLock, Found, Order, Place, Sort};

const LOCK_TTL: Duration = Duration::from_secs(1);

fn lock() -> CreationLock {
    lock_for(LOCK_TTL)
}

fn lock_for(ttl: Duration) -> CreationLock {
    let ttl = ttl.as_millis();
    let lock =
        json!({"database": 0, "key": "ch:a", "field": "", "ttlMs": ttl, "countsKey": "counts"});
    serde_json::from_value(lock).unwrap()
}

fn room(id: &str) -> Row {
    Row::parse(json!({"roomId": id, "name": "a", "processId": "p"}).to_string()).unwrap()
}

fn conditions() -> Conditions {
    Conditions::none().and("name", "a")
}

async fn seek(driver: &ClusterDriver, refused: &[&str], lock: Option<CreationLock>) -> Found {
    let refused = refused.iter().map(|id| (*id).to_owned()).collect();
    let search = (&conditions(), &Sort::none());
    in_time(driver.seek(search, (refused, Place::default()), Accuracy::Local, lock)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_seeker_gets_the_lock_and_the_others_its_room() {
    let nodes: [Node; 3] = fleet(&MemoryNetwork::new(1)).await;
    ClusterPresence::new(nodes[0].clone()).hset("counts", "p", "0,0".into()).await.unwrap();
    let drivers = nodes.map(ClusterDriver::new);
    let seeks = drivers.iter().map(|driver| Box::pin(seek(driver, &[], Some(lock()))));
    let (first, holder, others) = select_all(seeks).await;
    assert!(first.holds_lock && first.row.is_none());
    assert_eq!(first.counts.unwrap(), ["p", "0,0"]);
    let create = async {
        sleep(LOCK_TTL / 2).await;
        drivers[holder].persist(&room("new")).await.unwrap();
        assert!(drivers[holder].unlock(&lock()).await.unwrap());
    };
    for found in tokio::join!(join_all(others), create).0 {
        assert!(!found.holds_lock);
        assert_eq!(found.row.unwrap().room_id(), "new");
    }
    assert!(seek(&drivers[0], &["new"], Some(lock())).await.holds_lock);
}

#[tokio::test(start_paused = true)]
async fn the_lock_of_a_dead_holder_passes_to_one_seeker() {
    let drivers = fleet::<3>(&MemoryNetwork::new(1)).await.map(ClusterDriver::new);
    assert!(seek(&drivers[0], &[], Some(lock())).await.holds_lock);
    let start = Instant::now();
    let seeks = drivers[1..].iter().map(|driver| Box::pin(seek(driver, &[], Some(lock()))));
    let (first, _, mut others) = select_all(seeks).await;
    assert!(first.holds_lock && start.elapsed() > LOCK_TTL / 2);
    assert!(timeout(LOCK_TTL / 10, others.remove(0)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lock_stays_while_joins_of_colyseus_wait_for_it() {
    let [node, _other] = fleet(&MemoryNetwork::new(1)).await;
    let (driver, presence) = (ClusterDriver::new(node.clone()), ClusterPresence::new(node));
    assert!(seek(&driver, &[], Some(lock())).await.holds_lock);
    assert_eq!(presence.hincrbyex("ch:a", "", 1, 1).await, Ok(2));
    assert!(!driver.unlock(&lock()).await.unwrap());
    assert_eq!(presence.hget("ch:a", "").await, Ok(Some("2".into())));
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_behind_never_shows_that_there_is_no_room() {
    let network = MemoryNetwork::new(1);
    let nodes: [Node; 3] = fleet(&network).await;
    let leader = nodes[0].consensus().leader();
    let behind = nodes.iter().position(|node| Some(node.id()) != leader).unwrap();
    let drivers = nodes.map(ClusterDriver::new);
    let (writer, reader) = (&drivers[(behind + 1) % 3], &drivers[behind]);
    for (id, lock) in [("one", None), ("two", Some(lock()))] {
        network.isolate(address(u8::try_from(behind).unwrap() + 1));
        writer.persist(&room(id)).await.unwrap();
        let refused = if id == "two" { &["one"][..] } else { &[] };
        assert!(reader.try_seek(&conditions(), vec!["one".into()], Place::default()).is_none());
        let heal = async {
            sleep(Duration::from_millis(150)).await;
            network.heal();
        };
        let (found, ()) = tokio::join!(seek(reader, refused, lock), heal);
        assert_eq!(found.row.unwrap().room_id(), id);
    }
}

#[tokio::test(start_paused = true)]
async fn the_places_of_a_crowd_fill_the_rooms_that_are_equally_good_in_order() {
    let [node, _other] = fleet(&MemoryNetwork::new(1)).await;
    let driver = ClusterDriver::new(node);
    let rooms = [("refused", 0, 0), ("a", 0, 2), ("worse", 1, 0), ("b", 0, 0), ("c", 0, 9)];
    for (id, rank, clients) in rooms {
        let row =
            json!({"roomId": id, "name": "a", "processId": "p", "rank": rank, "clients": clients});
        driver.persist(&Row::parse(row.to_string()).unwrap()).await.unwrap();
    }
    let search = (&conditions(), &Sort::none().by("rank", Order::Ascending));
    let mut ids = String::new();
    for ahead in 0..9 {
        let tried = (vec!["refused".into()], Place { ahead, seats: 4 });
        let found = driver.seek(search, tried, Accuracy::Local, None).await;
        ids += found.unwrap().row.unwrap().room_id();
    }
    assert_eq!(ids, "aabbbbcaa");
}

#[tokio::test(start_paused = true)]
async fn a_seeker_waits_for_a_lock_that_outlasts_a_request() {
    let drivers = fleet::<3>(&MemoryNetwork::new(1)).await.map(ClusterDriver::new);
    let lock = lock_for(Duration::from_secs(45));
    assert!(seek(&drivers[0], &[], Some(lock.clone())).await.holds_lock);
    let create = async {
        sleep(Duration::from_secs(32)).await;
        drivers[0].persist(&room("world")).await.unwrap();
    };
    let search = (&conditions(), &Sort::none());
    let waiting = drivers[1].seek(search, Default::default(), Accuracy::Local, Some(lock));
    let found = tokio::join!(waiting, create).0.unwrap();
    assert_eq!((found.holds_lock, found.row), (false, Some(room("world"))));
}

#[tokio::test(start_paused = true)]
async fn waiting_writes_of_a_listing_share_one_and_keep_their_order() {
    let [node, _other] = fleet(&MemoryNetwork::new(1)).await;
    let driver = ClusterDriver::new(node.clone());
    let listing = |turn: usize| {
        let row = json!({"roomId": "hub", "name": "a", "processId": "p", "turn": turn});
        Row::parse(row.to_string()).unwrap()
    };
    let persist = |turns: std::ops::Range<usize>| {
        join_all(turns.map(async |turn| assert!(driver.persist(&listing(turn)).await.unwrap())))
    };
    let before = node.consensus().applied_index();
    let (_, was_listed, _) =
        tokio::join!(biased; persist(0..20), driver.remove("hub"), persist(20..25));
    assert!(was_listed.unwrap() && node.consensus().applied_index() - before < 10);
    assert_eq!(driver.query(&conditions(), &Sort::none()).await.unwrap(), [listing(24)]);
}
