//! A cluster whose processes are started, killed, paused and stopped individually.
//!
//! A node keeps its *slot*, with its address and folder, across restarts. The endpoint list holds
//! exactly the nodes that became ready and have not been killed or asked to leave.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::cluster::restrict;
use super::{
    FORM_DEADLINE, Node, NodeOptions, Process, ProcessLog, Signal, View, binary, fetch_view,
    free_addresses, http_get, keygen, wait_for,
};
use crate::check::history::ProcessEvent;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::network::Network;

/// The Redis port's password, required when it listens beyond loopback.
const PASSWORD: &str = "only for tests on a private network";
/// How long a planned leave may take.
const LEAVE_DEADLINE: Duration = Duration::from_secs(30);

/// The settings shared by all nodes of a group.
#[derive(Debug, Default)]
pub struct Plan {
    /// The test network, or `None` for loopback.
    pub network: Option<Network>,
    /// Whether the nodes keep their state on disk.
    pub durable: bool,
    /// The configuration template, without `[resp]`. `{slot}` and `{folder}` are substituted.
    pub config: String,
}

/// Per-node settings, applied at the node's next start.
#[derive(Debug, Clone, Default)]
pub struct NodeOverrides {
    /// Additional environment variables.
    pub environment: BTreeMap<String, String>,
    /// A data directory outside the group's folder.
    pub data_folder: Option<PathBuf>,
    /// A program and subcommand to run instead of `quorate serve`.
    pub program: Option<(PathBuf, String)>,
    /// The value of `QUORATE_COPY`.
    pub copy: Option<String>,
    /// Whether the node has no data folder, even in a durable group.
    pub is_in_memory: bool,
}

/// A set of node processes, addressed by slot.
#[derive(Debug)]
pub struct Group {
    plan: Plan,
    program: PathBuf,
    folder: TempDir,
    secret_file: PathBuf,
    nodes: BTreeMap<usize, Node>,
    addresses: BTreeMap<usize, SocketAddr>,
    starts: BTreeMap<usize, usize>,
    overrides: BTreeMap<usize, NodeOverrides>,
    endpoints: watch::Sender<Vec<Endpoint>>,
    events: ProcessLog,
    /// Whether the nodes find each other by rendezvous instead of seeds.
    uses_rendezvous: bool,
    /// The `QUORATE_URL` of all nodes, if they have one instead of seeds.
    url: Option<String>,
    /// How long a start or a leave may take, if not the default.
    patience: Option<Duration>,
}

impl Group {
    /// Prepares a group without nodes.
    ///
    /// # Errors
    /// When building the program or creating the folder fails.
    pub fn new(plan: Plan) -> Outcome<Self> {
        let program = binary()?;
        let folder = tempfile::tempdir()?;
        let secret_file = folder.path().join("secret");
        std::fs::write(&secret_file, keygen(&program)?)?;
        restrict(&secret_file)?;
        let endpoints = watch::Sender::new(Vec::new());
        let (nodes, addresses, starts, overrides) = Default::default();
        let events = ProcessLog::default();
        Ok(Self {
            uses_rendezvous: false,
            url: None,
            patience: None,
            plan,
            program,
            folder,
            secret_file,
            nodes,
            addresses,
            starts,
            overrides,
            endpoints,
            events,
        })
    }

