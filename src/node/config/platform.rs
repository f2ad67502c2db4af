//! Recognizes the hosting platform from its environment variables, and derives how this container
//! finds its peers and how the platform deploys.
//!
//! A URL without hosts, or `QUORATE_SECRET` in its place, leaves the seeds to the node. They are
//! its own address, which is the one that routes to the machine's name server, and the platform's
//! DNS name for the service, if there is one. On Fly.io with a store, that is the name of the
//! process group. The name may not exist yet, so a node without a store gives it 5 s. With a store,
//! a URL's only name need not exist either, and nodes also find each other through the store
//! (`src/cluster/store/addresses.rs`).
//!
//! Invariant: a platform is recognized only by a variable of its running containers. Its command
//! line tool passes others to a developer's machine too.

use std::time::Duration;

use quorate_base::variables::text;
use quorate_cluster::{OWNER_VARIABLE, Service, ServiceKind};

/// Render's free instances have a tenth of a CPU, and take no packets from other instances.
const RENDER_PAID_CPUS: f64 = 0.5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Platform {
    /// Tells this service from others, and from a developer's machine.
    pub(crate) service: Service,
    /// The text by whose hash the stores of release 0.6 name their service.
    pub(crate) legacy_service: Option<String>,
    /// The DNS name that lists the service's containers, if they can reach each other.
    pub(crate) name: Option<String>,
    /// A name that omits the other process groups, which a fleet with a store finds there.
    pub(crate) group_name: Option<String>,
    /// Tells the containers of one deploy from those of the next.
    pub(crate) deployment: Option<String>,
    /// Whether the old container always ends first. One that starts beside it is then no successor.
    pub(crate) stops_first: bool,
    pub(crate) deploys: Option<Deploys>,
}

/// How a known platform replaces a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deploys {
    /// The platform's name in messages.
    pub(crate) host: &'static str,
    /// The default time between its signal and its kill.
    pub(crate) grace: Option<Duration>,
    /// Whether users cannot raise that time.
    pub(crate) is_grace_fixed: bool,
    /// Whether the old container gets no time after its signal.
    pub(crate) kills_at_once: bool,
    /// Whether no packet passes between the old and the new container.
    pub(crate) is_isolated: bool,
    /// Whether, with this service's settings, the old container ends before the new one starts.
    pub(crate) stops_first: bool,
    /// Whether it has no disk that outlasts a container.
    pub(crate) is_ephemeral: bool,
    /// Whether it restarts each machine in turn.
    pub(crate) updates_in_place: bool,
}

