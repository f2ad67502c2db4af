//! `quorate follow`: runs a node with a bridge to Redis, or controls a running node's bridge.

use std::net::Ipv4Addr;

use quorate::internal::admin::{http, plain};

use super::arguments::Follow;
use super::{Failure, serve, settings};

pub(crate) fn run(flags: &Follow) -> Result<(), Failure> {
    let (mut settings, discovery) = settings::load(&flags.serve)?;
    settings.bridge.url.clone_from(&flags.url);
    settings.bridge.write_back |= flags.write_back;
    serve::run((settings, discovery), &flags.serve)
}

/// Sends the bridge the command that the flags select, if any, and returns the bridge's status.
pub(crate) fn control(flags: &Follow) -> Result<String, Failure> {
    let mut address = match flags.serve.http {
        Some(address) => address,
        None => settings::load(&flags.serve)?.0.http.listen,
    };
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let words = [
        flags.promote.then_some("promote"),
        flags.demote.then_some("demote"),
        flags.write_back.then_some("write-back"),
        flags.force.then_some("force"),
    ];
    let command = words.into_iter().flatten().collect::<Vec<_>>().join(" ");
    let header = (!command.is_empty()).then_some(("quorate-follow", command.as_str()));
    let text = http::ask(&format!("http://{address}/follow"), header)?;
    Ok(text.lines().map(|line| plain(line) + "\n").collect())
}
