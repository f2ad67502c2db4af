//! Rooms through deploys, cuts and crashes.

use futures_util::{SinkExt, StreamExt};

use super::*;

/// Checks that each message arrives once and in order while `change` runs. Returns other outputs.
async fn play_through(seat: &mut Seat<Echo>, change: impl Future<Output = ()>) -> Vec<String> {
    let (mut inputs, mut outputs) = seat.split();
    let send = async {
        for number in 1..=300 {
            inputs.send(format!("{number}")).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
    };
    let mut others = Vec::new();
    let receive = async {
        let mut number = 1;
        while number <= 300 {
            match outputs.next().await.unwrap().unwrap() {
                output if output == format!("{number} {number}") => number += 1,
                output => others.push(output),
            }
        }
    };
    in_time(async { tokio::join!(send, receive, change) }).await;
    others
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_keeps_messages_timers_and_the_listing() {
    let (_network, [old, new, front]) = fleet().await;
    open(&old).await;
    let rooms = host(&new).await;
    let mut seat = join(&front, "ann").await;
    ask(&mut seat, "timer").await;
    ask(&mut seat, "label").await;
    assert_eq!(play_through(&mut seat, old.leave()).await, ["Moved"]);
    assert_eq!(hear(&mut seat).await, "Timer(bell)");
    let room = rooms.find("1").await.unwrap().unwrap();
    assert_eq!((room.node(), room.players()), (new.id(), 1));
    assert_eq!(room.metadata::<String>().unwrap(), "open");
}

#[tokio::test(start_paused = true)]
async fn outputs_that_a_cut_holds_up_move_with_the_room() {
    let (network, mut nodes) = fleet().await;
    nodes.sort_by_key(|node| node.status().raft.role == quorate::node::status::Role::Leader);
    let [old, front, new] = nodes;
    open(&old).await;
    host(&new).await;
    let mut seat = join(&front, "ann").await;
    let change = async {
        sleep(Duration::from_millis(20)).await;
        network.cut(old.address(), front.address());
        old.leave().await;
    };
    assert_eq!(play_through(&mut seat, change).await, ["Moved"]);
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_only_the_unsaved_inputs_are_handled_again() {
    let (network, [old, new, front]) = fleet().await;
    open(&old).await;
    let rooms = host(&new).await;
    let mut stranded = join(&old, "bob").await;
    let mut seat = join(&front, "ann").await;
    assert_eq!(ask(&mut seat, "a").await, "a 1");
    assert_eq!(ask(&mut seat, "save").await, "save 1");
    assert_eq!(ask(&mut seat, "b").await, "b 2");
    network.isolate(old.address());
    stranded.send("save".into()).await.unwrap();
    assert_eq!(ask(&mut seat, "c").await, "Restored");
    for expected in ["b 2", "c 3", "Left(bob)"] {
        assert_eq!(hear(&mut seat).await, expected);
    }
    ask(&mut seat, "finish").await;
    eventually(async || rooms.list().await.unwrap().is_empty()).await;

    network.heal();
    for expected in ["Joined(ann)", "a 1", "save 1", "b 2"] {
        assert_eq!(hear(&mut stranded).await, expected);
    }
    let error = in_time(stranded.next()).await.unwrap().expect_err("its save has never happened");
    assert_eq!((error.code(), error.effect()), (Some("NOROOM"), Effect::Unknown));
    eventually(async || new.db().hlen("quorate:hosts:echo").await == Ok(2)).await;
    eventually(async || rooms.list().await.unwrap().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_room_stays_until_a_release_can_read_it() {
    let (_network, [old, unfit, fixed]) = fleet().await;
    open(&old).await;
    let rooms = unfit.rooms::<Unfit>("echo").await.unwrap();
    let mut seat = join(&fixed, "ann").await;
    let leave = tokio::spawn(async move { old.leave().await });
    eventually(async || {
        let room = rooms.find("1").await.unwrap().unwrap();
        room.obstacle().is_some_and(|reason| reason.contains("missing field `score`"))
    })
    .await;
    sleep(Duration::from_secs(12)).await;
    assert_eq!(ask(&mut seat, "a").await, "a 1");
    assert!(!leave.is_finished());
    host(&fixed).await;
    assert_eq!(hear(&mut seat).await, "Moved");
    assert_eq!(ask(&mut seat, "b").await, "b 2");
    in_time(leave).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_last_host_leaves_its_rooms_to_one_that_can_read_them() {
    let (_network, [old, unfit, new]) = fleet().await;
    open(&old).await.create("2", Echo::default()).await.unwrap();
    let mut seat = join(&new, "ann").await;
    assert_eq!(ask(&mut seat, "a").await, "a 1");
    in_time(old.leave()).await;
    let rooms = unfit.rooms::<Unfit>("echo").await.unwrap();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(rooms.create("2", Unfit { score: 0 }).await, Ok(false));
    assert_eq!(rooms.discard("2").await, Ok(true));
    assert_eq!(rooms.create("2", Unfit { score: 0 }).await, Ok(true));
    assert_eq!(rooms.discard("2").await, Ok(false));
    host(&new).await;
    assert_eq!(ask(&mut seat, "b").await, "Restored");
    assert_eq!(hear(&mut seat).await, "b 2");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_delivers_the_inputs_of_its_seats() {
    let (_network, [owner, front]) = fleet().await;
    open(&owner).await;
    let mut leaver = join(&front, "ann").await;
    let mut seat = join(&owner, "bob").await;
    leaver.send("last".into()).await.unwrap();
    in_time(front.leave()).await;
    assert_eq!([hear(&mut seat).await, hear(&mut seat).await], ["last 1", "Left(ann)"]);
    let error = failure(&mut leaver).await;
    assert!(error.kind() == ErrorKind::Stopped && error.effect_is_none());
}

#[tokio::test(start_paused = true)]
async fn a_host_that_is_cut_off_can_leave() {
    let (network, [old, new, _third]) = fleet().await;
    open(&old).await;
    host(&new).await;
    let mut seat = join(&old, "ann").await;
    network.isolate(old.address());
    in_time(old.leave()).await;
    assert_eq!(failure(&mut seat).await.kind(), ErrorKind::Stopped);
    join(&new, "ann").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_seat_outlasts_a_long_time_without_a_leader() {
    let (network, [owner, front]) = fleet().await;
    open(&owner).await;
    let mut seat = join(&front, "ann").await;
    network.isolate(owner.address());
    sleep(Echo::SEAT_TIMEOUT * 7).await;
    let outage = async {
        sleep(Echo::SEAT_TIMEOUT).await;
        network.heal();
    };
    assert_eq!(play_through(&mut seat, outage).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_room_stays_paused_while_its_release_is_in_doubt() {
    let (network, mut nodes) = fleet().await;
    nodes.sort_by_key(|node| node.status().raft.role == quorate::node::status::Role::Leader);
    let [old, other, leader] = nodes;
    open(&old).await;
    let mut seat = join(&old, "ann").await;
    // The release follows the nap at once.
    seat.send("nap".into()).await.unwrap();
    let lose_the_answer = async {
        sleep(NAP - Duration::from_millis(10)).await;
        network.cut(leader.address(), old.address());
        network.cut(other.address(), old.address());
        assert_eq!(hear(&mut seat).await, "nap 0");
        sleep(Duration::from_millis(100)).await;
        assert_eq!(leader.owner(b"room:echo/1").await, Ok(None));
        seat.send("a".into()).await.unwrap();
        assert_eq!(seat.next().await.unwrap().unwrap_err().kind(), ErrorKind::Stopped);
    };
    in_time(async { tokio::join!(old.leave(), lose_the_answer) }).await;
}

#[tokio::test(start_paused = true)]
async fn a_host_whose_start_was_cancelled_is_not_waited_for() {
    let (_network, [old, other]) = fleet().await;
    open(&old).await;
    // This row is what such a start leaves behind.
    other.db().bound().hset("quorate:hosts:echo", other.id(), 0_usize).await.unwrap();
    in_time(old.leave()).await;
}

#[tokio::test(start_paused = true)]
async fn a_room_outlasts_a_stop_of_all_processes() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let nodes = [0, 1, 2].map(|machine| fleet.node(machine));
    open(&nodes[0]).await;
    host(&nodes[1]).await;
    let mut seat = join(&nodes[2], "ann").await;
    assert_eq!(ask(&mut seat, "a").await, "a 1");
    in_time(join_all(nodes.iter().map(Node::leave))).await;
    for machine in 0..3 {
        fleet.restart(machine).await.unwrap();
    }
    let node = fleet.node(fleet.settle().await.unwrap());
    host(&node).await;
    assert_eq!(ask(&mut join(&node, "ann").await, "b").await, "b 2");
}
