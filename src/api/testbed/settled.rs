//! Decides from the statuses of its nodes whether a test fleet has settled.
//!
//! Nodes are ready before the votes are spread among them. A cut at that moment could leave the only
//! voter on the smaller side, and a test would fail now and then. So settling includes the votes.

use serde_json::Value;

use crate::node::config::ClusterConfig;

/// Returns the leader's machine if the fleet has settled, and otherwise what it still waits for.
///
/// `statuses` has the number and the status of each machine that runs.
pub(crate) fn settled_leader(
    statuses: &[(usize, Value)],
    config: &ClusterConfig,
) -> Result<usize, String> {
    for (machine, status) in statuses {
        if let Some(reason) = status["node"]["reason"].as_str() {
            return Err(format!("machine {machine} is not ready: {reason}"));
        }
    }
    let leader = statuses.iter().find(|(_, status)| status["raft"]["role"] == "leader");
    let (leader, leading) = leader.ok_or("no machine leads")?;
    let is_running = |id: &Value| statuses.iter().any(|(_, status)| status["node"]["id"] == *id);
    for (machine, status) in statuses {
        let is_light = status["node"]["copy"] == false;
        if status["raft"]["leader"] != leading["node"]["id"]
            || !is_light && status["voters"] != leading["voters"]
        {
            return Err(format!("machine {machine} does not follow machine {leader}"));
        }
        if list(&status["lanes"]).iter().any(|it| it["up"] == false && is_running(&it["peer"])) {
            return Err(format!("the messages of machine {machine} do not reach all others"));
        }
    }
    let running = statuses.len();
    if leading["sessions"] != running {
        return Err(format!("{running} machines run, with {} sessions", leading["sessions"]));
    }
    let voters = list(&leading["voters"]);
    let replicas = statuses.iter().filter(|(_, status)| status["node"]["copy"] == true).count();
    let wanted = match (replicas, config.voters_target) {
        (5.., 3) => usize::from(config.voters_max),
        (5.., target) => usize::from(target),
        (_, target) => running.min(3).min(target.into()),
    };
    let voting = voters.iter().filter(|id| is_running(id)).count();
    // With fewer than three machines left, a dead voter has no replacement.
    if voting < wanted || running >= 3 && voting < voters.len() {
        return Err(format!(
            "{voting} of {} voters run, and the URL's option `voters` asks for {wanted}",
            voters.len()
        ));
    }
    Ok(*leader)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
