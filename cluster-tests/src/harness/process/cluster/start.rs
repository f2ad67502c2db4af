//! Starts the nodes of a cluster, with the command line that its settings and each slot call for.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

use super::{Cluster, Discovery, FORM_DEADLINE, Settings};
use crate::check::history::ProcessEvent;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::process::{Node, NodeOptions, Process, free_addresses, http_get, wait_for};

/// The Redis port's password, required when it listens beyond loopback. `http_get` sends it too.
const PASSWORD: &str = "only for tests on a private network";

impl Cluster {
    /// Starts `count` nodes on loopback, and waits until each has accepted a write.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn start(count: usize) -> Outcome<Self> {
        Self::start_with(count, |_, _, _| Ok(())).await
    }

    /// Like [`Cluster::start`], but `adapt` first gets each slot, its options and the cluster's
    /// folder.
    ///
    /// # Errors
    /// As [`Cluster::start`], or when `adapt` fails.
    pub async fn start_with(
        count: usize,
        mut adapt: impl FnMut(usize, &mut NodeOptions, &Path) -> Outcome,
    ) -> Outcome<Self> {
        let mut cluster = Self::new(Settings::default())?;
        let folder = cluster.folder().to_owned();
        let slots = cluster.new_slots(count);
        for slot in &slots {
            let options = cluster.options_mut(*slot);
            options.name = format!("n{slot}");
            adapt(*slot, options, &folder)?;
        }
        cluster.start_nodes(&slots).await?;
        for node in cluster.nodes() {
            node.wait_until_serving().await?;
        }
        Ok(cluster)
    }

    /// Starts one more node with `options`, waits until it serves, and returns its slot.
    ///
    /// # Errors
    /// When the node does not serve within [`FORM_DEADLINE`].
    pub async fn join(&mut self, options: NodeOptions) -> Outcome<usize> {
        let slot = self.new_slots(1)[0];
        *self.options_mut(slot) = options;
        self.start_nodes(&[slot]).await.map(|()| slot)
    }

    /// Starts a node inside this process as a member, and waits until it is ready.
    ///
    /// # Errors
    /// When the node is not ready within [`FORM_DEADLINE`].
    pub async fn join_in_process(&self, mut config: quorate::Config) -> Outcome<quorate::Node> {
        config.node.listen = SocketAddr::from(([127, 0, 0, 1], 0));
        config.node.seeds = self.nodes().map(|node| node.cluster.to_string()).collect();
        config.cluster.secret_file = Some(self.folder().join("secret"));
        let node = Box::pin(quorate::Node::start(config)).await;
        let node = node.map_err(|error| Failure::new(error.to_string()))?;
        let ready = tokio::time::timeout(FORM_DEADLINE, node.ready()).await;
        ready.map_err(|_| Failure::new("the node inside this process does not get ready"))?;
        Ok(node)
    }

    /// Starts nodes in all `slots` at once, and waits until each serves. The first call forms the
    /// cluster.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn start_nodes(&mut self, slots: &[usize]) -> Outcome {
        self.start_staggered(slots, &[]).await
    }

    /// Starts nodes in the order of `slots` with these pauses after each, and only then waits until
    /// each serves.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn start_staggered(&mut self, slots: &[usize], pauses: &[Duration]) -> Outcome {
        let expected = (self.starts.is_empty() && slots.len() > 1).then_some(slots.len());
        slots.iter().try_for_each(|slot| self.assign_address(*slot))?;
        let seeds = if self.nodes.is_empty() { slots.to_vec() } else { self.slots() };
        let mut processes = Vec::new();
        for (index, slot) in slots.iter().enumerate() {
            processes.push((*slot, self.spawn_with(*slot, expected, &seeds)?));
            if let Some(pause) = pauses.get(index) {
                sleep(*pause).await;
            }
        }
        for (slot, process) in processes {
            self.adopt(slot, process).await?;
        }
        Ok(())
    }

    /// Starts a process in `slot` without waiting for it. It belongs to the caller until
    /// [`Cluster::adopt`].
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn spawn(&mut self, slot: usize) -> Outcome<Process> {
        self.assign_address(slot)?;
        self.spawn_with(slot, None, &self.slots())
    }

    /// Waits until a process from [`Cluster::spawn`] serves, and opens its endpoint.
    ///
    /// # Errors
    /// When the node does not serve within [`FORM_DEADLINE`].
    pub async fn adopt(&mut self, slot: usize, process: Process) -> Outcome {
        let node = Node::ready(process, FORM_DEADLINE).await?;
        wait_for("/readyz", self.settings.patience.unwrap_or(FORM_DEADLINE), || async {
            let (code, body) = http_get(node.http, "/readyz").await?;
            ensure(code == 200, || body)
        })
        .await
        .map_err(|failure| Failure::new(format!("{failure}; {}", node.process.log_tail())))?;
        let password = self.network().map(|_| PASSWORD.to_owned());
        self.endpoints.send_modify(|endpoints| {
            endpoints.retain(|other| other.slot != slot);
            endpoints.push(Endpoint { password, ..node.endpoint(slot) });
        });
        self.nodes.insert(slot, node);
        Ok(())
    }

    /// Returns the address at which the node in `slot` talks to the others, once it has started.
    #[must_use]
    pub fn address(&self, slot: usize) -> Option<SocketAddr> {
        self.addresses.get(&slot).copied()
    }

    /// Assigns `slot` an address, which it keeps across restarts.
    fn assign_address(&mut self, slot: usize) -> Outcome {
        let listen = match &mut self.settings.network {
            Some(network) => SocketAddr::new(network.add(slot)?, 7370),
            None if self.addresses.contains_key(&slot) => return Ok(()),
            None => free_addresses(1)?[0],
        };
        self.addresses.insert(slot, listen);
        Ok(())
    }

    fn spawn_with(
        &mut self,
        slot: usize,
        expected: Option<usize>,
        seeds: &[usize],
    ) -> Outcome<Process> {
        self.keep_earlier_logs(slot);
        let mut options = self.options_mut(slot).clone();
        options.name = format!("n{slot}");
        options.listen = self.address(slot);
        self.add_discovery(&mut options, slot, expected, seeds)?;
        let folder = self.folder().display().to_string();
        let config = self.settings.config.replace("{slot}", &slot.to_string());
        let mut config = config.replace("{folder}", &folder);
        if let (Some(_), Some(listen)) = (self.network(), options.listen) {
            config += &format!("\n[resp]\npassword = \"{PASSWORD}\"\n");
            options.namespace = Some(slot);
            options.resp = Some(SocketAddr::new(listen.ip(), 6379).to_string());
            options.http = Some(SocketAddr::new(listen.ip(), 7380).to_string());
        }
        if !config.is_empty() {
            options.configure(self.folder(), &config)?;
        }
        if self.is_durable() && !options.is_in_memory {
            options.data_folder = Some(self.data_folder(slot));
        }
        self.events.record(slot, ProcessEvent::Started);
        let process = Node::spawn(&self.program, &options, self.folder())?;
        self.events.set_pid(slot, process.pid());
        Ok(process)
    }

    fn add_discovery(
        &self,
        options: &mut NodeOptions,
        slot: usize,
        expected: Option<usize>,
        seeds: &[usize],
    ) -> Outcome {
        let rendezvous = self.rendezvous_folder(slot).display().to_string();
        options.environment.insert("QUORATE_RENDEZVOUS".to_owned(), rendezvous);
        let secret_file = self.folder().join("secret");
        let addresses = seeds.iter().filter_map(|slot| self.address(*slot));
        match self.settings.discovery {
            Discovery::Seeds => {
                options.seeds = if seeds == [slot] { Vec::new() } else { addresses.collect() };
                options.bootstrap_expect = expected;
                options.secret_file = Some(secret_file);
            }
            Discovery::Rendezvous => {
                options.extra_args.extend(["--rendezvous", "game"].map(str::to_owned));
            }
            Discovery::Url => {
                let hosts: Vec<_> = addresses.rev().take(3).map(|it| it.to_string()).collect();
                let secret = std::fs::read_to_string(secret_file)?;
                let url = format!("quorate://{}@{}?voters=3", secret.trim(), hosts.join(","));
                options.environment.insert("QUORATE_URL".to_owned(), url);
            }
        }
        Ok(())
    }

    /// Counts a start in `slot`, and renames the logs of the one before.
    fn keep_earlier_logs(&mut self, slot: usize) {
        let earlier = self.starts.get(&slot).copied().unwrap_or(0);
        self.starts.insert(slot, earlier + 1);
        for ending in ["log", "out"] {
            let from = self.folder().join(format!("n{slot}.{ending}"));
            let to = self.folder().join(format!("n{slot}.start{earlier}.{ending}"));
            // The first start has no such files.
            drop(std::fs::rename(from, to));
        }
    }
}
