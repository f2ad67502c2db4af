//! Game code that panics, hangs, or leaves a state that cannot be saved.

use super::*;

/// A release of [`Echo`] that reads its saves, and panics at each event and when it is dropped.
#[derive(Serialize, Deserialize)]
struct Broken {
    #[serde(skip)]
    has_run: bool,
}

impl Room for Broken {
    type Input = String;
    type Output = String;

    async fn handle(&mut self, _: &mut Context<Self>, _: Event<String>) -> Result<()> {
        self.has_run = true;
        panic!("planted")
    }
}

impl Drop for Broken {
    fn drop(&mut self) {
        assert!(!self.has_run, "planted");
    }
}

/// Panics when it is serialized, if it holds `true`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Trap(pub(super) bool);

impl Serialize for Trap {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        assert!(!self.0, "planted");
        serializer.serialize_bool(false)
    }
}

pub(super) fn write_nan_unreadably<S: serde::Serializer>(
    value: &f64,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (!value.is_nan()).then_some(value).serialize(serializer)
}

async fn check_only_the_seat_fails(input: &str, reason: &str) {
    let (_network, [node]) = fleet().await;
    open(&node).await;
    let mut seat = join(&node, "ann").await;
    seat.send(input.into()).await.unwrap();
    seat.send("save".into()).await.unwrap();
    let error = in_time(failure(&mut seat)).await;
    assert!(error.code() == Some("FAILED") && error.to_string().contains(reason), "{error}");
    assert_eq!(ask(&mut join(&node, "ann").await, "a").await, "a 1");
}

#[tokio::test(start_paused = true)]
async fn a_room_outlives_a_panic_in_an_event() {
    check_only_the_seat_fails("panic", "planted").await;
}

#[tokio::test(start_paused = true)]
async fn a_room_outlives_a_panic_in_a_save() {
    check_only_the_seat_fails("trap", "planted").await;
}

#[tokio::test(start_paused = true)]
async fn a_room_does_not_wait_for_an_unreadable_save() {
    check_only_the_seat_fails("spoil", "expected f64").await;
}

#[tokio::test(start_paused = true)]
async fn a_room_with_an_unreadable_state_moves_from_its_last_save() {
    let (_network, [old, new]) = fleet().await;
    open(&old).await;
    host(&new).await;
    let mut seat = join(&new, "ann").await;
    ask(&mut seat, "spoil").await;
    in_time(old.leave()).await;
    assert_eq!([hear(&mut seat).await, hear(&mut seat).await], ["Restored", "spoil 0"]);
}

#[tokio::test(start_paused = true)]
async fn a_release_that_panics_on_arrival_leaves_the_save_alone() {
    let (_network, [old, broken, fixed]) = fleet().await;
    open(&old).await;
    broken.rooms::<Broken>("echo").await.unwrap();
    let mut seat = join(&fixed, "ann").await;
    assert_eq!(ask(&mut seat, "a").await, "a 1");
    in_time(old.leave()).await;
    assert!(timeout(Duration::from_secs(5), broken.stopped()).await.is_err());
    host(&fixed).await;
    in_time(broken.leave()).await;
    assert_eq!(ask(&mut seat, "b").await, "Restored");
    assert_eq!(hear(&mut seat).await, "b 2");
}

#[tokio::test(start_paused = true)]
async fn rooms_that_hang_hold_up_neither_other_rooms_nor_a_failed_node() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let old = fleet.node(0);
    let rooms = open(&old).await;
    for id in (0..16).map(|number| format!("0{number}")) {
        rooms.create(&id, Echo::default()).await.unwrap();
        rooms.join(&id, "bob").await.unwrap().send("hang".into()).await.unwrap();
    }
    host(&fleet.node(1)).await;
    let mut seat = join(&fleet.node(1), "ann").await;
    let leave = tokio::spawn(async move { old.leave().await });
    assert_eq!(hear(&mut seat).await, "Moved");
    assert!(!leave.is_finished());
    fleet.kill(0).await;
    in_time(leave).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_join_that_has_timed_out_leaves_no_player_behind() {
    let (_network, [node]) = fleet().await;
    let rooms = open(&node).await;
    let mut seat = join(&node, "ann").await;
    seat.send("sleep".into()).await.unwrap();
    sleep(NAP).await;
    rooms.join("1", "bob").await.unwrap_err();
    assert_eq!([hear(&mut seat).await, ask(&mut seat, "a").await], ["sleep 0", "a 1"]);
    assert_eq!(ask(&mut seat, "b").await, "b 2");
}
