//! A game at 20 Hz, as a room and as a plain task. Both use the same JSON.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate::node::Claim;
use quorate::room::{Context, Event, Room, Seat};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep};

pub(crate) const PLAYERS: u32 = 4;
const TICK: Duration = Duration::from_millis(50);
pub(crate) const TICKS_PER_SECOND: u32 = 20;

/// The inputs that rooms have handled, and the frames that players have read.
pub(crate) static MESSAGES: AtomicU64 = AtomicU64::new(0);

#[derive(Serialize, Deserialize)]
pub(crate) struct Race {
    tick: u32,
    /// Two coordinates and a speed for each player.
    ships: Vec<[i32; 3]>,
}

/// A player and a speed, or `None` to start the race.
type Order = Option<(u32, i32)>;

impl Race {
    pub(crate) fn new() -> Self {
        Self { tick: 0, ships: vec![[1000, 2000, 1]; PLAYERS as usize] }
    }

    fn set_speed(&mut self, player: u32, speed: i32) {
        MESSAGES.fetch_add(1, Ordering::Relaxed);
        self.ships[player as usize][2] = speed;
    }

    fn advance(&mut self) {
        self.tick += 1;
        for [x, _, speed] in &mut self.ships {
            *x += *speed;
        }
    }
}

impl Room for Race {
    type Input = Order;
    type Output = Self;

    async fn handle(
        &mut self,
        room: &mut Context<Self>,
        event: Event<Order>,
    ) -> quorate::Result<()> {
        if let Event::Input(_, order) = event {
            match order {
                Some((player, speed)) => self.set_speed(player, speed),
                None => room.every("tick", TICK),
            }
        } else if let Event::Timer(_) = event {
            self.advance();
            room.broadcast(self)?;
        }
        Ok(())
    }
}

fn ticks_after(delay: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + delay, TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Runs `work`, and fails the benchmark if it fails.
pub(crate) fn spawn(work: impl Future<Output = Result<()>> + Send + 'static) {
    tokio::spawn(async { work.await.unwrap_or_else(|error| crate::exit(Err(error))) });
}

pub(crate) enum Player {
    Seated(Seat<Race>),
    Plain(mpsc::UnboundedSender<Vec<u8>>, mpsc::UnboundedReceiver<Arc<Vec<u8>>>),
}

/// Starts a race on channels, which is saved to `claim` each second.
#[expect(clippy::disallowed_methods, reason = "the floor uses the cheapest channels")]
pub(crate) fn start_plain(claim: Option<Arc<Claim>>) -> Vec<Player> {
    let (sender, mut orders) = mpsc::unbounded_channel::<Vec<u8>>();
    let mut screens = Vec::new();
    let mut players = Vec::new();
    for _ in 0..PLAYERS {
        let (screen, frames) = mpsc::unbounded_channel();
        screens.push(screen);
        players.push(Player::Plain(sender.clone(), frames));
    }
    spawn(async move {
        let mut race = Race::new();
        let _start = orders.recv().await;
        let mut ticks = ticks_after(TICK);
        loop {
            tokio::select! {
                Some(json) = orders.recv() => {
                    if let Some((player, speed)) = serde_json::from_slice::<Order>(&json)? {
                        race.set_speed(player, speed);
                    }
                    continue;
                }
                _ = ticks.tick() => race.advance(),
            }
            let frame = Arc::new(serde_json::to_vec(&race)?);
            screens.iter().try_for_each(|screen| screen.send(Arc::clone(&frame)))?;
            if race.tick.is_multiple_of(TICKS_PER_SECOND)
                && let Some(claim) = claim.clone()
            {
                let state = serde_json::to_vec(&race)?;
                spawn(async move { Ok(claim.save(state.into()).await?) });
            }
        }
    });
    players
}

impl Player {
    async fn send(&mut self, order: Order) -> Result<()> {
        match self {
            Self::Seated(seat) => seat.send(order).await?,
            Self::Plain(orders, _) => orders.send(serde_json::to_vec(&order)?)?,
        }
        Ok(())
    }

    async fn next_frame(&mut self) -> Result<Race> {
        Ok(match self {
            Self::Seated(seat) => seat.next().await.context("a seat has ended")??,
            Self::Plain(_, frames) => {
                serde_json::from_slice(&frames.recv().await.context("a race has ended")?)?
            }
        })
    }

    /// Plays for ever. Each room and each player has a phase of its own, as real ones do.
    pub(crate) async fn play(mut self, room: u32, number: u32) -> Result<()> {
        sleep(Duration::from_millis(u64::from(room) * 37 % 1000)).await;
        if number == 0 {
            self.send(None).await?;
        }
        let mut tick = self.next_frame().await?.tick;
        let mut keys = ticks_after(Duration::from_millis(u64::from(5 + 13 * number)));
        loop {
            tokio::select! {
                frame = self.next_frame() => {
                    tick += 1;
                    anyhow::ensure!(frame?.tick == tick, "frame {tick} is missing");
                    MESSAGES.fetch_add(1, Ordering::Relaxed);
                }
                _ = keys.tick() => self.send(Some((number, 3))).await?,
            }
        }
    }
}
