//! Credentials for S3: static keys, a web identity, or a container's role, in that order.
//!
//! Only a source that the environment names is asked. EC2's metadata service is no fall-back.
//!
//! The first of these whose variables are set is used:
//!
//! 1. `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, with an optional `AWS_SESSION_TOKEN`.
//! 2. `AWS_WEB_IDENTITY_TOKEN_FILE` and `AWS_ROLE_ARN`, which EKS sets for a service account's
//!    role. `AWS_ROLE_SESSION_NAME` and `AWS_ENDPOINT_URL_STS` are optional.
//! 3. `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI` or `AWS_CONTAINER_CREDENTIALS_FULL_URI`, with
//!    `AWS_CONTAINER_AUTHORIZATION_TOKEN` or `AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE`, which ECS
//!    and EKS Pod Identity set.
//!
//! A role's credentials are refreshed halfway to their expiry. The files in `~/.aws` are not read.

use std::io::Read;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::task::spawn_blocking;
use quorate_base::time::timeouts::{CATCH_UP_TIMEOUT, RESPONSE_TIMEOUT, SILENCE_TIMEOUT};
use quorate_base::time::{Clock, Timestamp};

use super::http::{Endpoint, element};
use super::{Environment, Error};

/// The agents of ECS and of EKS Pod Identity, which are on the same host and have no TLS.
const AGENTS: [&str; 3] =
    ["http://169.254.170.2/", "http://169.254.170.23/", "http://[fd00:ec2::23]/"];
