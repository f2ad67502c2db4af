//! Checks module layering, which modules use each external crate, and the map in ARCHITECTURE.md.
//!
//! Paths to a higher layer are detected anywhere in the code, not only in `use` declarations.

use std::collections::BTreeSet;

use super::finding::{Finding, Source};
use super::tokens::{PathUse, Token, paths};

/// Each module and its layer. A module may name only modules of lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("ids", 0),
    ("time", 0),
    ("task", 0),
    ("tier", 0),
    ("diagram", 0),
    ("codec", 0),
    ("rdb", 0),
    ("ordered", 0),
    ("variables", 0),
    ("command", 1),
    ("resp", 1),
    ("keyspace", 2),
    ("storage", 3),
    ("transport", 3),
    ("membership", 3),
    ("host", 3),
    ("scripts", 3),
    ("rooms", 3),
    ("bucket", 4),
    ("consensus", 5),
    ("pubsub", 5),
    ("tunnel", 5),
    ("node", 6),
    ("bridge", 7),
    ("testbed", 7),
    ("rendezvous", 8),
    ("presence", 8),
    ("adapters", 8),
    ("adapters/resp", 8),
    ("adapters/http", 8),
    ("api", 9),
    ("admin", 9),
    ("cli", 10),
    ("main", 10),
    ("tidy", 10),
];

/// Each outside crate, or part of the standard library, and the only modules that may name it.
const OWNERS: &[(&str, &[&str])] = &[
    ("quinn", &["transport"]),
    ("quinn_proto", &["transport"]),
    ("rustc_hash", &["transport"]),
    ("rustls", &["transport"]),
    ("rustls_native_certs", &["transport"]),
    ("tokio_rustls", &["transport"]),
    ("rcgen", &["transport"]),
    ("ring", &["transport", "command", "bucket"]),
    ("rusty_s3", &["bucket"]),
    ("jiff", &["bucket"]),
    ("roxmltree", &["bucket"]),
    ("ureq_proto", &["bucket"]),
    ("chitchat", &["membership"]),
    ("openraft", &["consensus"]),
    ("openraft_rt_tokio", &["consensus"]),
    ("bincode", &["codec"]),
    ("humantime", &["time"]),
    ("boot_time", &["time"]),
    ("toml", &["node"]),
    ("redis", &["presence"]),
    ("napi", &["bindings/node"]),
    ("mlua", &["scripts"]),
    ("sha1_smol", &["command"]),
    ("xxhash_rust", &["command", "keyspace"]),
    ("crc", &["rdb"]),
    ("crc32c", &["storage"]),
    ("axum", &["adapters/http"]),
    ("tower_service", &["adapters/http"]),
    ("base64", &["adapters/http", "admin"]),
    ("clap", &["main", "cli", "admin"]),
    ("tracing_subscriber", &["main", "cli", "bindings/node"]),
    ("ureq", &["admin"]),
    ("std::env::var", &["variables", "main", "tier"]),
    ("std::env::var_os", &["variables", "main", "tier"]),
    ("std::env::temp_dir", &["variables"]),
    ("std::time::SystemTime", &["time"]),
    ("std::time::UNIX_EPOCH", &["time"]),
    ("std::time::Instant", &["time"]),
    ("std::time::*", &[]),
    ("std::thread::sleep", &[]),
    ("thread::sleep", &[]),
    ("tokio::sync::mpsc::unbounded_channel", &[]),
    ("mpsc::unbounded_channel", &[]),
];

/// The layers within a module, the lowest first. The module's other files are above all of them.
const INNER_LAYERS: &[(&str, &[&str])] = &[(
    "consensus",
    &[
        "error",
        "config",
        "session",
        "replica",
        "observers",
        "requests",
        "voters",
        "vault",
        "survival",
        "light",
    ],
)];

