//! `quorate doctor`: checks a URL from this machine.
//!
//! Owns the layout of the findings; `rendezvous` makes them. Invariant: the exit code is 1 if any check has failed.

use quorate::node::config::Url;
use quorate::rendezvous::{Verdict, examine};

use super::arguments::Doctor;
use super::{Failure, answer, serve};

/// Writes one line for each check.
pub(crate) fn doctor(arguments: &Doctor) -> Result<(), Failure> {
    let url = arguments.url.as_deref().map_or_else(Url::from_env, |text| text.parse().map(Some));
    let url = url.map_err(|error| Failure::Usage(error.to_string()))?;
    let url = url.ok_or_else(|| Failure::Usage("set QUORATE_URL, or give a URL".to_owned()))?;
    let found = serve::runtime(Some(1))?.block_on(examine(&url));
    let found = found.map_err(|error| Failure::of_meeting(&error))?;
    for finding in &found {
        let mark = match finding.verdict {
            Verdict::Good => "ok  ",
            Verdict::Doubtful => "warn",
            Verdict::Bad => "FAIL",
        };
        answer(&format!("{mark}  {}\n", finding.text))?;
    }
    match found.iter().filter(|finding| finding.verdict == Verdict::Bad).count() {
        0 => Ok(()),
        count => {
            Err(Failure::Fatal(format!("{count} of {} checks of {url} have failed", found.len())))
        }
    }
}