const TOKEN_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Keys {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

pub(super) enum Provider {
    Static(Arc<Keys>),
    Role(Box<Role>),
}

pub(super) struct Role {
    endpoint: Endpoint,
    /// The form for STS, without the token. A container's role has none.
    form: Option<String>,
    token: Option<String>,
    /// Read at each refresh, because the platform rotates it.
    token_file: Option<String>,
    cached: Mutex<Option<Cached>>,
    /// Held while there are no valid keys and one request fetches them for all.
    fetching: tokio::sync::Mutex<()>,
}

struct Cached {
    keys: Arc<Keys>,
    refresh: Timestamp,
    expiry: Timestamp,
}

impl Provider {
    /// Chooses the source. `domain` is that of the region's services.
    pub(super) fn new(domain: &str, lookup: Environment<'_>) -> Result<Self, Error> {
        let need = |name| lookup(name).ok_or_else(|| Error::Invalid(format!("{name} is not set")));
        if lookup("AWS_ACCESS_KEY_ID").is_some() || lookup("AWS_SECRET_ACCESS_KEY").is_some() {
            let id = need("AWS_ACCESS_KEY_ID")?;
            let secret = need("AWS_SECRET_ACCESS_KEY")?;
            return Ok(Self::Static(Arc::new(Keys {
                id,
                secret,
                token: lookup("AWS_SESSION_TOKEN"),
            })));
        }
        let role = |endpoint, form, token, token_file| {
            let cached = Mutex::default();
            let fetching = tokio::sync::Mutex::default();
            Self::Role(Box::new(Role { endpoint, form, token, token_file, cached, fetching }))
        };
        if let Some(file) = lookup("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let url = lookup("AWS_ENDPOINT_URL_STS").or_else(|| lookup("AWS_ENDPOINT_URL"));
            let url = url.unwrap_or_else(|| format!("https://sts.{domain}"));
            let form = format!(
                "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={}&RoleSessionName={}",
                escape(&need("AWS_ROLE_ARN")?),
                escape(lookup("AWS_ROLE_SESSION_NAME").as_deref().unwrap_or("quorate")),
            );
            let endpoint = Endpoint::new("the STS endpoint", &url, false, lookup)?;
            return Ok(role(endpoint, Some(form), None, Some(file)));
        }
        let relative = lookup("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .map(|path| format!("{}{}", AGENTS[0], path.trim_start_matches('/')));
        let Some(url) = relative.or_else(|| lookup("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else {
            let remedy =
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use an ECS or EKS role";
            return Err(Error::Invalid(format!("the store has no credentials; {remedy}")));
        };
        let is_agent = AGENTS.iter().any(|agent| url.starts_with(agent));
        let endpoint = Endpoint::new("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url, is_agent, lookup)?;
        let token = lookup("AWS_CONTAINER_AUTHORIZATION_TOKEN");
        Ok(role(endpoint, None, token, lookup("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")))
    }

    /// Returns valid keys. After half of their life, one request at a time briefly tries to
    /// refresh them, so an outage of the source fails no request before they expire.
    pub(super) async fn current(&self, clock: &Clock) -> Result<Arc<Keys>, Error> {
        let role = match self {
            Self::Static(keys) => return Ok(Arc::clone(keys)),
            Self::Role(role) => role,
        };
        let fetching = role.fetching.lock().await;
        let now = clock.now();
        let old = match role.cached.lock().as_mut().filter(|cached| now < cached.expiry) {
            Some(cached) if now < cached.refresh => return Ok(Arc::clone(&cached.keys)),
            Some(cached) => {
                cached.refresh = now.saturating_add(CATCH_UP_TIMEOUT);
                Some(Arc::clone(&cached.keys))
            }
            None => None,
        };
        let _fetching = old.is_none().then_some(fetching);
        let limit = if old.is_some() { RESPONSE_TIMEOUT } else { SILENCE_TIMEOUT };
        let cause = match tokio::time::timeout(limit, Box::pin(role.fetch(now))).await {
            Ok(Ok(new)) => return Ok(Arc::clone(&role.cached.lock().insert(new).keys)),
            Ok(Err(cause)) => cause,
            Err(_) => format!("{} did not answer within {limit:?}", role.endpoint.url.authority()),
        };
        old.inspect(|_| tracing::warn!("cannot refresh the store's credentials yet: {cause}"))
            .ok_or_else(|| Error::Failed(format!("cannot get credentials for the store: {cause}")))
    }
}

impl Role {
    async fn fetch(&self, now: Timestamp) -> Result<Cached, String> {
        let token = match self.token_file.clone() {
            Some(path) => Some(
                spawn_blocking(move || read_token(&path)).await.map_err(|e| e.to_string())??,
            ),
            None => self.token.clone(),
        };
        let url = &self.endpoint.url;
        let reply = if let Some(form) = &self.form {
            let body = format!("{form}&WebIdentityToken={}", escape(&token.unwrap_or_default()));
            let headers = [("content-type", "application/x-www-form-urlencoded")];
            self.endpoint.send("POST", url, &headers, body.as_bytes()).await
        } else {
            let header = token.as_deref().map(|token| ("authorization", token));
            self.endpoint.send("GET", url, header.as_slice(), &[]).await
        };
        let reply = reply.map_err(|error| error.without_effect().to_string())?;
        if reply.status() != 200 {
            return Err(self.endpoint.describe(&reply));
        }
        let json: serde_json::Value = serde_json::from_slice(reply.body()).unwrap_or_default();
        let field = |name: &str| {
            let text = json[name].as_str().map(str::to_owned).or_else(|| element(&reply, name));
            text.ok_or_else(|| format!("the reply of {} has no {name}", url.authority()))
        };
        let token = Some(field("Token").or_else(|_| field("SessionToken"))?);
        let keys = Keys { id: field("AccessKeyId")?, secret: field("SecretAccessKey")?, token };
        let expiry: jiff::Timestamp =
            field("Expiration")?.parse().map_err(|_| "their expiry is not a time")?;
        let expiry = Timestamp::from_millis(expiry.as_millisecond().try_into().unwrap_or(0));
        Ok(Cached {
            keys: Arc::new(keys),
            refresh: now.saturating_add(expiry.since(now) / 2),
            expiry,
        })
    }
}

fn read_token(path: &str) -> Result<String, String> {
    let file = std::fs::File::open(path);
    match file.and_then(|file| std::io::read_to_string(file.take(TOKEN_BYTES_MAX + 1))) {
        Ok(text) if text.len() as u64 <= TOKEN_BYTES_MAX => Ok(text.trim().to_owned()),
        Ok(_) => Err(format!("{path} is larger than the limit of {TOKEN_BYTES_MAX} bytes")),
        Err(error) => Err(format!("{path}: {error}")),
    }
}

fn escape(text: &str) -> String {
    url::form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