    /// Returns a watch on the open endpoints.
    #[must_use]
    pub fn endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.endpoints.subscribe()
    }

    /// Returns the endpoints that are open now.
    #[must_use]
    pub fn open(&self) -> Vec<Endpoint> {
        self.endpoints.borrow().clone()
    }

    /// Returns the slots of the running nodes.
    #[must_use]
    pub fn slots(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the test network, if any.
    #[must_use]
    pub const fn network(&self) -> Option<&Network> {
        self.plan.network.as_ref()
    }

    /// Kills all nodes and returns the test network.
    #[must_use]
    pub fn into_network(self) -> Option<Network> {
        self.plan.network
    }

    /// Returns where the node in `slot` keeps its state.
    #[must_use]
    pub fn data_folder(&self, slot: usize) -> PathBuf {
        let custom = self.overrides.get(&slot).and_then(|custom| custom.data_folder.clone());
        custom.unwrap_or_else(|| self.folder.path().join(format!("n{slot}.data")))
    }

    /// Returns the folder of all files of the group.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns `true` if the nodes keep their state on disk.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.plan.durable
    }

    /// Returns the settings that the node in `slot` gets at its next start.
    pub fn overrides_mut(&mut self, slot: usize) -> &mut NodeOverrides {
        self.overrides.entry(slot).or_default()
    }

    /// Returns a handle to the log of process events.
    #[must_use]
    pub fn process_log(&self) -> ProcessLog {
        self.events.clone()
    }

    /// Returns the process id of the node in `slot`, if it runs.
    #[must_use]
    pub fn pid(&self, slot: usize) -> Option<u32> {
        self.nodes.get(&slot).map(|node| node.process.pid())
    }

    /// Preserves logs and data after the group is dropped, and returns their folder.
    pub fn keep(&mut self) -> &Path {
        self.folder.disable_cleanup(true);
        self.folder.path()
    }

    /// On failure, preserves the logs and appends their tails and folder to the message.
    ///
    /// # Errors
    /// When `outcome` is a failure.
    pub fn with_logs<T>(&mut self, outcome: Outcome<T>) -> Outcome<T> {
        outcome.map_err(|failure| {
            let tails = self.nodes.values().take(5).map(|node| node.process.log_tail() + "\n");
            let tails: String = tails.collect();
            Failure::new(format!("{failure}\n{tails}logs are kept in {}", self.keep().display()))
        })
    }

    /// Fetches the status of all open endpoints.
    pub async fn view(&self) -> View {
        fetch_view(&self.open()).await
    }

    /// Returns the slot of the leader with the highest term.
    ///
    /// # Errors
    /// When no node leads within [`FORM_DEADLINE`].
    pub async fn leader(&self) -> Outcome<usize> {
        wait_for("a leader", FORM_DEADLINE, || async {
            let view = self.view().await;
            view.leader().map(|leader| leader.slot).ok_or_else(|| Failure::new("nobody leads"))
        })
        .await
    }

    /// Starts nodes in all `slots` at once and waits until each serves. The first call forms the
    /// cluster.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn start(&mut self, slots: &[usize]) -> Outcome {
        self.start_staggered(slots, &[]).await
    }

    /// Starts nodes in the order of `slots` with these pauses after each, and only then waits until
    /// each serves.
    ///
    /// # Errors
    /// When a node does not serve within [`FORM_DEADLINE`].
    pub async fn start_staggered(&mut self, slots: &[usize], pauses: &[Duration]) -> Outcome {
        let expected =
            if self.starts.is_empty() && slots.len() > 1 { Some(slots.len()) } else { None };
        for slot in slots {
            self.assign_address(*slot)?;
        }
        let running: Vec<usize> = self.nodes.keys().copied().collect();
        let seed_slots = if running.is_empty() { slots } else { &running };
        let seeds: Vec<SocketAddr> =
            seed_slots.iter().filter_map(|slot| self.addresses.get(slot).copied()).collect();
        let is_first = self.starts.is_empty() && slots.len() == 1;
        let seeds = if is_first { Vec::new() } else { seeds };
        let mut processes = Vec::new();
        for (index, slot) in slots.iter().enumerate() {
            processes.push((*slot, self.spawn(*slot, expected, &seeds)?));
            if let Some(pause) = pauses.get(index) {
                sleep(*pause).await;
            }
        }
        for (slot, process) in processes {
            let node = Node::ready(process, FORM_DEADLINE).await?;
            wait_for("/readyz", self.patience.unwrap_or(FORM_DEADLINE), || async {
                let (code, body) = http_get(node.http, "/readyz").await?;
                if code == 200 { Ok(()) } else { Err(Failure::new(body)) }
            })
            .await
            .map_err(|failure| Failure::new(format!("{failure}; {}", node.process.log_tail())))?;
            let password = self.plan.network.is_some().then(|| PASSWORD.to_owned());
            self.add_endpoint(Endpoint { password, ..node.endpoint(slot) });
            self.nodes.insert(slot, node);
        }
        Ok(())
    }

    /// Makes nodes started from now on find each other by local rendezvous.
    pub const fn use_rendezvous(&mut self) {
        self.uses_rendezvous = true;
    }

    /// Makes nodes started from now on join a fleet of three voters by a URL that lists `seeds`.
    ///
    /// # Errors
    /// When no address is free.
    pub fn use_url(&mut self, seeds: &[usize]) -> Outcome {
        seeds.iter().try_for_each(|slot| self.assign_address(*slot))?;
        let seeds: Vec<_> = seeds.iter().map(|slot| self.addresses[slot].to_string()).collect();
        let secret = std::fs::read_to_string(&self.secret_file)?;
        self.url = Some(format!("quorate://{}@{}?voters=3", secret.trim(), seeds.join(",")));
        Ok(())
    }

    /// Sets how long a node may take to become ready, and to leave.
    pub const fn set_patience(&mut self, patience: Duration) {
        self.patience = Some(patience);
    }

    /// Sets the configuration file of the nodes that start from now on.
    pub fn configure(&mut self, config: &str) {
        config.clone_into(&mut self.plan.config);
    }

    /// Starts a node that must be refused, waits until it logs `words`, and kills it.
    ///
    /// # Errors
    /// When the text is not logged within [`FORM_DEADLINE`].
    pub async fn expect_refusal(&mut self, slot: usize, words: &str) -> Outcome {
        let seeds: Vec<_> = self.nodes.values().map(|node| node.cluster).collect();
        let mut process = self.spawn(slot, None, &seeds)?;
        wait_for(words, FORM_DEADLINE, || async {
            process
                .log()
                .contains(words)
                .then_some(())
                .ok_or_else(|| Failure::new(process.log_tail()))
        })
        .await?;
        if process.try_wait()?.is_none() {
            process.signal(Signal::Kill)?;
        }
        process.wait(LEAVE_DEADLINE).await.map(drop)
    }

    /// Assigns `slot` an address, which it keeps across restarts.
    fn assign_address(&mut self, slot: usize) -> Outcome {
        let listen = match &mut self.plan.network {
            Some(network) => SocketAddr::new(network.add(slot)?, 7370),
            None if self.addresses.contains_key(&slot) => return Ok(()),
            None => {
                free_addresses(1)?.first().copied().ok_or_else(|| Failure::new("no free port"))?
            }
        };
        self.addresses.insert(slot, listen);
        Ok(())
    }

    fn spawn(
        &mut self,
        slot: usize,
        expected: Option<usize>,
        seeds: &[SocketAddr],
    ) -> Outcome<Process> {
        let name = format!("n{slot}");
        let folder = self.folder.path();
        let start = self.starts.entry(slot).and_modify(|start| *start += 1).or_insert(1);
        for ending in ["log", "out"] {
            // Keep the previous start's logs. On the first start the rename fails harmlessly.
            let earlier = format!("{name}.start{}.{ending}", start.saturating_sub(1));
            drop(std::fs::rename(folder.join(format!("{name}.{ending}")), folder.join(earlier)));
        }
        let config = folder.join(format!("{name}.toml"));
        let resp = format!("\n[resp]\npassword = \"{PASSWORD}\"\n");
        let resp = if self.plan.network.is_some() { &resp } else { "" };
        let text = self.plan.config.replace("{slot}", &slot.to_string());
        let text = text.replace("{folder}", &folder.display().to_string());
        std::fs::write(&config, format!("{text}{resp}"))?;
        let listen = self.addresses.get(&slot).copied();
        let address = |port: u16| Some(SocketAddr::new(listen?.ip(), port).to_string());
        let in_network = self.plan.network.is_some();
        let mut extra_args = vec!["--config".to_owned(), config.display().to_string()];
        let overrides = self.overrides.get(&slot).cloned().unwrap_or_default();
        if self.plan.durable && !overrides.is_in_memory {
            extra_args
                .extend(["--data-dir".to_owned(), self.data_folder(slot).display().to_string()]);
        }
        let mut options = NodeOptions {
            name: name.clone(),
            listen,
            seeds: seeds.to_vec(),
            bootstrap_expect: expected,
            secret_file: Some(self.secret_file.clone()),
            resp: address(6379).filter(|_| in_network),
            http: address(7380).filter(|_| in_network),
            extra_args,
            ..NodeOptions::default()
        };
        if self.uses_rendezvous || self.url.is_some() {
            (options.seeds, options.bootstrap_expect, options.secret_file) =
                (Vec::new(), None, None);
        }
        if self.uses_rendezvous {
            options.extra_args.extend(["--rendezvous", "game"].map(str::to_owned));
        }
        let mut arguments = options.arguments();
        // The embedding program uses glibc's allocator, which retains less with one arena.
        let arenas = overrides.program.as_ref().map(|_| ("MALLOC_ARENA_MAX", "1"));
        let program = overrides.program.map_or_else(
            || self.program.clone(),
            |(program, word)| {
                arguments.splice(..1, [word]);
                program
            },
        );
        let mut command =
            if in_network { Network::command(slot, &program) } else { Command::new(&program) };
        command.args(arguments).current_dir(folder).envs(arenas);
        command.env("QUORATE_RENDEZVOUS", folder.join("meeting"));
        command.envs(self.url.iter().map(|url| ("QUORATE_URL", url)));
        command.envs(overrides.copy.map(|copy| ("QUORATE_COPY", copy))).envs(overrides.environment);
        self.events.record(slot, ProcessEvent::Started);
        let process = Process::start(&name, command, folder)?;
        self.events.set_pid(slot, process.pid());
        Ok(process)
    }

    fn add_endpoint(&self, endpoint: Endpoint) {
        self.endpoints.send_modify(|endpoints| {
            endpoints.retain(|other| other.slot != endpoint.slot);
            endpoints.push(endpoint);
        });
    }

    fn remove_endpoint(&self, slot: usize) {
        self.endpoints.send_modify(|endpoints| endpoints.retain(|endpoint| endpoint.slot != slot));
    }

    /// Kills the process in `slot`, simulating a crash.
    ///
    /// # Errors
    /// When no node runs in `slot`.
    pub async fn kill(&mut self, slot: usize) -> Outcome {
        self.kill_all(&[slot]).await
    }

    /// Kills the processes in `slots` in quick succession, and waits until they have exited.
    ///
    /// # Errors
    /// When a slot has no running node.
    pub async fn kill_all(&mut self, slots: &[usize]) -> Outcome {
        let mut dying = Vec::new();
        for slot in slots {
            self.remove_endpoint(*slot);
            let mut node = self.remove_node(*slot)?;
            node.process.signal(Signal::Kill)?;
            self.events.record(*slot, ProcessEvent::Killed);
            dying.push(node);
        }
        for node in &mut dying {
            node.process.wait(LEAVE_DEADLINE).await?;
        }
        Ok(())
    }

    /// If the node in `slot` has exited on its own, removes it and returns its error message.
    ///
    /// # Errors
    /// When the slot is empty, or the node exited without code 1 and an error message.
    pub fn stopped(&mut self, slot: usize) -> Outcome<Option<String>> {
        let node = self.nodes.get_mut(&slot);
        let node = node.ok_or_else(|| Failure::new(format!("n{slot} does not run")))?;
        let reason = node.process.exit_reason();
        if !matches!(reason, Ok(None)) {
            self.events.record(slot, ProcessEvent::Ended);
            self.remove_endpoint(slot);
            self.remove_node(slot)?;
        }
        reason
    }

    /// Sends a signal to the node in `slot`, which stays in the list of endpoints.
    ///
    /// # Errors
    /// When no node runs in `slot`.
    pub fn signal(&mut self, slot: usize, signal: Signal) -> Outcome {
        let node = self.nodes.get_mut(&slot);
        let node = node.ok_or_else(|| Failure::new(format!("n{slot} does not run")))?;
        // Record first, so that the event precedes every effect of the signal.
        self.events.record(
            slot,
            match signal {
                Signal::Term => ProcessEvent::Left,
                Signal::Kill => ProcessEvent::Killed,
                Signal::Stop => ProcessEvent::Paused,
                Signal::Cont => ProcessEvent::Continued,
            },
        );
        node.process.signal(signal)
    }

    /// Stops the nodes in `slots` gracefully and concurrently. Returns how long each took.
    ///
    /// # Errors
    /// When a node does not exit in time, or exits with a non-zero code.
    pub async fn leave(&mut self, slots: &[usize]) -> Outcome<Vec<Duration>> {
        let start = Instant::now();
        let mut leaving = Vec::new();
        for slot in slots {
            let mut node = self.remove_node(*slot)?;
            // The session ends now, but binds until the exit still belong to this process.
            self.events.record(*slot, ProcessEvent::SessionEnded);
            node.process.signal(Signal::Term)?;
            self.remove_endpoint(*slot);
            leaving.push((*slot, node));
        }
        let mut times = Vec::new();
        for (slot, node) in &mut leaving {
            let status = node.process.wait(self.patience.unwrap_or(LEAVE_DEADLINE)).await?;
            self.events.record(*slot, ProcessEvent::Left);
            if status.code() != Some(0) {
                let text = format!("a leave ended with {status}; {}", node.process.log_tail());
                return Err(Failure::new(text));
            }
            times.push(start.elapsed());
        }
        Ok(times)
    }

    fn remove_node(&mut self, slot: usize) -> Outcome<Node> {
        self.nodes.remove(&slot).ok_or_else(|| Failure::new(format!("n{slot} does not run")))
    }

    /// Checks that no process has exited unexpectedly.
    ///
    /// # Errors
    /// When a process has exited. The failure includes its log tail.
    pub fn ensure_running(&mut self) -> Outcome {
        for node in self.nodes.values_mut() {
            if let Some(status) = node.process.try_wait()? {
                let text =
                    format!("a node ended by itself with {status}; {}", node.process.log_tail());
                return Err(Failure::new(text));
            }
        }
        Ok(())
    }

    /// Waits until `voters` nodes vote, all of them alive, and every node serves.
    ///
    /// # Errors
    /// When that takes longer than `timeout`.
    pub async fn settle(&mut self, voters: usize, timeout: Duration) -> Outcome {
        let label = format!("{voters} live voters, and everybody ready");
        let settled = wait_for(&label, timeout, || async {
            let endpoints = self.open();
            let view = fetch_view(&endpoints).await;
            let is_settled = view.voters(&endpoints) == Some((voters, voters))
                && view.ready() == endpoints.len();
            if is_settled { Ok(()) } else { Err(Failure::new(format!("{view:?}"))) }
        })
        .await;
        self.ensure_running()?;
        settled
    }
}
