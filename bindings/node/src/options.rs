//! Converts JavaScript's options to a node's configuration.
//!
//! The crate defines their meaning and valid values. Invariant: an unknown or wrong option is
//! refused by name before anything starts.

use std::path::PathBuf;
use std::time::Duration;

use quorate::adapters::Ports;
use quorate::bucket::Location;
use quorate::node::config::{ClusterConfig, Url};
use quorate::start::{Discovery, Preference};
use quorate::transport::Secret;
use quorate::variables::Variables;
use quorate::{Config, rendezvous};
use serde::Deserialize;

use crate::value::Failure;

/// Maximum length of a cluster name.
const NAME_MAX: usize = 63;
/// The default of `hangTimeoutMs`. Socket.IO's clients give up after this long, and proxies
/// commonly close a silent connection after a minute.
const HANG_TIMEOUT: Duration = Duration::from_secs(45);

/// The node options that JavaScript passes.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Options {
    /// The contents of a configuration file. The other options override it.
    config: Option<String>,
    http: Option<serde_json::Value>,
    redis: Option<serde_json::Value>,
    url: Option<String>,
    cluster: Option<String>,
    name: Option<String>,
    listen: Option<String>,
    advertise: Option<String>,
    seeds: Option<Seeds>,
    secret: Option<String>,
    secret_file: Option<PathBuf>,
    data_dir: Option<PathBuf>,
    host: Option<String>,
    zone: Option<String>,
    bootstrap_expect: Option<serde_json::Value>,
    keep_state_ms: Option<u64>,
    hang_timeout_ms: Option<u64>,
    join_only: bool,
    vote: Option<bool>,
    alone: bool,
    isolate_tests: Option<bool>,
    project: Option<String>,
}

/// Process information collected by `lib/process/context.cjs`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Context {
    /// The entries of `process.env`. Missing in the JavaScript of earlier releases, which the
    /// upgrade tests run on this addon.
    pub(crate) variables: Option<Vec<(String, String)>>,
    /// The id of the current test run, if any.
    test_run: Option<String>,
    /// The project's folder, or the option `project`. Cleared unless the node meets the processes
    /// of this machine by the cluster's name alone.
    pub(crate) project: Option<String>,
    pub(crate) is_worker: bool,
    /// Whether a game's server is starting, which calls `need_cluster` or `finish_start` later.
    pub(crate) is_starting: bool,
    /// Whether a debugger may pause JavaScript, which must then not count as a hang.
    pub(crate) is_debugged: bool,
    /// How long JavaScript may be blocked before the process loses its bound state.
    #[serde(skip)]
    pub(crate) hang_timeout: Duration,
    /// Whether nothing has named the cluster.
    #[serde(skip)]
    pub(crate) has_default_name: bool,
    /// The cluster folder that is private to this test run.
    #[serde(skip)]
    pub(crate) test_folder: Option<PathBuf>,
}

impl Context {
    pub(crate) fn from_json(json: &str) -> Result<Self, Failure> {
        serde_json::from_str(json).map_err(|error| config_error(&error))
    }

    /// Returns the environment variables of this thread. A worker also sees those of its process,
    /// so that it joins the same fleet even if it was created with only a few variables.
    pub(crate) fn variables(&self) -> Variables {
        let variables = Variables::new(self.variables.clone().unwrap_or_default());
        if self.is_worker || self.variables.is_none() { variables.inheriting() } else { variables }
    }

    /// Isolates a test run in its own cluster.
    fn isolate(&mut self, config: &mut Config) -> Result<(), Failure> {
        let Some(run) = &self.test_run else { return Ok(()) };
        let name = format!("test-{run}-{}", config.cluster.id);
        let name: String = name.chars().take(NAME_MAX).collect();
        config.cluster.id = parse_option("QUORATE_TEST_RUN", &name)?;
        self.test_folder = rendezvous::default_folder().ok().map(|folder| folder.join(name));
        Ok(())
    }
}

/// One address, or several.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Seeds {
    One(String),
    Many(Vec<String>),
}

/// Everything that a node's start needs.
pub(crate) struct Setup {
    pub(crate) config: Config,
    pub(crate) discovery: Discovery,
    pub(crate) rendezvous: rendezvous::Options,
    pub(crate) ports: Ports,
    pub(crate) variables: Variables,
}

/// The URL and the store of a node, or `None` if it is in no fleet.
pub(crate) type Destination = Option<(Box<Url>, Option<Location>)>;

impl Setup {
    pub(crate) fn destination(&self) -> Result<Destination, Failure> {
        let Discovery::Fleet(url) = &self.discovery else { return Ok(None) };
        let store = self.variables.with(|| url.store_or_variable());
        Ok(Some((url.clone(), store.map_err(|error| config_error(&error))?)))
    }
}

