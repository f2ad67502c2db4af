//! Converts JavaScript's options to a node's configuration.
//!
//! The crate defines their meaning and valid values. Invariant: an unknown or wrong option is
//! refused by name before anything starts.

use std::path::PathBuf;
use std::time::Duration;

use quorate::internal::Ports;
use quorate::internal::start::{Discovery, Preference};
use quorate::node::config::{ClusterConfig, Url};
use quorate::rendezvous::Project;
use quorate::{Config, rendezvous};
use quorate_base::variables::Variables;
use quorate_disk::object_store::Location;
use quorate_net::transport::Secret;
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
    one_machine: bool,
    isolate_tests: Option<bool>,
    project: Option<String>,
}

/// Process information collected by `lib/process/context.cjs`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Context {
    /// The entries of `process.env`.
    variables: Vec<(String, String)>,
    /// The id of the current test run, if any.
    test_run: Option<String>,
    /// Whether only a convention, such as the name of a script, suggests that run.
    is_test_guessed: bool,
    /// The package of the main script.
    project: Option<Project>,
    pub(crate) is_worker: bool,
    /// Whether a game's server is starting, which calls `need_cluster` or `finish_start` later.
    pub(crate) is_starting: bool,
    /// Whether a debugger may pause JavaScript, which must then not count as a hang.
    pub(crate) is_debugged: bool,
    /// How long JavaScript may be blocked before the process loses its bound state.
    #[serde(skip)]
    pub(crate) hang_timeout: Duration,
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
        let variables = Variables::new(self.variables.clone());
        if self.is_worker { variables.inheriting() } else { variables }
    }

    /// Isolates a test run in its own cluster.
    fn isolate(&mut self, config: &mut Config) -> Result<(), Failure> {
        let Some(run) = &self.test_run else { return Ok(()) };
        let name = format!("test-{run}-{}", config.cluster.id);
        let name: String = name.chars().take(NAME_MAX).collect();
        config.cluster.id = parse_option("QUORATE_TEST_RUN", &name)?;
        self.test_folder = rendezvous::test_folder().ok().map(|folder| folder.join(name));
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
    if is_isolated && context.is_test_guessed && !options.alone {
        refuse_in_production(options.url.is_some())?;
    }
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
    let mut rendezvous = rendezvous::Options::default();
    let has_own_cluster = is_local && options.isolate_tests.unwrap_or(is_unnamed);
    if has_own_cluster {
        context.isolate(&mut config)?;
    }
    // A test that names its cluster joins the game if that runs, and otherwise keeps nothing.
    let joins_game = || {
        options.isolate_tests == Some(false)
            || is_local && !has_own_cluster && rendezvous::is_running(&config.cluster.id)
    };
    if options.alone || context.test_run.is_some() && !joins_game() {
        rendezvous = rendezvous.test();
    }
    // A project that gives the default name intends to share that cluster.
    let package = context.project.take().filter(|_| options.cluster.as_deref() != Some("quorate"));
    let project = options.project.as_deref().map(Project::named).or(package);
    rendezvous = project.into_iter().fold(rendezvous, rendezvous::Options::project);
    if options.one_machine {
        rendezvous = rendezvous.one_machine();
    }
    if options.alone {
        rendezvous = rendezvous.keep_state(Duration::ZERO);
    }
    if let Some(time) = options.keep_state_ms {
        if is_configured && (options.alone || config.node.data_dir.is_some()) {
            let text = "keepStateMs is for journals, which a node that is alone or has only a dataDir does not keep";
            return Err(config_error(&text));
        }
        rendezvous = rendezvous.keep_state(Duration::from_millis(time));
    }
    context.hang_timeout = options.hang_timeout_ms.map_or(HANG_TIMEOUT, Duration::from_millis);
    config.check().map_err(|error| config_error(&error))?;
    Ok(Setup { config, discovery, rendezvous, ports, variables: Variables::current() })
}

/// Fails if a process that only looks like a test has the settings of a production server.
fn refuse_in_production(has_url_option: bool) -> Result<(), Failure> {
    let is_production = Variables::current().text("NODE_ENV").is_some_and(|it| it == "production");
    if is_production && (has_url_option || !matches!(Url::from_env(), Ok(None))) {
        return Err(config_error(
            &"this process looks like a test, which would ignore its fleet's URL, but NODE_ENV is production. For a test, set QUORATE_TEST_RUN to a name for the run. For a server, give isolateTests: false",
        ));
    }
    Ok(())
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
