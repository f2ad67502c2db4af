//! Checks that every relative link in the Markdown pages points to an existing file and heading,
//! and that every page or Rust source that a comment names exists.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Returns the files of the repository, without those that builds and npm have made.
fn all_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![root().to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_file() {
                files.push(path);
            } else if ![".git", "target", "node_modules"].iter().any(|name| path.ends_with(name)) {
                folders.push(path);
            }
        }
    }
    files
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the link anchors of a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let name = |heading: &str| -> String {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(name).collect()
}

/// Returns the broken links in `text`. `read` loads a file relative to the page.
fn broken_links(text: &str, read: impl Fn(&str) -> Option<String>) -> Vec<&str> {
    let links = prose(text).flat_map(|line| line.split("](").skip(1));
    let links = links.filter_map(|rest| rest.split(')').next());
    let resolves = |link: &&str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() { Some(text.to_owned()) } else { read(file) };
        target.is_some_and(|target| anchor.is_empty() || anchors(&target).contains(anchor))
    };
    links.filter(|link| !link.contains("://") && !resolves(link)).collect()
}

#[test]
fn no_page_has_a_broken_link() {
    let all: Vec<_> = all_files().into_iter().filter(|path| is_page(path)).collect();
    assert!(all.len() > 20, "{all:?}");
    for page in all {
        let text = std::fs::read_to_string(&page).expect("a page");
        let read_relative = |file: &str| {
            let path = page.parent()?.join(file);
            // A folder or a picture has no headings.
            path.exists().then(|| std::fs::read_to_string(path).unwrap_or_default())
        };
        assert_eq!(broken_links(&text, read_relative), [""; 0], "{}", page.display());
    }
}

#[test]
fn a_link_without_its_file_or_heading_is_found() {
    let text = "# Here\n[a](#here) [b](#there) [c](x.md#what-it-is-1) [d](y.md)\n```\n[e](z.md)\n```\n[f](x.md#no)";
    let read = |file: &str| (file == "x.md").then(|| "## What it *is*: 1\n".to_owned());
    assert_eq!(broken_links(text, read), ["#there", "y.md", "x.md#no"]);
}

/// Returns the paths of pages, and those of Rust files from `src`, that the comments in `text` name.
fn paths_in_comments(text: &str) -> Vec<&str> {
    let is_comment = |line: &&str| ["//", "/*", "* ", "# "].iter().any(|it| line.starts_with(it));
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_-./:{}".contains(c);
    let comments = text.lines().map(str::trim_start).filter(is_comment);
    let words = comments.flat_map(|line| line.split(is_separator));
    let is_checked = |word: &&str| {
        let is_source =
            word.starts_with("src/") && Path::new(word).extension() == Some("rs".as_ref());
        (is_source || is_page(Path::new(word))) && !word.contains([':', '{', '}'])
    };
    words.map(|word| word.trim_end_matches(['.', ':'])).filter(is_checked).collect()
}

#[test]
fn no_comment_names_a_missing_file() {
    let mut missing = Vec::new();
    for file in all_files().into_iter().filter(|path| !is_page(path)) {
        // Images and other binary files have no comments.
        let Ok(text) = std::fs::read_to_string(&file) else { continue };
        for path in paths_in_comments(&text) {
            // A comment names a file from the repository's root, or from a folder above itself.
            let mut folders = file.ancestors().take_while(|folder| folder.starts_with(root()));
            if !folders.any(|folder| folder.join(path).exists()) {
                missing.push(format!("{} names {path}", file.display()));
            }
        }
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn paths_are_found_in_each_kind_of_comment() {
    let text = "//! See `docs/a.md`.\n# docs/b.md: why\n * src/c.rs, https://d.example/e.md\nread(\"f.md\");";
    assert_eq!(paths_in_comments(text), ["docs/a.md", "docs/b.md", "src/c.rs"]);
}
