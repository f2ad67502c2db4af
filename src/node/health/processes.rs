//! Decides what has become of each process, from the members, this node's recent events and the
//! troubles of the nodes. It also finds the crashed processes that nobody has replaced.
//!
//! Invariant: a process has one state in the status, in the notices and on the page.

use std::net::SocketAddr;

use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::ordered::{ColdSort, OrdMap};
use serde::{Serialize, Serializer};

use super::troubles::{Complaint, Trouble};
use crate::node::Node;
use crate::node::overview::{Entry, Identity, Kind, process};
use crate::node::peers::members::MemberRecord;
use crate::node::status::{MemberStatus, NodeStatus, ProcessState, Role, State};

/// For how long a crash is reported. Gossip remembers a process for as long by default.
pub(super) const CRASH_SHOWN_MS: u64 = 10 * 60_000;
/// The end of a session without a known cause may still turn out to be a clean leave in this time.
const UNSURE_MS: u64 = 2_000;
/// A platform may start the successor of a process this long before it kills that process.
const OVERLAP_MS: u64 = 2 * 60_000;

/// A member, or a process that has ended a short time ago. The status page reads this JSON.
#[derive(Clone, Debug, Serialize)]
pub(in crate::node) struct Process {
    #[serde(serialize_with = "text")]
    pub(super) id: NodeId,
    /// The name for operators, such as `game-2 (pid 41)`.
    pub(super) name: String,
    pub(super) pid: Option<u32>,
    #[serde(skip)]
    pub(super) node_name: String,
    pub(super) address: SocketAddr,
    pub(super) host: String,
    pub(super) zone: String,
    pub(super) version: String,
    pub(super) copy: bool,
    pub(super) state: ProcessState,
    pub(super) is_slow: bool,
    pub(super) role: Option<Role>,
    pub(super) ended_ms: Option<u64>,
    #[serde(skip)]
    pub(super) joined_ms: Option<u64>,
    #[serde(skip)]
    pub(super) session: Option<SessionId>,
    #[serde(skip)]
    pub(super) is_alive: bool,
    /// Whether gossip, the Raft group or a session still has it.
    #[serde(skip)]
    pub(in crate::node) is_member: bool,
    /// Whether it is in the cluster, has a vote, or has crashed and has no successor.
    #[serde(skip)]
    pub(super) is_listed: bool,
}

fn text<S: Serializer>(id: &NodeId, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(id)
}

impl Process {
    pub(super) fn new(id: NodeId, name: String, placement: Placement, state: ProcessState) -> Self {
        Self {
            id,
            name,
            pid: None,
            node_name: placement.name,
            address: placement.address,
            host: placement.host,
            zone: placement.zone,
            version: String::new(),
            copy: true,
            state,
            is_slow: false,
            role: None,
            ended_ms: None,
            joined_ms: None,
            session: None,
            is_alive: false,
            is_member: false,
            is_listed: false,
        }
    }

    pub(super) const fn has_vote(&self) -> bool {
        matches!(self.role, Some(Role::Leader | Role::Follower))
    }

    /// Returns the name without the id of the process.
    pub(super) fn title(&self) -> &str {
        self.name.rsplit_once(" (pid ").map_or(&self.name, |(title, _)| title)
    }

    pub(in crate::node) fn member_status(&self, raft: &quorate_cluster::Status) -> MemberStatus {
        MemberStatus {
            id: self.id,
            name: self.node_name.clone(),
            address: self.address,
            host: self.host.clone(),
            zone: self.zone.clone(),
            version: self.version.clone(),
            alive: self.is_alive,
            state: self.state,
            process: self.title().to_owned(),
            pid: self.pid,
            role: self.role,
            session: self.session.map(|it| it.to_string()),
            bound: self.session.and_then(|it| raft.bound.get(&it)).map_or(0, |it| *it as u64),
            copy: self.copy,
        }
    }
}

/// The last join of a node, and its end if it has not joined since.
#[derive(Default)]
struct Past {
    joined_ms: Option<u64>,
    end: Option<(Kind, u64, Option<Identity>)>,
}