/// Parses and validates the JSON options.
pub(crate) fn read(json: &str, context: &mut Context) -> Result<Setup, Failure> {
    context.variables().with(|| read_in_scope(json, context))
}

fn read_in_scope(json: &str, context: &mut Context) -> Result<Setup, Failure> {
    let options: Options = serde_json::from_str(json).map_err(|error| config_error(&error))?;
    let text = options.config.as_deref().unwrap_or_default();
    let (mut config, ports) = Ports::read(text).map_err(|error| config_error(&error))?;
    let ports = crate::ports::configure(ports, options.http.as_ref(), options.redis.as_ref());
    let ports = ports.map_err(|error| config_error(&error))?;
    apply_options(&mut config, &options)?;
    let is_isolated = options.isolate_tests == Some(true);
    let preference = match (options.alone, is_isolated && context.test_run.is_some()) {
        (true, _) => Preference::Alone,
        (false, true) => Preference::Test,
        (false, false) => Preference::Embedded,
    };
    let url = options.url.as_deref().map(str::parse).transpose();
    let discovery = url.and_then(|url| Discovery::choose(&mut config, url, preference));
    let discovery = discovery.map_err(|error| config_error(&error))?;
    let is_configured = matches!(discovery, Discovery::Configured);
    // A node that is alone is isolated already, unless others can join it or it has a folder.
    let is_private = options.alone && !config.can_be_joined() && config.node.data_dir.is_none();
    if is_isolated && is_configured && !is_private {
        return Err(config_error(
            &"isolateTests excludes seeds, secret, dataDir and bootstrapExpect",
        ));
    }
    let is_local = matches!(discovery, Discovery::Local);
    let is_unnamed = options.cluster.is_none() && config.cluster.id == Config::default().cluster.id;
    context.has_default_name = is_local && is_unnamed;
    context.project = options.project.clone().or(context.project.take()).filter(|_| is_local);
    let mut rendezvous = rendezvous::Options::default();
    if is_local && options.isolate_tests.unwrap_or(is_unnamed) {
        context.isolate(&mut config)?;
    }
    if let Some(time) = options.keep_state_ms {
        if is_configured {
            let text = "keepStateMs is for processes that find each other by themselves; give dataDir instead";
            return Err(config_error(&text));
        }
        rendezvous = rendezvous.keep_state(Duration::from_millis(time));
    }
    context.hang_timeout = options.hang_timeout_ms.map_or(HANG_TIMEOUT, Duration::from_millis);
    config.check().map_err(|error| config_error(&error))?;
    Ok(Setup { config, discovery, rendezvous, ports, variables: Variables::current() })
}

fn apply_options(config: &mut Config, options: &Options) -> Result<(), Failure> {
    let cluster = &mut config.cluster;
    let node = &mut config.node;
    if let Some(name) = &options.cluster {
        cluster.id = parse_option("cluster", name)?;
    }
    if let Some(name) = &options.name {
        node.name = Some(parse_option("name", name)?);
    }
    if let Some(address) = &options.listen {
        node.listen = parse_option("listen", address)?;
    }
    if let Some(address) = &options.advertise {
        node.advertise = Some(parse_option("advertise", address)?);
    }
    match &options.seeds {
        Some(Seeds::One(seed)) => node.seeds = vec![seed.clone()],
        Some(Seeds::Many(seeds)) => node.seeds.clone_from(seeds),
        None => {}
    }
    if let Some(text) = &options.secret {
        let secret = Secret::from_text(text);
        cluster.secret = Some(secret.map_err(|error| config_error(&format!("secret: {error}")))?);
    }
    if let Some(file) = &options.secret_file {
        cluster.secret_file = Some(file.clone());
    }
    if let Some(folder) = &options.data_dir {
        node.data_dir = Some(folder.clone());
    }
    if let Some(host) = &options.host {
        node.host = Some(host.clone());
    }
    if let Some(zone) = &options.zone {
        node.zone.clone_from(zone);
    }
    cluster.join_only |= options.join_only;
    node.vote = options.vote.unwrap_or(node.vote);
    if let Some(value) = &options.bootstrap_expect {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        cluster.bootstrap_expect = ClusterConfig::parse_bootstrap_expect(&text)
            .map_err(|error| config_error(&format!("bootstrapExpect: {error}")))?;
    }
    Ok(())
}

fn parse_option<T: std::str::FromStr<Err: std::fmt::Display>>(
    option: &str,
    text: &str,
) -> Result<T, Failure> {
    text.parse().map_err(|error| config_error(&format!("{option}: {error}")))
}

fn config_error(error: &impl std::fmt::Display) -> Failure {
    Failure::new("CONFIG", error.to_string())
}
