//! Runs the rules on the project, and on one planted violation for each rule.

use std::path::Path;

use super::*;

#[test]
fn the_project_follows_the_rules() {
    let sources = read_tree(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(
        sources.iter().any(|source| source.path == "tests/tidy/main.rs"),
        "the tree was not found"
    );
    let findings: Vec<String> = check(&sources).iter().map(ToString::to_string).collect();
    assert!(findings.is_empty(), "{} to fix:\n{}", findings.len(), findings.join("\n"));
}

/// Returns the findings for one planted file, with a code map that names only `src/data`.
fn plant(path: &str, text: &str) -> String {
    let map = Source { path: "ARCHITECTURE.md".to_owned(), text: "`src/data`".to_owned() };
    let other = Source { path: "src/data/keyspace/b.rs".to_owned(), text: "//! h\n".to_owned() };
    let planted = Source { path: path.to_owned(), text: text.to_owned() };
    check(&[planted, other, map]).iter().map(|finding| format!("{finding}\n")).collect()
}

#[test]
fn each_rule_finds_its_planted_violation() {
    let long = format!("//! h\nfn long() {{\n{}}}\n", "    f();\n".repeat(FUNCTION_LINES_MAX));
    let inner = "//! h\n\nmod a {\n    use super::super::super::lua::A;\n}";
    let keyspace = "src/data/keyspace/a.rs";
    let machine = "src/cluster/recovery/machine/a.rs";
    for (path, text, expected) in [
        (keyspace, "use quorate_base::ids;", "a.rs:1: begin with a header"),
        (keyspace, "//! h\nuse crate::lua::A;", "a.rs:2: 'data/keyspace' names 'data/lua'"),
        (keyspace, "//! h\nuse crate::{rdb::B, lua};", "names 'data/lua', which is not below"),
        (keyspace, "//! h\nfn f() -> crate::lua::N {}", "names 'data/lua'"),
        ("src/data/keyspace/mod.rs", "//! h\nuse super::lua;", "names 'data/lua'"),
        (keyspace, inner, "a.rs:4: 'data/keyspace' names 'data/lua'"),
        ("src/node/a.rs", "//! h\nuse crate::api::Db;", "'node' names 'api'"),
        ("src/api/a.rs", "//! h\nuse crate::Node;", "goes through the root"),
        ("src/node/a.rs", "//! h\nuse crate::command::A;", "goes through the root"),
        ("src/server/resp/a.rs", "//! h\nuse crate::server::http::S;", "names 'server/http'"),
        ("src/raft/replica/a.rs", "//! h\nuse crate::requests::B;", "names 'raft/requests'"),
        ("src/cluster/light/a.rs", "//! h\nfn f() -> super::super::E {}", "names 'cluster'"),
        (machine, "//! h\nasync fn f() {}", "a.rs:2: 'async' belongs to the driver"),
        (machine, "//! h\nfn f() { Instant::now(); }", "'now' belongs to the driver"),
        ("src/attic/a.rs", "//! h\n", "is in no layer"),
        (
            "src/net/pubsub/a.rs",
            "//! h\nuse quinn::Endpoint;",
            "'quinn' belongs to 'net/transport'",
        ),
        ("bindings/a.cjs", "let a;", "begin with a header"),
        (keyspace, "//! h\nfn f(_: mlua::Lua) {}", "'mlua' belongs to 'data/lua'"),
        (
            "src/node/a.rs",
            "//! h\nuse std::time::{Duration, Instant};",
            "'std::time::Instant' belongs to 'base/time' alone",
        ),
        (
            "src/node/a.rs",
            "//! h\nuse std::{time::SystemTime, fmt};",
            "belongs to 'base/time' alone",
        ),
        ("src/node/a.rs", "//! h\nfn f() { std::env::var(A); }", "belongs to 'base/variables'"),
        (keyspace, &long, "a.rs:2: function 'long' of 72 lines exceeds 70"),
        ("src/data/keyspace/a_tests.rs", "//! h\n", "in a folder named 'tests'"),
        ("src/data/keyspace/tests.rs", "//! h\n", "in a folder named 'tests'"),
        ("src/data/keyspace/util.rs", "//! h\n", "'util' is a catch-all"),
        (keyspace, "//! h\nmod helpers {}", "'helpers' is a catch-all"),
        ("src/error.rs", "//! h\n", "give each module its own"),
        ("cluster-tests/a.rs", "//! h\n#[ignore]\nfn f() {}", "a.rs:2: a test that is left out"),
        ("examples/a.rs", "//! h\nfn f() { todo!() }", "'todo!' left behind"),
        ("cluster-tests/a.mjs", "#!/usr/bin/env node\nlet a;", "begin with a header"),
        ("src/node/a.rs", "//! h\n", "name the folder `src/node`"),
        ("ARCHITECTURE.md", "`src/data` `src/attic`", "`src/attic` is gone"),
    ] {
        let findings = plant(path, text);
        assert!(
            findings.contains(expected),
            "{path} with\n{text}\nfound {findings}, not '{expected}'"
        );
    }
}

#[test]
fn valid_code_has_no_findings() {
    let text = "//! h\nuse crate::{command::Command, rdb::Key};\nuse tokio::time::Instant;\n\
        // crate::node\nconst A: &str = \"\\\"quinn::X { todo!() \";\nconst B: &str = r#\"crate::\"node\"#;\n\
        fn f<'a>(c: char) -> bool { c == '\"' || c == '\\'' || a.mlua::<u8>() }\n\
        mod tests { use super::*; fn g() { super::f('{'); keyspace::quinn::x(); } }\n";
    assert_eq!(plant("src/data/keyspace/a.rs", text), "");
}
