//! Reads the HTTP token that a node stores for its local user (`server/http/token.rs`).
//!
//! The file's path comes from an untrusted server, so a token is sent only to the address recorded
//! with it.

use std::net::SocketAddr;

use url::{Position, Url};

use crate::server::http::token::LABEL;

const FILE_BYTES_MAX: u64 = 256;

/// Returns the URL to retry and the token in `path`, if that token belongs to the server at `url`.
pub(super) fn read(path: &str, url: &str) -> Option<(String, String)> {
    let metadata = std::fs::metadata(path).ok()?;
    if !metadata.is_file() || !(1..=FILE_BYTES_MAX).contains(&metadata.len()) {
        return None;
    }
    let contents = std::fs::read_to_string(path).ok()?;
    let (bound, token) = contents.strip_prefix(LABEL)?.trim().split_once(' ')?;
    let bound = bound.parse().ok()?;
    let parsed = Url::parse(url).ok()?;
    let address = parsed.socket_addrs(|| None).ok()?.into_iter().find(|it| reaches(*it, bound))?;
    // Without TLS, pin the address: another program may listen on the host's other addresses.
    let url = if parsed.scheme() == "https" {
        url.to_owned()
    } else {
        format!("http://{address}{}", &parsed[Position::BeforePath..])
    };
    Some((url, token.to_owned()))
}

fn reaches(address: SocketAddr, bound: SocketAddr) -> bool {
    let is_covered = bound.ip().is_unspecified() && (bound.is_ipv6() || address.is_ipv4());
    address == bound || (is_covered && address.ip().is_loopback() && address.port() == bound.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_goes_only_to_its_own_port() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token").display().to_string();
        std::fs::write(&path, format!("{LABEL} 0.0.0.0:7 t")).unwrap();
        let own = "http://127.0.0.1:7/backup?format=rdb";
        assert_eq!(read(&path, own), Some((own.to_owned(), "t".to_owned())));
        for other in ["http://127.0.0.1:8/", "http://[::1]:7/", "http://192.0.2.1:7/"] {
            assert_eq!(read(&path, other), None, "{other}");
        }
        std::fs::write(&path, "0.0.0.0:7 t").unwrap();
        assert_eq!(read(&path, own), None);
    }
}
