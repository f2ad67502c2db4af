//! Node startup, shared by the `quorate` program, the builder and the Node.js addon.

use std::io::{self, Read};
use std::path::Path;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_base::codec;
pub use quorate_base::signals::Signals;
use quorate_base::task;

use crate::node::config::{self, File, Url};
use crate::node::rendezvous;
use crate::node::{Config, Node, StartError};
use crate::server::{Ports, http, resp};

const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Reads a configuration file in UTF-8 or UTF-16.
///
/// # Errors
/// Fails if the file is unreadable, too large, or in another encoding.
pub fn read_config_file(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the file exceeds the limit of {FILE_BYTES_MAX} bytes"
        )));
    }
    codec::text::decode(&bytes).map_err(io::Error::other)
}

impl Node {
    /// Starts a node that bootstraps a cluster, joins one through its seeds, or waits for
    /// `cluster.bootstrap_expect` nodes; see [`Node::ready`].
    ///
    /// This call uses only `config`. Unlike [`Node::builder`], it ignores `QUORATE_URL` and
    /// `QUORATE_STORE`, and keeps nothing on the machine unless `config` has a data folder. Under
    /// `quorate chaos`, a node with seeds or credentials joins the test fleet.
    ///
    /// # Errors
    /// Fails if the configuration, a file it names, the data folder or the cluster port is
    /// unusable.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(
            async move { Self::start_with_config(config).await.inspect(resp::serve_operators) },
        )
    }
}

/// Where a node looks for its cluster if the caller passes no URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Preference {
    /// `QUORATE_URL`, or else the configuration.
    Program,
    /// `QUORATE_URL`, or else this machine's processes.
    Rendezvous,
    /// `QUORATE_URL`, a configuration that describes a cluster, or else this machine's processes.
    Embedded,
    /// Like `Embedded`, but ignores every URL.
    Test,
    /// Only the configuration.
    Alone,
}

/// How a node finds its cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Discovery {
    /// Through the configured seeds. Without seeds, the node bootstraps a cluster.
    Configured,
    /// By rendezvous with this user's processes on this machine.
    Local,
    /// Through the machines that a URL names.
    Fleet(Box<Url>),
}

impl Discovery {
    /// Chooses how the node finds its cluster, and applies the URL, if any, to `config`.
    ///
    /// # Errors
    /// Fails if `QUORATE_URL` is invalid or conflicts with `config`, or a node that is alone has a URL.
    pub fn choose<R, H>(
        config: &mut File<R, H>,
        url: Option<Url>,
        preference: Preference,
    ) -> Result<Self, config::Error> {
        let is_private = preference == Preference::Alone && !config.has_peers();
        let test_fleet = Url::of_test_fleet()?.filter(|_| !is_private);
        let url = match (preference, url) {
            _ if test_fleet.is_some() => test_fleet,
            (Preference::Alone, Some(_)) => {
                return Err(config::Error::Both { one: "url", other: "alone" });
            }
            (Preference::Alone | Preference::Test, _) => None,
            (_, None) => Url::from_env_for(config)?,
            (_, url) => url,
        };
        if let Some(mut url) = url {
            url.refuse_other_secret(config)?;
            url.given_name = Some(config.cluster.id.clone());
            url.apply(config);
            return Ok(Self::Fleet(Box::new(url)));
        }
        let describes_cluster = config.has_peers()
            || config.node.data_dir.is_some()
            || config.cluster.bootstrap_expect != 1;
        if !matches!(preference, Preference::Test | Preference::Alone) {
            Url::refuse_store_variable()?;
        }
        Ok(match preference {
            Preference::Program | Preference::Alone => Self::Configured,
            Preference::Embedded | Preference::Test if describes_cluster => Self::Configured,
            Preference::Embedded | Preference::Test | Preference::Rendezvous => Self::Local,
        })
    }

    /// Returns `true` if a game that is still starting should [hold its node back]. On one machine
    /// that is needless, because the others learn of a death at once.
    ///
    /// [hold its node back]: crate::node::hold_start
    #[must_use]
    pub const fn holds_starts(&self) -> bool {
        !matches!(self, Self::Local)
    }

    /// Starts the node, which may not be ready yet. The caller then opens `ports`.
    ///
    /// A fleet node needs DNS to find its own address, and `cancel` ends that wait with
    /// [`rendezvous::Error::Stopped`]. The HTTP port answers health checks meanwhile, and while a
    /// node with a configuration loads its state.
    pub fn start<'a>(
        self,
        config: Config,
        options: rendezvous::Options,
        ports: &'a Ports,
        cancel: Option<BoxFuture<'a, ()>>,
    ) -> BoxFuture<'a, Result<Node, rendezvous::Error>> {
        let start = Box::pin(async move {
            let start = match self {
                Self::Configured => {
                    if config.cluster.is_fleet() && !config.can_be_joined() {
                        tracing::warn!(
                            "bootstrap_expect asks for a fleet, but without QUORATE_URL or a secret this node stays alone"
                        );
                    }
                    options.begin_configured(config).boxed()
                }
                // The processes of the machine may share the port, and one of them may be serving.
                Self::Local => return options.begin_on_machine(config).boxed().await,
                Self::Fleet(ref url) => options.begin_in_fleet(url, config, cancel).boxed(),
            };
            tokio::select! {
                biased;
                node = start => node,
                never = http::startup::serve(ports.http.as_ref()) => match never {},
            }
        });
        Box::pin(async move {
            tokio::select! {
                biased;
                error = task::lack_of_threads() => Err(rendezvous::Error::Stopped(format!(
                    "it cannot create a thread: {error}. Raise the limit on this process's threads, such as the container's pids limit"
                ))),
                started = start => started.inspect(resp::serve_operators),
            }
        })
    }
}
