//! `quorate chaos`: runs a game as several machines behind a UDP relay, and applies faults.
//!
//! The faults come from a seed or, for `quorate/testing` of the npm package, from standard input.
//! Invariant: the game's processes and folders are gone when the command returns.
//!
//! Each fault is implemented only once. The relay connects real processes to the simulator's
//! network (`testbed`), and needs no root privileges. `quorate/testing` in turn drives this
//! command. The price is one node for each machine, a delay of at least 1 ms for each packet, and
//! an internal option of the URL, `test_machine`.

mod control;
mod machines;
mod process;
mod step;

use std::io;
use std::time::Duration;

use clap::Args;
use quorate_base::time::duration_text;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::machines::Machines;
use self::step::{Fault, Step};
use super::Failure;
use crate::node::random;

const TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The arguments of `chaos`.
#[derive(Clone, Debug, Args)]
pub struct Chaos {
    /// How many times to run the game, each as a machine of its own (1 to 64)
    #[arg(long, value_name = "N", default_value_t = 3)]
    machines: usize,
    /// How many faults to apply, one after the other
    #[arg(long, value_name = "N", default_value_t = 10)]
    rounds: u32,
    /// The kinds of fault to choose from. A stall freezes a process, and is not available on Windows
    #[arg(
        long,
        value_name = "KINDS",
        value_enum,
        value_delimiter = ',',
        default_value = "cut,one-way,delay,loss,kill,stop"
    )]
    faults: Vec<Fault>,
    /// How long a fault lasts on average
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "5s")]
    hold: Duration,
    /// Repeat the faults of an earlier run [default: random]
    ///
    /// The same seed gives the same faults, but your game's timing and the choice of leader can
    /// differ.
    #[arg(long, value_name = "N")]
    rng_seed: Option<u64>,
    /// A shell command that must succeed at the start and after each round. PORTS has the ports of
    /// all machines, separated by spaces. A node that it starts joins the test fleet.
    ///
    /// The command can thus read and write the shared state, with up to 16 nodes at a time, which
    /// are light nodes. `quorate status` in it shows the test fleet.
    ///
    /// Before a check, the run waits up to 10 s for the game to listen at its PORT, and then tries
    /// the check anyway. If that fails, the run waits for the port up to `--timeout`, and repeats
    /// the check. A game that has no port is waited for only before the first check.
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Count the fleet as settled only when each process also accepts connections at its PORT
    #[arg(long)]
    wait_for_port: bool,
    /// Options for the fleet's URL, such as `lost_majority=continue`.
    ///
    /// To test with a store, give it here, because the test ignores `QUORATE_STORE`.
    #[arg(long, value_name = "OPTIONS")]
    url_options: Option<String>,
    /// How long the fleet may take to settle, a process to stop, and a check to end
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "60s")]
    timeout: Duration,
    /// Take the steps from standard input
    #[arg(long, hide = true)]
    control: bool,
    /// The game runs no node, so do not wait for one
    #[arg(long, hide = true, requires = "control")]
    without_nodes: bool,
    /// The game's command. It gets `QUORATE_URL`, a free TCP port in PORT, and its number in
    /// `QUORATE_MACHINE`. {port} and {machine} in its arguments are replaced.
    ///
    /// Each round injects one random fault, repairs it, and waits until the fleet has settled. The
    /// timeline goes to standard output, and its first line has the ports. The game's output goes
    /// to standard error. The exit code is 1 if a check fails, if a process exits unexpectedly, or
    /// if the fleet does not settle.
    ///
    /// The command must start one node, so run it without PM2 or `node:cluster`. If the game names
    /// a folder, such as `dataDir`, use a different one for each machine. Network faults affect
    /// only the traffic between nodes, which passes through a local UDP relay. Players and your
    /// database stay reachable.
    ///
    /// No node reaches your real fleet or store. The test also sets `QUORATE_TEST_FLEET`, which
    /// overrides the URL, seeds, credentials and `isolateTests` in your code, and `QUORATE_URL`,
    /// `QUORATE_STORE` and `QUORATE_RENDEZVOUS` in a `.env` file. Only a node that is `alone`, with
    /// no seeds or credentials, stays outside the test fleet.
    ///
    /// Signals also reach child processes, so `npm start` works as the command. On Windows they do
    /// not, and the fault `stop` kills the process. The processes end with this command, unless it
    /// gets SIGKILL itself.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<String>,
}

fn time(text: &str) -> Result<Duration, String> {
    let time = duration_text::parse(text)?;
    if time > TIME_MAX { Err(format!("the limit is {TIME_MAX:?}")) } else { Ok(time) }
}

impl Chaos {
    /// Runs the command. Blocks, so do not call it on a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the usage is wrong, a process ends by itself, the fleet does not settle, or the
    /// check fails.
    pub fn run(&self) -> Result<(), Failure> {
        if self.machines == 1 && !self.control && self.faults.iter().any(|it| it.needs_link()) {
            let text = "one machine has no link to cut; give --faults kill,stop or more machines";
            return Err(Failure::Usage(text.to_owned()));
        }
        if self.faults.contains(&Fault::Stall) {
            process::check_stall_support().map_err(Failure::Usage)?;
        }
        let mut rng = StdRng::from_seed(random().map_err(|error| Failure::of_node(&error))?);
        let rng_seed = self.rng_seed.unwrap_or_else(|| rng.random_range(0..1_000_000));
        super::runtime()?.block_on(Box::pin(async {
            tokio::select! {
                // Listen for signals before the first process starts.
                biased;
                signal = interrupted() => Err(Failure::Fatal(match signal {
                    Ok(()) => "a signal has ended the run".to_owned(),
                    Err(error) => format!("cannot listen for signals: {error}"),
                })),
                result = self.run_fleet(rng_seed, &mut rng) => result,
            }
        }))
    }

    async fn run_fleet(&self, rng_seed: u64, port_rng: &mut StdRng) -> Result<(), Failure> {
        let mut machines = Machines::start(self, rng_seed, port_rng).map_err(Failure::Usage)?;
        if self.control {
            return control::serve(&mut machines).await;
        }
        let result = self.run_rounds(&mut machines, rng_seed).await;
        result.map_err(|text| Failure::Fatal(format!("{text}; repeat with --rng-seed {rng_seed}")))
    }

    async fn run_rounds(&self, machines: &mut Machines<'_>, rng_seed: u64) -> Result<(), String> {
        // Only the plan draws from this generator, so the game's timing cannot change the faults.
        let mut rng = StdRng::seed_from_u64(rng_seed);
        machines.apply(&Step::Settle).await?;
        machines.check().await?;
        for _ in 0..self.rounds {
            let kind = self.faults[rng.random_range(0..self.faults.len())];
            let (fault, repair) = kind.draw(self.machines, &mut rng);
            machines.apply(&fault).await?;
            machines.wait(self.hold.mul_f64(rng.random_range(0.5..1.5))).await?;
            machines.apply(&repair).await?;
            machines.apply(&Step::Settle).await?;
            machines.check().await?;
        }
        machines.check_running()?;
        machines.note("passed");
        Ok(())
    }
}

/// Waits for a signal. The game's processes are in groups of their own, and would outlive it.
#[cfg(unix)]
async fn interrupted() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
        _ = quit.recv() => Ok(()),
    }
}

#[cfg(not(unix))]
async fn interrupted() -> io::Result<()> {
    tokio::signal::ctrl_c().await
}
