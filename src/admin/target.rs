//! Which cluster a command means, by its flags, the environment and the clusters that run on this machine.
//!
//! Owns that choice. Does not dial. Invariant: it never guesses between two clusters; the error lists their names.

use std::path::PathBuf;

use super::Failure;
use crate::ids::Label;
use crate::node::config::Url;
use crate::rendezvous::lookup::{Key, Running, running};

/// What a command knows apart from its flags.
#[derive(Clone, Debug)]
pub(super) struct Environment {
    /// The text of `QUORATE_URL`.
    pub(super) url: Option<String>,
    /// The folder in which the processes of this machine meet.
    pub(super) folder: PathBuf,
    /// The HTTP port that the program opens by default.
    pub(super) http: String,
}

impl Environment {
    pub(super) fn read() -> Self {
        let url = std::env::var(Url::VARIABLE).ok().filter(|text| !text.trim().is_empty());
        // No cluster of this machine runs where there is no such folder.
        let folder = crate::rendezvous::default_folder().unwrap_or_default();
        Self { url, folder, http: "http://127.0.0.1:7380".to_owned() }
    }
}

/// A cluster that can be dialled.
#[derive(Debug)]
pub(super) struct Target {
    /// Its secret, name and seeds.
    pub(super) url: Url,
    /// The addresses of its processes on this machine.
    pub(super) neighbours: Vec<String>,
    /// Whether its processes have a URL, as opposed to a name on this machine.
    pub(super) is_fleet: bool,
}

/// Finds the cluster that the flags `--url` and `--cluster` mean.
pub(super) fn find(
    url: Option<&str>,
    name: Option<&Label>,
    environment: &Environment,
) -> Result<Target, Failure> {
    let here = running(&environment.folder);
    if let Some(url) = url {
        return fleet(url, name, &here);
    }
    let is_named = |it: &&Running| name.is_none_or(|name| *name == it.name);
    let mut local = here.iter().filter(is_named).filter_map(|it| match &it.key {
        Key::Secret(secret) => Some((it, secret)),
        Key::Tags(_) | Key::Unknown => None,
    });
    let first = local.next();
    if let Some(url) = &environment.url
        && (name.is_none() || first.is_none())
    {
        return fleet(url, name, &here);
    }
    let is_alone = name.is_some() || here.len() == 1;
    let Some((cluster, secret)) = first.filter(|_| is_alone) else {
        return Err(not_found(name, &here, environment));
    };
    let neighbours = addresses(cluster);
    let url = format!("quorate://{}@{}/{}", secret.to_text(), neighbours.join(","), cluster.name);
    Ok(Target { url: parse(&url)?, neighbours, is_fleet: false })
}

/// A game may name its cluster in its code and not in the URL. Its processes on this machine tell that name.
fn fleet(url: &str, name: Option<&Label>, here: &[Running]) -> Result<Target, Failure> {
    let mut url = parse(url)?;
    if let (Some(own), Some(name)) = (&url.cluster, name)
        && own != name
    {
        return Err(Failure::Usage(format!("--cluster is '{name}', but the URL names '{own}'")));
    }
    let (name, tags) = (url.cluster.as_ref().or(name).cloned(), url.secret.tags());
    let has_secret = |it: &&Running| matches!(&it.key, Key::Tags(its) if its.iter().any(|tag| tags.contains(tag)));
    let is_named = |it: &&Running| name.as_ref().is_none_or(|name| *name == it.name);
    let matching: Vec<_> = here.iter().filter(has_secret).filter(is_named).collect();
    if matching.len() > 1 {
        return Err(several(matching));
    }
    url.cluster = matching.first().map(|it| it.name.clone()).or(name);
    Ok(Target {
        url,
        neighbours: matching.into_iter().flat_map(addresses).collect(),
        is_fleet: true,
    })
}

fn parse(url: &str) -> Result<Url, Failure> {
    url.parse::<Url>().map_err(|error| Failure::Usage(error.to_string()))
}

fn addresses(cluster: &Running) -> Vec<String> {
    cluster.addresses.iter().map(ToString::to_string).collect()
}

fn names<'a>(clusters: impl IntoIterator<Item = &'a Running>) -> String {
    clusters.into_iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn several<'a>(clusters: impl IntoIterator<Item = &'a Running>) -> Failure {
    let names = names(clusters);
    Failure::Usage(format!(
        "several clusters run on this machine; choose one with --cluster: {names}"
    ))
}

fn not_found(name: Option<&Label>, here: &[Running], environment: &Environment) -> Failure {
    if name.is_none() && here.len() > 1 {
        return several(here);
    }
    if let Some(cluster) = here.iter().find(|it| name.is_none_or(|name| *name == it.name)) {
        return Failure::Usage(format!(
            "the secret of the cluster '{}' is not stored on this machine; set QUORATE_URL, or give --url",
            cluster.name
        ));
    }
    let named = name.map_or(String::new(), |name| format!(" '{name}'"));
    let others = if here.is_empty() { String::new() } else { format!(", only {}", names(here)) };
    Failure::Fatal(format!(
        "no cluster{named} runs in {}{others}. Use the user and the QUORATE_RENDEZVOUS of the game, or set QUORATE_URL",
        environment.folder.display()
    ))
}
