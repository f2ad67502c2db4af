//! Nodes that come and go: a cluster whose processes are started, killed, paused and asked to leave one by one.
//!
//! Owns: the shared secret and settings, the place (slot) of each node with its addresses and folder, the list of endpoints
//! that clients see. Does not own: when who comes and goes. Invariant: the list of endpoints holds exactly the nodes that were
//! ready and that the test has not killed or asked to leave.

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

/// What clients must say where the Redis port is open to a network.
const PASSWORD: &str = "only for tests on a private network";
/// How long a planned leave may take.
const LEAVE_DEADLINE: Duration = Duration::from_secs(30);

/// What all nodes of a group have in common.
#[derive(Debug, Default)]
pub struct Plan {
    /// Where they live; on loopback without one.
    pub network: Option<Network>,
    /// Whether they keep their state on disk.
    pub durable: bool,
    /// The configuration file of each, without `[resp]`; `{slot}` and `{folder}` stand for its place and the group's folder.
    pub config: String,
}

/// What one node of a group has of its own, from its next start on.
#[derive(Debug, Clone, Default)]
pub struct NodeOverrides {
    /// Further variables of its environment.
    pub environment: BTreeMap<String, String>,
    /// Where it keeps its state, if not in the group's folder.
    pub data_folder: Option<PathBuf>,
    /// The program that it is, with the word that its command line begins with, if not `quorate serve`.
    pub program: Option<(PathBuf, String)>,
}

/// The nodes.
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
    /// Whether the nodes meet in the group's folder, without seeds.
    uses_rendezvous: bool,
}

impl Group {
    /// Prepares a group without nodes.
    ///
    /// # Errors
    /// When the program cannot be built, or the folder not be made.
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

