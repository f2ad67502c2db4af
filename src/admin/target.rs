//! Selects the target cluster from the flags, the environment and the locally running clusters.
//!
//! Never guesses between several clusters: the error lists their names.

use quorate_base::ids::Label;
use quorate_base::variables;

use super::Failure;
use crate::node::config::Url;
use crate::node::rendezvous::Root;
use crate::node::rendezvous::lookup::{LocalCluster, SecretInfo, running_clusters};

/// A command's inputs other than its flags.
#[derive(Clone, Debug)]
pub(super) struct Environment {
    pub(super) url: Option<String>,
    pub(super) root: Root,
    /// The URL of the `quorate` program's default HTTP port.
    pub(super) http: String,
}

impl Environment {
    pub(super) fn read() -> Self {
        let url = variables::text(variables::TEST_FLEET).or_else(|| Url::text_from_env().ok()?);
        let url = url.filter(|text| !text.trim().is_empty());
        // Without the folder in which this machine's processes meet, there are no local clusters to
        // find.
        let root = Root::locate().unwrap_or_default();
        Self { url, root, http: "http://127.0.0.1:7380".to_owned() }
    }
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) url: Url,
    /// Addresses of the cluster's processes on this machine.
    pub(super) local_addresses: Vec<String>,
    /// Whether the cluster is identified by a URL rather than by a local name.
    pub(super) is_fleet: bool,
}

pub(super) fn find(
    url: Option<&str>,
    name: Option<&Label>,
    environment: &Environment,
) -> Result<Target, Failure> {
    let clusters = running_clusters(&environment.root);
    if let Some(test_fleet) = variables::text(variables::TEST_FLEET) {
        return find_fleet(&test_fleet, None, &clusters);
    }
    if let Some(url) = url {
        return find_fleet(url, name, &clusters);
    }
    let matches_name = |it: &&LocalCluster| name.is_none_or(|name| *name == it.name);
    let mut local = clusters.iter().filter(matches_name).filter_map(|it| match &it.secret {
        SecretInfo::Secret(secret) => Some((it, secret)),
        SecretInfo::Tags(_) | SecretInfo::Unknown => None,
    });
    let first = local.next();
    if let Some(url) = &environment.url
        && (name.is_none() || first.is_none())
    {
        return find_fleet(url, name, &clusters);
    }
    let is_unambiguous = name.is_some() || clusters.len() == 1;
    let Some((cluster, secret)) = first.filter(|_| is_unambiguous) else {
        return Err(not_found(name, &clusters, environment));
    };
    let local_addresses = addresses(cluster);
    let url =
        format!("quorate://{}@{}/{}", secret.to_text(), local_addresses.join(","), cluster.name);
    Ok(Target { url: parse(&url)?, local_addresses, is_fleet: false })
}

/// Returns the fleet's URL and the address of its store.
pub(super) fn find_store(
    url: Option<&str>,
    environment: &Environment,
) -> Result<(Url, String), Failure> {
    let missing = || Failure::Usage("this needs a QUORATE_URL with a store".to_owned());
    let url = url.or(environment.url.as_deref()).ok_or_else(missing)?;
    let url = find(Some(url), None, environment)?.url;
    let store = url.store_or_variable().map_err(|error| Failure::Usage(error.to_string()))?;
    Ok((url, store.ok_or_else(missing)?.to_string()))
}

/// Resolves a fleet's URL. A game may name its cluster in code rather than in the URL, so the name
/// is also looked up among local processes that share the secret.
fn find_fleet(
    url: &str,
    name: Option<&Label>,
    clusters: &[LocalCluster],
) -> Result<Target, Failure> {
    let mut url = parse(url)?;
    if let (Some(url_name), Some(name)) = (&url.cluster, name)
        && url_name != name
    {
        return Err(Failure::Usage(format!(
            "--cluster is '{name}', but the URL names '{url_name}'"
        )));
    }
    let name = url.cluster.as_ref().or(name).cloned();
    let tags = url.secret.tags();
    let has_secret = |it: &&LocalCluster| matches!(&it.secret, SecretInfo::Tags(stored) if stored.iter().any(|tag| tags.contains(tag)));
    let matches_name = |it: &&LocalCluster| name.as_ref().is_none_or(|name| *name == it.name);
    let matching: Vec<_> = clusters.iter().filter(has_secret).filter(matches_name).collect();
    if matching.len() > 1 {
        return Err(ambiguous_error(matching));
    }
    url.cluster = matching.first().map(|it| it.name.clone()).or(name);
    Ok(Target {
        url,
        local_addresses: matching.into_iter().flat_map(addresses).collect(),
        is_fleet: true,
    })
}

fn parse(url: &str) -> Result<Url, Failure> {
    let url = url.parse::<Url>().map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(url.at(crate::node::rendezvous::own_ip))
}

fn addresses(cluster: &LocalCluster) -> Vec<String> {
    cluster.addresses.iter().map(ToString::to_string).collect()
}

fn names<'a>(clusters: impl IntoIterator<Item = &'a LocalCluster>) -> String {
    clusters.into_iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn ambiguous_error<'a>(clusters: impl IntoIterator<Item = &'a LocalCluster>) -> Failure {
    let names = names(clusters);
    Failure::Usage(format!(
        "several clusters run on this machine; choose one with --cluster: {names}"
    ))
}

fn not_found(
    name: Option<&Label>,
    clusters: &[LocalCluster],
    environment: &Environment,
) -> Failure {
    if name.is_none() && clusters.len() > 1 {
        return ambiguous_error(clusters);
    }
    if let Some(cluster) = clusters.iter().find(|it| name.is_none_or(|name| *name == it.name)) {
        return Failure::Usage(format!(
            "the secret of the cluster '{}' is not stored on this machine; set QUORATE_URL, or give --url",
            cluster.name
        ));
    }
    let quoted_name = name.map_or(String::new(), |name| format!(" '{name}'"));
    let others =
        if clusters.is_empty() { String::new() } else { format!(", only {}", names(clusters)) };
    Failure::Fatal(format!(
        "no cluster{quoted_name} runs in {}{others}. Start a process of it, use the user and the QUORATE_RENDEZVOUS of the game, or set QUORATE_URL",
        environment.root.path().display()
    ))
}
