//! The machines of a run: their ports, their processes, and the effect of each step.
//!
//! Invariant: every wait has a deadline, and a process that ends by itself is an error.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use quorate_base::task;
use quorate_base::variables;
use quorate_net::transport::relay::{self, RelayPort};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::Chaos;
use super::process::{Process, write_line};
use super::step::Step;
use crate::admin::fleet::Client;
use crate::api::testbed::{Testbed, check_size, settled_leader};
use crate::node::Config;
use crate::node::config::Url;
use crate::node::rendezvous::FOLDER_VARIABLE;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Below the ports that systems assign by themselves, so none is taken while its process is down.
const PORTS: Range<u16> = 12_000..32_000;
const PORT_ATTEMPTS: usize = 100;
/// How long a check waits for a port before it runs anyway, since a game need not have one.
const PORT_GRACE: Duration = Duration::from_secs(10);
/// How many nodes the command of `--check` can run at a time.
const CHECK_NODES_MAX: usize = 16;
/// The nodes of a check never vote or keep the state, so their end is no fault.
const CHECK_OPTIONS: &str = "copy=never&vote=false&join_only=true";

struct Machine {
    /// The game's TCP address, which is also the UDP address of its relay port.
    public: SocketAddr,
    /// The UDP address at which its node listens.
    private: SocketAddr,
    /// Keeps other runs from choosing `private`; see [`reserve_port`].
    _reservation: TcpListener,
    process: Option<Process>,
}

impl Machine {
    /// Returns whether it has a process that is not stalled.
    fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.is_stalled())
    }
}

pub(super) struct Machines<'a> {
    flags: &'a Chaos,
    // Dropped before the testbed, so that no process writes into a removed folder.
    machines: Vec<Machine>,
    /// The places at the relay for the nodes of `--check`. No fault affects them.
    check_places: Vec<Machine>,
    /// The addresses that a check waits for: at first all, and later those that the game has opened.
    game_addresses: Vec<SocketAddr>,
    testbed: Testbed,
    url: Url,
    started: Instant,
}

/// Binds one port number for both UDP and TCP.
///
/// The caller frees one of the two for the game and keeps the other. Since every run needs both,
/// parallel runs never choose the same number.
fn reserve_port(rng: &mut StdRng) -> io::Result<(UdpSocket, TcpListener)> {
    let mut bind = || -> io::Result<_> {
        let address = (Ipv4Addr::LOCALHOST, rng.random_range(PORTS));
        Ok((UdpSocket::bind(address)?, TcpListener::bind(address)?))
    };
    (1..PORT_ATTEMPTS).find_map(|_| bind().ok()).map_or_else(bind, Ok)
}

fn new_machine(rng: &mut StdRng) -> io::Result<(Machine, RelayPort)> {
    let (_, reservation) = reserve_port(rng)?;
    let port = RelayPort::new(reserve_port(rng)?.0, reservation.local_addr()?)?;
    let RelayPort { public, private, .. } = port;
    Ok((Machine { public, private, _reservation: reservation, process: None }, port))
}

async fn closed_addresses(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut closed = Vec::new();
    for address in addresses {
        // A game whose backlog is full listens, but leaves the attempt unanswered.
        if let Ok(Err(_)) = tokio::time::timeout(PORT_GRACE, TcpStream::connect(address)).await {
            closed.push(address);
        }
    }
    closed
}

impl<'a> Machines<'a> {
    /// Starts the relay, which ends with the runtime, and one process for each machine.
    pub(super) fn start(
        flags: &'a Chaos,
        rng_seed: u64,
        port_rng: &mut StdRng,
    ) -> Result<Self, String> {
        check_size(flags.machines)?;
        let places = flags.machines + flags.check.as_ref().map_or(0, |_| CHECK_NODES_MAX);
        let bound: io::Result<(Vec<Machine>, Vec<RelayPort>)> =
            (0..places).map(|_| new_machine(port_rng)).collect();
        let (mut machines, ports) =
            bound.map_err(|error| format!("cannot open a port: {error}"))?;
        let check_places = machines.split_off(flags.machines);
        let game_addresses: Vec<_> = machines.iter().map(|machine| machine.public).collect();
        let options = flags.url_options.as_deref().unwrap_or_default();
        let testbed = Testbed::new(game_addresses.clone(), options, rng_seed)?;
        let url = testbed.url.parse::<Url>().map_err(|error| error.to_string())?;
        let started = Instant::now();
        let relaying = relay::run(testbed.network.clone(), ports);
        task::spawn(async move {
            if let Some(error) = relaying.await {
                write_line(&mut io::stderr(), started, &format!("the relay has failed: {error}"));
            }
        });
        let mut fleet =
            Self { flags, machines, check_places, game_addresses, testbed, url, started };
        fleet.note(&format!("start with seed {rng_seed}, on the ports {:?}", fleet.ports()));
        (0..flags.machines).try_for_each(|machine| fleet.spawn(machine))?;
        Ok(fleet)
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.machines.iter().map(|machine| machine.public.port()).collect()
    }

