//! Checks that every relative link in the Markdown pages points to an existing file and heading.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn collect_pages(folder: &Path, pages: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && !name.starts_with('.') && name != "target" && name != "node_modules" {
            collect_pages(&path, pages);
        } else if name.ends_with(".md") {
            pages.push(path);
        }
    }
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
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut all = Vec::new();
    collect_pages(&root, &mut all);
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
