//! Works out how long the hosting platform gives a process between the signal to stop and the kill,
//! and warns at the start if the next deploy would lose running matches.

use std::time::Duration;

use quorate_base::variables::text;
use serde::Deserialize;

use crate::node::Node;
use crate::node::config::{Deploys, Error, Platform, seconds_in};

const GRACE_VARIABLE: &str = "QUORATE_GRACE_SECONDS";
const NO_SECRET: &str = "The new container cannot take over from the old one, so every match ends. Set QUORATE_SECRET to a random text of 32 characters or more, such as `openssl rand -hex 32` prints.";
const SET_STORE: &str = "Set QUORATE_STORE to a bucket, such as s3://BUCKET/my-game.";
const NO_NOTICE: &str = "Without a draining time, the old container is killed without notice, so matches go back to their last save, and end if there is no health check. Set RAILWAY_DEPLOYMENT_DRAINING_SECONDS=30, and the health check's path to /__ready. If you have set the draining time in the dashboard or in railway.json, give it to the game in QUORATE_GRACE_SECONDS instead.";
const BEHIND_SCRIPT: &str = "A package manager's script has started this process, and may not pass SIGTERM on, so matches go back to their last save. Start it directly, as in `node server.js`.";

/// Returns the time between the platform's signal and its kill, if the variables tell it. With
/// `may_be_raised`, a default that users can change does not count.
///
/// # Errors
/// Fails if `QUORATE_GRACE_SECONDS` is no positive number.
pub fn grace_period(may_be_raised: bool) -> Result<Option<Duration>, Error> {
    if let Some(own) = text(GRACE_VARIABLE) {
        let problem = format!("{GRACE_VARIABLE} is a number of seconds above 0, not {own}");
        return seconds_in(GRACE_VARIABLE).map(Some).ok_or(Error::Room(problem));
    }
    // PM2 gives milliseconds.
    let of_pm2 = text("pm_id").and(seconds_in("kill_timeout")).map(|time| time / 1000);
    let host = Platform::detect().deploys.filter(|it| it.is_grace_fixed || !may_be_raised);
    let of_railway = seconds_in("RAILWAY_DEPLOYMENT_DRAINING_SECONDS");
    Ok(of_pm2.or(of_railway).or(host.and_then(|it| it.grace)))
}

/// The settings of a node that decide whether a deploy keeps its state.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeploySetup {
    /// Whether the node has a secret, and so can meet other containers.
    pub(crate) is_shared: bool,
    pub(crate) has_store: bool,
    pub(crate) has_data_dir: bool,
    pub(crate) has_other_machine: bool,
}

impl DeploySetup {
    /// Adds what only the running `node` knows.
    pub(crate) fn with_node(self, node: &Node) -> Self {
        let has_data_dir = node.config().node.data_dir.is_some();
        Self { has_data_dir, has_other_machine: node.consensus().has_other_machines(), ..self }
    }

    /// Returns why the next deploy would lose matches, with the remedies, if it would.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        let host = Platform::detect().deploys;
        let mode = text("NODE_ENV").unwrap_or_default();
        let is_deployed = match host {
            Some(_) => mode != "development",
            None => mode == "production" && self.is_shared,
        };
        // On Colyseus Cloud, all releases run on one machine, where they find each other.
        if !is_deployed || text("COLYSEUS_CLOUD").is_some() {
            return None;
        }
        let mut problems = Vec::new();
        if let Some(host) = host {
            problems.extend((!self.is_shared && !host.stops_first).then(|| NO_SECRET.to_owned()));
            problems.extend(self.need_for_store(host).map(|need| format!("{need} {SET_STORE}")));
            problems.extend(
                (host.kills_at_once && text(GRACE_VARIABLE).is_none())
                    .then(|| NO_NOTICE.to_owned()),
            );
        }
        problems.extend(is_behind_script().then(|| BEHIND_SCRIPT.to_owned()));
        let place = host.map(|it| format!(" on {}", it.host)).unwrap_or_default();
        (!problems.is_empty()).then(|| {
            format!("the next deploy{place} would lose matches:\n  - {}", problems.join("\n  - "))
        })
    }

    const fn need_for_store(self, host: Deploys) -> Option<&'static str> {
        if self.has_store {
            None
        } else if host.is_isolated {
            Some("No packet passes between the old and the new container, so every match ends.")
        } else if self.has_data_dir && !host.is_ephemeral {
            None
        } else if host.stops_first {
            Some("The old container stops before the new one starts, so every match ends.")
        } else if host.updates_in_place && !self.has_other_machine {
            Some("If this app has only one machine, its restart ends every match.")
        } else {
            None
        }
    }
}

/// Returns `true` if a package manager's script stands between the signal and this process.
fn is_behind_script() -> bool {
    let script = text("npm_lifecycle_script").unwrap_or_default();
    let execs = script.split([' ', '\t', ';', '&']).any(|word| word == "exec");
    // PM2 signals its processes itself, and systemd signals all those of a service.
    let is_signalled = execs || text("pm_id").or_else(|| text("INVOCATION_ID")).is_some();
    text("npm_lifecycle_event").is_some() && !is_signalled
}
