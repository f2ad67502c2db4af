//! An operator's request to the HTTP port of a node.
//!
//! Owns its limits. Invariant: a refusal is shown in the node's own words, and none of them can move the terminal's cursor.

use std::time::Duration;

use super::Failure;

const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// Gives the text of the answer. With the header of an `order` the request is a `POST`.
pub(crate) fn ask(url: &str, order: Option<(&str, &str)>) -> Result<String, Failure> {
    let agent = ureq::Agent::config_builder().timeout_global(Some(TIMEOUT)).proxy(None);
    let agent: ureq::Agent = agent.http_status_as_error(false).build().into();
    let failed = |error: ureq::Error| Failure::Fatal(format!("request to {url} failed: {error}"));
    let asked = match order {
        Some((name, value)) => agent.post(url).header(name, value).send_empty(),
        None => agent.get(url).call(),
    };
    let mut response = asked.map_err(failed)?;
    let limited = response.body_mut().with_config().limit(ANSWER_BYTES_MAX);
    let text = limited.read_to_string().map_err(failed)?;
    if response.status().as_u16() != 200 {
        return Err(Failure::Fatal(plain(text.trim())));
    }
    Ok(text)
}

/// Takes out characters that steer a terminal.
pub(crate) fn plain(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}