    /// Adds a line to the timeline. With `--control`, standard output is kept for the answers.
    pub(super) fn note(&self, text: &str) {
        if self.flags.control {
            write_line(&mut io::stderr(), self.started, text);
        } else {
            write_line(&mut io::stdout(), self.started, text);
        }
    }

    /// Executes `step`. Returns the leader's machine after [`Step::Settle`], if the game has nodes.
    pub(super) async fn apply(&mut self, step: &Step) -> Result<Option<usize>, String> {
        self.note(&step.to_string());
        match step {
            Step::Isolate(machine) => self.testbed.isolate(*machine)?,
            Step::Cut(one, other) => self.testbed.cut(one, other)?,
            Step::CutOneWay(from, to) => self.testbed.cut_one_way(from, to)?,
            Step::Delay(one, other, ms) => {
                self.testbed.delay(one, other, Duration::from_millis(*ms))?
            }
            Step::Lose(one, other, share) => self.testbed.lose(one, other, *share)?,
            Step::Heal => {
                self.testbed.heal();
                let processes = self.machines.iter_mut().filter_map(|it| it.process.as_mut());
                processes.for_each(Process::resume);
            }
            Step::Kill(machine) => self.end(*machine, Process::kill).await?,
            Step::Stop(machine) => self.end(*machine, Process::terminate).await?,
            Step::Restart(machine) => {
                self.end(*machine, Process::kill).await?;
                self.spawn(*machine)?;
            }
            Step::Stall(machine) => {
                let missing = || format!("machine {machine} has no process to stall");
                self.process(*machine)?.ok_or_else(missing)?.stall()?;
            }
            Step::Resume(machine) => {
                if let Some(process) = self.process(*machine)? {
                    process.resume();
                }
            }
            Step::Settle => return Box::pin(self.settle()).await,
        }
        Ok(None)
    }

    /// Returns a machine's process, or an error if the fleet has no such machine.
    fn process(&mut self, machine: usize) -> Result<Option<&mut Process>, String> {
        self.testbed.address(machine)?;
        Ok(self.machines[machine].process.as_mut())
    }

    fn spawn(&mut self, machine: usize) -> Result<(), String> {
        let port = self.machines[machine].public.port().to_string();
        let number = machine.to_string();
        let fill = |word: &String| word.replace("{port}", &port).replace("{machine}", &number);
        let (program, arguments) = self.flags.command.split_first().ok_or("no command is given")?;
        let mut command = Command::new(program);
        command.args(arguments.iter().map(fill));
        let option = format!("test_machine=machine-{machine}");
        self.confine(&mut command, &option, &self.machines[machine..=machine], machine);
        command.env("PORT", &port).env("QUORATE_MACHINE", &number);
        let process = Process::spawn(command, number, self.started);
        let process = process.map_err(|error| format!("cannot run {program}: {error}"))?;
        self.machines[machine].process = Some(process);
        Ok(())
    }

    /// Makes each node that `command` starts join this fleet. `options` ends with `test_machine`,
    /// which gets the addresses of `places`.
    fn confine(&self, command: &mut Command, options: &str, places: &[Machine], folder: usize) {
        let url = |places: &[Machine]| {
            let pairs: Vec<_> =
                places.iter().map(|it| format!("{},{}", it.private, it.public)).collect();
            format!("{}&{options},{}", self.testbed.url, pairs.join(","))
        };
        let folder = self.testbed.folder(folder);
        command.env(variables::TEST_FLEET, url(places)).env(variables::TEST_FOLDER, &folder);
        // A game may read these two itself, as it does in production.
        command.env(Url::VARIABLE, url(&places[..1])).env(FOLDER_VARIABLE, &folder);
    }

    /// Signals a machine's process, if it has one, and waits until it is gone.
    async fn end(&mut self, machine: usize, signal: fn(&mut Process)) -> Result<(), String> {
        self.testbed.address(machine)?;
        let Some(mut process) = self.machines[machine].process.take() else { return Ok(()) };
        signal(&mut process);
        self.wait_until_gone(&mut process, &format!("machine {machine}")).await?;
        if let Some(code @ 1..) = process.exit_status().and_then(|status| status.code()) {
            self.note(&format!("machine {machine} has ended with the exit code {code}"));
        }
        Ok(())
    }

