//! Access control for the page.
//!
//! Requests from other machines need the password; `guard.rs` checks those from this one.
//! Invariants: without a password, only this machine sees the page; a site in a local browser
//! cannot read it, even if the site's name resolves to this machine (DNS rebinding).
//! Source: RFC 7617 (Basic), <https://www.w3.org/TR/fetch-metadata/>.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::node::config::Password;
use crate::server::http::caller::{Caller, has_trusted_host, header_str, is_cross_origin};

/// Slows down password guessing.
pub(in crate::server::http) const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct Admission(Option<Arc<Password>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Admitted,
    Refused(&'static str),
    MissingPassword,
    WrongPassword,
}

const CROSS_ORIGIN: &str = "this was asked by the page of another site";
const LOCAL_ONLY: &str = "This page is open to this machine only. To see it from elsewhere, set http.password_file in the \
    configuration of the node, or use a tunnel: ssh -L 7380:127.0.0.1:7380 HOST, then http://127.0.0.1:7380";
const UNTRUSTED_HOST: &str = "Without a password, ask for this page by an IP address or by 'localhost', as in http://127.0.0.1:7380";

impl Admission {
    pub(super) fn new(password: Option<Password>) -> Self {
        Self(password.map(Arc::new))
    }

    fn check(&self, caller: Caller, headers: &HeaderMap) -> Verdict {
        if is_cross_origin(headers) {
            return Verdict::Refused(CROSS_ORIGIN);
        }
        let is_local = caller.is_local(headers);
        if is_local && has_trusted_host(headers) {
            return Verdict::Admitted;
        }
        let Some(password) = &self.0 else {
            return Verdict::Refused(if is_local { UNTRUSTED_HOST } else { LOCAL_ONLY });
        };
        match header_str(headers, "authorization").map(basic_credentials) {
            None => Verdict::MissingPassword,
            Some(Some((_, given))) if password.matches(&given) => Verdict::Admitted,
            Some(_) => Verdict::WrongPassword,
        }
    }
}

pub(in crate::server::http) fn basic_credentials(credentials: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = credentials.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let user = decoded.get(..colon)?;
    let password = decoded.get(colon + 1..)?;
    scheme.eq_ignore_ascii_case("basic").then(|| (user.to_vec(), password.to_vec()))
}

pub(in crate::server::http) fn challenge(text: &'static str) -> Response {
    let scheme = [(header::WWW_AUTHENTICATE, "Basic realm=\"quorate\", charset=\"UTF-8\"")];
    (StatusCode::UNAUTHORIZED, scheme, text).into_response()
}

pub(super) async fn admit(
    State(admission): State<Admission>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let verdict = admission.check(caller, request.headers());
    if verdict == Verdict::WrongPassword {
        tokio::time::sleep(WRONG_PASSWORD_DELAY).await;
    }
    match verdict {
        Verdict::Admitted => next.run(request).await,
        Verdict::Refused(why) => (StatusCode::FORBIDDEN, format!("{why}\n")).into_response(),
        Verdict::MissingPassword | Verdict::WrongPassword => {
            challenge("The password of http.password_file is needed.\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    const LOCAL_IP: &str = "127.0.0.1";
    const REMOTE_IP: &str = "10.0.0.9";

    fn check(password: Option<&str>, caller: &str, headers: &[(&str, &str)]) -> Verdict {
        let header = |(name, value): &(&str, &str)| {
            (name.parse::<HeaderName>().unwrap(), HeaderValue::from_str(value).unwrap())
        };
        let admission = Admission::new(password.map(|text| Password::new(text.to_owned())));
        let caller = Caller::new(caller.parse().unwrap(), Some("10.0.0.1".parse().unwrap()));
        admission.check(caller, &headers.iter().map(header).collect())
    }

    #[test]
    fn this_machine_needs_no_password_and_others_need_one() {
        let host = ("host", "10.0.0.1:7380");
        for caller in [LOCAL_IP, "::1", "::ffff:127.0.0.1", "10.0.0.1"] {
            assert_eq!(check(None, caller, &[host]), Verdict::Admitted, "{caller}");
        }
        assert_eq!(check(None, REMOTE_IP, &[host]), Verdict::Refused(LOCAL_ONLY));
        assert_eq!(check(Some("a:b"), REMOTE_IP, &[host]), Verdict::MissingPassword);
        // Base64 of "x:a:b" and "a:b".
        for (given, verdict) in [
            ("eDphOmI=", Verdict::Admitted),
            ("YTpi", Verdict::WrongPassword),
            ("?", Verdict::WrongPassword),
        ] {
            let credentials = format!("Basic {given}");
            let headers = [host, ("authorization", credentials.as_str())];
            assert_eq!(check(Some("a:b"), REMOTE_IP, &headers), verdict, "{given}");
        }
    }

    #[test]
    fn request_through_local_proxy_is_not_local() {
        let headers = [("host", "127.0.0.1:7380"), ("x-forwarded-for", REMOTE_IP)];
        assert_eq!(check(None, LOCAL_IP, &headers), Verdict::Refused(LOCAL_ONLY));
        assert_eq!(check(Some("p"), LOCAL_IP, &headers), Verdict::MissingPassword);
    }

    #[test]
    fn dns_rebinding_is_refused() {
        for (name, verdict) in [
            ("evil.example:7380", Verdict::Refused(UNTRUSTED_HOST)),
            ("localhost.evil.example", Verdict::Refused(UNTRUSTED_HOST)),
            ("localhost:7380", Verdict::Admitted),
            ("[::1]:7380", Verdict::Admitted),
            ("[::1]", Verdict::Admitted),
        ] {
            assert_eq!(check(None, LOCAL_IP, &[("host", name)]), verdict, "{name}");
        }
        assert_eq!(check(None, LOCAL_IP, &[]), Verdict::Refused(UNTRUSTED_HOST));
    }

    #[test]
    fn another_site_may_link_here_and_not_read() {
        let host = ("host", "localhost:7380");
        let elsewhere = ("sec-fetch-site", "cross-site");
        let link = [host, elsewhere, ("sec-fetch-mode", "navigate")];
        assert_eq!(check(None, LOCAL_IP, &link), Verdict::Admitted);
        assert_eq!(check(None, LOCAL_IP, &[host, elsewhere]), Verdict::Refused(CROSS_ORIGIN));
        let origin = |origin| check(None, LOCAL_IP, &[host, ("origin", origin)]);
        assert_eq!(origin("http://evil.example"), Verdict::Refused(CROSS_ORIGIN));
        assert_eq!(origin("http://localhost:7380"), Verdict::Admitted);
    }
}