impl Past {
    fn of_all(entries: Vec<Entry>) -> OrdMap<NodeId, Self> {
        let mut all = OrdMap::<_, Self>::new();
        for Entry { happening, node, process, .. } in entries {
            let Some(id) = node.and_then(|it| it.parse().ok()) else { continue };
            if happening.kind == Kind::Joined {
                all.insert(id, Self { joined_ms: Some(happening.at_ms), end: None });
            } else {
                all.entry(id).or_default().end = Some((happening.kind, happening.at_ms, process));
            }
        }
        all
    }

    fn end_state(&self, now_ms: u64) -> Option<ProcessState> {
        let (kind, at_ms, _) = self.end.as_ref()?;
        Some(match () {
            () if *kind == Kind::Left => ProcessState::Left,
            () if *kind == Kind::Died => ProcessState::Died,
            () if now_ms.abs_diff(*at_ms) < UNSURE_MS => ProcessState::Silent,
            () => ProcessState::Gone,
        })
    }
}

/// What the state of a member depends on, besides its own record.
struct Viewer<'a> {
    own: &'a NodeStatus,
    raft: &'a quorate_cluster::Status,
    now_ms: u64,
}

impl Viewer<'_> {
    fn state_of(&self, record: &MemberRecord<'_>, has_vote: bool, past: &Past) -> ProcessState {
        let life = process::life(record);
        let is_gossiped = record.gossip.is_some();
        if record.is_local {
            return match self.own.state {
                State::Joining | State::Syncing => ProcessState::Starting,
                State::Ready | State::Halted => ProcessState::Running,
                State::Leaving => ProcessState::Leaving,
            };
        }
        if record.session.is_some() {
            // Without a leader no session ends, so it proves nothing about a replica.
            let is_unheard = !is_gossiped && !record.is_light && self.own.copy;
            let is_doubtful = life == ProcessState::Running && self.own.state != State::Ready;
            return if is_unheard && is_doubtful { ProcessState::Silent } else { life };
        }
        // A node with a data folder returns with its id.
        if life == ProcessState::Starting && is_gossiped {
            return life;
        }
        past.end_state(self.now_ms).unwrap_or(match life {
            ProcessState::Starting if has_vote => ProcessState::Gone,
            ProcessState::Silent => ProcessState::Gone,
            ProcessState::Running => ProcessState::Starting,
            ProcessState::Leaving => ProcessState::Left,
            ProcessState::Starting
            | ProcessState::Stalled
            | ProcessState::Left
            | ProcessState::Died
            | ProcessState::Gone => life,
        })
    }

    fn process(&self, id: NodeId, record: &MemberRecord<'_>, past: &Past) -> Option<Process> {
        let gossiped = record.gossip.map(|it| &it.facts).map(|it| Placement {
            name: it.name.clone(),
            address: it.address,
            host: it.host.clone(),
            zone: it.zone.clone(),
        });
        let placement = gossiped.or_else(|| record.placement.cloned())?;
        let name = record.gossip.map_or_else(|| placement.name.clone(), process::display_name);
        let has_vote = self.raft.voters.contains(&id);
        let state = self.state_of(record, has_vote, past);
        let leads = self.raft.leader == Some(id) && self.own.state != State::Halted;
        Some(Process {
            pid: record.gossip.and_then(process::pid),
            version: record.gossip.map(|it| it.facts.version.clone()).unwrap_or_default(),
            copy: !record.is_light,
            role: match () {
                () if leads && state.is_up() => Some(Role::Leader),
                () if has_vote => Some(Role::Follower),
                () => record.placement.map(|_| Role::Observer),
            },
            ended_ms: past.end.as_ref().filter(|_| !state.is_up()).map(|(_, at_ms, _)| *at_ms),
            joined_ms: past.joined_ms,
            session: record.session,
            is_alive: record.is_alive(),
            is_member: true,
            ..Process::new(id, name, placement, state)
        })
    }
}

/// Returns the members and the processes whose end `node` remembers, sorted by id.
pub(super) fn gather(
    node: &Node,
    own: &NodeStatus,
    raft: &quorate_cluster::Status,
    complaints: &[Complaint],
) -> Vec<Process> {
    let history = node.0.recorder.history();
    let now_ms = history.now().as_millis();
    let mut pasts = Past::of_all(history.read());
    let viewer = Viewer { own, raft, now_ms };
    let mut all: Vec<_> = node.members().with_table(&raft.members, |table| {
        let process = |(id, record): (&NodeId, _)| {
            viewer.process(*id, record, &pasts.remove(id).unwrap_or_default())
        };
        table.iter().filter_map(process).collect()
    });
    all.extend(pasts.into_iter().filter_map(|(id, past)| {
        let state = past.end_state(now_ms)?;
        let (_, at_ms, identity) = past.end?;
        let Identity { name, placement, copy } = identity?;
        let process = Process::new(id, name, placement, state);
        Some(Process { copy, ended_ms: Some(at_ms), joined_ms: past.joined_ms, ..process })
    }));
    all.cold_sort_by_key(|it| it.id);
    add_reports(node, &mut all, complaints);
    mark_listed(&mut all, now_ms);
    all
}

