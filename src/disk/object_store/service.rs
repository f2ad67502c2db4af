//! The ways in which services differ from AWS: addresses, conditions and signatures.
//!
//! | service | difference |
//! |---|---|
//! | Ceph 16 | It expects ETags without quotes. |
//! | Google Cloud Storage | Its conditions are generation numbers, and a request with those needs Google's own signature. It takes one write a second for an object; see `retry.rs`. |
//! | Cloudflare R2 | It also takes one write a second for an object. |
//! | Tigris, and Railway's buckets | The bucket goes into the host name, and each request asks for a consistent reply with `x-tigris-consistent`. |
//! | Backblaze B2 | It has no conditional writes, and is refused with the name of the header that it lacks. |
//!
//! Tigris no longer documents that header. Its global and dual-region buckets are consistent only
//! within a region, so nodes in two regions could both take a lease there. Such a fleet needs a
//! single-region or multi-region bucket.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use ring::hmac;
use url::{Host, Url};

use super::{Condition, Environment, Error, hex};

/// The hosts of Tigris, and of Railway's buckets, which it provides.
const TIGRIS_HOSTS: [&str; 4] =
    ["t3.storage.dev", "fly.storage.tigris.dev", "t3.storageapi.dev", "storage.railway.app"];
const GCS_HOST: &str = "storage.googleapis.com";
pub(super) const GENERATION_HEADER: &str = "x-goog-if-generation-match";
const URL_STYLE: &str = "AWS_S3_URL_STYLE";
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// How a service expects the condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// An ETag in quotes, as HTTP prescribes.
    Quoted,
    /// An ETag without them, as in Ceph 16.
    Unquoted,
    /// A generation number, as in GCS, whose writes do not honour ETags.
    Generation,
}

impl Dialect {
    /// Returns the dialects that the service at `url` may speak, the likeliest first.
    pub(super) fn candidates(url: &Url) -> &'static [Self] {
        if is_at(url, GCS_HOST) {
            &[Self::Generation]
        } else {
            &[Self::Quoted, Self::Unquoted, Self::Generation]
        }
    }

    /// Returns the header for `when`. A version is an ETag without quotes, a line feed, and the
    /// generation if the service has one.
    pub(super) fn header(self, when: &Condition) -> Result<Option<(&'static str, String)>, Error> {
        let version = match when {
            Condition::Always => return Ok(None),
            Condition::Absent => None,
            Condition::Matches(version) => version.0.split_once('\n').or(Some((&version.0, ""))),
        };
        Ok(Some(match (self, version) {
            (Self::Quoted | Self::Unquoted, None) => ("if-none-match", "*".to_owned()),
            (Self::Quoted, Some((tag, _))) => ("if-match", format!("\"{tag}\"")),
            (Self::Unquoted, Some((tag, _))) => ("if-match", tag.to_owned()),
            (Self::Generation, None) => (GENERATION_HEADER, "0".to_owned()),
            (Self::Generation, Some((_, ""))) => {
                return Err(Error::Invalid("the store gives no generation numbers".to_owned()));
            }
            (Self::Generation, Some((_, number))) => (GENERATION_HEADER, number.to_owned()),
        }))
    }
}

fn is_at(url: &Url, domain: &str) -> bool {
    let subdomain = url.domain().and_then(|host| host.strip_suffix(domain));
    subdomain.is_some_and(|it| it.is_empty() || it.ends_with('.'))
}

/// Returns `true` if the service answers from a regional cache, unless a request forbids that.
pub(super) fn is_tigris(url: &Url) -> bool {
    TIGRIS_HOSTS.iter().any(|host| is_at(url, host))
}

/// Returns the URL of `bucket`, at the configured endpoint or else at AWS's `domain`.
pub(super) fn bucket_url(
    bucket: &str,
    domain: &str,
    lookup: Environment<'_>,
) -> Result<String, Error> {
    let configured = lookup("AWS_ENDPOINT_URL_S3").or_else(|| lookup("AWS_ENDPOINT_URL"));
    let endpoint = configured.clone().unwrap_or_else(|| format!("https://s3.{domain}"));
    let endpoint = endpoint.trim_end_matches('/');
    if endpoint.contains(['?', '#']) {
        return Err(Error::Invalid("the S3 endpoint must have no '?' or '#'".into()));
    }
    let url = Url::parse(endpoint).ok().filter(|it| matches!(it.host(), Some(Host::Domain(_))));
    // A service's certificate covers only names that are one label of a host name.
    let is_label = !bucket.contains(|c: char| c.is_uppercase() || "._".contains(c));
    let is_in_host = match lookup(URL_STYLE).map(|it| it.to_ascii_lowercase()).as_deref() {
        Some("path") => false,
        Some("virtual" | "virtual-host" | "virtual-hosted") => true,
        None | Some("auto") => {
            is_label && (configured.is_none() || url.as_ref().is_some_and(is_tigris))
        }
        Some(_) => return Err(Error::Invalid(format!("{URL_STYLE} must be path or virtual"))),
    };
    match endpoint.split_once("://") {
        _ if !is_in_host => Ok(format!("{endpoint}/{bucket}")),
        Some((scheme, rest)) if url.is_some() => Ok(format!("{scheme}://{bucket}.{rest}")),
        _ => Err(Error::Invalid(format!("{URL_STYLE}=virtual needs an endpoint with a host name"))),
    }
}

/// Signs a write as GCS requires it for its own headers. `headers` must be sorted.
pub(super) fn sign_for_gcs(
    now: &jiff::Timestamp,
    mut url: Url,
    (id, secret): (&str, &str),
    seconds: u64,
    headers: &[(&str, &str)],
) -> Url {
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/auto/storage/goog4_request", now.strftime("%Y%m%d"));
    let host = url.authority().to_owned();
    let mut headers = [headers, &[("host", &host)]].concat();
    headers.sort_unstable();
    let names = Vec::from_iter(headers.iter().map(|it| it.0)).join(";");
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let escape = |text: &str| utf8_percent_encode(text, RESERVED).to_string();
    let query = format!(
        "X-Goog-Algorithm=GOOG4-HMAC-SHA256&X-Goog-Credential={}&X-Goog-Date={time}&X-Goog-Expires={seconds}&X-Goog-SignedHeaders={}",
        escape(&format!("{id}/{scope}")),
        escape(&names),
    );
    let request = format!("PUT\n{}\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD", url.path());
    let hash = hex(digest(&SHA256, request.as_bytes()).as_ref());
    let text = format!("GOOG4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
    let mut key = format!("GOOG4{secret}").into_bytes();
    for part in scope.split('/').chain([text.as_str()]) {
        key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().into();
    }
    url.set_query(Some(&format!("{query}&X-Goog-Signature={}", hex(&key))));
    url
}
