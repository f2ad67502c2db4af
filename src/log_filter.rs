//! Keeps log filters working that name modules as earlier releases did.
//!
//! The target of a log line is the path of its module, such as `quorate_net::gossip`, which changes
//! when the code moves. The filter in `QUORATE_LOG` is translated automatically. A program that
//! installs its own subscriber must call `quorate::log_filter` for that.

/// Each released module, and the paths in `src` of the modules that log in its place.
/// The first match counts.
const RENAMED: &[(&str, &[&str])] = &[
    // Up to release 0.5.0.
    ("adapters::http", &["server::http"]),
    ("adapters::ports", &["server::ports"]),
    ("adapters::resp", &["server::resp"]),
    ("adapters", &["server::http", "server::ports", "server::resp"]),
    ("bridge", &["server::migration"]),
    ("bucket", &["disk::object_store"]),
    ("command", &["data::command"]),
    ("consensus::vault", &["cluster::store"]),
    ("consensus", &["cluster", "raft"]),
    ("host", &["disk::locks"]),
    ("keyspace", &["data::keyspace"]),
    ("membership", &["net::gossip"]),
    ("presence", &["api::presence"]),
    ("pubsub", &["net::pubsub"]),
    ("rdb", &["data::rdb"]),
    ("rendezvous", &["node::rendezvous"]),
    ("resp", &["data::resp"]),
    ("rooms", &["node::listings"]),
    ("scripts", &["data::lua"]),
    ("storage", &["disk::log"]),
    ("task", &["base::task"]),
    ("testbed", &["api::testbed"]),
    ("time", &["base::time"]),
    ("transport", &["net::transport"]),
    ("tunnel", &["net::tunnel"]),
    // Up to release 0.7.0.
    ("api::room::aside", &["api::room::out_of_service"]),
    ("api::room::reunion", &["api::room::reconnect_wait"]),
    ("api::room::site", &["api::room::host_shared"]),
    ("api::room::trial", &["api::room::crash_marker"]),
    ("cluster::recovery::machine::census", &["cluster::recovery::machine::slow_path"]),
    ("cluster::recovery::machine::survey", &["cluster::recovery::machine::fast_path"]),
    ("cluster::recovery::machine::take", &["cluster::recovery::machine::acquisition"]),
    ("cluster::store::roll", &["cluster::store::outage"]),
    ("cluster::store::term", &["cluster::store::leadership"]),
    ("node::fleet::admission", &["node::fleet::readiness_gate"]),
    ("node::fleet::suspension", &["node::fleet::pause_detector"]),
    ("node::overview::news", &["node::overview::light_updates"]),
];

/// The folders of `src` that are crates of their own, such as `quorate_net`.
const CRATES: &[&str] = &["base", "data", "net", "disk", "raft", "cluster"];

/// Returns a filter of `tracing-subscriber` with today's targets in place of the released ones.
///
/// ```
/// let filter = quorate::log_filter("warn,quorate::consensus=debug");
/// assert_eq!(filter, "warn,quorate_cluster=debug,quorate_raft=debug");
/// ```
#[must_use]
pub fn log_filter(filter: &str) -> String {
    let directives = filter
        .split(',')
        .map(|it| it.trim().strip_prefix("quorate::").map_or_else(|| it.to_owned(), rename));
    directives.collect::<Vec<_>>().join(",")
}

fn rename(path: &str) -> String {
    if let Some(rest) = strip_module(path, "consensus::survival") {
        // Its files are divided differently now, so a filter for one of them selects all.
        let level = rest.find(['=', '[']).map_or("", |at| &rest[at..]);
        return target(&format!("cluster::recovery{level}"));
    }
    let renamed = RENAMED.iter().find_map(|(released, modules)| {
        let rest = strip_module(path, released)?;
        // A later release may have renamed it again.
        let targets: Vec<_> = modules.iter().map(|it| rename(&format!("{it}{rest}"))).collect();
        Some(targets.join(","))
    });
    renamed.unwrap_or_else(|| target(path))
}

/// Puts the name of the crate in front of a path in `src`.
fn target(path: &str) -> String {
    let is_own_crate = CRATES.iter().any(|folder| strip_module(path, folder).is_some());
    format!("quorate{}{path}", if is_own_crate { "_" } else { "::" })
}

/// Returns what follows `module` in a directive, if the directive begins with that whole name.
fn strip_module<'a>(directive: &'a str, module: &str) -> Option<&'a str> {
    let rest = directive.strip_prefix(module)?;
    (rest.is_empty() || rest.starts_with([':', '=', '['])).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_targets_select_the_modules_in_their_place() {
        for (released, today) in [
            ("info,quorate::membership=trace", "info,quorate_net::gossip=trace"),
            ("quorate::pubsub::hub", "quorate_net::pubsub::hub"),
            ("quorate::consensus::vault::term=off", "quorate_cluster::store::leadership=off"),
            ("quorate::consensus::survival::take=info", "quorate_cluster::recovery=info"),
            ("quorate::net::gossip=info", "quorate_net::gossip=info"),
            ("quorate::raft[write]=trace", "quorate_raft[write]=trace"),
            ("quorate::adapters::resp=info", "quorate::server::resp=info"),
        ] {
            assert_eq!(log_filter(released), today);
        }
        for kept in [
            "",
            "quorate=debug",
            "quorate::hostile",
            "quorate_net::gossip=info,openraft",
            "quorate::node=off",
        ] {
            assert_eq!(log_filter(kept), kept);
        }
    }

    #[test]
    fn each_new_target_is_a_module() {
        let source = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for module in RENAMED.iter().flat_map(|(_, modules)| *modules) {
            let path = source.join(module.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{module}");
        }
    }
}
