//! Decides whether a request comes from this machine.
//!
//! A request does not count as local if it has proxy headers, or if a browser sends it on behalf of
//! a site whose name resolves to this machine (DNS rebinding).

use std::net::IpAddr;

use axum::extract::connect_info::Connected;
use axum::http::HeaderMap;
use axum::serve::IncomingStream;

use super::listener::BoundedListener;

/// Headers that proxies add to forwarded requests. A reverse proxy on this machine must add one, or
/// all its requests count as local.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    address: IpAddr,
    /// The listen address; callers from it count as local. `None` for a wildcard listener, which
    /// trusts only loopback: behind a container's port proxy, any caller may appear to come from
    /// the address that it dialled.
    listen_ip: Option<IpAddr>,
}

impl Caller {
    pub(super) fn new(address: IpAddr, listen_ip: Option<IpAddr>) -> Self {
        Self {
            address: address.to_canonical(),
            listen_ip: listen_ip.map(|listen_ip| listen_ip.to_canonical()),
        }
    }

    /// Returns `true` if the request comes from this machine and was not forwarded by a proxy.
    pub(super) fn is_local(self, headers: &HeaderMap) -> bool {
        let is_forwarded = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
        self.is_same_host() && !is_forwarded
    }

    pub(super) fn is_same_host(self) -> bool {
        // No other host has the address of this machine.
        self.address.is_loopback() || self.listen_ip == Some(self.address)
    }

    /// Returns `true` for a request from a local user, as opposed to a site in a local browser.
    pub(super) fn is_operator(self, headers: &HeaderMap) -> bool {
        self.is_local(headers) && has_trusted_host(headers) && !is_cross_origin(headers)
    }
}

impl Connected<IncomingStream<'_, BoundedListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, BoundedListener>) -> Self {
        Self::new(stream.remote_addr().ip(), stream.io().listen_ip())
    }
}

pub(super) fn header_str<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The name in `Host`, without the port.
fn host(headers: &HeaderMap) -> Option<&str> {
    let host = header_str(headers, "host")?;
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => Some(name),
        _ => Some(host),
    }
}

/// Returns `true` if the `Host` header rules out DNS rebinding.
pub(super) fn has_trusted_host(headers: &HeaderMap) -> bool {
    host(headers).is_some_and(is_ip_or_localhost)
}

/// Unlike DNS names, IP addresses and `localhost` cannot be rebound by another site.
fn is_ip_or_localhost(host: &str) -> bool {
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    address.parse::<IpAddr>().is_ok() || host.eq_ignore_ascii_case("localhost")
}

/// Returns `true` if a browser sent the request for another site. Following a link is allowed.
pub(super) fn is_cross_origin(headers: &HeaderMap) -> bool {
    let is_link = header_str(headers, "sec-fetch-mode") == Some("navigate");
    let is_other_site =
        matches!(header_str(headers, "sec-fetch-site"), Some("cross-site" | "same-site"));
    let origin =
        header_str(headers, "origin").map(|origin| origin.split("://").nth(1).unwrap_or(origin));
    (is_other_site && !is_link)
        || origin.is_some_and(|origin| Some(origin) != header_str(headers, "host"))
}
