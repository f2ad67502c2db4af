//! `quorate doctor`: checks a fleet's URL or a local cluster from this machine.
//!
//! Prints the findings of `rendezvous`, and then the cluster's own verdict. The exit code is 1 if
//! any check fails, or the verdict is critical.

use serde_json::Value;

use super::arguments::Doctor;
use super::connection::Connection;
use super::fleet::{FleetConnection, NodePreference};
use super::target::{self, Environment, Target};
use super::{Failure, answer, runtime, status};
use crate::node::monitoring::operator::Request;
use crate::node::rendezvous::{OWN_ADDRESS, Verdict, examine_with};

const FAILED: &str = "FAIL";

pub(super) fn doctor(arguments: &Doctor) -> Result<(), Failure> {
    let url = arguments.url.as_deref().or(arguments.flag.as_deref());
    let target = target::find(url, arguments.cluster.as_ref(), &Environment::read())?;
    let Target { url, is_fleet, .. } = &target;
    let examined = runtime()?.block_on(examine_with(url, arguments.verify));
    let (mut findings, has_node) = examined.map_err(|error| Failure::of_meeting(&error))?;
    // Without a URL a process binds any free port, so a passed port check says nothing.
    findings
        .retain(|it| *is_fleet || it.verdict != Verdict::Good || !it.text.starts_with(OWN_ADDRESS));
    let mark = |verdict| match verdict {
        Verdict::Good => "ok",
        Verdict::Doubtful => "warn",
        Verdict::Bad => FAILED,
    };
    let mut lines: Vec<_> = findings.into_iter().map(|it| (mark(it.verdict), it.text)).collect();
    if has_node {
        lines.extend(verdict_lines(&target));
    }
    for (mark, text) in &lines {
        answer(&format!("{mark:<4}  {text}\n"))?;
    }
    match lines.iter().filter(|(mark, _)| *mark == FAILED).count() {
        0 => Ok(()),
        count => {
            Err(Failure::Fatal(format!("{count} of {} checks of {url} have failed", lines.len())))
        }
    }
}

/// Returns the mark and the text of each notice of a node.
fn verdict_lines(target: &Target) -> Vec<(&'static str, String)> {
    let ask = |preference: NodePreference<'_>| -> Result<Value, Failure> {
        Connection::Fleet(Box::new(FleetConnection::open(target, preference)?))
            .json(Request::Status)
    };
    let response = match ask(NodePreference::Any) {
        Ok(response) => response,
        Err(failure) => {
            return vec![("warn", format!("no node gave its verdict: {}", failure.text()))];
        }
    };
    // A light node knows only its own troubles.
    let gateway = response["node"]["gateway"].as_str();
    let of_gateway = gateway.and_then(|id| ask(NodePreference::Named(id)).ok());
    let mark = |severity: &str| match severity {
        "ok" => "ok",
        "note" => "note",
        "critical" => FAILED,
        _ => "warn",
    };
    let notices = status::notices(of_gateway.as_ref().unwrap_or(&response)).into_iter();
    notices.map(|(severity, text)| (mark(severity), text)).collect()
}