    /// Returns the endpoints that are open, as they change.
    #[must_use]
    pub fn endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.endpoints.subscribe()
    }

    /// Returns the endpoints that are open now.
    #[must_use]
    pub fn open(&self) -> Vec<Endpoint> {
        self.endpoints.borrow().clone()
    }

    /// Returns the places of the nodes that run.
    #[must_use]
    pub fn slots(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the network, if the nodes live in one.
    #[must_use]
    pub const fn network(&self) -> Option<&Network> {
        self.plan.network.as_ref()
    }

    /// Ends all nodes and returns the network that they lived in.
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

    /// Tells whether the nodes keep their state on disk.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.plan.durable
    }

    /// Gives what the node in `slot` has of its own from its next start on.
    pub fn overrides_mut(&mut self, slot: usize) -> &mut NodeOverrides {
        self.overrides.entry(slot).or_default()
    }

    /// Returns what is done to the processes, from now on.
    #[must_use]
    pub fn process_log(&self) -> ProcessLog {
        self.events.clone()
    }

    /// Returns the process id of the node in `slot`, if it runs.
    #[must_use]
    pub fn pid(&self, slot: usize) -> Option<u32> {
        self.nodes.get(&slot).map(|node| node.process.pid())
    }

    /// Leaves the logs and data where they are when the group ends, and tells where that is.
    pub fn keep(&mut self) -> &Path {
        self.folder.disable_cleanup(true);
        self.folder.path()
    }

    /// If `outcome` is a failure, keeps the logs, and adds their folder and the ends of a few to its text.
    ///
    /// # Errors
    /// That failure.
    pub fn with_logs<T>(&mut self, outcome: Outcome<T>) -> Outcome<T> {
        outcome.map_err(|failure| {
            let tails = self.nodes.values().take(5).map(|node| node.process.log_tail() + "\n");
            let tails: String = tails.collect();
            Failure::new(format!("{failure}\n{tails}logs are kept in {}", self.keep().display()))
        })
    }

    /// Asks all open endpoints who leads and votes.
    pub async fn view(&self) -> View {
        fetch_view(&self.open()).await
    }

    /// Returns the place of the node that leads, by the latest term.
    ///
    /// # Errors
    /// When no node does for a long time.
    pub async fn leader(&self) -> Outcome<usize> {
        wait_for("a leader", FORM_DEADLINE, || async {
            let view = self.view().await;
            view.leader().map(|leader| leader.slot).ok_or_else(|| Failure::new("nobody leads"))
        })
        .await
    }

    /// Starts nodes in all `slots` at once and waits until each serves. The first call forms the cluster.
    ///
    /// # Errors
    /// When one does not within [`FORM_DEADLINE`].
    pub async fn start(&mut self, slots: &[usize]) -> Outcome {
        self.start_staggered(slots, &[]).await
    }

    /// Starts nodes in the order of `slots` with these pauses after each, and only then waits until each serves.
    ///
    /// # Errors
    /// When one does not within [`FORM_DEADLINE`].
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
            wait_for("/readyz", FORM_DEADLINE, || async {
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

    /// Lets the nodes that start from now on find each other as processes of one machine do.
    pub const fn use_rendezvous(&mut self) {
        self.uses_rendezvous = true;
    }

    /// Sets the configuration file of the nodes that start from now on.
    pub fn configure(&mut self, config: &str) {
        config.clone_into(&mut self.plan.config);
    }

    /// Starts a node that must not come to serve, waits until its log has `words`, and ends it.
    ///
    /// # Errors
    /// When its log does not say so within [`FORM_DEADLINE`].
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

    /// Gives `slot` its address, which it keeps.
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
            // The first start has nothing to put aside.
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
        if self.plan.durable {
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
        if self.uses_rendezvous {
            (options.seeds, options.bootstrap_expect, options.secret_file) =
                (Vec::new(), None, None);
            options.extra_args.extend(["--rendezvous", "game"].map(str::to_owned));
        }
        let mut arguments = options.arguments();
        let custom_program = self.overrides.get(&slot).and_then(|text| text.program.clone());
        // A program with a node inside has the allocator of its own choice: glibc's keeps little of what is given back if it has one arena.
        let arenas = custom_program.as_ref().map(|_| ("MALLOC_ARENA_MAX", "1"));
        let program = custom_program.map_or_else(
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
        command.envs(
            self.overrides.get(&slot).map(|text| text.environment.clone()).unwrap_or_default(),
        );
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

    /// Ends the process in `slot` as a crash does.
    ///
    /// # Errors
    /// When there is none.
    pub async fn kill(&mut self, slot: usize) -> Outcome {
        self.kill_all(&[slot]).await
    }

    /// Ends the processes in all `slots` as crashes do, the next one at once, and waits until they are gone.
    ///
    /// # Errors
    /// When one does not run.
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

    /// Returns why the node in `slot` stopped by itself, if it has; it then runs no longer, and no endpoint is shown.
    ///
    /// # Errors
    /// When it has ended without a reason or with another code than 1, or none runs there.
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
    /// When there is none.
    pub fn signal(&mut self, slot: usize, signal: Signal) -> Outcome {
        let node = self.nodes.get_mut(&slot);
        let node = node.ok_or_else(|| Failure::new(format!("n{slot} does not run")))?;
        // Noted on the side that says less: as stopped before it is, as going on before it does.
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

    /// Asks the nodes in `slots` to leave, all at once, and waits until they have ended well; returns how long each took.
    ///
    /// # Errors
    /// When one does not end in time, or ends with a code other than 0.
    pub async fn leave(&mut self, slots: &[usize]) -> Outcome<Vec<Duration>> {
        let start = Instant::now();
        let mut leaving = Vec::new();
        for slot in slots {
            let mut node = self.remove_node(*slot)?;
            // Its session ends now, but it answers until it is gone: what is bound through it meanwhile is still its own.
            self.events.record(*slot, ProcessEvent::SessionEnded);
            node.process.signal(Signal::Term)?;
            self.remove_endpoint(*slot);
            leaving.push((*slot, node));
        }
        let mut times = Vec::new();
        for (slot, node) in &mut leaving {
            let status = node.process.wait(LEAVE_DEADLINE).await?;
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

    /// Fails if a process has ended that the test did not end.
    ///
    /// # Errors
    /// With the end of its log.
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
    /// When it does not come to that within `patience`.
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
