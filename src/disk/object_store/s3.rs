//! Objects in S3 or a compatible service: addresses, signatures, and the meaning of replies.
//!
//! Requests are signed in the query string, which the bucket's policy must allow. The key also
//! needs the permission to list the bucket. Without it, S3 answers "access denied" for an object
//! that does not exist yet.
//!
//! `rusty-s3` signs the requests and `roxmltree` parses the replies, with `jiff` and `url` for times
//! and addresses. They run over the HTTP client of `transport`, which uses the system's root
//! certificates.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use quorate_base::time::Clock;
use rusty_s3::Method;

use super::credentials::Provider;
use super::http::{Endpoint, Reply, element, header, xml};
use super::service::{self, Dialect, GENERATION_HEADER};
use super::{Backend, Cause, Condition, Environment, Error, Page, Pending, Version};

/// How long a signature is valid. It equals the clock skew that S3 tolerates.
const SIGNATURE_SECONDS: u64 = 900;
/// The error codes of a full bucket. S3 has no quotas, so each service has its own.
const FULL_CODES: [&str; 4] =
    ["QuotaExceeded", "ObjectQuotaExceeded", "XMinioAdminBucketQuotaExceeded", "XMinioStorageFull"];

pub(super) struct S3 {
    /// Its URL is that of the bucket.
    endpoint: Endpoint,
    prefix: String,
    region: String,
    credentials: Provider,
    dialect: Mutex<Dialect>,
    clock: Clock,
}

impl S3 {
    pub(super) fn new(
        bucket: &str,
        prefix: &str,
        lookup: Environment<'_>,
        clock: Clock,
    ) -> Result<Self, Error> {
        let region = lookup("AWS_REGION").or_else(|| lookup("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".into());
        if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err(Error::Invalid("AWS_REGION must be a name such as eu-west-1".into()));
        }
        let country = if region.starts_with("cn-") { ".cn" } else { "" };
        let domain = format!("{region}.amazonaws.com{country}");
        let url = service::bucket_url(bucket, &domain, lookup)?;
        let endpoint = Endpoint::new("the S3 endpoint", &url, false, lookup)?;
        let credentials = Provider::new(&domain, lookup)?;
        let dialect = Mutex::new(Dialect::candidates(&endpoint.url)[0]);
        Ok(Self { endpoint, prefix: prefix.to_owned(), region, credentials, dialect, clock })
    }

    /// Sends a request for an object, or else for the bucket. `query` and `headers` must be sorted.
    async fn send(
        &self,
        method: Method,
        name: Option<&str>,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Reply, Error> {
        let keys = self.credentials.current(&self.clock).await?;
        let now = jiff::Timestamp::from_millisecond(self.clock.now().as_millis().cast_signed())
            .map_err(|error| Error::Failed(format!("the clock is wrong: {error}")))?;
        let mut url = self.endpoint.url.clone();
        if let Some(name) = name {
            url.set_path(&format!("{}/{}{name}", url.path().trim_end_matches('/'), self.prefix));
        }
        let mut headers = headers.to_vec();
        if service::is_tigris(&url) {
            headers.push(("x-tigris-consistent", "true"));
        }
        if headers.iter().any(|it| it.0 == GENERATION_HEADER) {
            let keys = (keys.id.as_str(), keys.secret.as_str());
            let url = service::sign_for_gcs(&now, url, keys, SIGNATURE_SECONDS, &headers);
            return self.endpoint.send(method.to_str(), &url, &headers, body).await;
        }
        let url = rusty_s3::signing::sign(
            &now,
            method,
            url,
            &keys.id,
            &keys.secret,
            keys.token.as_deref(),
            &self.region,
            SIGNATURE_SECONDS,
            query.iter().copied(),
            headers.iter().copied(),
        );
        self.endpoint.send(method.to_str(), &url, &headers, body).await
    }

    fn error(&self, action: &str, name: &str, reply: &Reply) -> Error {
        let answer = self.endpoint.describe(reply);
        let advice = if blames_clock(reply) { ", so check this machine's clock" } else { "" };
        let text = format!("cannot {action} '{}{name}': {answer}{advice}", self.prefix);
        let status = reply.status().as_u16();
        let error = match status {
            501 => return Error::Invalid(text),
            // A busy store's quota is one of requests.
            409 | 429 => Error::rejected(Cause::Busy, text),
            _ if is_full(reply) => Error::rejected(Cause::Full, text),
            400..=403 if blames_key(reply) => Error::rejected(Cause::KeyRefused, text),
            _ => Error::Failed(text),
        };
        // A proxy may answer 408 or 499 after it has passed the request on.
        if matches!(status, 300..=407 | 409..=498) { error } else { error.in_doubt() }
    }

    fn page(&self, reply: &Reply) -> Option<Page> {
        let document = xml(reply)?;
        let texts = |name: &'static str| {
            document
                .descendants()
                .filter(move |node| node.has_tag_name(name))
                .filter_map(|node| node.text())
        };
        let next = match texts("IsTruncated").next()? {
            "false" => None,
            _ => Some(texts("NextContinuationToken").next()?.to_owned()),
        };
        let names = texts("Key").map(|key| key.strip_prefix(&self.prefix).map(str::to_owned));
        Some(Page { names: names.collect::<Option<_>>()?, next })
    }
}

