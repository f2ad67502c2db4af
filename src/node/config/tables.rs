//! The `[cluster]` and `[node]` tables of the configuration file, which belong to no single module.
//!
//! Invariant: every setting that all nodes must agree on through the Raft log is in
//! [`ClusterConfig::shared`].

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::ids::Label;
use quorate_base::time::duration_text;
use quorate_cluster::{LEVEL_WAIT, Voting, handshake_settings};
use quorate_data::command::Level;
use quorate_data::command::eviction::EvictionPolicy;
use quorate_data::command::settings::{Setting, Settings, nanoseconds};
use quorate_data::keyspace::Flags;
use quorate_net::gossip::Resolver;
use quorate_net::transport::Secret;
use serde::{Deserialize, Deserializer, Serialize, de};

/// The `[cluster]` table. For the settings that `QUORATE.SET` can change, a running cluster's
/// values take precedence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The cluster's name. Nodes of different clusters refuse each other. Default `quorate`.
    pub id: Label,
    /// The file with the shared secret, as written by `quorate keygen`. Default: a random secret,
    /// so no other node can join.
    pub secret_file: Option<PathBuf>,
    /// The secret, for programs that supply it directly. Cannot be set in the TOML file.
    #[serde(skip)]
    pub secret: Option<Secret>,
    /// A file with a second accepted secret, for rotating the secret of a running cluster.
    pub secret_file_previous: Option<PathBuf>,
    /// A file of Redis users in `aclfile` format, which applies to the whole cluster.
    pub users_file: Option<PathBuf>,
    /// The number of nodes that must meet before the cluster bootstraps and serves.
    ///
    /// With the default of 1, a node without seeds bootstraps and a node with seeds joins. A URL
    /// sets [`ClusterConfig::FLEET`], which is `"fleet"` in a file.
    #[serde(deserialize_with = "count_or_fleet")]
    pub bootstrap_expect: u16,
    /// Whether this node only joins and never bootstraps a cluster. Default `false`.
    pub join_only: bool,
    /// The policy when a majority is unreachable but not proven dead. Default `wait`.
    pub lost_majority: LostMajority,
    /// The delay before survivors continue. Default 10 s. Higher values lengthen the outage; lower
    /// values let shorter partitions split the fleet.
    #[serde(with = "duration_text")]
    pub lost_majority_after: Duration,
    /// The limit for automatic growth of the voter set: 3 or 5. Default 5. In a fleet, three voters
    /// grow to five while five machines of one region run a node.
    pub voters_max: u16,
    /// The desired number of voters: 1, 3 or 5. Default 3. More voters tolerate more failures, but
    /// each write waits for more replies.
    pub voters_target: u16,
    /// How long a voter may be silent before it is replaced. Default
    /// [`ClusterConfig::REPLACE_AUTO`], which is `"auto"` in a file. Higher values risk a second
    /// failure before the first is repaired; lower values replace voters that merely stalled.
    #[serde(serialize_with = "duration_text::serialize", deserialize_with = "duration_or_auto")]
    pub voter_replace_after: Duration,
    /// The leader's heartbeat interval, at most half of `election_timeout_min`. Default 50 ms.
    /// Higher values send fewer packets but detect failure later. The interval may double while a
    /// majority acknowledges every heartbeat.
    #[serde(with = "duration_text")]
    pub heartbeat_interval: Duration,
    /// The minimum election timeout. Default 200 ms. Higher values block writes for longer when the
    /// leader dies; lower values mistake a pause for a death.
    #[serde(with = "duration_text")]
    pub election_timeout_min: Duration,
    /// The maximum of the randomized election timeout. A follower also refuses other candidates for
    /// this long after hearing from its leader. Default 400 ms. Higher values mean fewer split
    /// votes but slower elections.
    #[serde(with = "duration_text")]
    pub election_timeout_max: Duration,
    /// How long a process may be silent before its session expires. Default 2 s. Higher values
    /// clean up after a dead process later; lower values expire stalled processes.
    #[serde(with = "duration_text")]
    pub session_timeout: Duration,
    /// The maximum key length. Longer keys are rejected. Default 64 KiB.
    pub key_max: ByteSize,
    /// The maximum size of a value or argument. Default 16 MiB. Large writes delay later ones, and
    /// must fit the frames of `[transport]`.
    pub value_max: ByteSize,
    /// The state size at which writes that add data get `OOM` errors. The default, 0, means about a
    /// quarter of the smallest member's memory. If set too high, a leak can crash all nodes at
    /// once.
    pub state_max: ByteSize,
    /// The keys to evict at `state_max`, like Redis' `maxmemory-policy`. Default `noeviction`.
    pub eviction_policy: EvictionPolicy,
    /// The highest feature level that this node allows. Default: no limit. The lowest value, 5,
    /// allows a rollback to 0.8.0.
    pub feature_level_max: Option<u16>,
    /// How long all members must support a feature level before it is enabled automatically.
    /// Default one day. Higher values allow a rollback for longer, but delay the level's fixes.
    #[serde(with = "duration_text")]
    pub feature_level_wait: Duration,
    /// For tests: simulates a release that supports only this level.
    #[doc(hidden)]
    #[serde(skip)]
    pub played_level: Option<Level>,
}

