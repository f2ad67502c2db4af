//! What a game room remembers of a player between connections, so that the player can reconnect:
//! how many inputs it has handled, and whether it keeps the player's place.
//!
//! Invariant: a player who is connected or has a kept place is never forgotten.

use std::time::Duration;

use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

use super::save::is_default;

/// For how long, and of how many players who have left, the number of inputs is kept.
const MEMORY: Duration = Duration::from_secs(10 * 60);
const FORMER_PLAYERS_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Roster(OrdMap<String, Record>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The inputs that the room has handled from the player's ended seats.
    inputs: u64,
    /// When the last seat ended, unless the player has a new one.
    #[serde(skip_serializing_if = "is_default")]
    ended_at: Option<Duration>,
    #[serde(skip_serializing_if = "is_default")]
    kept_until: Option<Duration>,
    /// Whether the game has got `Dropped`.
    #[serde(skip_serializing_if = "is_default")]
    is_told: bool,
}

impl Roster {
    pub(super) fn inputs(&self, player: &str) -> u64 {
        self.0.get(player).map_or(0, |record| record.inputs)
    }

    /// Notes a new seat. Returns `true` if the player's place was kept.
    pub(super) fn seat(&mut self, player: &str) -> bool {
        let Some(record) = self.0.get_mut(player) else { return false };
        let was_kept = record.kept_until.is_some();
        *record = Record { inputs: record.inputs, ..Record::default() };
        was_kept
    }

    /// Notes the end of a seat, and keeps the player's place for `keep`.
    pub(super) fn unseat(&mut self, player: &str, handled: u64, now: Duration, keep: Duration) {
        let inputs = self.inputs(player) + handled;
        let kept_until = (!keep.is_zero()).then(|| now.saturating_add(keep));
        if inputs == 0 && kept_until.is_none() {
            self.0.remove(player);
        } else {
            let record = Record { inputs, ended_at: Some(now), kept_until, is_told: false };
            self.0.insert(player.to_owned(), record);
        }
        self.forget_old_players(now);
    }

    fn forget_old_players(&mut self, now: Duration) {
        let left_at = |record: &Record| record.ended_at.filter(|_| record.kept_until.is_none());
        self.0.retain(|_, record| left_at(record).is_none_or(|at| now < at + MEMORY));
        let former = self.0.iter().filter_map(|(player, record)| Some((left_at(record)?, player)));
        let former: Vec<_> = former.collect();
        if former.len() > FORMER_PLAYERS_MAX
            && let Some(oldest) = former.into_iter().min().map(|(_, player)| player.clone())
        {
            self.0.remove(&oldest);
        }
    }

    pub(super) fn keeps_place(&self, player: &str) -> bool {
        self.0.get(player).is_some_and(|record| record.kept_until.is_some())
    }

    pub(super) fn kept_places(&self) -> usize {
        self.0.values().filter(|record| record.kept_until.is_some()).count()
    }

    /// Returns when each kept place expires.
    pub(super) fn expiries(&self) -> impl Iterator<Item = (Duration, &str)> {
        self.0.iter().filter_map(|(player, it)| Some((it.kept_until?, player.as_str())))
    }

    /// Keeps each kept place at least until `time`.
    pub(super) fn extend_places(&mut self, time: Duration) {
        for until in self.0.values_mut().filter_map(|record| record.kept_until.as_mut()) {
            *until = time.max(*until);
        }
    }

    /// Returns `true` if the end of the player's seat is to be told as `Dropped`, and not as `Left`.
    pub(super) fn tell_drop(&mut self, player: &str) -> bool {
        let Some(record) = self.0.get_mut(player) else { return false };
        record.is_told = record.kept_until.is_some();
        record.is_told
    }

    /// Frees a kept place. Returns `true` if the game needs a new notice for `Left`.
    pub(super) fn free_place(&mut self, player: &str) -> bool {
        let Some(record) = self.0.get_mut(player) else { return false };
        record.kept_until = None;
        std::mem::take(&mut record.is_told)
    }
}