    async fn wait_until_gone(&self, process: &mut Process, name: &str) -> Result<(), String> {
        let since = Instant::now();
        while !process.is_gone() {
            if since.elapsed() > self.flags.timeout {
                return Err(format!("{name} has not ended within {:?}", self.flags.timeout));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if a process has ended without being told to.
    pub(super) fn check_running(&mut self) -> Result<(), String> {
        for (number, machine) in self.machines.iter_mut().enumerate() {
            if let Some(status) = machine.process.as_mut().and_then(Process::exit_status) {
                return Err(format!("machine {number} has ended by itself ({status})"));
            }
        }
        Ok(())
    }

    /// Lets `time` pass, but fails early like [`Self::check_running`].
    pub(super) async fn wait(&mut self, time: Duration) -> Result<(), String> {
        let since = Instant::now();
        while since.elapsed() < time {
            let running = self.check_running();
            // Also lets the last output of a crashed process appear before the error.
            sleep(POLL_INTERVAL).await;
            running?;
        }
        Ok(())
    }

    /// Runs the command of `--check`, if there is one, once the game listens.
    ///
    /// A game that listens late looks like one that has no port. So the check runs after a short
    /// wait. If it fails and the missing ports open afterwards, it runs again.
    pub(super) async fn check(&mut self) -> Result<(), String> {
        let Chaos { check: Some(line), timeout, .. } = self.flags else { return Ok(()) };
        let closed = self.wait_for_ports(PORT_GRACE.min(*timeout)).await?;
        let result = self.run_check(line).await;
        if let (Err(failure), Some(address)) = (&result, closed.first()) {
            self.note(&format!("{failure}, but nothing listened at {address} yet"));
            if self.wait_for_ports(*timeout).await?.len() < closed.len() {
                return self.run_check(line).await;
            }
        }
        let all = self.machines.iter().map(|machine| machine.public).collect();
        let closed = closed_addresses(all).await;
        let open = self.machines.iter().map(|it| it.public).filter(|it| !closed.contains(it));
        self.game_addresses = open.collect();
        result
    }

    /// Waits up to `time` until the game listens. Returns the addresses that are still closed.
    async fn wait_for_ports(&mut self, time: Duration) -> Result<Vec<SocketAddr>, String> {
        let since = Instant::now();
        let mut closed = closed_addresses(self.game_addresses.clone()).await;
        if !closed.is_empty() {
            self.note(&format!("wait up to {time:?} for the game to listen at its PORT"));
        }
        while !closed.is_empty() && since.elapsed() < time {
            self.wait(POLL_INTERVAL).await?;
            closed = closed_addresses(closed).await;
        }
        Ok(closed)
    }

    async fn run_check(&self, line: &str) -> Result<(), String> {
        let (shell, flag) = if cfg!(windows) { ("cmd", "/C") } else { ("sh", "-c") };
        let ports: Vec<_> = self.ports().iter().map(ToString::to_string).collect();
        let mut command = Command::new(shell);
        command.arg(flag).arg(line).env("PORTS", ports.join(" "));
        let options = format!("{CHECK_OPTIONS}&test_machine=check");
        self.confine(&mut command, &options, &self.check_places, self.machines.len());
        let process = Process::spawn(command, "check".to_owned(), self.started);
        let mut process = process.map_err(|error| format!("cannot run {shell}: {error}"))?;
        self.wait_until_gone(&mut process, "the check").await?;
        let failure = process.exit_status().filter(|status| !status.success());
        failure.map_or(Ok(()), |status| Err(format!("the check has failed ({status})")))
    }

    async fn settle(&mut self) -> Result<Option<usize>, String> {
        let Chaos { timeout, wait_for_port, without_nodes, .. } = *self.flags;
        let running = self.machines.iter().enumerate().filter(|(_, it)| it.is_running());
        let running: Vec<_> = running.map(|(number, it)| (number, it.private, it.public)).collect();
        let mut config = Config::default();
        self.url.apply(&mut config);
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).map_err(|it| it.to_string())?;
        let client = Client::new(&self.url, socket).await.map_err(|it| it.to_string())?;
        let inspect = async || {
            let mut statuses = Vec::new();
            for &(machine, private, public) in &running {
                // The private address is not behind the relay, so a node answers during a cut too.
                let silent =
                    |_| format!("machine {machine} runs no node with the given QUORATE_URL");
                if !without_nodes {
                    statuses.push((machine, client.status(private).await.map_err(silent)?.1));
                }
                if wait_for_port && TcpStream::connect(public).await.is_err() {
                    return Err(format!("machine {machine} does not listen at its PORT, {public}"));
                }
            }
            (!without_nodes).then(|| settled_leader(&statuses, &config.cluster)).transpose()
        };
        let mut reason = "not all nodes answer".to_owned();
        let settled = async {
            loop {
                match inspect().await {
                    Ok(leader) => return leader,
                    Err(text) => reason = text,
                }
                sleep(POLL_INTERVAL * 2).await;
            }
        };
        let leader = tokio::select! {
            leader = settled => Ok(Some(leader)),
            waited = self.wait(timeout) => waited.map(|()| None),
        };
        client.close().await;
        let unsettled = || format!("the fleet has not settled within {timeout:?}: {reason}");
        let leader = leader?.ok_or_else(unsettled)?;
        match leader {
            Some(leader) => self.note(&format!("settled; machine {leader} leads")),
            None => self.note("settled"),
        }
        Ok(leader)
    }
}