/// The policy when a majority of the voters is unreachable but not proven dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LostMajority {
    /// Reject writes until the majority returns or an operator intervenes.
    #[default]
    Wait,
    /// Continue after `lost_majority_after`. In a partition, both sides accept writes until it
    /// heals.
    Continue,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            id: "quorate".parse().expect("seven letters are a label"),
            secret_file: None,
            secret: None,
            secret_file_previous: None,
            users_file: None,
            bootstrap_expect: 1,
            join_only: false,
            lost_majority: LostMajority::Wait,
            lost_majority_after: Duration::from_secs(10),
            voters_max: 5,
            voters_target: 3,
            voter_replace_after: Self::REPLACE_AUTO,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(200),
            election_timeout_max: Duration::from_millis(400),
            session_timeout: Duration::from_secs(2),
            key_max: ByteSize::kib(64),
            value_max: ByteSize::mib(16),
            state_max: ByteSize(0),
            eviction_policy: EvictionPolicy::NoEviction,
            feature_level_max: None,
            feature_level_wait: LEVEL_WAIT,
            played_level: None,
        }
    }
}

fn count_or_fleet<'de, D: Deserializer<'de>>(input: D) -> Result<u16, D::Error> {
    let value = serde_json::Value::deserialize(input)?;
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    ClusterConfig::parse_bootstrap_expect(&text).map_err(de::Error::custom)
}

fn duration_or_auto<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    match String::deserialize(input)?.as_str() {
        "auto" => Ok(ClusterConfig::REPLACE_AUTO),
        text => duration_text::parse(text).map_err(de::Error::custom),
    }
}

impl ClusterConfig {
    /// The `bootstrap_expect` of a fleet. A node bootstraps if none of its seeds is in a cluster,
    /// the voters grow to `voters_max`, and the program skips default ports that are in use.
    pub const FLEET: u16 = 0;

    /// The adaptive value of `voter_replace_after`: 10 s, shortened to `session_timeout` plus 1 s
    /// if a spare node can take the vote.
    pub const REPLACE_AUTO: Duration = Voting::REPLACE_AUTO;

    /// Returns `true` if `bootstrap_expect` is [`ClusterConfig::FLEET`].
    #[must_use]
    pub const fn is_fleet(&self) -> bool {
        self.bootstrap_expect == Self::FLEET
    }

    #[doc(hidden)]
    pub fn parse_bootstrap_expect(text: &str) -> Result<u16, String> {
        let count = if text == "fleet" { Ok(Self::FLEET) } else { text.parse() };
        count.map_err(|_| format!("'{text}' is neither a number of nodes nor \"fleet\""))
    }