/// Adds what the processes have said about themselves, and how they have answered the page.
fn add_reports(node: &Node, all: &mut [Process], complaints: &[Complaint]) {
    let (silent, slow) = node.0.health.pings.outliers();
    let profiles = node.0.recorder.history().profiles.lock();
    for process in all {
        let profile = profiles.get(&process.id).filter(|_| !process.copy);
        let complaints = || complaints.iter().filter(|it| it.node == process.id);
        let is_stalled = complaints().any(|it| it.trouble == Trouble::Stalled);
        if let Some(name) = complaints().find_map(|it| it.name.clone()) {
            process.name = name;
        }
        if let Some(profile) = profile {
            (process.name, process.pid) = (profile.name.clone(), profile.pid);
        }
        if process.state == ProcessState::Running {
            process.state = match () {
                () if profile.is_some_and(|it| it.is_leaving) => ProcessState::Leaving,
                () if silent.contains(&process.id) => ProcessState::Silent,
                () if is_stalled => ProcessState::Stalled,
                () => ProcessState::Running,
            };
        }
        process.is_slow = process.state == ProcessState::Running && slow.contains(&process.id);
    }
}

/// Sets [`Process::is_listed`].
///
/// The successor of a crashed process has the same name on the same host. If the process had no
/// name, it can also be any process that has started for it.
pub(super) fn mark_listed(all: &mut [Process], now_ms: u64) {
    for it in all.iter_mut() {
        let is_there = it.state.is_up() || it.state == ProcessState::Silent;
        it.is_listed =
            is_there || it.state != ProcessState::Left && (it.session.is_some() || it.has_vote());
    }
    let is_recent =
        |it: &Process| it.ended_ms.is_some_and(|at| now_ms.abs_diff(at) < CRASH_SHOWN_MS);
    let has_crashed = |it: &&Process| !it.is_listed && it.state.has_crashed() && is_recent(it);
    let mut crashed: Vec<_> = all.iter().filter(has_crashed).collect();
    if crashed.is_empty() {
        return;
    }
    crashed.cold_sort_by_key(|it| it.ended_ms);
    let current: Vec<_> = all.iter().filter(|it| it.is_listed).collect();
    let is_named = |it: &Process| it.title() != it.host && it.name != it.id.to_string();
    let is_namesake = |old: &Process, next: &Process| {
        old.host == next.host && old.title() == next.title() && is_named(old)
    };
    let mut newcomers = current.clone();
    newcomers.retain(|next| !crashed.iter().any(|old| is_namesake(old, next)));
    newcomers.cold_sort_by_key(|it| it.joined_ms);
    let mut unreplaced = Vec::new();
    for (index, old) in crashed.iter().enumerate() {
        if current.iter().chain(crashed.iter().skip(index + 1)).any(|next| is_namesake(old, next)) {
            continue;
        }
        let ended_ms = old.ended_ms.unwrap_or(now_ms);
        // Those that have started together with it are not its successors. This node has no event
        // for a process that was there before it.
        let is_old = old
            .joined_ms
            .map_or(crashed.len() >= current.len(), |at| at + 2 * OVERLAP_MS < ended_ms);
        let successor = newcomers.iter().position(|next| {
            let is_elsewhere = next.host != old.host;
            let lead_ms = if is_old && is_elsewhere { OVERLAP_MS } else { UNSURE_MS };
            // A pod's name ends with the pod, so only a name on the same host must match.
            (is_elsewhere || !is_named(old))
                && next.joined_ms > Some(ended_ms.saturating_sub(lead_ms)).max(old.joined_ms)
        });
        match successor {
            Some(position) => _ = newcomers.remove(position),
            None => unreplaced.push(old.id),
        }
    }
    for it in all {
        it.is_listed |= unreplaced.contains(&it.id);
    }
}