pub(super) fn check_paths(
    source: &Source,
    tokens: &[Token<'_>],
    report: &mut impl FnMut(usize, String),
) {
    let home = module_of(&source.path);
    let top = top_module_of(&home).unwrap_or("main");
    let is_root = ["src/lib.rs", "src/main.rs"].contains(&source.path.as_str());
    if !is_root && top_module_of(&home).is_none() {
        report(
            1,
            format!(
                "'{}' is in no layer; add it to LAYERS in tests/tidy/layers.rs",
                home.join("::")
            ),
        );
        return;
    }
    for path in paths(tokens) {
        match resolve(&home, &path) {
            Some(target) if !is_root => {
                let advice =
                    layer_advice(top, &target).or_else(|| inner_layer_advice(&home, &target));
                if let Some(advice) = advice {
                    report(path.line, advice);
                }
            }
            Some(_) => {}
            // Tests read their own switches.
            None if home.contains(&"tests") && path.parts.starts_with(&["std", "env"]) => {}
            None => {
                if let Some(advice) = owner_advice(top, &path.parts) {
                    report(path.line, advice);
                }
            }
        }
    }
}

fn layer_advice(top: &str, target: &[&str]) -> Option<String> {
    let Some(target_top) = top_module_of(target) else {
        let text = target.join("::");
        return Some(format!(
            "'crate::{text}' goes through the root; name the module that owns it"
        ));
    };
    let layer = |name: &str| LAYERS.iter().find(|row| row.0 == name).map_or(u8::MAX, |row| row.1);
    let inside = target_top == top || target_top.starts_with(&format!("{top}/"));
    (!inside && layer(target_top) >= layer(top)).then(|| {
        format!(
            "'{top}' (layer {}) names '{target_top}' (layer {}); pass it in from above or move it down",
            layer(top),
            layer(target_top)
        )
    })
}

fn inner_layer_advice(home: &[&str], target: &[&str]) -> Option<String> {
    let (outer, layers) = INNER_LAYERS
        .iter()
        .find(|(outer, _)| home.first() == Some(outer) && target.first() == Some(outer))?;
    let layer = |module: &[&str]| {
        let inner = module.get(1)?;
        layers.iter().position(|layer| layer == inner)
    };
    let home_layer = layer(home)?;
    let is_below = layer(target).is_some_and(|named| named <= home_layer);
    (!is_below).then(|| {
        format!(
            "'{outer}/{}' names '{}', which is above it; pass it in from above or move it down",
            layers[home_layer],
            target.join("::")
        )
    })
}

fn owner_advice(top: &str, parts: &[&str]) -> Option<String> {
    let path = parts.join("::");
    let (dependency, owners) = OWNERS.iter().find(|(dependency, _)| {
        path == *dependency
            || path.strip_prefix(dependency).is_some_and(|rest| rest.starts_with("::"))
    })?;
    if owners.contains(&top) {
        return None;
    }
    Some(match *owners {
        [] => format!("'{dependency}' is not allowed; clippy.toml says what to use instead"),
        _ => format!(
            "'{dependency}' belongs to '{}' alone; go through that module",
            owners.join("' and '")
        ),
    })
}

/// Checks that the map names each folder of `src`, and that each path in it exists.
pub(super) fn check_map(sources: &[Source]) -> Vec<Finding> {
    let Some(map) = sources.iter().find(|source| source.path == "ARCHITECTURE.md") else {
        let advice = "write the code map".to_owned();
        return vec![Finding { path: "ARCHITECTURE.md".to_owned(), line: 1, advice }];
    };
    let folders: BTreeSet<&str> = sources
        .iter()
        .filter_map(|source| source.path.rsplit_once('/'))
        .map(|(folder, _)| folder)
        .filter(|folder| {
            folder.starts_with("src/") && !folder.split('/').any(|part| part == "tests")
        })
        .collect();
    let named: BTreeSet<&str> =
        map.text.split('`').filter(|word| word.starts_with("src/")).collect();
    let exists = |path: &&str| {
        sources.iter().any(|s| s.path == *path || s.path.starts_with(&format!("{path}/")))
    };
    let missing = folders.difference(&named).map(|folder| format!("name the folder `{folder}`"));
    let gone = named.iter().filter(|path| !exists(path)).map(|path| format!("`{path}` is gone"));
    let finding = |advice| Finding { path: map.path.clone(), line: 1, advice };
    missing.chain(gone).map(finding).collect()
}

/// Returns a file's module path: `a::b` for `src/a/b.rs` and `src/a/b/mod.rs`, empty for the root.
pub(super) fn module_of(path: &str) -> Vec<&str> {
    let inner = path.trim_start_matches("src/").trim_end_matches(".rs");
    let mut parts: Vec<&str> = inner.split('/').collect();
    if matches!(parts.last(), Some(&("mod" | "lib" | "main"))) {
        parts.pop();
    }
    parts
}

fn top_module_of(module: &[&str]) -> Option<&'static str> {
    let known = |name: &str| LAYERS.iter().map(|row| row.0).find(|top| *top == name);
    let nested = module.get(..2).and_then(|two| known(&two.join("/")));
    nested.or_else(|| module.first().and_then(|first| known(first)))
}

/// Resolves a `crate`, `self` or `super` path from the crate root. Returns `None` for other paths.
pub(super) fn resolve<'a>(home: &[&'a str], path: &PathUse<'a>) -> Option<Vec<&'a str>> {
    let mut at: Vec<&str> = home.to_vec();
    at.extend(std::iter::repeat_n("inline", path.inline_depth));
    let mut rest = path.parts.as_slice();
    let (first, tail) = rest.split_first()?;
    match *first {
        "crate" => {
            at.clear();
            rest = tail;
        }
        "self" => rest = tail,
        "super" => {}
        _ => return None,
    }
    while let Some((&"super", tail)) = rest.split_first() {
        at.pop();
        rest = tail;
    }
    at.extend(rest);
    Some(at)
}
