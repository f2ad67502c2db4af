//! Turns the facts into notices: what is wrong, why, and what to do with this cluster's settings.
//!
//! Invariants: a notice names the processes that it is about, and says no more than this node
//! knows. From another machine, a crash looks like a freeze or a network failure.

use std::cmp::Reverse;

use bytesize::ByteSize;
use quorate_base::ordered::{ColdSort, OrdMap, OrdSet};

use super::processes::{CRASH_SHOWN_MS, Process};
use super::troubles::Trouble;
use super::{Facts, Fallback, margin};
use crate::node::status::{HealthStatus, Notice, ProcessState, Severity, State};

const NEARLY_FULL_PERCENT: u64 = 80;
/// `deploy/alerts.yml` has the same share.
const FULL_PERCENT: u64 = 98;
/// For how long a clean leave is news.
const NEWS_MS: u64 = 60_000;
const NAMED_MAX: usize = 6;
/// The most notices for what only other nodes report.
const RELAYED_MAX: usize = 5;

pub(super) fn notice(
    severity: Severity,
    subject: &'static str,
    title: String,
    cause: String,
    remedy: &str,
) -> Notice {
    Notice { severity, subject, title, cause, remedy: remedy.to_owned() }
}

/// Joins names for a sentence. Of many, it names only the first.
pub(super) fn list(names: impl Iterator<Item = String>) -> String {
    let mut names: Vec<_> = names.collect();
    // So `game-2` comes before `game-10`.
    names.cold_sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
    if names.len() > NAMED_MAX {
        let others = names.split_off(NAMED_MAX - 1).len();
        names.push(format!("{others} others"));
    }
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
}

pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(super) fn sentences<const N: usize>(all: [Option<String>; N]) -> String {
    Vec::from_iter(all.into_iter().flatten()).join(" ")
}

/// Makes a sentence of a text for the log.
fn sentence(text: &str) -> String {
    let mut rest = text.trim_end_matches('.').chars();
    rest.next()
        .map(|first| format!("{}{}.", first.to_uppercase(), rest.as_str()))
        .unwrap_or_default()
}

/// Returns a notice as one line.
pub(super) fn as_problem(Notice { title, cause, remedy, .. }: &Notice) -> String {
    format!("{title}. {cause} {remedy}").trim_end().to_owned()
}

fn names(processes: &[&Process]) -> String {
    list(processes.iter().map(|it| match it.zone.as_str() {
        "" => it.name.clone(),
        zone => format!("{} in zone {zone}", it.name),
    }))
}

/// Returns the names of `processes` with the first verb for one, and the second for several.
fn subject_and_verb(processes: &[&Process], [one, many]: [&str; 2]) -> String {
    format!("{} {}", names(processes), if processes.len() == 1 { one } else { many })
}

/// Returns the verdict, and the texts of the problems that this node has found itself.
pub(super) fn judge(facts: &Facts<'_>) -> (HealthStatus, Vec<String>) {
    let mut notices = Vec::from_iter(about_service(facts));
    notices.extend(about_size(facts));
    notices.extend(about_failures(facts));
    notices.extend(margin::judge(facts));
    notices.extend(about_speed(facts));
    // The reason of a node that is not in a cluster consists of its own problems.
    let is_repeated = |it: &Notice| it.subject == "service" && facts.node.state == State::Joining;
    let found = notices.iter().filter(|it| it.severity >= Severity::Warning && !is_repeated(it));
    let found: Vec<_> = found.map(as_problem).collect();
    let mut problems = Vec::new();
    notices.extend(about_troubles(facts, &mut problems));
    problems.extend(found);
    if notices.is_empty() {
        notices.push(summary(facts));
    }
    let mut ranked: Vec<_> = notices.into_iter().enumerate().collect();
    ranked.cold_sort_by_key(|(index, it)| (Reverse(it.severity), *index));
    let notices: Vec<_> = ranked.into_iter().map(|(_, it)| it).collect();
    let severity = notices.first().map(|it| it.severity).unwrap_or_default();
    (HealthStatus { severity, notices }, problems)
}

