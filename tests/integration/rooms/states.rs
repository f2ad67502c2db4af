//! States that plain JSON would damage, in saves, migrations and rollbacks.

use std::fmt::Debug;

use indexmap::IndexMap;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::*;

trait Data: Debug + Serialize + DeserializeOwned + Send + 'static {}
impl<T: Debug + Serialize + DeserializeOwned + Send + 'static> Data for T {}

/// Answers a call with its data. Version 1 leaves the data alone, and version 2 edits [`Before`].
#[derive(Serialize, Deserialize)]
struct Holder<T, const VERSION: u32 = 0> {
    data: T,
    round: u32,
}

impl<T: Data, const VERSION: u32> Room for Holder<T, VERSION> {
    type Input = ();
    type Output = String;
    const VERSION: u32 = VERSION;

    fn migrate(saved: &mut Value, _: u32) -> Result<()> {
        saved["round"] = json!(1);
        if VERSION == 2 {
            let mut old = saved["data"].take();
            old["grid"]["[0,0]"] = json!("-inf");
            old["turns"].as_array_mut().unwrap().remove(0);
            saved["data"] = json!({"all": [old["grid"], old["turns"], old["seed"], null], "voted": old["vote"]});
        }
        Ok(())
    }

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<()>) -> Result<()> {
        if event == Event::Call(()) { room.reply(&format!("{:?}", self.data)) } else { Ok(()) }
    }
}

async fn start(data: impl Data) -> Fleet {
    let fleet = Fleet::start(3).await.unwrap();
    let rooms = fleet.node(0).rooms("holder").await.unwrap();
    rooms.create("1", Holder::<_> { data, round: 0 }).await.unwrap();
    fleet
}

/// Moves the room to `machine` from the one before, and returns its data.
async fn deploy<T: Data, const VERSION: u32>(fleet: &mut Fleet, machine: usize) -> String {
    let rooms = fleet.node(machine).rooms::<Holder<T, VERSION>>("holder").await.unwrap();
    in_time(fleet.stop(machine - 1)).await;
    rooms.remote_room_call("1", ()).await.unwrap().unwrap()
}

#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Key {
    Unit,
    Pair(i8, Option<Option<bool>>),
    Named { text: String },
}

