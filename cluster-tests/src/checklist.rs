//! Checks that the tests and mutants named in `docs/checklist.md` exist.
//!
//! An item that no test covers must give a reason.

use std::collections::BTreeSet;
use std::path::Path;

const CHECKLIST: &str = include_str!("../docs/checklist.md");
const MUTANTS: &str = include_str!("../sim/mutants/mutants.toml");

fn rows() -> Vec<Vec<&'static str>> {
    let rows = CHECKLIST.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| |"));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn collect_functions(folder: &Path, functions: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            collect_functions(&path, functions);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let text = std::fs::read_to_string(&path).expect("a source");
            let names = text.split("fn ").skip(1).filter_map(|rest| rest.split('(').next());
            functions.extend(names.map(str::to_owned));
        }
    }
}

#[test]
fn every_item_names_a_test_or_a_reason() {
    let expected =
        [('A', 10), ('B', 4), ('C', 7), ('D', 9), ('E', 9), ('F', 8), ('G', 8), ('H', 5)];
    let expected: Vec<String> = expected
        .iter()
        .flat_map(|(letter, count)| (1..=*count).map(move |number| format!("{letter}{number}")))
        .collect();
    let rows = rows();
    let actual: Vec<&str> = rows.iter().filter_map(|row| row.first().copied()).collect();
    assert_eq!(actual, expected);
    for row in &rows {
        let [item, title, tests, status] = row[..] else { panic!("{row:?}") };
        let has_reason = status.starts_with("part: ") || status.starts_with("no: ");
        assert!(status.starts_with("yes") || has_reason, "{item}: {status}");
        assert!(!title.is_empty() && (tests.contains('`') || has_reason || tests.contains("sim")));
    }
}

#[test]
fn every_test_and_mutant_that_the_list_names_exists() {
    let mut known = BTreeSet::new();
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    for folder in ["src", "tests", "../src", "../tests"] {
        collect_functions(&here.join(folder), &mut known);
    }
    let mut count = 0;
    for row in rows() {
        let tests = row.get(2).copied().unwrap_or_default();
        for name in quoted(tests).filter(|name| name.matches('_').count() > 1) {
            count += 1;
            assert!(known.contains(name), "{name} of {:?}", row.first());
        }
        let mutants = tests.split("mutant").nth(1).into_iter().flat_map(quoted);
        for name in mutants {
            count += 1;
            assert!(MUTANTS.contains(&format!("name = \"{name}\"")), "{name} of {:?}", row.first());
        }
    }
    assert!(count > 80, "{count} names");
}