/// Says why this node cannot serve, if it cannot.
fn about_service(facts: &Facts<'_>) -> Option<Notice> {
    let own = facts.processes.iter().find(|it| it.id == facts.node.id);
    let name = own.map_or(&facts.node.name, |it| &it.name);
    let reason = sentence(facts.node.reason.as_deref()?);
    let down = facts.processes.iter().filter(|it| it.has_vote() && !it.state.is_up());
    let down: Vec<_> = down.collect();
    let up = facts.voters.saturating_sub(down.len());
    let needed = facts.voters / 2 + 1;
    // A new node can hear the leader before gossip has told it of the other voters.
    let lacks_majority = facts.node.copy && !facts.has_leader && facts.voters > 0 && up < needed;
    let has_problem = facts.complaints.iter().any(|it| it.node == facts.node.id);
    let waiting = if has_problem { Severity::Warning } else { Severity::Note };
    let service = |severity, title, cause| Some(notice(severity, "service", title, cause, ""));
    match facts.node.state {
        State::Ready => None,
        State::Leaving => service(
            Severity::Note,
            format!("{name} is leaving"),
            "It takes no new work.".to_owned(),
        ),
        State::Halted | State::Syncing if lacks_majority => {
            let verb = if up == 1 { "answers" } else { "answer" };
            let voters = count(facts.voters, "voter");
            let title = format!(
                "Reads and writes are refused: {up} of {voters} {verb}, and a majority is {needed}"
            );
            let cause = format!("Missing: {}. {reason}", names(&down));
            Some(notice(Severity::Critical, "service", title, cause, &halt_remedy(facts)))
        }
        State::Halted => {
            service(Severity::Critical, "Reads and writes wait, or are refused".to_owned(), reason)
        }
        State::Joining if let awaited @ 1.. = awaited(facts) => {
            service(waiting, format!("{name} waits for {}", count(awaited, "more node")), reason)
        }
        State::Joining | State::Syncing => {
            service(waiting, format!("{name} cannot serve yet"), reason)
        }
    }
}

/// Returns the number of nodes that a new node expects, and has not heard from.
fn awaited(facts: &Facts<'_>) -> usize {
    let silent = facts.seeds.iter().filter(|it| !it.is_served && it.node.is_none()).count();
    let up = facts.processes.iter().filter(|it| it.state.is_up());
    match facts.bootstrap_expect {
        _ if up.clone().any(|it| it.state != ProcessState::Starting) => 0,
        0 => silent,
        expected => expected.saturating_sub(up.count()),
    }
}

fn halt_remedy(facts: &Facts<'_>) -> String {
    match facts.fallback {
        Fallback::Store => "The survivors continue by themselves once they get the lease in the store.".to_owned(),
        Fallback::After(time) => {
            format!("With lost_majority=continue, the survivors continue by themselves after {time:?}.")
        }
        Fallback::Wait if facts.is_durable => {
            "Restart the missing nodes with their data folders, until a majority is back.".to_owned()
        }
        Fallback::Wait => {
            "Bring the missing processes back, or start one on each of their machines. Leave the survivors running, because they hold the state.".to_owned()
        }
    }
}

fn about_size(facts: &Facts<'_>) -> Option<Notice> {
    let usage = facts.usage?;
    let limit = usage.limit?;
    let (severity, word) = match usage.used.saturating_mul(100) / limit.max(1) {
        FULL_PERCENT.. => (Severity::Critical, "full"),
        NEARLY_FULL_PERCENT.. => (Severity::Warning, "nearly full"),
        _ => return None,
    };
    let title = format!("The state is {word}: {} of {}", ByteSize(usage.used), ByteSize(limit));
    let cause = "At the limit, writes that add data fail with OOM, because no key can be evicted.";
    let remedy =
        "Delete keys, or raise cluster.state_max. `quorate keys` shows what takes the most memory.";
    Some(notice(severity, "state", title, cause.to_owned(), remedy))
}

/// Reports the zones that are lost, and the other processes that are down without a successor.
fn about_failures(facts: &Facts<'_>) -> Vec<Notice> {
    let listed = || facts.processes.iter().filter(|it| it.is_listed);
    let mut failed: Vec<_> = listed().filter(|it| !it.state.is_up()).collect();
    let zones: OrdSet<_> = failed.iter().map(|it| it.zone.clone()).collect();
    let mut notices = Vec::new();
    for zone in zones.iter().filter(|it| !it.is_empty()) {
        let all: Vec<_> = listed().filter(|it| it.zone == *zone).collect();
        // One death says nothing about a zone.
        if all.len() > 1 && all.iter().all(|it| !it.state.is_up()) {
            let names = list(all.iter().map(|it| it.name.clone()));
            let cause = format!("None of its processes answers: {names}.");
            let remedy = "Check its network and its machines.";
            notices.push(notice(
                Severity::Warning,
                "process",
                format!("Zone {zone} is gone"),
                cause,
                remedy,
            ));
            failed.retain(|it| it.zone != *zone);
        }
    }
    for (state, verbs, cause, remedy) in FAILURES {
        let all: Vec<_> = failed.iter().copied().filter(|it| it.state == state).collect();
        let hosts: OrdSet<_> = all.iter().map(|it| it.host.clone()).collect();
        let hosts = list(hosts.into_iter().filter(|it| !it.is_empty()));
        let place = if hosts.is_empty() { hosts } else { format!(" on {hosts}") };
        let cause =
            format!("{} process{place} {cause}.", if all.len() == 1 { "The" } else { "Each" });
        // A process whose session has just ended may turn out to have left cleanly.
        let is_unsure = |it: &&Process| state == ProcessState::Silent && it.session.is_none();
        let severity = if all.iter().all(is_unsure) { Severity::Note } else { Severity::Warning };
        let title = subject_and_verb(&all, verbs);
        notices
            .extend((!all.is_empty()).then(|| notice(severity, "process", title, cause, remedy)));
    }
    notices
}