/// Returns the variable `name`, if it is a positive number of seconds.
pub(crate) fn seconds_in(name: &str) -> Option<Duration> {
    let seconds = text(name)?.trim().parse::<f64>().ok().filter(|it| *it > 0.0)?;
    Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

impl Platform {
    /// Returns `true` if `NODE_ENV` or a hosting platform shows that this process serves real users.
    pub(crate) fn is_production() -> bool {
        match text("NODE_ENV").as_deref() {
            Some("production") => true,
            Some("development" | "test") => false,
            Some(_) | None => Self::detect().deploys.is_some(),
        }
    }

    pub(crate) fn detect() -> Self {
        let found = railway().or_else(render).or_else(fly).or_else(heroku).or_else(cloud_run);
        let mut found = found.unwrap_or_else(elsewhere);
        let owners = text(OWNER_VARIABLE).unwrap_or_default();
        let owners = owners.split([',', ' ', '"', '\'', '\r', '\n']).filter(|it| !it.is_empty());
        found.service.declared = owners.map(str::to_owned).collect();
        Self { deployment: text("QUORATE_DEPLOYMENT").or(found.deployment), ..found }
    }
}

/// This at least tells most servers from most developers' machines.
fn elsewhere() -> Platform {
    let mode = text("NODE_ENV").filter(|it| it == "production");
    let service = match &mode {
        Some(mode) => service(mode.clone(), ServiceKind::Server),
        None => service("local".to_owned(), ServiceKind::Unknown),
    };
    Platform { service, legacy_service: mode, ..Platform::default() }
}

const fn service(name: String, kind: ServiceKind) -> Service {
    Service { name, kind, declared: Vec::new() }
}

fn value(name: &str) -> String {
    text(name).unwrap_or_default()
}

fn legacy_service(platform: &str, names: &[&str]) -> Option<String> {
    let parts: Vec<_> = names.iter().filter_map(|name| text(name)).collect();
    Some(format!("{platform} {}", parts.join(" ")))
}

fn railway() -> Option<Platform> {
    text("RAILWAY_REPLICA_ID").or_else(|| text("RAILWAY_DEPLOYMENT_ID"))?;
    let name =
        format!("railway/{}@{}", value("RAILWAY_SERVICE_ID"), value("RAILWAY_ENVIRONMENT_ID"));
    Some(Platform {
        service: service(name, ServiceKind::Server),
        legacy_service: legacy_service(
            "Railway",
            &["RAILWAY_ENVIRONMENT_ID", "RAILWAY_SERVICE_ID"],
        ),
        name: text("RAILWAY_PRIVATE_DOMAIN"),
        deployment: text("RAILWAY_DEPLOYMENT_ID"),
        deploys: Some(Deploys {
            host: "Railway",
            kills_at_once: seconds_in("RAILWAY_DEPLOYMENT_DRAINING_SECONDS").is_none(),
            stops_first: text("RAILWAY_VOLUME_MOUNT_PATH").is_some(),
            ..Deploys::default()
        }),
        ..Platform::default()
    })
}

/// Render names only the commit, which stays the same when a setting changes.
fn render() -> Option<Platform> {
    text("RENDER").or_else(|| text("RENDER_DISCOVERY_SERVICE"))?;
    let cpus = text("RENDER_CPU_COUNT").and_then(|it| it.parse::<f64>().ok());
    let is_free = cpus.is_some_and(|cpus| cpus < RENDER_PAID_CPUS);
    let is_preview = value("IS_PULL_REQUEST") == "true";
    let kind = if is_preview { ServiceKind::Preview } else { ServiceKind::Server };
    Some(Platform {
        service: service(format!("render/{}", value("RENDER_SERVICE_ID")), kind),
        legacy_service: legacy_service("Render", &["RENDER_SERVICE_ID"]),
        name: text("RENDER_DISCOVERY_SERVICE").filter(|_| !is_free),
        deploys: (value("RENDER") == "true").then_some(Deploys {
            host: if is_free { "Render's free plan" } else { "Render" },
            grace: Some(Duration::from_secs(30)),
            is_isolated: is_free,
            ..Deploys::default()
        }),
        ..Platform::default()
    })
}

fn fly() -> Option<Platform> {
    let app = text("FLY_APP_NAME")?;
    Some(Platform {
        service: service(format!("fly/{app}"), ServiceKind::Server),
        legacy_service: legacy_service("Fly.io", &["FLY_APP_NAME"]),
        name: Some(format!("{app}.internal")),
        group_name: text("FLY_PROCESS_GROUP").map(|it| format!("{it}.process.{app}.internal")),
        deployment: text("FLY_IMAGE_REF"),
        deploys: Some(Deploys { host: "Fly.io", updates_in_place: true, ..Deploys::default() }),
        ..Platform::default()
    })
}

fn heroku() -> Option<Platform> {
    let dyno = text("DYNO")?;
    // The type ends at a dot in `web.1`. Names with a random suffix have a hyphen there.
    let process_type = dyno.split(['.', '-']).next().unwrap_or_default();
    let name = format!("heroku/{process_type}");
    // Only review apps have these variables.
    let service = match text("HEROKU_PR_NUMBER").or_else(|| text("HEROKU_BRANCH")) {
        Some(_) => service(format!("{name}@review"), ServiceKind::Preview),
        None if process_type == "web" => service(name, ServiceKind::Server),
        None => service(name, ServiceKind::Unknown),
    };
    Some(Platform {
        service,
        legacy_service: Some(format!("Heroku {process_type}")),
        deployment: text("HEROKU_RELEASE_VERSION"),
        stops_first: true,
        deploys: Some(Deploys {
            host: "Heroku",
            grace: Some(Duration::from_secs(30)),
            is_grace_fixed: true,
            stops_first: true,
            is_ephemeral: true,
            ..Deploys::default()
        }),
        ..Platform::default()
    })
}

fn cloud_run() -> Option<Platform> {
    Some(Platform {
        deployment: Some(text("K_REVISION")?),
        service: service(format!("cloud-run/{}", value("K_SERVICE")), ServiceKind::Server),
        legacy_service: legacy_service("Cloud Run", &["K_SERVICE"]),
        // Knative sets the same variables on Kubernetes.
        deploys: text("KUBERNETES_SERVICE_HOST").is_none().then_some(Deploys {
            host: "Cloud Run",
            grace: Some(Duration::from_secs(10)),
            is_grace_fixed: true,
            is_isolated: true,
            ..Deploys::default()
        }),
        ..Platform::default()
    })
}

#[cfg(test)]
mod tests {
    use quorate_base::variables::Variables;

    use super::*;

    fn detect(assignments: &str) -> Platform {
        let pairs = assignments.split_whitespace().filter_map(|it| it.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Variables::new(pairs.collect()).with(Platform::detect)
    }

    #[test]
    fn each_platform_gives_its_name_and_its_deployment() {
        for (assignments, name, deployment) in [
            ("RAILWAY_DEPLOYMENT_ID=d RAILWAY_PRIVATE_DOMAIN=a.internal", "a.internal", "d"),
            ("RENDER=true RENDER_DISCOVERY_SERVICE=a-discovery", "a-discovery", ""),
            ("RENDER=true RENDER_DISCOVERY_SERVICE=a-discovery RENDER_CPU_COUNT=0.1", "", ""),
            ("FLY_APP_NAME=a FLY_IMAGE_REF=image:2", "a.internal", "image:2"),
            ("DYNO=web.1", "", ""),
            ("K_SERVICE=a K_REVISION=a-2 QUORATE_DEPLOYMENT=own", "", "own"),
        ] {
            let platform = detect(assignments);
            assert!(platform.legacy_service.is_some(), "{assignments}");
            assert_eq!(platform.name.unwrap_or_default(), name, "{assignments}");
            assert_eq!(platform.deployment.unwrap_or_default(), deployment, "{assignments}");
        }
    }

    #[test]
    fn a_developers_machine_with_a_services_variables_is_no_platform() {
        let assignments = "RAILWAY_SERVICE_ID=s RAILWAY_PRIVATE_DOMAIN=a.internal";
        assert_eq!(detect(assignments), detect(""));
    }

    #[test]
    fn the_names_that_stores_record_are_stable() {
        use ServiceKind::{Preview, Server, Unknown};

        let railway = "RAILWAY_REPLICA_ID=r RAILWAY_SERVICE_ID=s RAILWAY_ENVIRONMENT_ID=e";
        for (assignments, name, kind) in [
            (railway, "railway/s@e", Server),
            ("RENDER=true RENDER_SERVICE_ID=s IS_PULL_REQUEST=false", "render/s", Server),
            ("RENDER=true RENDER_SERVICE_ID=p IS_PULL_REQUEST=true", "render/p", Preview),
            ("FLY_APP_NAME=a FLY_PROCESS_GROUP=worker", "fly/a", Server),
            ("DYNO=web.1", "heroku/web", Server),
            ("DYNO=release.7", "heroku/release", Unknown),
            ("DYNO=web.1 HEROKU_PR_NUMBER=5", "heroku/web@review", Preview),
            ("K_SERVICE=a K_REVISION=a-2", "cloud-run/a", Server),
            ("NODE_ENV=production", "production", Server),
            ("", "local", Unknown),
        ] {
            assert_eq!(detect(assignments).service, service(name.to_owned(), kind));
        }
        assert_eq!(detect("QUORATE_STORE_OWNER='a,b'").service.declared, ["a", "b"]);
    }
}
