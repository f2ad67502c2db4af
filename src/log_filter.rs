//! Keeps log filters working that name the modules of release 0.5.0 and earlier.

/// Each released module of the crate, and the modules that log in its place. The first match counts.
const RENAMED: &[(&str, &[&str])] = &[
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
];

/// Returns a filter of `tracing-subscriber` with today's targets in place of the released ones.
///
/// ```
/// let filter = quorate::log_filter("warn,quorate::consensus=debug");
/// assert_eq!(filter, "warn,quorate::cluster=debug,quorate::raft=debug");
/// ```
#[must_use]
pub fn log_filter(filter: &str) -> String {
    let directives = filter.split(',').map(|it| rename(it.trim()).unwrap_or_else(|| it.to_owned()));
    directives.collect::<Vec<_>>().join(",")
}

fn rename(directive: &str) -> Option<String> {
    let path = directive.strip_prefix("quorate::")?;
    if let Some(rest) = path.strip_prefix("consensus::survival") {
        // Its files are divided differently now, so a filter for one of them selects all.
        let level = rest.find(['=', '[']).map_or("", |at| &rest[at..]);
        return Some(format!("quorate::cluster::recovery{level}"));
    }
    RENAMED.iter().find_map(|(released, modules)| {
        let is_whole = |rest: &&str| rest.is_empty() || rest.starts_with([':', '=', '[']);
        let rest = path.strip_prefix(released).filter(is_whole)?;
        Some(modules.iter().map(|it| format!("quorate::{it}{rest}")).collect::<Vec<_>>().join(","))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_targets_select_the_modules_in_their_place() {
        for (released, today) in [
            ("info,quorate::membership=trace", "info,quorate::net::gossip=trace"),
            ("quorate::pubsub::hub", "quorate::net::pubsub::hub"),
            ("quorate::consensus::vault::term=off", "quorate::cluster::store::term=off"),
            ("quorate::consensus::survival::take=info", "quorate::cluster::recovery=info"),
        ] {
            assert_eq!(log_filter(released), today);
        }
        for kept in ["", "quorate=debug", "quorate::hostile", "quorate::net::gossip=info,openraft"]
        {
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
