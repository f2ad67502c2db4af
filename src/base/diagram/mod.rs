//! For tests: compares a state machine with its diagram in ARCHITECTURE.md.

use std::collections::BTreeSet;
use std::fmt::Debug;

/// It is read when a test runs. To include it would rebuild every crate after each edit.
const ARCHITECTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ARCHITECTURE.md");

/// Tries every event in every state that can be reached from `first`, and panics unless the
/// diagram that begins with `first` has exactly these transitions.
///
/// `source` is the file that declares the events. It shows whether `events` is complete, so that a
/// new event cannot escape the check.
pub fn check<S: Clone + Debug + PartialEq, E: Debug>(
    source: &str,
    first: S,
    events: &[E],
    after: impl Fn(&S, &E) -> Option<S>,
) {
    let listed: Vec<_> = events.iter().map(variant_name).collect();
    assert_eq!(listed, declared_variants::<E>(source), "the test must list every event");

    let drawn = drawn_transitions(&variant_name(&first));
    let mut found = BTreeSet::new();
    let mut seen = vec![first.clone()];
    let mut unvisited = vec![first];
    while let Some(state) = unvisited.pop() {
        for event in events {
            let Some(next) = after(&state, event) else { continue };
            let from = variant_name(&state);
            let to = variant_name(&next);
            found.insert(format!("{from} --> {to}: {}", variant_name(event)));
            if !seen.contains(&next) {
                seen.push(next.clone());
                unvisited.push(next);
            }
        }
    }
    let missing: Vec<_> = found.difference(&drawn).collect();
    assert!(missing.is_empty(), "ARCHITECTURE.md lacks {missing:#?}");
    let extra: Vec<_> = drawn.difference(&found).collect();
    assert!(extra.is_empty(), "the code lacks {extra:#?}");
}

/// Returns the arrows of a diagram, once for each event in their labels.
fn drawn_transitions(first: &str) -> BTreeSet<String> {
    let start = format!("[*] --> {first}");
    let text = std::fs::read_to_string(ARCHITECTURE).expect("the tests run in the repository");
    let lines = text.lines().map(str::trim).skip_while(|line| *line != start);
    let mut transitions = BTreeSet::new();
    for (arrow, label) in lines.skip(1).map_while(|line| line.split_once(": ")) {
        transitions.extend(label.split(", ").map(|event| format!("{arrow}: {event}")));
    }
    transitions
}

fn declared_variants<E>(source: &str) -> Vec<String> {
    let name = std::any::type_name::<E>().rsplit("::").next().unwrap_or_default();
    let header = format!("enum {name} {{");
    let lines = source.lines().skip_while(|line| !line.ends_with(&header)).skip(1);
    let body = lines.take_while(|line| *line != "}").map(str::trim);
    body.filter(|line| line.starts_with(char::is_uppercase)).map(first_word).collect()
}

fn variant_name(value: &impl Debug) -> String {
    first_word(&format!("{value:?}"))
}

fn first_word(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}
