//! Rooms that earlier releases have saved continue with all that their saves hold.
//!
//! `tests/data/rooms` has a backup from each release, and its README says what is in them.

use std::collections::BTreeMap;
use std::path::Path;

use super::*;

/// The second in which each release has set the timer `bell`, and the delay that it was given.
const SET_AT: Timestamp = Timestamp::from_millis(1_800_000_002_000);
const BELL: Duration = secs(50);
const DOWNTIME: Duration = secs(20);

#[derive(Debug, Serialize, Deserialize)]
enum Phase {
    Lobby,
    Turn { player: String },
}

/// The game in the backups. It answers each input with its state, and reports its timer.
#[derive(Debug, Serialize, Deserialize)]
struct Cards<const VERSION: u32> {
    phase: Phase,
    scores: BTreeMap<String, u32>,
    played: Vec<u32>,
    limit: f64,
    migrated_from: Option<u32>,
    interrupted: Option<String>,
}

impl<const VERSION: u32> Room for Cards<VERSION> {
    type Input = String;
    type Output = String;
    const VERSION: u32 = VERSION;
    const RECONNECTION_TIMEOUT: Duration = secs(60);

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<String>) -> Result<()> {
        if let Event::Done(name) = &event
            && room.result::<()>().is_err_and(|error| error.code() == Some("INTERRUPTED"))
        {
            self.interrupted = Some(name.clone());
        }
        if let Event::Timer(name) = &event {
            room.broadcast(name)?;
        }
        if let Event::Input(..) = event {
            room.broadcast(&format!("{self:?}"))?;
        }
        Ok(())
    }

    fn migrate(saved: &mut serde_json::Value, version: u32) -> Result<()> {
        saved["migrated_from"] = version.into();
        Ok(())
    }
}

impl<const VERSION: u32> Cards<VERSION> {
    fn after(player: &str, played: &[u32], limit: f64) -> Self {
        Self {
            phase: Phase::Turn { player: player.to_owned() },
            scores: [(player.to_owned(), played.iter().sum())].into(),
            played: played.to_vec(),
            limit,
            migrated_from: None,
            interrupted: None,
        }
    }

    async fn assert_seen_by(self, seat: &mut Seat<Self>) {
        seat.send("state".to_owned()).await.unwrap();
        assert_eq!(in_time(seat.next()).await.unwrap().unwrap(), format!("{self:?}"));
    }
}

async fn restore(commit: &str) -> Node {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/rooms");
    let address = SocketAddr::from(([10, 0, 0, 1], 7000));
    let mut config = Config::default();
    config.cluster.secret = Some(Secret::generate([7; 32]));
    config.cluster.bootstrap_expect = 1;
    config.node.listen = address;
    config.node.restore = Some(folder.join(format!("{commit}-backup.quorate")));
    let parts = Parts {
        socket: Socket::Simulated(MemoryNetwork::new(1).socket(address)),
        clock: Clock::simulated(SET_AT.saturating_add(DOWNTIME)),
        rng_seed: [1; 32],
        locks: Place::Nowhere,
        disk: None,
        witness: None,
    };
    let node = Node::assemble(config, parts).await.unwrap();
    in_time(node.ready()).await;
    node
}

/// What the room `cards/1` has kept, which depends on the release that has saved it.
struct Kept {
    state: Cards<0>,
    is_locked: bool,
    inputs: u64,
    /// How long after [`SET_AT`] the timer fires. From release 0.7 on, the downtime is added.
    bell: Duration,
}

async fn assert_room_continues(node: &Node, kept: Kept) {
    let rooms = node.rooms::<Cards<0>>("cards").await.unwrap();
    eventually(async || rooms.find("1").await.unwrap().is_some()).await;
    let listing = rooms.find("1").await.unwrap().unwrap();
    assert_eq!(listing.metadata::<String>().unwrap(), "hearts");
    assert_eq!((listing.players(), listing.is_locked()), (1, kept.is_locked));

    let mut ann = rooms.join("1", "ann").await.unwrap();
    assert_eq!(ann.saved_inputs(), kept.inputs);
    kept.state.assert_seen_by(&mut ann).await;
    assert_eq!(in_time(ann.next()).await.unwrap().unwrap(), "bell");
    let waited = ms(node.unix_time().await.as_millis() - SET_AT.as_millis());
    assert!((kept.bell..kept.bell + secs(5)).contains(&waited), "{waited:?}");
}

async fn assert_matchmaking_finds_the_migrated_room(node: &Node, limit: f64) {
    let rooms = node.rooms::<Cards<2>>("ranked").await.unwrap();
    eventually(async || !rooms.list().await.unwrap().is_empty()).await;
    let create = || panic!("the saved room has free places");
    let mut eve = rooms.join_or_create("eve", (), "europe", create).await.unwrap();
    let state = Cards { migrated_from: Some(1), ..Cards::after("bob", &[5], limit) };
    state.assert_seen_by(&mut eve).await;
}

#[tokio::test(start_paused = true)]
async fn a_room_of_release_0_5_continues() {
    let node = restore("0f0a6820").await;
    let state = Cards::after("ann", &[3, 7], 0.5);
    let kept = Kept { state, is_locked: false, inputs: 1, bell: BELL };
    assert_room_continues(&node, kept).await;
}

#[tokio::test(start_paused = true)]
async fn the_rooms_of_release_0_6_continue() {
    let node = restore("7600ec40").await;
    let state = Cards::after("ann", &[3, 7], 0.5);
    let kept = Kept { state, is_locked: true, inputs: 2, bell: BELL };
    assert_room_continues(&node, kept).await;
    assert_matchmaking_finds_the_migrated_room(&node, 0.5).await;
}

#[tokio::test(start_paused = true)]
async fn the_rooms_of_release_0_7_continue() {
    let node = restore("1a72aa93").await;
    let interrupted = Some("rating".to_owned());
    let state = Cards { interrupted, ..Cards::after("ann", &[3, 7], f64::INFINITY) };
    let kept = Kept { state, is_locked: true, inputs: 2, bell: BELL + DOWNTIME };
    assert_room_continues(&node, kept).await;
    assert_matchmaking_finds_the_migrated_room(&node, f64::INFINITY).await;
}
