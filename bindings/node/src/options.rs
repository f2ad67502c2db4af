//! Converts JavaScript's options to a node's configuration.
//!
//! The crate defines their meaning and valid values. Invariant: an unknown or wrong option is
//! refused by name before anything starts.

use std::path::PathBuf;
use std::time::Duration;

use quorate::adapters::Ports;
use quorate::node::config::Url;
use quorate::transport::Secret;
use quorate::{Config, rendezvous};
use serde::Deserialize;

use crate::value::Failure;

/// Maximum length of a cluster name.
const NAME_MAX: usize = 63;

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
    bootstrap_expect: Option<u16>,
    keep_state_ms: Option<u64>,
    join_only: bool,
    vote: Option<bool>,
    alone: bool,
    isolate_tests: Option<bool>,
}

/// Process information collected by `lib/context.cjs`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Context {
    /// The id of the current test run, if any.
    test_run: Option<String>,
    /// The project folder. Cleared unless the node joins the local default cluster.
    pub(crate) project: Option<String>,
    pub(crate) is_worker: bool,
    /// The cluster folder that is private to this test run.
    #[serde(skip)]
    pub(crate) test_folder: Option<PathBuf>,
}

impl Context {
    pub(crate) fn from_json(json: Option<&str>) -> Result<Self, Failure> {
        serde_json::from_str(json.unwrap_or("{}")).map_err(|error| config_error(&error))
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

/// How a node finds its cluster.
#[derive(Debug)]
pub(crate) enum Discovery {
    /// Through the configured seeds. Without seeds, the node forms a cluster of one.
    Configured,
    /// By rendezvous with this user's local processes and, given a URL, those on other machines.
    Rendezvous(Box<rendezvous::Options>),
}

/// Parses and validates the JSON options.
pub(crate) fn read(
    json: &str,
    context: &mut Context,
) -> Result<(Config, Discovery, Ports), Failure> {
    let options: Options = serde_json::from_str(json).map_err(|error| config_error(&error))?;
    let text = options.config.as_deref().unwrap_or_default();
    let (mut config, ports) = Ports::read(text).map_err(|error| config_error(&error))?;
    let ports = crate::ports::configure(ports, options.http.as_ref(), options.redis.as_ref());
    let ports = ports.map_err(|error| config_error(&error))?;
    apply_options(&mut config, &options)?;
    let url = match (&options.url, options.alone) {
        (Some(_), true) => return Err(config_error(&"url and alone exclude each other")),
        (Some(text), false) => text.parse().map(Some),
        (None, true) => Ok(None),
        (None, false) => Url::from_env_for(&config),
    };
    let is_isolated = options.isolate_tests == Some(true) && context.test_run.is_some();
    let url = url.map_err(|error| config_error(&error))?.filter(|_| !is_isolated);
    let is_configured = url.is_none()
        && (!config.node.seeds.is_empty()
            || config.node.data_dir.is_some()
            || config.cluster.bootstrap_expect > 1
            || config.can_be_joined());
    if is_configured && options.isolate_tests == Some(true) {
        return Err(config_error(
            &"isolateTests excludes seeds, secret, dataDir and bootstrapExpect",
        ));
    }
    let is_local = url.is_none() && !is_configured && !options.alone;
    let is_unnamed = options.cluster.is_none() && config.cluster.id == Config::default().cluster.id;
    context.project.take_if(|_| !(is_local && is_unnamed));
    let mut join_options = rendezvous::Options::default();
    if is_local && options.isolate_tests.unwrap_or(is_unnamed) {
        context.isolate(&mut config)?;
        join_options = join_options.local();
    }
    if let Some(url) = url {
        url.apply(&mut config);
        join_options = join_options.url(url);
    }
    if let Some(time) = options.keep_state_ms {
        if options.alone || is_configured {
            let text = "keepStateMs is for processes that find each other by themselves; give dataDir instead";
            return Err(config_error(&text));
        }
        join_options = join_options.keep_state(Duration::from_millis(time));
    }
    let discovery = if options.alone || is_configured {
        Discovery::Configured
    } else {
        Discovery::Rendezvous(Box::new(join_options))
    };
    config.check().map_err(|error| config_error(&error))?;
    Ok((config, discovery, ports))
}

fn apply_options(config: &mut Config, options: &Options) -> Result<(), Failure> {
    let (cluster, node) = (&mut config.cluster, &mut config.node);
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
    if let Some(count) = options.bootstrap_expect {
        cluster.bootstrap_expect = count;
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
