//! `quorate restore`: replaces the stored state of a stopped cluster with a backup, or with an
//! earlier state from a store.
//!
//! Starts a node from the file and makes it leave, which stores the state for the next process.
//! Succeeds only if the state was stored or another node took it over.

use std::fmt::Display;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_data::colyseus_keys::warning_of_unseen;
use quorate_data::keyspace::Keyspace;
use quorate_data::rdb;

use super::arguments::Restore;
use super::target::{self, Environment};
use super::{Failure, answer, confirm, runtime};
use crate::node::Config;
use crate::node::lifetime::store::RESTORE_TIME_MARK;
use crate::node::rendezvous::{ClusterDir, Options};
use crate::server::Ports;

impl Restore {
    /// Runs the command and prints its output. Blocks, so do not call it on a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the file cannot be read, the cluster is running, or the state cannot be stored.
    pub fn run(&self) -> Result<(), Failure> {
        answer(&self.restore(&Environment::read())?)
    }

    pub(super) fn restore(&self, environment: &Environment) -> Result<String, Failure> {
        let mut config = self.config.as_deref().map(read_config).transpose()?.unwrap_or_default();
        config.node.restore = Some(self.source(environment)?);
        let is_durable = config.node.data_dir.is_some();
        let options = self.options(environment, is_durable)?;
        let name = self.cluster.as_ref().unwrap_or(&config.cluster.id);
        let is_fleet = self.url.is_some() || environment.url.is_some();
        let has_state = |dir: &ClusterDir| dir.is_called(name) && dir.has_records(Duration::MAX);
        if !self.yes && (is_fleet || environment.root.cluster_dirs().iter().any(has_state)) {
            confirm("Replace every key of the cluster, on all of its machines?")?;
        }
        let name = name.to_string();
        let runtime = runtime()?;
        let started = runtime.block_on(options.start(&name, config));
        let node = started.map_err(|error| Failure::of_meeting(&error))?;
        let sizes = node.consensus().with_state(Keyspace::sizes);
        let keys: usize = sizes.iter().map(|size| size.keys).sum();
        runtime.block_on(node.leave());
        if self.file.as_deref().is_some_and(is_from_redis) {
            let snapshot = node.consensus().with_state(Keyspace::snapshot);
            if let Some(warning) = warning_of_unseen(snapshot.stored_keys()) {
                answer(&format!("warning: {warning}\n"))?;
            }
        }
        let time = node.consensus().restored_up_to().map(|it| it.to_utc_text());
        let time = time.map(|it| format!(", complete up to {it}")).unwrap_or_default();
        let summary =
            format!("restored {keys} keys into the cluster '{}'{time}", node.config().cluster.id);
        if is_durable || node.consensus().is_relieved() || node.consensus().store_status().is_some()
        {
            return Ok(format!("{summary}\n"));
        }
        node.unsaved().map_or(Ok(()), |why| Err(Failure::Fatal(why)))?;
        Ok(format!(
            "{summary}\nStart a process on this machine first. Other machines would serve their old state until then, and lose those writes.\n"
        ))
    }

    /// Returns the value of `node.restore`.
    fn source(&self, environment: &Environment) -> Result<PathBuf, Failure> {
        let Some(time) = self.at else { return Ok(self.file.clone().unwrap_or_default()) };
        let address = match &self.file {
            Some(file) => file.to_string_lossy().into_owned(),
            None => target::find_store(self.url.as_deref(), environment)?.1,
        };
        if !address.contains("://") {
            return Err(Failure::Usage(
                "--at needs a store: s3://BUCKET/PREFIX or file:///PATH".to_owned(),
            ));
        }
        Ok(format!("{address}{RESTORE_TIME_MARK}{}", time.as_millis()).into())
    }

    fn options(&self, environment: &Environment, is_durable: bool) -> Result<Options, Failure> {
        let options = Options::default().in_root(environment.root.clone()).local().one_machine();
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        let Some(url) = self.url.as_ref().or(environment.url.as_ref()) else {
            if self.cluster.is_none() && self.config.is_none() {
                return usage(
                    "set QUORATE_URL, or give --url or --cluster; a cluster without a name is called 'quorate'. For a server without peers, use `quorate serve --restore FILE`",
                );
            }
            if self.cluster.as_ref().is_some_and(|name| environment.root.has_only_servers(name)) {
                return usage(
                    "that state belongs to a server without peers. Delete it with `quorate reset`, and start `quorate serve --restore FILE`",
                );
            }
            return Ok(options);
        };
        let url = target::find(Some(url), self.cluster.as_ref(), environment)?.url;
        let has_store = !matches!(url.store_or_variable(), Ok(None));
        if !is_durable && !has_store && url.keep_state.is_some_and(|time| time.is_zero()) {
            return usage("with keep_state=0s the restored state would end with this command");
        }
        Ok(options.url(url))
    }
}

fn is_from_redis(path: &Path) -> bool {
    let file = std::fs::File::open(path);
    file.is_ok_and(|file| BufReader::new(file).fill_buf().is_ok_and(rdb::is_file))
}

fn read_config(path: &Path) -> Result<Config, Failure> {
    let invalid = |reason: &dyn Display| Failure::Usage(format!("{}: {reason}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| invalid(&error))?;
    let text = quorate_base::codec::text::decode(&bytes).map_err(|error| invalid(&error))?;
    let (mut config, _) = Ports::read(&text).map_err(|error| invalid(&error))?;
    config.cluster.locate_users(path);
    Ok(config)
}
