//! Tests of the project's structure: layers, long functions, file headers, names, and the code map.
//!
//! This file has the rules for single files, and `layers.rs` those between files. Invariant: each
//! finding names `file:line` and a fix, and each rule has a test with a planted violation.

mod finding;
mod layers;
mod levels;
mod tests;
mod tokens;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use self::finding::{Finding, Source};
use self::layers::{check_map, check_paths, check_purity};
use self::tokens::{Token, is_word, tokens};

/// Module names that attract unrelated code.
const CATCH_ALL_NAMES: &[&str] = &["types", "util", "utils", "helpers", "common", "misc"];

/// Files that all modules would share, which leads to import cycles.
const SHARED_FILES: &[&str] = &["src/error.rs", "src/config.rs", "src/error", "src/config"];

const PLACEHOLDER_MACROS: &[&str] = &["todo", "unimplemented"];

/// How a file's first line must begin, by its extension. A `#!` line is skipped.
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

const FUNCTION_LINES_MAX: usize = 70;

/// The folders to scan. The rest of the tree is generated.
const ROOTS: &[&str] = &[
    "src",
    "tests",
    "benches",
    "cluster-tests",
    "bindings",
    "config",
    "deploy",
    "docs",
    "examples",
    ".ci",
    "",
];
const IGNORED_NAMES: &[&str] =
    &["target", "node_modules", ".git", "Cargo.lock", "package-lock.json"];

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
            check_functions(&tokens, &mut report);
            check_placeholders(&tokens, &mut report);
            if source.path.starts_with("src/") {
                check_paths(source, &tokens, &mut report);
                check_purity(source, &tokens, &mut report);
            }
        }
    }
    findings.extend(check_map(sources));
    findings.into_iter().collect()
}

fn check_text(source: &Source, report: &mut impl FnMut(usize, String)) {
    let path = source.path.as_str();
    let roots = ["src/", "benches/", "cluster-tests/", "bindings/", "examples/"];
    let has_header_rule = roots.iter().any(|root| path.starts_with(root));
    let starts = HEADERS.iter().find(|(end, _)| path.ends_with(end)).map(|(_, starts)| *starts);
    if let (true, Some(starts)) = (has_header_rule, starts) {
        let first = source.text.lines().find(|line| !line.starts_with("#!")).unwrap_or_default();
        if !starts.iter().any(|start| first.starts_with(start)) {
            let starts = starts.join("' or '");
            report(1, format!("begin with a header ('{starts}') that says what the file is for"));
        }
    }
    for name in path.split('/').map(|part| part.trim_end_matches(".rs")) {
        if path.ends_with(".rs") && CATCH_ALL_NAMES.contains(&name) {
            report(
                1,
                format!("'{name}' is a catch-all; name the file after the one thing it owns"),
            );
        }
    }
    if SHARED_FILES.iter().any(|file| path == *file || path.starts_with(&format!("{file}/"))) {
        report(1, "a shared error or config invites cycles; give each module its own".to_owned());
    }
    let is_test_file =
        |part: &str| part == "tests.rs" || part.trim_end_matches(".rs").ends_with("_tests");
    if path.starts_with("src/") && path.split('/').any(is_test_file) {
        report(1, "keep test files in a folder named 'tests'".to_owned());
    }
}

fn check_functions(tokens: &[Token<'_>], report: &mut impl FnMut(usize, String)) {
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

/// Returns the last line of the function that begins at token `start`.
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

fn check_placeholders(tokens: &[Token<'_>], report: &mut impl FnMut(usize, String)) {
    for window in tokens.windows(3) {
        match [window[0].text, window[1].text, window[2].text] {
            ["[", "ignore", "]"] => {
                report(
                    window[0].line,
                    "a test that is left out must say that it is slow".to_owned(),
                );
            }
            ["mod", name, "{"] if CATCH_ALL_NAMES.contains(&name) => {
                report(
                    window[0].line,
                    format!("'{name}' is a catch-all; name it after what it owns"),
                );
            }
            [name, "!", _] if PLACEHOLDER_MACROS.contains(&name) => {
                report(window[0].line, format!("'{name}!' left behind; build it or leave it out"));
            }
            _ => {}
        }
    }
}

fn read_tree(root: &Path) -> Vec<Source> {
    let mut sources = Vec::new();
    for start in ROOTS {
        read_folder(root, start, &mut sources);
    }
    sources
}

fn read_folder(root: &Path, folder: &str, sources: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(root.join(folder)) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
        if IGNORED_NAMES.contains(&name.as_str()) || entry.path().is_symlink() {
            continue;
        }
        if entry.path().is_dir() {
            if !folder.is_empty() {
                read_folder(root, &path, sources);
            }
        } else if let Ok(text) = fs::read_to_string(entry.path()) {
            sources.push(Source { path, text });
        }
    }
}
