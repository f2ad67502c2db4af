//! HTTP client for operator requests to a node.
//!
//! A refusal is reported with the node's own message, with terminal control characters replaced.

use std::io::{self, Read};
use std::time::Duration;

use ureq::http::Response;
use ureq::{Agent, Body};

use super::{Failure, plain};
use crate::node::operator::Request;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// Requests `url` and returns the response text. Uses `POST` if `header` is given, else `GET`.
///
/// # Errors
/// Fails if the node does not respond or refuses the request.
pub fn ask(url: &str, header: Option<(&str, &str)>) -> Result<String, Failure> {
    read_text(url, &mut send_checked(url, header, Some(TIMEOUT))?)
}

/// Sends `request` to the HTTP port at `base` and returns the response body.
pub(super) fn request(base: &str, request: Request) -> Result<impl Read + use<>, Failure> {
    let (path, header, timeout) = match request {
        Request::Status => ("status", None, Some(STATUS_TIMEOUT)),
        Request::Recover => ("recover", Some(("quorate-recover", "yes")), Some(TIMEOUT)),
        Request::Backup => ("backup", None, None),
        Request::Rdb => ("backup?format=rdb", None, None),
    };
    Ok(send_checked(&format!("{base}/{path}"), header, timeout)?.into_body().into_reader())
}

/// Returns `true` if nothing listens at `base`.
pub(super) fn is_closed(base: &str) -> bool {
    let result = send(&format!("{base}/healthz"), None, Some(STATUS_TIMEOUT));
    matches!(result, Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

/// `timeout` covers the whole exchange. With `None`, only the wait for the headers is limited.
fn send(
    url: &str,
    header: Option<(&str, &str)>,
    timeout: Option<Duration>,
) -> Result<Response<Body>, ureq::Error> {
    let config =
        Agent::config_builder().timeout_global(timeout).timeout_recv_response(Some(TIMEOUT));
    let agent: Agent = config.proxy(None).http_status_as_error(false).build().into();
    match header {
        Some((name, value)) => agent.post(url).header(name, value).send_empty(),
        None => agent.get(url).call(),
    }
}

fn send_checked(
    url: &str,
    header: Option<(&str, &str)>,
    timeout: Option<Duration>,
) -> Result<Response<Body>, Failure> {
    let mut response = send(url, header, timeout).map_err(|error| request_error(url, &error))?;
    if response.status() == 200 {
        return Ok(response);
    }
    Err(Failure::Fatal(match read_text(url, &mut response)?.trim() {
        "" => format!("{url}: {}", response.status()),
        reason => plain(reason),
    }))
}

fn read_text(url: &str, response: &mut Response<Body>) -> Result<String, Failure> {
    let limited = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    limited.read_to_string().map_err(|error| request_error(url, &error))
}

fn request_error(url: &str, error: &ureq::Error) -> Failure {
    Failure::Fatal(format!("request to {url} failed: {error}"))
}
