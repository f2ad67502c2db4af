//! A crash undoes nothing that the players of a room without a game loop have seen.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// No card is drawn twice, so an event that runs again has another result.
static NEXT_CARD: AtomicU64 = AtomicU64::new(0);

/// Deals a card for each input, and shows the whole hand.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Table<const LOOP_MS: u64> {
    hand: Vec<u64>,
}

impl<const LOOP_MS: u64> Room for Table<LOOP_MS> {
    type Input = ();
    type Output = Vec<u64>;

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<()>) -> Result<()> {
        if event == Event::Created {
            room.every("tick", ms(LOOP_MS));
        } else if matches!(event, Event::Input(..)) {
            self.hand.push(NEXT_CARD.fetch_add(1, Ordering::Relaxed));
            room.broadcast(&self.hand)?;
        }
        Ok(())
    }
}

/// Plays while hosts are killed or stopped. Returns whether each hand has extended the one before.
async fn keeps_shown_cards<const LOOP_MS: u64>(seed: u64) -> bool {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fleet = Fleet::builder().rng_seed(seed).start(3).await.unwrap();
    let hosted = fleet.node(0).rooms::<Table<LOOP_MS>>("table").await.unwrap();
    hosted.create("1", Table::default()).await.unwrap();
    let rooms = Rooms::<Table<LOOP_MS>>::client(&fleet.node(2), "table").unwrap();
    let mut seat = rooms.join("1", "ann").await.unwrap();
    let (mut shown, mut sent) = (Vec::new(), 0);
    for round in 0..4 {
        let (old, new) = (round % 2, 1 - round % 2);
        fleet.node(new).rooms::<Table<LOOP_MS>>("table").await.unwrap();
        for _ in 0..rng.random_range(1..20) {
            seat.send(()).await.unwrap();
            sent += 1;
            sleep(Duration::from_micros(rng.random_range(0..5_000))).await;
        }
        if rng.random_ratio(1, 4) {
            in_time(fleet.stop(old)).await;
        }
        fleet.restart(old).await.unwrap();
        fleet.settle().await.unwrap();
        while shown.len() < sent {
            let hand = in_time(seat.next()).await.unwrap().unwrap();
            if hand.len() != shown.len() + 1 || !hand.starts_with(&shown) {
                return false;
            }
            shown = hand;
        }
        seat.send(()).await.unwrap();
        sent += 1;
    }
    true
}

#[tokio::test(start_paused = true)]
async fn a_room_with_only_a_slow_timer_shows_each_card_once_and_keeps_it() {
    for seed in 0..4 {
        assert!(Box::pin(keeps_shown_cards::<1_000>(seed)).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_room_with_a_game_loop_does_not_wait_for_saves() {
    assert!(!Box::pin(keeps_shown_cards::<50>(0)).await);
}
