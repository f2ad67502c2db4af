//! Many players who look for a room at once.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use super::*;

/// Takes `MAX` players, and locks itself at `LOCK`. It refuses a player whose option is `false`.
#[derive(Debug, Serialize, Deserialize)]
struct Lobby<const MAX: usize, const LOCK: usize = 0>;

impl<const MAX: usize, const LOCK: usize> Room for Lobby<MAX, LOCK> {
    type Input = ();
    type Output = ();
    const MAX_CLIENTS: usize = MAX;

    async fn on_auth(&mut self, room: &mut Context<Self>, player: &str) -> Result<(), String> {
        if player == "slow" {
            sleep(secs(25)).await;
        }
        if room.options() == Ok(false) { Err("banned".into()) } else { Ok(()) }
    }

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<()>) -> Result<()> {
        if matches!(event, Event::Created) && room.resources::<SlowCreation>().is_ok() {
            sleep(secs(4)).await;
        }
        if matches!(event, Event::Joined(_)) && room.players().len() == LOCK {
            room.lock();
        }
        Ok(())
    }
}

/// A resource with which a [`Lobby`] takes long to be created.
struct SlowCreation;

/// Starts three machines that are a round trip of 10 ms apart. The first two are hosts.
async fn distant_hosts<R: Room>() -> (Fleet, Vec<Rooms<R>>) {
    let mut fleet = Fleet::start(3).await.unwrap();
    fleet.delay(&[0, 1], &[2], ms(5));
    fleet.delay(&[0], &[1], ms(5));
    let mut handles = Vec::new();
    for machine in 0..2 {
        handles.push(fleet.node(machine).rooms("lobby").await.unwrap());
    }
    handles.push(Rooms::client(&fleet.node(2), "lobby").unwrap());
    (fleet, handles)
}

/// Lets a player come after each `gap`. Returns the sizes of their rooms.
async fn rush<const MAX: usize, const LOCK: usize>(
    handles: &[Rooms<Lobby<MAX, LOCK>>],
    players: usize,
    gap: Duration,
    is_welcome: fn(usize) -> bool,
) -> Vec<usize> {
    let mut calls = JoinSet::new();
    for (number, rooms) in handles.iter().cycle().take(players).cloned().enumerate() {
        calls.spawn(async move {
            sleep(gap * u32::try_from(number).unwrap()).await;
            let name = format!("p{number}");
            let seat = rooms.join_or_create(&name, is_welcome(number), (), || Lobby).await;
            assert_eq!(seat.is_ok(), is_welcome(number), "{seat:?}");
            seat
        });
    }
    let mut sizes = BTreeMap::new();
    for seat in calls.join_all().await.iter().flatten() {
        *sizes.entry(seat.room_id().to_owned()).or_default() += 1;
    }
    sizes.into_values().collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn players_who_come_at_once_fill_their_rooms() {
    let (_fleet, handles) = distant_hosts::<Lobby<4>>().await;
    assert_eq!(rush(&handles, 60, ms(0), |_| true).await, [4; 15]);
    assert_eq!(handles[0].list().await.unwrap().len(), 15);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_thousand_players_fill_their_rooms() {
    for (machines, gap) in [(1, ms(0)), (3, ms(0)), (3, ms(10))] {
        let (_fleet, handles) = distant_hosts::<Lobby<4>>().await;
        assert_eq!(rush(&handles[..machines], 1000, gap, |_| true).await, [4; 250]);
    }
    let (_fleet, handles) = distant_hosts::<Lobby<1024, 4>>().await;
    assert_eq!(rush(&handles, 1000, ms(0), |_| true).await, [4; 250]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn rooms_that_lock_themselves_fill_up() {
    let (_fleet, handles) = distant_hosts::<Lobby<1024, 3>>().await;
    assert_eq!(rush(&handles, 36, ms(0), |_| true).await, [3; 12]);
}

#[tokio::test(start_paused = true)]
async fn refused_players_leave_no_gaps() {
    let (_fleet, handles) = distant_hosts::<Lobby<2>>().await;
    assert_eq!(rush(&handles, 32, ms(0), |number| number % 4 > 0).await, [2; 12]);
}

#[tokio::test(start_paused = true)]
async fn a_room_that_hangs_holds_up_no_other() {
    let (_fleet, handles) = distant_hosts::<Lobby<1>>().await;
    let mut slow = Box::pin(handles[0].join_or_create("slow", (), (), || Lobby));
    assert!(timeout(secs(1), &mut slow).await.is_err());
    assert_eq!(rush(&handles, 3, ms(0), |_| true).await, [1; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn players_outlast_the_process_that_gives_out_places() {
    for is_crash in [false, true] {
        let (mut fleet, handles) = distant_hosts::<Lobby<2>>().await;
        handles[2].join_or_create("first", false, (), || Lobby).await.unwrap_err();
        let end = async {
            sleep(ms(60)).await;
            if is_crash { fleet.kill(2).await } else { fleet.stop(2).await }
        };
        let (sizes, ()) = tokio::join!(rush(&handles[..2], 12, ms(10), |_| true), end);
        assert_eq!(sizes, [2; 6]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_creator_who_stalls_holds_up_no_other_player() {
    let fleet = Fleet::start(1).await.unwrap();
    let rooms = fleet.node(0).rooms::<Lobby<4>>("lobby").await.unwrap();
    let creates = tokio::sync::Notify::new();
    let mut stalled = Box::pin(rooms.join_or_create("ann", (), (), || {
        creates.notify_one();
        Lobby
    }));
    tokio::select! {
        biased;
        () = creates.notified() => {}
        _ = &mut stalled => panic!("no room was created"),
    }
    rooms.join_or_create("bob", (), (), || Lobby).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn players_wait_together_for_a_room_that_is_slow_to_create() {
    let fleet = Fleet::start(1).await.unwrap();
    let rooms = fleet.node(0).rooms_with::<Lobby<4>>("lobby", SlowCreation).await.unwrap();
    assert_eq!(rush(&[rooms], 4, ms(0), |_| true).await, [4]);
}
