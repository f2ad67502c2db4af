//! Checks the order of the modules inside each crate, which of them use certain external crates, and
//! the map in ARCHITECTURE.md. Between crates, Cargo enforces the order.
//!
//! Paths to a higher layer are detected anywhere in the code, not only in `use` declarations.

use std::collections::BTreeSet;

use super::finding::{Finding, Source};
use super::tokens::{PathUse, Token, paths};

/// The folders of `src` that are crates of their own.
const CRATES: &[&str] = &["base", "data", "net", "disk", "raft", "cluster"];

/// The layers, the lowest first. A module may name only modules of lower layers. A folder's own
/// entry stands for its files that have none.
const LAYERS: &[&[&str]] = &[
    &["base/ids", "base/time", "base/codec", "base/ordered", "base/variables"],
    &["base/log"],
    &["base/task", "base"],
    &["data/rdb"],
    &["data/command", "data/resp"],
    &["data/keyspace"],
    &["data/lua", "data"],
    &["net/transport", "net/gossip"],
    &["net/pubsub", "net/tunnel", "net"],
    &["disk/log", "disk/locks", "disk/object_store", "disk"],
    &["raft/error", "raft/config"],
    &["raft/session"],
    &["raft/replica"],
    &["raft/observers"],
    &["raft/requests", "raft"],
    &["cluster/voters"],
    &["cluster/store"],
    &["cluster/recovery"],
    &["cluster/light"],
    &["cluster"],
    &["node/listings"],
    &["node"],
    &["node/rendezvous", "server/migration", "api/testbed"],
    &["server/resp", "server/http", "api/presence"],
    &["server"],
    &["api", "admin"],
    &["cli", "main"],
];

/// The folder of the pure state machine, and the words that it must not use outside its tests.
const MACHINE: &str = "src/cluster/recovery/machine/";
const IMPURE: &[&str] = &["async", "await", "Mutex", "RwLock", "watch", "Clock", "Recovery"];

/// Outside crates, or parts of the standard library, and the only modules that may name them.
const OWNERS: &[(&str, &[&str])] = &[
    ("quinn", &["net/transport"]),
    ("rustls", &["net/transport"]),
    ("tokio_rustls", &["net/transport"]),
    ("chitchat", &["net/gossip"]),
    ("toml", &["node"]),
    ("redis", &["api/presence"]),
    ("mlua", &["data/lua"]),
    ("axum", &["server/http"]),
    ("tower_service", &["server/http"]),
    ("clap", &["main", "cli", "admin"]),
    ("tracing_subscriber", &["main", "cli"]),
    ("ureq_proto", &["net/transport"]),
    ("std::env::var", &["base/variables", "main", "base"]),
    ("std::env::var_os", &["base/variables", "main", "base"]),
    ("std::env::temp_dir", &["base/variables"]),
    ("std::time::SystemTime", &["base/time"]),
    ("std::time::UNIX_EPOCH", &["base/time"]),
    ("std::time::Instant", &["base/time"]),
    ("std::time::*", &[]),
    ("std::thread::sleep", &[]),
    ("thread::sleep", &[]),
    ("tokio::sync::mpsc::unbounded_channel", &[]),
    ("mpsc::unbounded_channel", &[]),
];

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
                if let Some(advice) = layer_advice(top, &target) {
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
    let layer = |name| LAYERS.iter().position(|layer| layer.contains(&name));
    (target_top != top && layer(target_top) >= layer(top)).then(|| {
        format!("'{top}' names '{target_top}', which is not below it; pass it in or move it down")
    })
}

/// Reports I/O, locks and clocks in the recovery's machine.
pub(super) fn check_purity(
    source: &Source,
    tokens: &[Token<'_>],
    report: &mut impl FnMut(usize, String),
) {
    if !source.path.starts_with(MACHINE) || source.path.contains("/tests/") {
        return;
    }
    let product =
        tokens.windows(2).take_while(|pair| [pair[0].text, pair[1].text] != ["tests", "{"]);
    for pair in product {
        let reads_clock = ["now", "elapsed"].contains(&pair[0].text) && pair[1].text == "(";
        if reads_clock || IMPURE.contains(&pair[0].text) {
            report(
                pair[0].line,
                format!("'{}' belongs to the driver; the machine is pure", pair[0].text),
            );
        }
    }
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

/// Checks that ARCHITECTURE.md names each folder of `src`, and that each path in a map exists.
pub(super) fn check_map(sources: &[Source]) -> Vec<Finding> {
    let exists = |path: &&str| {
        sources.iter().any(|s| s.path == *path || s.path.starts_with(&format!("{path}/")))
    };
    let folders: BTreeSet<&str> = sources
        .iter()
        .filter_map(|source| Some(source.path.strip_prefix("src/")?.split_once('/')?.0))
        .collect();
    let is_map = |source: &&Source| {
        source.path.ends_with("ARCHITECTURE.md")
            || source.path.starts_with("src/")
                && (source.path.ends_with("/mod.rs") || source.path.ends_with("/lib.rs"))
    };
    let mut findings = Vec::new();
    for map in sources.iter().filter(is_map) {
        let is_path = |word: &&str| word.starts_with("src/") || word.starts_with("bindings/");
        let named: BTreeSet<&str> = map.text.split('`').filter(is_path).collect();
        let mut advice: Vec<_> = named
            .iter()
            .filter(|path| !exists(path))
            .map(|path| format!("`{path}` is gone"))
            .collect();
        if map.path == "ARCHITECTURE.md" {
            let missing = folders.iter().filter(|it| !named.contains(&*format!("src/{it}")));
            advice.extend(missing.map(|folder| format!("name the folder `src/{folder}`")));
        }
        let finding = |advice| Finding { path: map.path.clone(), line: 1, advice };
        findings.extend(advice.into_iter().map(finding));
    }
    findings
}

/// Returns a file's module path: `a::b` for `a/b.rs` and `a/b/mod.rs`, empty for the root.
pub(super) fn module_of(path: &str) -> Vec<&str> {
    let inner = path.trim_start_matches("src/").trim_end_matches(".rs");
    let mut parts: Vec<&str> = inner.split('/').collect();
    if matches!(parts.last(), Some(&("mod" | "lib" | "main"))) {
        parts.pop();
    }
    parts
}

fn top_module_of(module: &[&str]) -> Option<&'static str> {
    let known =
        |name: &str| LAYERS.iter().flat_map(|layer| *layer).copied().find(|top| *top == name);
    let nested = module.get(..2).and_then(|two| known(&two.join("/")));
    nested.or_else(|| module.first().and_then(|first| known(first)))
}

/// Resolves a `crate`, `self` or `super` path from `src`. Returns `None` for other paths.
pub(super) fn resolve<'a>(home: &[&'a str], path: &PathUse<'a>) -> Option<Vec<&'a str>> {
    let mut at: Vec<&str> = home.to_vec();
    at.extend(std::iter::repeat_n("inline", path.inline_depth));
    let mut rest = path.parts.as_slice();
    let (first, tail) = rest.split_first()?;
    match *first {
        "crate" => {
            at.truncate(usize::from(home.first().is_some_and(|folder| CRATES.contains(folder))));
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
