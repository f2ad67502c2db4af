//! A node's configuration: the settings of all modules, in the shape of the TOML file.
//!
//! Each module defines its own table. `config/node.toml` explains every key, and a test compares it
//! with the defaults.

mod bridge;
mod error;
mod password;
mod platform;
mod tables;
#[cfg(test)]
mod tests;
mod url;
mod validation;

use std::path::PathBuf;

#[doc(inline)]
pub use quorate_cluster::Config as ConsensusConfig;
#[doc(inline)]
pub use quorate_data::command::eviction::EvictionPolicy;
#[doc(inline)]
pub use quorate_data::keyspace::Flags;
use quorate_data::lua;
#[doc(inline)]
pub use quorate_data::lua::Config as ScriptsConfig;
#[doc(inline)]
pub use quorate_net::gossip::Config as MembershipConfig;
use quorate_net::transport::{self, Credentials};
#[doc(inline)]
pub use quorate_net::transport::{Class, Config as TransportConfig, FrameMax, Secret, Tls};
use quorate_net::{gossip, pubsub};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

pub use self::bridge::BridgeConfig;
pub use self::error::Error;
pub use self::password::Password;
pub(crate) use self::platform::{Deploys, Platform, seconds_in};
pub use self::tables::{ClusterConfig, LostMajority, NodeConfig};
pub(crate) use self::url::DnsTrust;
pub use self::url::Url;
pub(super) use self::validation::FRAME_MARGIN;
#[doc(inline)]
pub use crate::node::calls::bind::{Bind, BindTo};

/// The settings of a node, without its ports. For a file that also configures ports, use
/// [`Builder::config_file`](crate::Builder::config_file).
pub type Config = File<Unread, Unread>;

/// A complete configuration, generic over the tables of the Redis port (`R`) and HTTP port (`H`).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    default,
    bound(deserialize = "R: Default + Deserialize<'de>, H: Default + Deserialize<'de>")
)]
#[non_exhaustive]
pub struct File<R, H> {
    /// Patterns of keys whose data is removed when its writer ends. Each adds a check per write.
    /// Default: none.
    pub bind: Vec<Bind>,
    /// Cluster-wide settings.
    pub cluster: ClusterConfig,
    /// General settings of this node.
    pub node: NodeConfig,
    /// Connections between nodes.
    pub transport: transport::Config,
    /// Gossip and failure detection.
    pub membership: gossip::Config,
    /// Raft replication.
    pub consensus: quorate_cluster::Config,
    /// Lua scripts.
    pub scripts: lua::Config,
    /// Publish/subscribe messaging.
    pub pubsub: pubsub::Config,
    /// The bridge to a Redis. Like the ports, it is started by the program and not by the node.
    pub bridge: BridgeConfig,
    /// The Redis port.
    pub resp: R,
    /// The port for health, status and metrics.
    pub http: H,
}

/// A placeholder for the table of a port that is not opened. Deserializing it logs a warning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Unread;

impl<'de> Deserialize<'de> for Unread {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        if Option::<IgnoredAny>::deserialize(input)?.is_some() {
            tracing::warn!(
                "a table [resp] or [http] has no effect in a `Config`; give the file to `Node::builder().config_file(..)` to open the ports"
            );
        }
        Ok(Self)
    }
}

impl<R, H> File<R, H>
where
    R: Default + DeserializeOwned,
    H: Default + DeserializeOwned,
{
    /// Parses TOML without validating the relations between keys, which flags may still change.
    ///
    /// # Errors
    /// Fails on invalid TOML, an unknown key, or a value of the wrong type.
    pub fn read(text: &str) -> Result<Self, Error> {
        toml::from_str(text).map_err(|error| {
            let start = error.span().map_or(0, |span| span.start);
            let before = text.get(..start).unwrap_or_default();
            Error::Text {
                line: before.matches('\n').count() + 1,
                message: explain_size(error.message().trim()).replace('\n', ", "),
            }
        })
    }

    /// Parses and validates TOML.
    ///
    /// # Errors
    /// See [`File::read`] and [`File::check`].
    pub fn from_toml(text: &str) -> Result<Self, Error> {
        let config = Self::read(text)?;
        config.check()?;
        Ok(config)
    }
}

/// Replaces the vague "expected ..." in a `bytesize` error with examples of valid sizes.
fn explain_size(message: &str) -> String {
    const SIZE: &str = "a size such as \"512 KiB\", \"64 MiB\" or \"2 GB\", or a number of bytes";
    let vague = [
        "a byte size string such as \"1 MiB\"",
        "a non-negative integer",
        "a non-negative integer or a byte size string",
    ];
    let start = vague.iter().find_map(|end| message.strip_suffix(end));
    start.map_or_else(|| message.to_owned(), |start| format!("{start}{SIZE}"))
}

impl<R, H> File<R, H> {
    /// Splits the configuration into the node's part and the two port tables.
    pub fn split(self) -> (Config, R, H) {
        let Self {
            bind,
            cluster,
            node,
            transport,
            membership,
            consensus,
            scripts,
            pubsub,
            bridge,
            resp,
            http,
        } = self;
        let no_resp = Unread;
        let no_http = Unread;
        let config = Config {
            bind,
            cluster,
            node,
            transport,
            membership,
            consensus,
            scripts,
            pubsub,
            bridge,
            resp: no_resp,
            http: no_http,
        };
        (config, resp, http)
    }

    /// Returns the configured credentials. Without any, derives a secret from `random`, which no
    /// other node shares.
    ///
    /// # Errors
    /// Fails if a secret file is unreadable or invalid, or if the second secret is set twice.
    #[doc(hidden)]
    pub fn credentials(&self, random: [u8; 32]) -> Result<Credentials, Error> {
        let cluster = &self.cluster;
        let node = &self.node;
        if let (Some(certificate), Some(key), Some(authorities)) =
            (&node.certificate_file, &node.key_file, &node.authorities_file)
        {
            let certificate = certificate.clone();
            let key = key.clone();
            return Ok(Credentials::Pem { certificate, key, authorities: authorities.clone() });
        }
        let read = |path: &PathBuf| Secret::read(path).map_err(|e| Error::Secret(e.to_string()));
        let current = match (&cluster.secret, &cluster.secret_file) {
            (Some(secret), _) => secret.clone(),
            (None, Some(path)) => read(path)?,
            (None, None) => Secret::generate(random),
        };
        let previous = cluster.secret_file_previous.as_ref().map(read).transpose()?;
        if previous.is_some() && current.second().is_some() {
            let one = "cluster.secret_file_previous";
            let other = "a second secret in the URL";
            return Err(Error::Both { one, other });
        }
        let previous = previous.or_else(|| current.second().cloned());
        Ok(Credentials::Secret { current, previous })
    }

    /// Returns `true` if a secret or certificate is configured, so that other nodes can join.
    #[must_use]
    pub const fn can_be_joined(&self) -> bool {
        self.node.certificate_file.is_some() || self.cluster.has_secret()
    }

    /// Returns whether this node dials other nodes, or can be joined by them.
    pub(crate) const fn has_peers(&self) -> bool {
        self.can_be_joined() || !self.node.seeds.is_empty()
    }
}
