//! The settings of consensus.
//!
//! Covers heartbeats, elections, batching, snapshots and sessions. Settings that must be equal on
//! all nodes come from the `[cluster]` table; see [`Timing`].

use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::time::duration_text;
use quorate_data::command::settings::{Setting, Settings, nanoseconds};
use serde::{Deserialize, Serialize};

/// Timeouts shared by all nodes. Requires `heartbeat < election_min < election_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest time without a leader after which a voter stands for election.
    pub election_min: Duration,
    /// The longest election timeout. Also bounds the leader's lease.
    pub election_max: Duration,
    /// How long a session may go without renewal before the leader ends it.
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
    pub const fn from_settings(settings: &Settings) -> Self {
        Self {
            heartbeat: settings.duration(Setting::HeartbeatInterval),
            election_min: settings.duration(Setting::ElectionTimeoutMin),
            election_max: settings.duration(Setting::ElectionTimeoutMax),
            session_timeout: settings.duration(Setting::SessionTimeout),
        }
    }

    /// Lengthens the timeouts if `round_trip` requires it, because the engine waits only one
    /// heartbeat interval for a reply.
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

    pub fn same_for_engine(&self, other: &Self) -> bool {
        *other == Self { session_timeout: other.session_timeout, ..*self }
    }
}

/// Returns the shortest usable heartbeat interval for `round_trip`. The steps are coarse because
/// each change restarts the engine.
pub fn min_heartbeat(round_trip: Duration) -> Duration {
    const MILLIS: [u64; 6] = [100, 150, 200, 300, 450, 700];
    if round_trip <= Duration::from_millis(35) {
        return Duration::ZERO;
    }
    let mut steps = MILLIS.into_iter().map(Duration::from_millis);
    steps.find(|step| *step >= round_trip * 4 / 3).unwrap_or(Duration::from_secs(1))
}

pub fn settings(timing: &Timing, voting: &Voting, value_max: u64) -> Settings {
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

/// Settings for choosing voters, shared by all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voting {
    /// Desired number of voters, given enough live nodes: 1, 3 or 5.
    pub target: usize,
    /// How long a voter may be silent before it is replaced.
    pub replace_after: Duration,
}

impl Voting {
    /// The value that `"auto"` parses to.
    pub const REPLACE_AUTO: Duration = Duration::from_secs(10);

    pub fn from_settings(settings: &Settings) -> Self {
        let replace_after = settings.duration(Setting::VoterReplaceAfter);
        Self { target: settings.count(Setting::VotersTarget), replace_after }
    }

    /// Returns how long a voter may be silent if a spare node is available.
    pub fn replace_by_spare_after(&self, timing: &Timing) -> Duration {
        if self.replace_after != Self::REPLACE_AUTO {
            return self.replace_after;
        }
        self.replace_after.min(timing.session_timeout + Duration::from_secs(1))
    }
}

impl Default for Voting {
    fn default() -> Self {
        Self { target: 3, replace_after: Self::REPLACE_AUTO }
    }
}

/// The settings of this node's consensus.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Timeout after which a request fails with `TRYAGAIN` or `UNKNOWN`. Default 10s. A lower value
    /// fails sooner during a failover, which takes about 2 × election_max.
    #[serde(with = "duration_text")]
    pub request_timeout: Duration,
    /// Maximum number of requests in one log entry. Default 1024. A higher value raises both
    /// throughput and latency under load.
    pub batch_requests_max: usize,
    /// Maximum size of one log entry, unless a single request is larger. Default 1MiB.
    pub batch_bytes_max: ByteSize,
    /// Maximum number of this node's batches in flight. Default 4. More help on high-latency links;
    /// fewer make batches larger.
    pub batches_in_flight_max: usize,
    /// Maximum number of requests queued for batching. Further callers wait. Default 65536.
    pub queue_max: usize,
    /// Maximum number of AppendEntries in flight to one follower. Default 8. Unbounded pipelining
    /// halved the measured throughput.
    pub appends_in_flight_max: usize,
    /// The memory for the log. Default 64MiB. Up to a quarter of it is kept for lagging followers,
    /// and less if the state is smaller than that. With a data folder, the log may first grow as
    /// large as the state, up to four times this size. A lower value takes more snapshots.
    pub snapshot_log_bytes: ByteSize,
    /// How long a snapshot transfer may make no progress before it fails. Default 10s.
    #[serde(with = "duration_text")]
    pub snapshot_idle_timeout: Duration,
    /// Maximum number of observers that this node relays the log to. Default 16. A higher value
    /// shortens relay chains but uses more of this node's bandwidth.
    pub followers_max: usize,
    /// Maximum number of observers that the leader relays to, unless it is the only voter.
    /// Default 2. A higher value adds load on the leader. A lower one may refuse an observer that
    /// has no other source.
    pub followers_of_leader_max: usize,
    /// Batching window for relayed entries. Default 2ms. Batching starts once this node sends 16
    /// frames within one window. A higher value sends fewer, larger frames, but delays replies to
    /// writes on observers.
    #[serde(with = "duration_text")]
    pub relay_pause: Duration,
    /// Size of the cache of encoded frames that all observers share. Default 8 MiB. Observers that
    /// fall behind it are served from the log, which costs more CPU.
    pub relay_bytes: ByteSize,
    /// Whether this node uses a lease to answer reads while it leads. Default true. A lease assumes
    /// that this machine's clock does not pause. If false, each read asks a majority and relies on
    /// no clock.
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