#[derive(Debug, Serialize, Deserialize)]
enum Any {
    Floats(f32, Option<f64>),
    Options(Option<Option<Option<()>>>),
    Texts(IndexMap<Option<String>, Self>),
    Numbers(IndexMap<i16, Self>),
    Grid(IndexMap<(bool, char), Self>),
    Keys(IndexMap<Key, Self>),
    Tagged(Box<Tagged>),
    Adjacent(Box<Adjacent>),
    Untagged(Vec<Untagged>),
    Flat {
        id: u8,
        #[serde(flatten)]
        rest: IndexMap<u32, Self>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Only { inner: Any },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Only(Any),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Nothing,
    Float(f64),
    Text(String),
    Other(Any),
}

fn pick<T, const N: usize>(rng: &mut StdRng, choices: [T; N]) -> T {
    choices.into_iter().nth(rng.random_range(0..N)).unwrap()
}

fn text(rng: &mut StdRng) -> String {
    pick(rng, ["", "null", "NaN", "7", "[1,2]", "\u{0}3k", "{\"é\\"]).to_owned()
}

fn map<K: Eq + std::hash::Hash>(
    rng: &mut StdRng,
    depth: u8,
    key: fn(&mut StdRng) -> K,
) -> IndexMap<K, Any> {
    (0..rng.random_range(0..4)).map(|_| (key(rng), any(rng, depth - 1))).collect()
}

fn any(rng: &mut StdRng, depth: u8) -> Any {
    let float = pick(rng, [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, -0.0, 0.1, f32::MAX]);
    match rng.random_range(0..if depth == 0 { 2 } else { 10 }) {
        0 => Any::Floats(float, pick(rng, [None, Some(float.into())])),
        1 => Any::Options(pick(rng, [None, Some(None), Some(Some(None)), Some(Some(Some(())))])),
        2 => Any::Texts(map(rng, depth, |rng| rng.random_bool(0.7).then(|| text(rng)))),
        3 => Any::Numbers(map(rng, depth, |rng| rng.random())),
        4 => Any::Grid(map(rng, depth, |rng| rng.random())),
        5 => Any::Keys(map(rng, depth, |rng| {
            let text = text(rng);
            pick(
                rng,
                [Key::Unit, Key::Pair(-1, None), Key::Pair(-1, Some(None)), Key::Named { text }],
            )
        })),
        6 => Any::Tagged(Box::new(Tagged::Only { inner: any(rng, depth - 1) })),
        7 => Any::Adjacent(Box::new(Adjacent::Only(any(rng, depth - 1)))),
        8 => Any::Flat { id: 1, rest: map(rng, depth, |rng| rng.random()) },
        _ => Any::Untagged(vec![
            Untagged::Nothing,
            Untagged::Float(float.into()),
            Untagged::Text(text(rng)),
            Untagged::Other(any(rng, depth - 1)),
        ]),
    }
}

fn samples() -> Vec<Any> {
    (0..200).map(|rng_seed| any(&mut StdRng::seed_from_u64(rng_seed), 3)).collect()
}

#[tokio::test(start_paused = true)]
async fn any_state_is_exact_after_a_move_and_a_migration() {
    type All = (Vec<Any>, IndexMap<u128, i128>, Box<RawValue>, Value);
    let raw = RawValue::from_string("[1.50]".into()).unwrap();
    let data: All = (samples(), [(u128::MAX, i128::MIN)].into(), raw, json!({"1": null}));
    let expected = format!("{data:?}");
    let mut fleet = start(data).await;
    assert_eq!(deploy::<All, 0>(&mut fleet, 1).await, expected);
    assert_eq!(deploy::<All, 1>(&mut fleet, 2).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_save_has_the_plain_json_that_older_releases_read() {
    let mut data = samples();
    data.retain(|it| serde_json::to_vec(it).is_ok());
    let json = serde_json::to_vec(&Holder::<_> { data: &data, round: 0 }).unwrap();
    let fleet = start(data).await;
    let save = fleet.node(0).saved(b"room:holder/1").await.unwrap().unwrap();
    let length = u16::try_from(json.len()).unwrap().to_le_bytes();
    assert!(memchr::memmem::find(&save, &[&length[..], &json].concat()).is_some());
}

type Grid = IndexMap<(i8, i8), f32>;
type Turns = Vec<IndexMap<char, u8>>;

#[derive(Debug, Serialize, Deserialize)]
struct Before {
    grid: Grid,
    turns: Turns,
    seed: u128,
    vote: Option<Option<u8>>,
}

fn before() -> Before {
    Before {
        grid: [((-1, 2), f32::NAN)].into(),
        turns: vec![[('a', 1), ('z', 1)].into(), [('z', 2), ('a', 2)].into()],
        seed: u128::MAX - 1,
        vote: Some(None),
    }
}

#[tokio::test(start_paused = true)]
async fn a_migration_can_move_and_edit_what_json_cannot_hold() {
    #[derive(Debug, Serialize, Deserialize)]
    struct After {
        all: (Grid, Turns, u128, Option<f32>),
        voted: Option<Option<u8>>,
    }
    let Before { mut grid, mut turns, seed, vote } = before();
    grid.insert((0, 0), f32::NEG_INFINITY);
    turns.remove(0);
    let expected = After { all: (grid, turns, seed, None), voted: vote };
    assert_eq!(deploy::<After, 2>(&mut start(before()).await, 1).await, format!("{expected:?}"));
}

#[tokio::test(start_paused = true)]
async fn unknown_fields_are_exact_after_a_rollback() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Older {}
    let mut fleet = start(before()).await;
    deploy::<Older, 0>(&mut fleet, 1).await;
    assert_eq!(deploy::<Before, 0>(&mut fleet, 2).await, format!("{:?}", before()));
}