    /// Returns the configured values of the shared settings.
    #[must_use]
    #[doc(hidden)]
    pub fn shared(&self) -> Settings {
        Settings::default().with([
            (Setting::VotersTarget, self.voters_target.into()),
            (Setting::VoterReplaceAfter, nanoseconds(self.voter_replace_after)),
            (Setting::HeartbeatInterval, nanoseconds(self.heartbeat_interval)),
            (Setting::ElectionTimeoutMin, nanoseconds(self.election_timeout_min)),
            (Setting::ElectionTimeoutMax, nanoseconds(self.election_timeout_max)),
            (Setting::SessionTimeout, nanoseconds(self.session_timeout)),
            (Setting::KeyMax, self.key_max.as_u64()),
            (Setting::ValueMax, self.value_max.as_u64()),
            (Setting::StateMax, self.state_max.as_u64()),
            (Setting::EvictionPolicy, self.eviction_policy as u64),
        ])
    }

    /// Returns the shared settings as the text pairs that nodes exchange in their handshake.
    #[must_use]
    #[doc(hidden)]
    pub fn settings(&self) -> Vec<(String, String)> {
        handshake_settings(&self.shared())
    }

    pub(crate) fn supported_level(&self) -> Level {
        self.played_level.map_or(Level::NEWEST, |level| level.min(Level::NEWEST))
    }

    pub(super) const fn has_secret(&self) -> bool {
        self.secret_file.is_some() || self.secret.is_some()
    }
}

/// The `[node]` table: general settings of this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The name shown in status and logs. Default: the node's id.
    pub name: Option<Label>,
    /// This node's host, at most 255 bytes. Voters are spread over hosts, since a host's nodes fail
    /// together. Default: the machine's host name; containers that share a kernel then count as one
    /// host for that spread.
    pub host: Option<String>,
    /// The host's zone, at most 255 bytes. Voters are spread over zones first. Default: empty
    /// (unknown).
    pub zone: String,
    /// The UDP address on which other nodes reach this one. Default `127.0.0.1:0`: this machine
    /// only, any free port.
    pub listen: SocketAddr,
    /// The address advertised to other nodes. Default: the listen address.
    pub advertise: Option<SocketAddr>,
    /// The folder for the log and snapshots. If set, each write waits for the disk and survives the
    /// loss of all processes. By default data is in memory, and a restarted node gets a new id.
    pub data_dir: Option<PathBuf>,
    /// Addresses (`host:port`) of nodes to join through. More seeds tolerate more failures.
    pub seeds: Vec<String>,
    /// For simulations: resolves the names among the seeds.
    #[doc(hidden)]
    #[serde(skip)]
    pub resolver: Option<Resolver>,
    /// Whether this node may become a voter. Default `true`. Disable it for distant, short-lived or
    /// often paused processes.
    pub vote: bool,
    /// The keyspace notifications for this node's subscribers, as Redis flag letters. Default:
    /// none. Each adds work per change. `CONFIG SET notify-keyspace-events` overrides this on all
    /// nodes.
    pub notify_keyspace_events: Flags,
    /// The folder for the lock files that distinguish a dead process from an unreachable one. It
    /// must be on a local disk, shared by the host's processes, and writable only by their user.
    /// Default: the folder of the journals with a URL or a rendezvous, and otherwise
    /// `quorate-<user id>` in the temporary directory.
    pub lock_dir: Option<PathBuf>,
    /// A backup to bootstrap the cluster from. Not a TOML key, or it would apply at every start.
    #[serde(skip)]
    pub restore: Option<PathBuf>,
    /// This node's PEM certificate chain, used instead of a secret. Requires `key_file` and
    /// `authorities_file`. All three are reloaded when they change and on SIGHUP.
    pub certificate_file: Option<PathBuf>,
    /// The private key for `certificate_file`.
    pub key_file: Option<PathBuf>,
    /// The trusted certificate authorities.
    pub authorities_file: Option<PathBuf>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            name: None,
            host: None,
            zone: String::new(),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            data_dir: None,
            seeds: Vec::new(),
            resolver: None,
            vote: true,
            notify_keyspace_events: Flags::default(),
            lock_dir: None,
            restore: None,
            certificate_file: None,
            key_file: None,
            authorities_file: None,
        }
    }
}
