//! The tables that belong to no single module: `[cluster]` and `[node]`.
//!
//! Invariant: every setting that the cluster's log decides is in [`ClusterConfig::shared`].

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use crate::command::Level;
use crate::command::eviction::EvictionPolicy;
use crate::command::settings::{Setting, Settings, nanoseconds};
use crate::consensus::{LEVEL_WAIT, handshake_settings};
use crate::ids::Label;
use crate::keyspace::Flags;
use crate::membership::Resolver;
use crate::transport::Secret;

/// `[cluster]`: what all nodes share. A node follows its cluster in what [`ClusterConfig::shared`] lists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// The name of the cluster. Nodes of clusters with different names refuse each other. Default `quorate`.
    pub id: Label,
    /// The file with the secret that all nodes share, as `quorate keygen` writes it. Default none:
    /// a random secret is drawn at start, and no other node can join.
    pub secret_file: Option<PathBuf>,
    /// The secret itself, where a program hands it in and no file shall hold it. Not a key of the file.
    #[serde(skip)]
    pub secret: Option<Secret>,
    /// A file with a second secret that is accepted too, while the secret of a running cluster is changed. Default none.
    pub secret_file_previous: Option<PathBuf>,
    /// A file with users of the Redis port, in the format of Redis' `aclfile`. They hold for the whole cluster. Default none.
    pub users_file: Option<PathBuf>,
    /// How many nodes the bootstrap waits for. Default 1: a node without seeds founds a cluster, a
    /// node with seeds joins one. With 0, as a URL sets it, a node founds one when none of its
    /// seeds has one. Raised: nothing is served until that many have met.
    pub bootstrap_expect: u16,
    /// Whether this node only joins, and never founds a cluster. Default false.
    pub join_only: bool,
    /// What survivors do when the majority is gone and nothing proves it dead. Default `wait`.
    pub lost_majority: LostMajority,
    /// After how long they continue, if they do. Default 10 s. Raised: a longer stop. Lowered: shorter cuts split the fleet.
    #[serde(with = "crate::time::duration_text")]
    pub lost_majority_after: Duration,
    /// With 5 and `bootstrap_expect = 0`, five nodes vote in place of three while five machines of one region have a node. Default 5.
    pub voters_max: u16,
    /// How many nodes shall vote, as soon as so many live: 1, 3 or 5. Default 3. Raised: more nodes may die at once, each write
    /// waits for more answers. Lowered: the reverse.
    pub voters_target: u16,
    /// How long a voter may be silent until another node votes in its place. Default 10 s, which means 3 s where a spare node lives.
    /// Raised: a second death may come
    /// before the first is made good. Lowered: a voter that only stalls loses its vote, and votes move for nothing.
    #[serde(with = "crate::time::duration_text")]
    pub voter_replace_after: Duration,
    /// How often the leader shows that it lives. Default 50 ms. Raised: fewer packets, a later notice of its death.
    /// Lowered: more packets. At most half of `election_timeout_min`. While a majority answers each, they are up to twice as far apart.
    #[serde(with = "crate::time::duration_text")]
    pub heartbeat_interval: Duration,
    /// The least silence after which a voter stands for election. Default 200 ms. Raised: writes stop for longer when the leader
    /// dies. Lowered: a pause of the leader is taken for its death.
    #[serde(with = "crate::time::duration_text")]
    pub election_timeout_min: Duration,
    /// The greatest such silence; each voter draws one between the two. Default 400 ms. Raised: fewer tied elections, a
    /// later leader. Lowered: the reverse. It is also how long a follower holds to a leader it has heard.
    #[serde(with = "crate::time::duration_text")]
    pub election_timeout_max: Duration,
    /// How long a process may be silent until its session ends in the replicated state. Default 2 s. Raised: what a dead
    /// process waited for is freed later. Lowered: a stalled process loses its session.
    #[serde(with = "crate::time::duration_text")]
    pub session_timeout: Duration,
    /// The longest key. Default 64 KiB. Raised: a client can make the state larger. Lowered: longer keys get an error.
    pub key_max: ByteSize,
    /// The largest value, and the largest single argument. Default 16 MiB. Raised: a larger write holds up the ones behind it,
    /// and the frames of `[transport]` must hold it. Lowered: larger values get an error.
    pub value_max: ByteSize,
    /// The largest size of the state. Default 0: about a quarter of the memory that the smallest member may use. Raised: a leak may
    /// end all nodes at once. Lowered: writes that add data get `OOM` errors sooner.
    pub state_max: ByteSize,
    /// Which keys are evicted at that size, as by Redis' `maxmemory-policy`. Default `noeviction`: none.
    pub eviction_policy: EvictionPolicy,
    /// The highest feature level that this node lets its cluster rise to. Default none. With 2, release 0.2.0 can come back.
    pub feature_level_max: Option<u16>,
    /// How long all members must support a feature level before an upgraded cluster rises to it by itself. Default one day.
    /// Raised: a rollback stays possible for longer. Lowered: corrected results come sooner.
    #[serde(with = "crate::time::duration_text")]
    pub feature_level_wait: Duration,
    /// For tests: lets the node play a release that supports only this level.
    #[doc(hidden)]
    #[serde(skip)]
    pub played_level: Option<Level>,
}

