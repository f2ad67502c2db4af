//! The settings of consensus.
//!
//! Covers heartbeats, elections, batching, snapshots and sessions. Settings that must be equal on
//! all nodes come from the `[cluster]` table; see [`Timing`].

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use crate::command::settings::{Setting, Settings, nanoseconds};
use crate::time::duration_text;

/// Times that must be equal on all nodes. Relations: `heartbeat` < `election_min` < `election_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a leader reminds its followers.
    pub heartbeat: Duration,
    /// The shortest time without a leader after which a voter stands for election.
    pub election_min: Duration,
    /// The longest; also the leader's lease.
    pub election_max: Duration,
    /// How long the leader waits for a sign of life of a process before it ends its session.
    pub session_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(200),
            election_max: Duration::from_millis(400),
            session_timeout: Duration::from_secs(2),
        }
    }
}

impl Timing {
    pub(crate) const fn from_settings(settings: &Settings) -> Self {
        Self {
            heartbeat: settings.duration(Setting::HeartbeatInterval),
            election_min: settings.duration(Setting::ElectionTimeoutMin),
            election_max: settings.duration(Setting::ElectionTimeoutMax),
            session_timeout: settings.duration(Setting::SessionTimeout),
        }
    }

    /// The same times, or longer ones where the voters are `round_trip` apart. The engine waits for an answer for one heartbeat only.
    pub(crate) fn for_round_trip(self, round_trip: Duration) -> Self {
        let heartbeat = min_heartbeat(round_trip);
        if heartbeat <= self.heartbeat {
            return self;
        }
        let election_min = self.election_min.max(heartbeat * 2);
        let election_max = election_min + (self.election_max - self.election_min).max(heartbeat);
        let session_timeout = self.session_timeout.max(election_max * 2);
        Self { heartbeat, election_min, election_max, session_timeout }
    }

    /// Tells whether an engine that was started with these times has those of `other`.
    pub(crate) fn same_for_engine(&self, other: &Self) -> bool {
        *other == Self { session_timeout: other.session_timeout, ..*self }
    }
}

/// The shortest heartbeat that works over a round trip. It has few values, because each change starts the engine again.
pub(super) fn min_heartbeat(round_trip: Duration) -> Duration {
    const MILLIS: [u64; 6] = [100, 150, 200, 300, 450, 700];
    if round_trip <= Duration::from_millis(35) {
        return Duration::ZERO;
    }
    let mut steps = MILLIS.into_iter().map(Duration::from_millis);
    steps.find(|step| *step >= round_trip * 4 / 3).unwrap_or(Duration::from_secs(1))
}

/// The shared settings that these parts stand for.
pub(super) fn settings(timing: &Timing, voting: &Voting, value_max: u64) -> Settings {
    let key_max = Settings::default().get(Setting::KeyMax).min(value_max);
    Settings::default().with([
        (Setting::VotersTarget, voting.target as u64),
        (Setting::VoterReplaceAfter, nanoseconds(voting.replace_after)),
        (Setting::HeartbeatInterval, nanoseconds(timing.heartbeat)),
        (Setting::ElectionTimeoutMin, nanoseconds(timing.election_min)),
        (Setting::ElectionTimeoutMax, nanoseconds(timing.election_max)),
        (Setting::SessionTimeout, nanoseconds(timing.session_timeout)),
        (Setting::KeyMax, key_max),
        (Setting::ValueMax, value_max),
    ])
}

/// Who shall vote; equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voting {
    /// How many voters there shall be, as soon as so many nodes live: 1, 3 or 5.
    pub target: usize,
    /// How long a voter may be silent until another takes its place.
    pub replace_after: Duration,
}

impl Voting {
    pub(crate) fn from_settings(settings: &Settings) -> Self {
        let replace_after = settings.duration(Setting::VoterReplaceAfter);
        Self { target: settings.count(Setting::VotersTarget), replace_after }
    }

    /// How long a voter may be silent where a spare node lives: a second more than a session, unless the operator has chosen a time.
    pub(crate) fn replace_by_spare_after(&self, timing: &Timing) -> Duration {
        if self.replace_after != Self::default().replace_after {
            return self.replace_after;
        }
        self.replace_after.min(timing.session_timeout + Duration::from_secs(1))
    }
}

impl Default for Voting {
    fn default() -> Self {
        Self { target: 3, replace_after: Duration::from_secs(10) }
    }
}

/// The settings of this node's consensus.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// How long a request waits for its outcome before its caller is told `TRYAGAIN` or `UNKNOWN`. Default 10s. Lower
    /// fails sooner during a failover (which takes about 2 × election_max); higher holds callers longer.
    #[serde(with = "duration_text")]
    pub request_timeout: Duration,
    /// The most requests in one log entry. Default 1024. Higher raises throughput under load and the delay of the last
    /// one in a batch.
    pub batch_requests_max: usize,
    /// The most bytes of requests in one log entry, unless one request alone is larger. Default 1MiB.
    pub batch_bytes_max: ByteSize,
    /// The most batches of this node that are under way at once. Default 4. More help on long links; fewer give larger
    /// batches.
    pub batches_in_flight_max: usize,
    /// The most requests that wait to be batched; callers beyond it wait for space. Default 65536.
    pub queue_max: usize,
    /// The most AppendEntries under way to one follower. Default 8. Unbounded pipelining was measured at half the
    /// throughput.
    pub appends_in_flight_max: usize,
    /// A snapshot is taken when the log has grown to this size, or to a third of it without a disk. Default 64MiB; a quarter of it is
    /// kept for followers that lag. Counted as in memory, or as on the disk. Lower saves memory and costs more snapshots.
    pub snapshot_log_bytes: ByteSize,
    /// How long a snapshot may stand still on its way to a follower, not a byte of it going on. Default 10s.
    #[serde(with = "duration_text")]
    pub snapshot_idle_timeout: Duration,
    /// The most observers that this node feeds. Default 16. Raised: an observer is fewer nodes away from a voter, and each costs
    /// this node its share of the network. Lowered: observers feed each other.
    pub followers_max: usize,
    /// The most observers that this node feeds while it leads and others vote beside it. Default 2. Raised: the leader's cost
    /// of a write grows. Lowered: an observer that finds no other source is turned away.
    pub followers_of_leader_max: usize,
    /// How long entries are gathered for observers under load: once 16 frames, each observer's counted, have left within this
    /// time. Default 2ms. Raised: fewer and larger frames, and observers answer their own writes that much later.
    /// Lowered: the reverse.
    #[serde(with = "duration_text")]
    pub relay_pause: Duration,
    /// How many bytes of frames for observers are kept ready, once for all of them. Default 8 MiB. Raised: more memory.
    /// Lowered: slow observers are read for from the log, which costs the processor more.
    pub relay_bytes: ByteSize,
    /// Whether this node, while it leads, answers reads on a lease. Default true. A lease assumes that this machine's clock does not
    /// stand still while the others go on. False: each read asks a majority, and no clock matters.
    pub leader_lease: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(10),
            batch_requests_max: 1024,
            batch_bytes_max: ByteSize::mib(1),
            batches_in_flight_max: 4,
            queue_max: 65_536,
            appends_in_flight_max: 8,
            snapshot_log_bytes: ByteSize::mib(64),
            snapshot_idle_timeout: Duration::from_secs(10),
            followers_max: 16,
            followers_of_leader_max: 2,
            relay_pause: Duration::from_millis(2),
            relay_bytes: ByteSize::mib(8),
            leader_lease: true,
        }
    }
}
