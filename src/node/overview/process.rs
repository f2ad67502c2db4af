//! Gives each process a readable name for the status page, such as its PM2 or pod name, and a state
//! such as running or dead.
//!
//! Both come from gossip. A node that gossips no facts about its process, such as a node without a
//! copy of the state, keeps its name from the status.

use std::collections::BTreeMap;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_base::variables;
use quorate_net::gossip::{Member, State};

use crate::node::Config;
use crate::node::peers::members::{MemberRecord, Members};
pub(super) use crate::node::status::ProcessState;

const PID_FACT: &str = "pid";
/// The process's name in PM2 or Kubernetes.
const TITLE_FACT: &str = "process";
const TITLE_MAX: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) name: String,
    pub(super) pid: Option<u32>,
    pub(super) life: ProcessState,
}

pub(in crate::node) fn process_facts() -> impl Iterator<Item = (String, String)> {
    let title = title(variables::text);
    let facts = [(PID_FACT, Some(std::process::id().to_string())), (TITLE_FACT, title)];
    facts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?)))
}

/// Returns PM2's `<name>-<id>`, as used for its log files, or else the pod name.
fn title(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let pm2 = || Some(format!("{}-{}", variable("name")?, variable("pm_id")?));
    let pod = || variable("KUBERNETES_SERVICE_HOST").and_then(|_| variable("HOSTNAME"));
    let title = pm2().or_else(pod)?;
    Some(title.chars().filter(|it| !it.is_control()).take(TITLE_MAX).collect())
}

pub(in crate::node) fn pid(member: &Member) -> Option<u32> {
    member.facts.others.get(PID_FACT)?.parse().ok()
}

/// Returns this process's name, host and PID, which tell it from all others in the fleet.
pub(in crate::node) fn describe_this_process(config: &Config) -> String {
    let name = config.node.name.as_ref().map(ToString::to_string);
    let host = config.node.host.as_ref().map(ToString::to_string);
    let mut parts = Vec::from_iter(name.or_else(|| title(variables::text)).into_iter().chain(host));
    parts.dedup();
    format!("{} (pid {})", parts.join(" on "), std::process::id()).trim_start().to_owned()
}

/// Returns the configured name, or else the PM2, pod or host name with the PID.
pub(in crate::node) fn display_name(member: &Member) -> String {
    let facts = &member.facts;
    let id = member.id.to_string();
    if !facts.name.is_empty() && facts.name != id {
        return facts.name.clone();
    }
    let Some(pid) = pid(member) else { return id };
    let title = facts.others.get(TITLE_FACT).unwrap_or(&facts.host);
    format!("{} (pid {pid})", if title.is_empty() { "process" } else { title })
}

/// Returns what gossip, the sessions and the lock files say about a process.
pub(in crate::node) fn life(record: &MemberRecord<'_>) -> ProcessState {
    let is_dead = record.is_dead;
    let Some(member) = record.gossip.filter(|_| !record.is_light) else {
        return match record.session {
            _ if is_dead => ProcessState::Died,
            Some(_) => ProcessState::Running,
            None => ProcessState::Starting,
        };
    };
    match member.facts.state {
        State::Leaving if is_dead || !member.alive => ProcessState::Left,
        State::Leaving => ProcessState::Leaving,
        _ if is_dead => ProcessState::Died,
        _ if !member.alive => ProcessState::Silent,
        State::Ready => ProcessState::Running,
        State::Forming { .. } | State::Joining => ProcessState::Starting,
    }
}

/// Returns the processes with a session, and those known to gossip, which keeps dead ones for
/// `membership.dead_grace`.
pub(super) fn processes(members: &Members) -> OrdMap<NodeId, Process> {
    let process = |(id, record): (&NodeId, &MemberRecord<'_>)| {
        let name = record.gossip.map(display_name);
        let name = name.or_else(|| Some(record.placement?.name.clone()))?;
        Some((*id, Process { name, pid: record.gossip.and_then(pid), life: life(record) }))
    };
    members.with_table(&BTreeMap::new(), |all| all.iter().filter_map(process).collect())
}

#[cfg(test)]
mod tests {

    use quorate_net::gossip::Facts;

    use super::*;

    #[test]
    fn a_process_is_named_by_its_setting_else_by_pm2_its_pod_or_its_host() {
        let id = NodeId::from_random(7);
        let name_of = |configured: &str, pid: Option<&str>, variables: &[(&str, &str)]| {
            let mut facts = Facts::new(configured, ([10, 0, 0, 1], 7000).into(), State::Ready);
            facts.host = "rack-3".to_owned();
            let variables = BTreeMap::from_iter(variables.iter().copied());
            let title = title(|name| variables.get(name).map(ToString::to_string));
            facts.others.extend(title.map(|title| (TITLE_FACT.to_owned(), title)));
            facts.others.extend(pid.map(|pid| (PID_FACT.to_owned(), pid.to_owned())));
            display_name(&Member { id, facts, alive: true })
        };
        let unnamed = id.to_string();
        let pod = [("KUBERNETES_SERVICE_HOST", "10.96.0.1"), ("HOSTNAME", "game-x7k2p")];
        let pm2 = [("name", "game\n"), ("pm_id", "2"), pod[0], pod[1]];
        assert_eq!(name_of("lobby", Some("41"), &pm2), "lobby");
        assert_eq!(name_of(&unnamed, Some("41"), &pm2), "game-2 (pid 41)");
        assert_eq!(name_of(&unnamed, Some("1"), &pod), "game-x7k2p (pid 1)");
        assert_eq!(name_of(&unnamed, Some("41"), &[pm2[0], pod[1]]), "rack-3 (pid 41)");
        assert_eq!(name_of(&unnamed, None, &[]), unnamed, "a node of release 0.2.0");
    }
}
