//! `quorate doctor`: checks a fleet's URL or a local cluster from this machine.
//!
//! Prints the findings of `rendezvous`. The exit code is 1 if any check fails.

use super::arguments::Doctor;
use super::target::{self, Environment, Target};
use super::{Failure, answer, runtime};
use crate::node::rendezvous::{OWN_ADDRESS, Verdict, examine_with};

pub(super) fn doctor(arguments: &Doctor) -> Result<(), Failure> {
    let url = arguments.url.as_deref().or(arguments.flag.as_deref());
    let Target { url, is_fleet, .. } =
        target::find(url, arguments.cluster.as_ref(), &Environment::read())?;
    let findings = runtime()?.block_on(examine_with(&url, arguments.verify));
    let mut findings = findings.map_err(|error| Failure::of_meeting(&error))?;
    // Without a URL a process binds any free port, so a passed port check says nothing.
    findings
        .retain(|it| is_fleet || it.verdict != Verdict::Good || !it.text.starts_with(OWN_ADDRESS));
    for finding in &findings {
        let mark = match finding.verdict {
            Verdict::Good => "ok  ",
            Verdict::Doubtful => "warn",
            Verdict::Bad => "FAIL",
        };
        answer(&format!("{mark}  {}\n", finding.text))?;
    }
    match findings.iter().filter(|finding| finding.verdict == Verdict::Bad).count() {
        0 => Ok(()),
        count => Err(Failure::Fatal(format!(
            "{count} of {} checks of {url} have failed",
            findings.len()
        ))),
    }
}
