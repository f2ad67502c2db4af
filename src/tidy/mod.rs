//! Holds the house: floors, engine owners, sizes, file headers, names, and the map in ARCHITECTURE.md.
//!
//! Owns the rules for each file by itself; `layers.rs` has those between files. Does not judge what rustfmt and clippy judge.
//! Invariant: it names `file:line` and what to do, and each rule has a planted violation that it must find.

mod finding;
mod layers;
mod levels;
mod tests;
mod tokens;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use self::finding::{Finding, Source};
use self::layers::{check_map, check_paths};
use self::tokens::{Token, is_word, tokens};

/// Names that become drawers for everything without a place.
const DRAWERS: &[&str] = &["types", "util", "utils", "helpers", "common", "misc"];

/// Files of the root through which import cycles come in.
const ROOT_DOORS: &[&str] = &["src/error.rs", "src/config.rs", "src/error", "src/config"];

/// Macros that leave something undone.
const UNDONE: &[&str] = &["todo", "unimplemented"];

/// Starts of paths of one machine, cut in two so that this file does not hold them.
const MACHINE_PATHS: &[&str] =
    &[concat!("/wo", "rk/"), concat!("/tmp", "/q/"), concat!("/ro", "ot/"), concat!("/ho", "me/")];

/// What the first line of a file begins with, by the end of its name; a `#!` line before it is passed over.
const HEADERS: &[(&str, &[&str])] = &[
    (".rs", &["//!"]),
    (".js", &["//", "/*"]),
    (".mjs", &["//", "/*"]),
    (".cjs", &["//", "/*"]),
    (".ts", &["//", "/*"]),
    (".py", &["#", "\"\"\""]),
    (".sh", &["#"]),
    (".txt", &["#"]),
];

const FILE_LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 70;

/// Where files are looked for; the rest of the tree is made by tools.
const ROOTS: &[&str] =
    &["src", "cluster-tests", "benches", "bindings", "config", "examples", ".ci", ""];
const LEFT_OUT: &[&str] = &["target", "node_modules", ".git", "Cargo.lock", "package-lock.json"];

/// Checks all rules over the given files, of which one may be ARCHITECTURE.md.
fn check(sources: &[Source]) -> Vec<Finding> {
    let mut findings = BTreeSet::new();
    for source in sources {
        let mut report = |line: usize, advice: String| {
            findings.insert(Finding { path: source.path.clone(), line, advice });
        };
        check_text(source, &mut report);
        if source.path.ends_with(".rs") {
            let tokens = tokens(&source.text);
            check_sizes(source, &tokens, &mut report);
            check_left_undone(&tokens, &mut report);
            if source.path.starts_with("src/") {
                check_paths(source, &tokens, &mut report);
            }
        }
    }
    findings.extend(check_map(sources));
    findings.into_iter().collect()
}

fn check_text(source: &Source, report: &mut impl FnMut(usize, String)) {
    let path = source.path.as_str();
    let roots = ["src/", "cluster-tests/", "benches/", "bindings/", "examples/"];
    let has_header_rule = roots.iter().any(|root| path.starts_with(root));
    let starts = HEADERS.iter().find(|(end, _)| path.ends_with(end)).map(|(_, starts)| *starts);
    if let (true, Some(starts)) = (has_header_rule, starts) {
        let first = source.text.lines().find(|line| !line.starts_with("#!")).unwrap_or_default();
        if !starts.iter().any(|start| first.starts_with(start)) {
            let starts = starts.join("' or '");
            report(1, format!("begin with a header ('{starts}'): owns, owns not, invariant"));
        }
    }
    for name in path.split('/').map(|part| part.trim_end_matches(".rs")) {
        if path.ends_with(".rs") && DRAWERS.contains(&name) {
            report(1, format!("'{name}' is a drawer; name the file after the one thing it owns"));
        }
    }
    if ROOT_DOORS.iter().any(|door| path == *door || path.starts_with(&format!("{door}/"))) {
        report(1, "a shared error or config invites cycles; give each room its own".to_owned());
    }
    for (index, line) in source.text.lines().enumerate() {
        if MACHINE_PATHS.iter().any(|start| line.contains(start)) {
            report(index + 1, "a path of one machine; use a relative one".to_owned());
        }
    }
}

fn check_sizes(source: &Source, tokens: &[Token<'_>], report: &mut impl FnMut(usize, String)) {
    let lines = source.text.lines().count();
    if lines > FILE_LINES_MAX {
        report(
            FILE_LINES_MAX + 1,
            format!("{lines} lines exceed {FILE_LINES_MAX}; split by what each part knows"),
        );
    }
    for (index, pair) in tokens.windows(2).enumerate() {
        let [keyword, name] = pair else { continue };
        if keyword.text != "fn" || !is_word(name.text) {
            continue;
        }
        let length = (function_end(tokens, index) + 1).saturating_sub(keyword.line);
        if length > FUNCTION_LINES_MAX {
            report(
                keyword.line,
                format!(
                    "function '{}' of {length} lines exceeds {FUNCTION_LINES_MAX}; give its steps names",
                    name.text
                ),
            );
        }
    }
}

/// Gives the line on which the function that begins at `start` ends.
fn function_end(tokens: &[Token<'_>], start: usize) -> usize {
    let mut braces = 0_usize;
    let mut brackets = 0_usize;
    for token in &tokens[start..] {
        match token.text {
            "(" | "[" => brackets += 1,
            ")" | "]" => brackets = brackets.saturating_sub(1),
            ";" if braces == 0 && brackets == 0 => return token.line,
            "{" => braces += 1,
            "}" if braces <= 1 => return token.line,
            "}" => braces -= 1,
            _ => {}
        }
    }
    tokens.last().map_or(0, |token| token.line)
}

fn check_left_undone(tokens: &[Token<'_>], report: &mut impl FnMut(usize, String)) {
    for three in tokens.windows(3) {
        match [three[0].text, three[1].text, three[2].text] {
            ["#", "[", "ignore"] => {
                report(
                    three[0].line,
                    "a test that is left out proves nothing; mend or remove it".to_owned(),
                );
            }
            ["mod", name, "{"] if DRAWERS.contains(&name) => {
                report(three[0].line, format!("'{name}' is a drawer; name it after what it owns"));
            }
            [name, "!", _] if UNDONE.contains(&name) => {
                report(three[0].line, format!("'{name}!' left behind; build it or leave it out"));
            }
            _ => {}
        }
    }
}

fn read_tree(root: &Path) -> Vec<Source> {
    let mut found = Vec::new();
    for start in ROOTS {
        read_folder(root, start, &mut found);
    }
    found
}

fn read_folder(root: &Path, folder: &str, found: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(root.join(folder)) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
        if LEFT_OUT.contains(&name.as_str()) || entry.path().is_symlink() {
            continue;
        }
        if entry.path().is_dir() {
            if !folder.is_empty() {
                read_folder(root, &path, found);
            }
        } else if let Ok(text) = fs::read_to_string(entry.path()) {
            found.push(Source { path, text });
        }
    }
}
