//! Finds files of one room that import each other in a ring.
//!
//! Owns the table of the rings that are there still. Looks at `use` and at paths in code, and passes over tests and re-exports:
//! `pub use` offers a thing and does not need it. Invariant: a ring that is not in the table is found, and so is a file of the table
//! that is in no ring any more.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Source};
use super::rooms::{module_of, resolve};
use super::tokens::{PathUse, Token, paths, tokens};

/// The files that import each other in rings, by room. Take a file out when it is free; put none in but that of a new type of
/// value in `command`: `Command` has all types, and each of them makes commands.
pub(super) const RINGS: &[(&str, &[&str])] = &[
    (
        "adapters",
        &[
            "resp/admit.rs",
            "resp/backend.rs",
            "resp/commands/catalogue.rs",
            "resp/commands/client.rs",
            "resp/commands/client_others.rs",
            "resp/commands/cluster.rs",
            "resp/commands/connection.rs",
            "resp/commands/info.rs",
            "resp/commands/mod.rs",
            "resp/commands/pubsub.rs",
            "resp/commands/sentinel.rs",
            "resp/commands/server.rs",
            "resp/commands/settings.rs",
            "resp/commands/subscriber.rs",
            "resp/commands/transaction.rs",
            "resp/connection.rs",
            "resp/discovery.rs",
            "resp/drive.rs",
            "resp/handed.rs",
            "resp/listening.rs",
            "resp/server.rs",
            "resp/transaction.rs",
            "resp/wire.rs",
        ],
    ),
    (
        "command",
        &[
            "arguments.rs",
            "bits.rs",
            "blocking.rs",
            "counter.rs",
            "database.rs",
            "door.rs",
            "entry.rs",
            "expire.rs",
            "field_expire.rs",
            "glob/compiled.rs",
            "glob/mod.rs",
            "hash.rs",
            "inspect.rs",
            "key.rs",
            "lcs.rs",
            "list.rs",
            "list_parse.rs",
            "mod.rs",
            "random.rs",
            "reply.rs",
            "scan.rs",
            "script.rs",
            "set.rs",
            "set_algebra.rs",
            "sort.rs",
            "sorted_algebra.rs",
            "sorted_set.rs",
            "sorted_set_parse.rs",
            "stream.rs",
            "stream_group.rs",
            "stream_group_parse.rs",
            "stream_id.rs",
            "stream_parse.rs",
            "string.rs",
            "table.rs",
        ],
    ),
    (
        "keyspace",
        &[
            "access.rs",
            "deletions.rs",
            "mod.rs",
            "removed.rs",
            "session.rs",
            "shards.rs",
            "stakes.rs",
            "unconfirmed.rs",
        ],
    ),
    ("node", &["lifecycle.rs", "mod.rs"]),
    ("presence", &["listeners.rs", "subscription.rs"]),
    (
        "pubsub",
        &[
            "arrivals.rs",
            "datagram/mod.rs",
            "deliver.rs",
            "effect.rs",
            "hub.rs",
            "interest/held.rs",
            "interest/mod.rs",
            "interest/noted.rs",
            "lane.rs",
            "mod.rs",
            "outbox.rs",
            "patterns.rs",
            "requests/asking.rs",
            "requests/frame.rs",
            "requests/inbox.rs",
            "requests/mod.rs",
            "server.rs",
            "subscriber.rs",
            "table.rs",
            "wire.rs",
        ],
    ),
    (
        "transport",
        &[
            "accept.rs",
            "calls.rs",
            "datagrams.rs",
            "endpoint.rs",
            "links.rs",
            "mod.rs",
            "renewal.rs",
            "standstill.rs",
            "stream.rs",
        ],
    ),
];

type Module<'a> = Vec<&'a str>;

/// A file of `src`, and what it names.
struct File<'a> {
    path: &'a str,
    uses: Vec<PathUse<'a>>,
}

/// The files of `src`, by their modules.
#[derive(Default)]
struct Tree<'a> {
    files: BTreeMap<Module<'a>, File<'a>>,
    /// The modules that are compiled for tests alone.
    tests: BTreeSet<Module<'a>>,
    /// What a name stands for that a module has imported.
    imports: BTreeMap<(Module<'a>, &'a str), Module<'a>>,
}

