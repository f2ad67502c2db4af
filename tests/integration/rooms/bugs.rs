//! Bugs of a game that must not spread: fatal inputs, broken releases, and waits without end.

use tokio::sync::mpsc;

use super::counter::*;
use super::*;

/// Restarts each of the hosts 0 to 2 whose game reports a fatal event. Returns the
/// number of deaths once there has been none for 20 s.
async fn supervise(fleet: &mut Fleet, abort: &Abort, deaths: &mut Deaths) -> usize {
    let mut count = 0;
    while let Ok(Some(node)) = timeout(secs(20), deaths.recv()).await {
        let Some(machine) = (0..3).find(|it| fleet.node(*it).id() == node) else { continue };
        count += 1;
        assert!(count < 6, "the hosts keep dying");
        fleet.restart(machine).await.unwrap();
        let abort = abort.clone();
        fleet.spawn(machine, |node| async move {
            while node.rooms_with::<Good>(KIND, abort.clone()).await.is_err() {
                sleep(secs(1)).await;
            }
        });
    }
    count
}

type Deaths = mpsc::Receiver<quorate::ids::NodeId>;

/// Returns a fleet whose machine 0 runs six rooms, and a seat on machine 4 in each.
async fn mortal_fleet() -> (Fleet, Abort, Deaths, Vec<Seat<Good>>) {
    let fleet = Fleet::start(5).await.unwrap();
    let (sender, deaths) = mpsc::channel(1024);
    let abort = Abort(sender);
    fleet.node(0).rooms_with::<Good>(KIND, abort.clone()).await.unwrap();
    let seats = fill(&fleet, 4, 6).await;
    for machine in [1, 2] {
        fleet.node(machine).rooms_with::<Good>(KIND, abort.clone()).await.unwrap();
    }
    (fleet, abort, deaths, seats)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_fatal_input_among_others_costs_two_processes_and_its_seat() {
    let (mut fleet, abort, mut deaths, mut seats) = mortal_fleet().await;
    let mut culprit = seats.remove(0);
    for order in [Order::Add, Order::AddSaved, Order::Add, Order::Abort, Order::Add] {
        culprit.send(order).await.unwrap();
    }
    for seat in &mut seats {
        for _ in 0..5 {
            seat.send(Order::Add).await.unwrap();
        }
    }
    assert_eq!(supervise(&mut fleet, &abort, &mut deaths).await, 2);
    let error = failure(&mut culprit).await;
    assert_eq!((error.code(), error.effect()), (Some("FAILED"), Effect::Unknown));
    for seat in &mut seats {
        assert_eq!(total(seat).await, 5);
    }
    let mut back = client(&fleet, 4).join("0", "ann").await.unwrap();
    assert_eq!((back.saved_inputs(), total(&mut back).await), (2, 2));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_fatal_tick_stops_its_room_and_no_other() {
    let (mut fleet, abort, mut deaths, mut seats) = mortal_fleet().await;
    let mut culprit = seats.remove(0);
    for seat in &mut seats {
        order(seat, Order::Tick { work: 0 }).await;
    }
    order(&mut culprit, Order::Tick { work: 0 }).await;
    order(&mut culprit, Order::AbortAtTick(55)).await;
    assert!(supervise(&mut fleet, &abort, &mut deaths).await <= 3);
    assert_eq!(failure(&mut culprit).await.code(), Some("FAILED"));
    for seat in &mut seats {
        assert_eq!(order(seat, Order::Add).await, 1);
    }
    let rooms = client(&fleet, 4);
    assert_eq!(rooms.join("0", "ann").await.unwrap_err().code(), Some("FAILED"));
    assert_eq!(rooms.discard("0").await, Ok(true));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_fatal_event_long_after_each_restore_stops_its_room() {
    let (mut fleet, abort, mut deaths, mut seats) = mortal_fleet().await;
    let mut culprit = seats.remove(0);
    order(&mut culprit, Order::AbortAfterEachStart).await;
    assert_eq!(supervise(&mut fleet, &abort, &mut deaths).await, 3);
    assert_eq!(failure(&mut culprit).await.code(), Some("FAILED"));
    for seat in &mut seats {
        assert_eq!(order(seat, Order::Add).await, 1);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_slow_room_is_not_blamed_for_the_fatal_input_of_another() {
    let (mut fleet, abort, mut deaths, mut seats) = mortal_fleet().await;
    let mut culprit = seats.remove(0);
    for seat in &mut seats {
        seat.send(Order::AddAfter(2500)).await.unwrap();
    }
    culprit.send(Order::AddAfter(100)).await.unwrap();
    culprit.send(Order::Abort).await.unwrap();
    supervise(&mut fleet, &abort, &mut deaths).await;
    assert_eq!(failure(&mut culprit).await.code(), Some("FAILED"));
    for seat in &mut seats {
        assert_eq!(total(seat).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_or_a_hang_costs_only_the_seat_that_caused_it() {
    for (bug, reason) in [(Order::Panic, "planted"), (Order::Hang, "EVENT_TIMEOUT")] {
        let (fleet, mut ann) = one_room().await;
        let mut bob = client(&fleet, 1).join("0", "bob").await.unwrap();
        order(&mut ann, Order::Add).await;
        order(&mut bob, Order::Add).await;
        bob.send(bug).await.unwrap();
        let error = failure(&mut bob).await;
        assert!(error.code() == Some("FAILED") && error.to_string().contains(reason), "{error}");
        assert_eq!(total(&mut ann).await, 2);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn rooms_pass_over_a_broken_release() {
    let mut fleet = Fleet::start(4).await.unwrap();
    run::<Good>(&fleet, 0).await;
    let mut seats = fill(&fleet, 3, 6).await;
    run::<Good>(&fleet, 1).await;
    run::<Counter<FAILS_TO_START>>(&fleet, 2).await;
    for id in ["a", "b", "c"] {
        assert_eq!(client(&fleet, 3).create(id, Good::default()).await, Ok(true));
        seats.push(client(&fleet, 3).join(id, "ann").await.unwrap());
    }
    // The broken host is no longer known to fail, and is the emptiest again.
    sleep(secs(70)).await;
    in_time(fleet.stop(0)).await;
    for seat in &mut seats {
        assert_eq!(order(seat, Order::Add).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_room_that_no_host_can_create_does_not_exist() {
    let fleet = Fleet::start(1).await.unwrap();
    run::<Counter<FAILS_TO_START>>(&fleet, 0).await;
    let rooms = client(&fleet, 0);
    assert_eq!(rooms.create("0", Good::default()).await.unwrap_err().code(), Some("FAILED"));
    assert_eq!(rooms.join("0", "ann").await.unwrap_err().code(), Some("NOROOM"));
}

#[tokio::test(start_paused = true)]
async fn a_rollback_brings_back_the_rooms_of_a_release_that_panics_in_its_tick() {
    let mut fleet = Fleet::start(4).await.unwrap();
    run::<Good>(&fleet, 0).await;
    let mut seat = fill(&fleet, 3, 1).await.remove(0);
    order(&mut seat, Order::Add).await;
    order(&mut seat, Order::Tick { work: 0 }).await;
    run::<Counter<FAILS_IN_TICK>>(&fleet, 1).await;
    in_time(fleet.stop(0)).await;
    assert!(failure(&mut seat).await.to_string().contains("planted"));
    assert_eq!(client(&fleet, 3).join("0", "ann").await.unwrap_err().code(), Some("FAILED"));
    let rooms = run::<Good>(&fleet, 2).await;
    eventually(async || rooms.find("0").await.unwrap().is_some()).await;
    assert_eq!(total(&mut rooms.join("0", "ann").await.unwrap()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_room_beyond_the_size_limit_ends_its_seats_and_keeps_its_save() {
    let mut config = Config::default();
    config.cluster.value_max = "128 KiB".parse().unwrap();
    let mut fleet = Fleet::builder().config(config).start(3).await.unwrap();
    run::<Good>(&fleet, 0).await;
    let mut seats = fill(&fleet, 2, 2).await;
    run::<Good>(&fleet, 1).await;
    for seat in &mut seats {
        order(seat, Order::AddSaved).await;
        seat.send(Order::Grow(130 << 10)).await.unwrap();
        let error = in_time(seat.next()).await.unwrap().expect_err("the answer is never saved");
        assert!(error.to_string().contains("value_max"), "{error}");
    }
    in_time(fleet.stop(0)).await;
    assert_eq!(total(&mut client(&fleet, 2).join("0", "ann").await.unwrap()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_room_finishes_in_a_full_cluster() {
    let mut config = Config::default();
    config.cluster.state_max = "512 KiB".parse().unwrap();
    let fleet = Fleet::builder().config(config).start(1).await.unwrap();
    let rooms = run::<Good>(&fleet, 0).await;
    let mut seat = fill(&fleet, 0, 1).await.remove(0);
    let filler = fleet.node(0).claim(b"room:other/1").await.unwrap().unwrap();
    let mut size = 0;
    for step in (0..20).rev().map(|bit| 1 << bit) {
        size += filler.save(vec![0; size + step].into()).await.map_or(0, |()| step);
    }
    assert_eq!(order(&mut seat, Order::Finish).await, 0);
    assert_eq!(in_time(seat.next()).await, None);
    assert_eq!(rooms.join("0", "ann").await.unwrap_err().code(), Some("NOROOM"));
}

#[tokio::test(start_paused = true)]
async fn a_seat_behind_a_broken_link_ends() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let leader = fleet.settle().await.unwrap();
    let [at_room, at_seat] = [1, 2].map(|step| (leader + step) % 3);
    run::<Good>(&fleet, at_room).await;
    let mut seat = fill(&fleet, at_seat, 1).await.remove(0);
    fleet.cut(&[at_room], &[at_seat]);
    seat.send(Order::Add).await.unwrap();
    let error = failure(&mut seat).await;
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_host_that_is_cut_off_stops_its_copy_and_ends_its_seats() {
    let (mut fleet, mut ann) = one_room().await;
    let mut bob = client(&fleet, 0).join("0", "bob").await.unwrap();
    fleet.isolate(0);
    sleep(secs(10)).await;
    bob.send(Order::Add).await.unwrap();
    assert_eq!(order(&mut ann, Order::Add).await, 1);
    let error = in_time(bob.next()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("cannot reach the cluster"), "{error}");
}