/// The verbs, the cause and the remedy for each way in which a process fails.
const FAILURES: [(ProcessState, [&str; 2], &str, &str); 3] = [
    (
        ProcessState::Died,
        ["died", "died"],
        "crashed or was killed",
        "Look for an error in its log, and for an out-of-memory kill on the host.",
    ),
    (
        ProcessState::Gone,
        ["is gone", "are gone"],
        "stopped answering and was removed from the cluster",
        "Check whether it crashed, is frozen, or lost its network.",
    ),
    (
        ProcessState::Silent,
        ["does not answer", "do not answer"],
        "has ended, is frozen, or cannot be reached from here",
        "Check the process and its network. A cluster with a majority soon removes it, with its rooms and bound keys.",
    ),
];

/// It is only a note, because a distant process is slow too, and only an open page measures it.
fn about_speed(facts: &Facts<'_>) -> Option<Notice> {
    let slow: Vec<_> = facts.processes.iter().filter(|it| it.is_slow).collect();
    let cause =
        "Answers often take more than 50 ms, and four times as long as those of the others.";
    let remedy = "If it uses a whole core, profile the program. Otherwise check its machine and the network.";
    let title = subject_and_verb(&slow, ["is slow", "are slow"]);
    (!slow.is_empty()).then(|| notice(Severity::Note, "process", title, cause.to_owned(), remedy))
}

/// Reports each trouble once, with all processes that have it. Adds this node's to `problems`.
fn about_troubles(facts: &Facts<'_>, problems: &mut Vec<String>) -> Vec<Notice> {
    let mut groups = OrdMap::<_, Vec<&Process>>::new();
    for complaint in &facts.complaints {
        let group = groups.entry(&complaint.trouble).or_default();
        // While a light node changes its gateway, both may report it.
        if group.iter().all(|it| it.id != complaint.node) {
            group.extend(facts.processes.iter().find(|it| it.id == complaint.node));
        }
    }
    let reason = facts.node.reason.as_deref().unwrap_or_default();
    let mut notices = Vec::new();
    let mut relayed = 0;
    for (trouble, processes) in groups {
        let notice = about_trouble(trouble, &processes);
        let text = match trouble {
            Trouble::Split(text) | Trouble::Problem(text) => text.clone(),
            Trouble::Stalled | Trouble::LosesMessages | Trouble::CertificateExpires => {
                as_problem(&notice)
            }
        };
        let is_own = processes.iter().any(|it| it.id == facts.node.id);
        relayed += usize::from(!is_own);
        notices.extend(
            ((is_own || relayed <= RELAYED_MAX) && !reason.contains(&text)).then_some(notice),
        );
        problems.extend(is_own.then_some(text));
    }
    notices
}

fn about_trouble(trouble: &Trouble, processes: &[&Process]) -> Notice {
    let reports = ["reports a problem", "report a problem"];
    let (severity, verbs, cause, remedy) = match trouble {
        Trouble::Stalled => (
            Severity::Warning,
            ["is stalled", "are stalled"],
            "The event loop is blocked, so players there get no answers. After hangTimeoutMs, movable rooms go to other processes, and the rest are hidden until the code runs again.".to_owned(),
            "Look for an endless loop, a long synchronous call, or a breakpoint.",
        ),
        Trouble::LosesMessages => (
            Severity::Warning,
            ["is losing messages", "are losing messages"],
            "Subscribers there read too slowly, or a connection between nodes has broken.".to_owned(),
            "The status page and the metric quorate_subscribers_lost_total have the cause.",
        ),
        Trouble::CertificateExpires => (
            Severity::Warning,
            ["needs a new certificate", "need new certificates"],
            "The certificate expires within a week. Other nodes refuse it after that.".to_owned(),
            "Renew the certificate.",
        ),
        Trouble::Split(text) => (Severity::Critical, reports, sentence(text), ""),
        Trouble::Problem(text) => (Severity::Warning, reports, sentence(text), ""),
    };
    notice(severity, "node", subject_and_verb(processes, verbs), cause, remedy)
}

fn summary(facts: &Facts<'_>) -> Notice {
    let those =
        |test: &dyn Fn(&Process) -> bool| facts.processes.iter().filter(|it| test(it)).count();
    let has_ended = |it: &Process, ms| it.ended_ms.is_some_and(|at| facts.now_ms.abs_diff(at) < ms);
    let running = those(&|it| it.state == ProcessState::Running);
    let left = those(&|it| it.state == ProcessState::Left && has_ended(it, NEWS_MS));
    let crashed = those(&|it| it.state.has_crashed() && has_ended(it, CRASH_SHOWN_MS));
    let cause = sentences([
        Some(format!(
            "{running} {} running.",
            if running == 1 { "process is" } else { "processes are" }
        )),
        (left > 0).then(|| format!("{left} left cleanly in the last minute.")),
        (crashed > 0).then(|| format!("{crashed} crashed or dropped out in the last 10 minutes.")),
    ]);
    notice(Severity::Ok, "summary", "All is well".to_owned(), cause, "")
}