/// What survivors do when the majority of the voters is gone and nothing proves it dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LostMajority {
    /// They refuse writes until the others are back, or an operator acts.
    #[default]
    Wait,
    /// They go on after `lost_majority_after`. If the others live, both sides take writes until they meet again.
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
            voter_replace_after: Duration::from_secs(10),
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

impl ClusterConfig {
    /// Gives the values that this configuration has for the shared settings.
    #[must_use]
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

    /// Lists the same as text, as the hello between two nodes carries it.
    #[must_use]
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

/// `[node]`: what concerns this node as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    /// The name in status and logs. Default none: the node's id.
    pub name: Option<Label>,
    /// The host this node runs on: nodes with the same one fail together, so that votes are spread over hosts. At most 255
    /// bytes. Default none: the machine's host name.
    pub host: Option<String>,
    /// The zone that the host stands in: votes are spread over zones first. At most 255 bytes. Default empty: not known.
    pub zone: String,
    /// The UDP address on which other nodes reach this one. Default `127.0.0.1:0`: this machine only, any free port.
    pub listen: SocketAddr,
    /// The address that other nodes are told. Default none: the one listened on.
    pub advertise: Option<SocketAddr>,
    /// The folder where this node keeps its log and its snapshots. Default none: all is in memory, and a restarted node is a new
    /// one. With it, acknowledged writes survive the loss of all processes at once, and each write waits for the disk.
    pub data_dir: Option<PathBuf>,
    /// Addresses (`host:port`) of nodes to join through. Default none. Raised: the join survives the death of more of them.
    pub seeds: Vec<String>,
    /// For simulations: resolves the names among the seeds.
    #[doc(hidden)]
    #[serde(skip)]
    pub resolver: Option<Resolver>,
    /// Whether this node may be given a vote. Default true. False suits processes that are far away, short-lived or often paused.
    pub vote: bool,
    /// Which keyspace notifications this node gives its own listeners, in the letters of Redis. Default "": none. More letters:
    /// more work for each change of a key. `CONFIG SET notify-keyspace-events` overrides it on all nodes.
    pub notify_keyspace_events: Flags,
    /// The folder in which each process of this host holds a lock that ends with it, by which the others tell that it is dead and
    /// not only cut off. On a local disk, the same for all processes of the host, writable by their user alone. Default none:
    /// `quorate-<user id>` in the folder for temporary files.
    pub lock_dir: Option<PathBuf>,
    /// The backup whose state the new cluster begins with. Not a key of the file, which is read at every start.
    #[serde(skip)]
    pub restore: Option<PathBuf>,
    /// The certificate chain of this node as PEM, in place of a secret; the two keys below go with it. Default none.
    /// The three files are read again when they change, and on SIGHUP.
    pub certificate_file: Option<PathBuf>,
    /// The private key of that certificate. Default none.
    pub key_file: Option<PathBuf>,
    /// The authorities whose certificates are accepted. Default none.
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