/// Reports each file that is in a ring and not in `known`, and each of `known` that is in none.
pub(super) fn check_rings(sources: &[Source], known: &[(&str, &[&str])]) -> Vec<Finding> {
    let tree = Tree::read(sources);
    let edges: BTreeMap<_, _> =
        tree.files.keys().map(|module| (module, tree.edges(module))).collect();
    let reached: BTreeMap<_, _> =
        edges.keys().map(|module| (*module, reach(&edges, module))).collect();
    let known: BTreeSet<String> = known
        .iter()
        .flat_map(|(room, files)| files.iter().map(move |file| format!("src/{room}/{file}")))
        .collect();
    let mut findings = Vec::new();
    let mut in_rings = BTreeSet::new();
    for (module, others) in reached.iter().filter(|(module, others)| others.contains(**module)) {
        let file = &tree.files[*module];
        in_rings.insert(file.path.to_owned());
        if known.contains(file.path) {
            continue;
        }
        let ring = others.iter().filter(|other| reached[*other].contains(*module));
        let ring: BTreeSet<_> = ring.collect();
        let back = edges[module].iter().find(|(to, _)| ring.contains(to));
        let (to, line) = back.map_or((*module, 1), |(to, line)| (to, *line));
        let names: Vec<_> = ring.iter().map(|module| module.join("::")).collect();
        let advice = format!(
            "'{}' closes a ring of imports ({}); move what they share into a file below them",
            to.join("::"),
            names.join(", ")
        );
        findings.push(Finding { path: file.path.to_owned(), line, advice });
    }
    findings.extend(known.difference(&in_rings).map(|path| Finding {
        path: path.clone(),
        line: 1,
        advice: "is in no ring; take it out of RINGS in src/tidy/rings.rs".to_owned(),
    }));
    findings
}

/// Gives all modules that one leads to, itself included if it is in a ring.
fn reach<'a>(
    edges: &BTreeMap<&Module<'a>, BTreeMap<Module<'a>, usize>>,
    from: &Module<'a>,
) -> BTreeSet<Module<'a>> {
    let mut found = BTreeSet::new();
    let mut next = vec![from.clone()];
    while let Some(module) = next.pop() {
        for to in edges[&module].keys() {
            if found.insert(to.clone()) {
                next.push(to.clone());
            }
        }
    }
    found
}

impl<'a> Tree<'a> {
    fn read(sources: &'a [Source]) -> Self {
        let mut tree = Self::default();
        for source in sources.iter().filter(|s| s.path.starts_with("src/")) {
            let module = module_of(&source.path);
            if !source.path.ends_with(".rs") || module.is_empty() {
                continue;
            }
            let tokens = tokens(&source.text);
            for test in test_modules(&tokens) {
                tree.tests.insert([module.as_slice(), &[test]].concat());
            }
            let uses = paths(&tokens).into_iter().filter(|path| path.inline_depth == 0).collect();
            tree.files.insert(module, File { path: &source.path, uses });
        }
        let mut imports = BTreeMap::new();
        for (module, file) in &tree.files {
            for path in file.uses.iter().filter(|path| path.is_import) {
                let name = path.parts.iter().rfind(|part| **part != "self");
                if let (Some(name), Some(target)) = (name, tree.target(module, path)) {
                    imports.insert((module.clone(), *name), target);
                }
            }
        }
        tree.imports = imports;
        tree
    }

    /// The other files of the same room that a file needs, and the first line that names each.
    fn edges(&self, module: &Module<'a>) -> BTreeMap<Module<'a>, usize> {
        let mut edges = BTreeMap::new();
        if self.is_test(module) {
            return edges;
        }
        for path in self.files[module].uses.iter().filter(|path| !path.is_export) {
            let target = self.target(module, path).filter(|to| to.first() == module.first());
            let file = target.and_then(|target| self.file_of(target));
            if let Some(file) = file.filter(|file| file != module && !self.is_test(file)) {
                edges.entry(file).or_insert(path.line);
            }
        }
        edges
    }

    fn is_test(&self, module: &Module<'a>) -> bool {
        (1..=module.len()).any(|length| self.tests.contains(&module[..length]))
    }

    /// What a path names, counted from the root; a module names its own modules without `self`.
    fn target(&self, module: &Module<'a>, path: &PathUse<'a>) -> Option<Module<'a>> {
        resolve(module, path).or_else(|| {
            let inner = [module.as_slice(), &path.parts[..1]].concat();
            self.files.contains_key(&inner).then(|| [module.as_slice(), &path.parts].concat())
        })
    }

    /// The file that has what a path names, found through the names that others pass on.
    fn file_of(&self, mut target: Module<'a>) -> Option<Module<'a>> {
        // A name may lead from one module to the next, but not for ever.
        for _ in 0..8 {
            let mut lengths = (1..=target.len()).rev();
            let length = lengths.find(|length| self.files.contains_key(&target[..*length]))?;
            let (module, rest) = target.split_at(length);
            let passed_on =
                rest.first().and_then(|name| self.imports.get(&(module.to_vec(), *name)));
            match passed_on {
                Some(further) if *further != target => {
                    target = [further.as_slice(), &rest[1..]].concat();
                }
                Some(_) | None => return Some(module.to_vec()),
            }
        }
        None
    }
}

/// The modules in files of their own that follow `#[cfg(test)]`.
fn test_modules<'a>(tokens: &[Token<'a>]) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (index, start) in tokens.windows(7).enumerate() {
        if start.iter().map(|token| token.text).ne(["#", "[", "cfg", "(", "test", ")", "]"]) {
            continue;
        }
        let behind = tokens.get(index + 7..).unwrap_or_default();
        let behind = behind.iter().map(|token| token.text);
        let mut words =
            behind.skip_while(|text| ["pub", "(", "super", "crate", ")"].contains(text));
        if let (Some("mod"), Some(name), Some(";")) = (words.next(), words.next(), words.next()) {
            found.push(name);
        }
    }
    found
}