impl Backend for S3 {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<(Bytes, Version)>> {
        Box::pin(async move {
            let reply = self.send(Method::Get, Some(name), &[], &[], &[]).await?;
            match reply.status().as_u16() {
                200 => version(&reply).map(|version| Some((reply.into_body().into(), version))),
                404 if is_absent(&reply) => Ok(None),
                _ => Err(self.error("read", name, &reply)),
            }
        })
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, when: Condition) -> Pending<'a, Version> {
        Box::pin(async move {
            let condition = self.dialect.lock().header(&when)?;
            // The store refuses damaged contents. A bucket with Object Lock requires a checksum.
            let checksum = STANDARD.encode(Md5::digest(&bytes));
            let mut headers = vec![("content-md5", checksum.as_str())];
            headers.extend(condition.as_ref().map(|(name, value)| (*name, value.as_str())));
            let reply = self.send(Method::Put, Some(name), &[], &headers, &bytes).await?;
            if let Some((name, _)) = condition.as_ref().filter(|_| is_unsupported(&reply)) {
                let answer = self.endpoint.describe(&reply);
                let why = format!("the store lacks conditional writes with {name}: {answer}");
                return Err(Error::Invalid(why));
            }
            match (reply.status().as_u16(), when) {
                (200, _) => version(&reply),
                (412, _) => Err(Error::ConditionFailed),
                (404, Condition::Matches(_)) if is_absent(&reply) => Err(Error::ConditionFailed),
                _ => Err(self.error("write", name, &reply)),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Option<&'a str>) -> Pending<'a, Page> {
        Box::pin(async move {
            let full = format!("{}{prefix}", self.prefix);
            let mut query = Vec::from_iter(cursor.map(|cursor| ("continuation-token", cursor)));
            query.extend([("list-type", "2"), ("max-keys", "1000"), ("prefix", &full)]);
            let reply = self.send(Method::Get, None, &query, &[], &[]).await?;
            if reply.status() != 200 {
                return Err(self.error("list", prefix, &reply));
            }
            let page =
                self.page(&reply).filter(|page| cursor.is_none() || page.next.as_deref() != cursor);
            page.ok_or_else(|| Error::Failed("the store's reply is not a valid listing".into()))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            let reply = self.send(Method::Delete, Some(name), &[], &[], &[]).await?;
            match reply.status().as_u16() {
                200 | 204 => Ok(()),
                404 if is_absent(&reply) => Ok(()),
                _ => Err(self.error("delete", name, &reply)),
            }
        })
    }

    fn use_dialect(&self, number: usize) -> bool {
        let dialect = Dialect::candidates(&self.endpoint.url).get(number);
        dialect.map(|it| *self.dialect.lock() = *it).is_some()
    }
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S3({})", self.endpoint.url)
    }
}

/// Distinguishes a missing object from a missing bucket or a proxy's 404.
fn is_absent(reply: &Reply) -> bool {
    element(reply, "Code").is_some_and(|code| code == "NoSuchKey")
}

fn is_unsupported(reply: &Reply) -> bool {
    let code = || element(reply, "Code").unwrap_or_default();
    reply.status() == 501
        || reply.status() == 400 && matches!(&*code(), "NotImplemented" | "InvalidArgument")
}

fn is_full(reply: &Reply) -> bool {
    reply.status() == 507 || element(reply, "Code").is_some_and(|it| FULL_CODES.contains(&&*it))
}

/// A refusal without an error code may come from a proxy during an outage.
fn blames_key(reply: &Reply) -> bool {
    element(reply, "Code").is_some_and(|code| reply.status() != 400 || code.contains("Token"))
}

/// S3 tells an expired signature from missing permissions only in its message. This affects
/// nothing but the advice.
fn blames_clock(reply: &Reply) -> bool {
    let text = ["Code", "Message"].map(|it| element(reply, it).unwrap_or_default()).concat();
    let signs = ["Request has expired", "not valid yet", "not yet valid", "RequestTimeTooSkewed"];
    signs.iter().any(|sign| text.contains(sign))
}

/// See [`Dialect::header`] for the layout.
fn version(reply: &Reply) -> Result<Version, Error> {
    let tag = header(reply, "etag").map(|tag| tag.trim_matches('"')).filter(|it| !it.is_empty());
    let tag = tag.ok_or_else(|| Error::OutcomeUnknown("the store's reply has no ETag".into()))?;
    Ok(Version(format!("{tag}\n{}", header(reply, "x-goog-generation").unwrap_or_default())))
}
