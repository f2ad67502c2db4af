//! A restart plan: the layout of a fleet and the steps applied to it.
//!
//! `steps.rs` performs them. Machines are numbered from 0.

use std::fmt;

use super::deploys::DeployStep;
use super::drains::DrainStep;
use super::light::{Light, RoleStep};
use super::machines::SLOTS;
use super::pods::PodStep;
use super::settings::Setting;
use super::store::StoreStep;

/// One step of a plan. The listed machines take the step simultaneously.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Starts the processes that do not run.
    Start(Vec<usize>),
    /// Asks all processes to leave, and waits until they have.
    Stop(Vec<usize>),
    /// Kills all processes.
    Kill(Vec<usize>),
    /// Stops one process, given by its machine and its index on that machine.
    StopProcess(usize, usize),
    /// Kills one process.
    KillProcess(usize, usize),
    /// Kills all processes and reboots, keeping the folders.
    Reboot(Vec<usize>),
    /// Like `Reboot`, but the files lose any part of what was not synced.
    PowerCut(Vec<usize>),
    /// Lets this many minutes pass at once, if no node serves.
    LongStop(u64),
    /// Starts a machine that is down without a setting, and ends it again.
    StartWithout(Setting, usize),
    /// Reboots a machine without its folders.
    RebootEmpty(usize),
    /// Removes a machine permanently.
    Remove(usize),
    /// Cuts the machines off from all others.
    Cut(Vec<usize>),
    /// Ends the cut.
    Heal,
    /// Reads and writes at every ready node.
    Write,
    /// Starts a write load that is still running when the next step begins.
    Load,
    /// Waits for this many milliseconds.
    Wait(u64),
    /// Waits until the machines are ready, or for a little longer than a lone start takes.
    Await(Vec<usize>),
    /// Waits, with a timeout, until three nodes vote, or all eligible nodes if there are fewer.
    AwaitVotes,
    /// Requires that all running nodes become one ready cluster.
    Settle,
    /// Overloads all machines, and requires that the fleet recovers.
    Overload(Overload),
    /// Acts on the replicas or the light nodes.
    Role(RoleStep),
    /// Acts on pods, as a supervisor does.
    Pod(PodStep),
    /// Acts on containers, as a hosting platform does.
    Deploy(DeployStep),
    /// Drains processes, or checks what the fleet survives meanwhile.
    Drain(DrainStep),
    /// Acts on the store, or checks a promise of it.
    Store(StoreStep),
    /// Makes every write to the folders of the machines fail.
    FillDisks(Vec<usize>),
    /// Makes room on all disks.
    FreeDisks,
}

/// Trouble for a whole fleet, with its length in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    /// All packets are lost.
    Blackout(u64),
    /// All processes are paused.
    Stall(u64),
    /// All processes get less processor time than they need when idle.
    Starvation(u64),
}

/// A fleet and its steps.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(super) struct Plan {
    /// The number of machines, including those added later.
    pub(super) machines: usize,
    /// The number of real machines, if the machines are pods that share their kernels in turn.
    pub(super) kernels: Option<usize>,
    /// The machines that run two processes.
    pub(super) two_process: Vec<usize>,
    /// The machines whose processes have data folders.
    pub(super) durable: Vec<usize>,
    /// A machine with `vote=false`. It is not a seed.
    pub(super) worker: Option<usize>,
    /// Whether the URL has a DNS name. It lists a machine from its first start until its removal.
    pub(super) uses_dns: bool,
    /// Whether the URL has no hosts.
    pub(super) finds_hosts: bool,
    /// Whether no packet ever passes between machines.
    pub(super) has_no_network: bool,
    /// How many machines in a row belong to one deployment, if the platform names it.
    pub(super) deployment_size: Option<usize>,
    /// Whether a platform runs the fleet. Its DNS counts as evidence, and nobody runs `recover`.
    pub(super) is_unattended: bool,
    /// Whether the URL has `copy=always`, unless the plan has light nodes.
    pub(super) is_full_mesh: bool,
    pub(super) light: Option<Light>,
    /// Whether the URL names a store.
    pub(super) has_store: bool,
    /// The URL option `keep_state`.
    pub(super) keep_state_secs: Option<u64>,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// Returns a plan without steps, for machines with one process and a list of addresses.
    pub(super) fn new(machines: usize) -> Self {
        Self { machines, ..Self::default() }
    }

    /// Returns the numbers of all processes.
    pub(super) fn processes(&self) -> impl Iterator<Item = usize> {
        let count = self.light.map_or(0, |light| light.processes);
        (0..self.machines * SLOTS).filter(move |it| self.is_regular(*it) || it % SLOTS < count)
    }

    /// Returns `true` if the process would also run in the plan without light nodes.
    fn is_regular(&self, process: usize) -> bool {
        process % SLOTS <= usize::from(self.two_process.contains(&(process / SLOTS)))
    }

    /// Returns the number of the kernel that runs `machine`.
    pub(super) fn kernel_of(&self, machine: usize) -> usize {
        self.kernels.map_or(machine, |count| machine % count)
    }

    pub(super) fn has_disk(&self, process: usize) -> bool {
        self.is_regular(process) && self.durable.contains(&(process / SLOTS))
    }

    /// Appends `steps`, and then a write.
    pub(super) fn then(mut self, steps: impl IntoIterator<Item = Step>) -> Self {
        self.steps.extend(steps.into_iter().chain([Step::Write]));
        self
    }

    /// Starts machine 0, so that it leads, and then the others of the first `count` together. See
    /// `Fleet::is_founding`.
    pub(super) fn form(mut self, count: usize) -> Self {
        self.steps.extend([Step::Start(vec![0]), Step::Settle]);
        if count > 1 {
            self.steps.extend([Step::Start((1..count).collect()), Step::Settle]);
        }
        self.then([Step::AwaitVotes])
    }

    /// Starts `machines` together, and gives them time to become ready.
    pub(super) fn start(self, machines: &[usize]) -> Self {
        self.then([Step::Start(machines.to_vec()), Step::Await(machines.to_vec())])
    }

    /// Replaces a machine as a rolling update does.
    pub(super) fn replace(self, old: usize, new: usize) -> Self {
        self.then([Step::Start(vec![new]), Step::Settle])
            .then([Step::Stop(vec![old]), Step::Remove(old)])
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").replace(['[', ']', ' '], ""))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seeds = if self.uses_dns { "a DNS name" } else { "a list of addresses" };
        write!(f, "{} machines, {seeds}", self.machines)?;
        for (label, machines) in [
            ("two processes", self.two_process.as_slice()),
            ("data folders", self.durable.as_slice()),
            ("vote=false", self.worker.as_slice()),
        ] {
            if !machines.is_empty() {
                write!(f, ", {label} on {machines:?}")?;
            }
        }
        self.kernels.iter().try_for_each(|count| write!(f, ", pods on {count} kernels"))?;
        self.deployment_size.iter().try_for_each(|size| write!(f, ", deployments of {size}"))?;
        self.light.iter().try_for_each(|light| write!(f, ", {light:?}"))?;
        f.write_str(":")?;
        self.steps.iter().try_for_each(|step| write!(f, " {step}"))
    }
}
