//! Tests the bound-state checker by altering one valid history.
//!
//! n0 and n1 bind five fields each at the start. n0 is killed at 10 s and its fields are gone at 12
//! s; it restarts at 14 s and binds other values. n1 is isolated from 30 s to 36 s: its session
//! ends at 32 s, it learns that at 36.2 s, and has restored its fields at 36.6 s.

use std::collections::BTreeMap;

use super::{is_found_by, rules, verdict};
use crate::check::check;
use crate::check::history::{
    Answer, Call, FaultOutcome, Line, Nanos, Operation, Outcome, ProcessEvent,
};

const MS: Nanos = 1_000_000;

fn operation(client: u32, node: u8, at_ms: u64, call: Call, answer: Answer) -> Line {
    let (invoked, returned) = (at_ms * MS, at_ms * MS + MS);
    let (key, outcome, index) = ("k".to_owned(), Outcome::Ok(answer), None);
    Line::Operation(Operation { client, node, key, call, invoked, returned, outcome, index })
}

fn bind(node: u8, at_ms: u64, field: u32, value: u64) -> Line {
    operation(node.into(), node, at_ms, Call::Bind { field, value }, Answer::Yes(true))
}

fn process(at_ms: u64, node: u8, what: ProcessEvent) -> Line {
    Line::Process { at: at_ms * MS, node, what }
}

/// Returns the fields that exist at `at_ms`.
fn fields_at(at_ms: u64) -> BTreeMap<u32, u64> {
    let fields = |node: u32, first: u64, count: u32| {
        (0..count).map(move |n| (node * 10 + n, first + u64::from(n)))
    };
    let mut hash = BTreeMap::new();
    match at_ms {
        200..=11_999 => hash.extend(fields(0, 100, 5)),
        15_000.. => hash.extend(fields(0, 200, 5)),
        _ => {}
    }
    match at_ms {
        36_400..=36_500 => hash.extend(fields(1, 300, 2)),
        200..=31_999 | 36_501.. => hash.extend(fields(1, 300, 5)),
        _ => {}
    }
    hash
}

fn history() -> Vec<Line> {
    let mut lines = vec![
        process(0, 0, ProcessEvent::Started),
        process(0, 1, ProcessEvent::Started),
        process(0, 2, ProcessEvent::Started),
        process(10_000, 0, ProcessEvent::Killed),
        process(14_000, 0, ProcessEvent::Started),
        process(36_200, 1, ProcessEvent::SessionEnded),
        process(36_600, 1, ProcessEvent::SessionRenewed),
        Line::Fault {
            at: 30_000 * MS,
            until: Some(36_000 * MS),
            family: "isolated".into(),
            text: "n1".into(),
            outcome: FaultOutcome::Installed,
        },
    ];
    for n in 0..5_u32 {
        lines.push(bind(0, 100 + u64::from(n) * 10, n, 100 + u64::from(n)));
        lines.push(bind(0, 14_900 + u64::from(n) * 10, n, 200 + u64::from(n)));
        lines.push(bind(1, 100 + u64::from(n) * 10, 10 + n, 300 + u64::from(n)));
    }
    for at in (200..14_800).chain(15_000..50_000).step_by(150) {
        let pairs = Answer::Pairs(fields_at(at).into_iter().collect());
        lines.push(operation(9, 2, at, Call::BoundFields, pairs));
    }
    lines
}

fn alter(from_ms: u64, to_ms: u64, change: impl Fn(&mut BTreeMap<u32, u64>)) -> Vec<Line> {
    alter_reads(history(), from_ms, to_ms, change)
}

/// Applies `change` to the results of all reads in `from_ms..to_ms`.
fn alter_reads(
    mut history: Vec<Line>,
    from_ms: u64,
    to_ms: u64,
    change: impl Fn(&mut BTreeMap<u32, u64>),
) -> Vec<Line> {
    let mut altered = 0;
    for line in &mut history {
        let Line::Operation(operation) = line else { continue };
        if !(from_ms * MS..to_ms * MS).contains(&operation.invoked) {
            continue;
        }
        if let Outcome::Ok(Answer::Pairs(pairs)) = &mut operation.outcome {
            let mut hash = pairs.iter().copied().collect();
            change(&mut hash);
            *pairs = hash.into_iter().collect();
            altered += 1;
        }
    }
    assert!(altered > 0, "reads were altered");
    history
}

fn assert_finding(history: &[Line], text: &str) {
    let verdict = verdict(history);
    assert!(is_found_by(&verdict, "bound"), "{text}: {verdict}");
    let is_named = verdict.findings.iter().any(|finding| finding.text.starts_with(text));
    assert!(is_named, "'{text}' is among\n{verdict}");
}

#[test]
fn the_valid_history_passes() {
    let verdict = verdict(&history());
    assert!(verdict.passed(), "{verdict}");
}

#[test]
fn partial_removal_is_found() {
    assert_finding(
        &alter(11_000, 11_400, |hash| {
            hash.remove(&3);
        }),
        "half gone",
    );
    assert_finding(
        &alter(33_000, 33_400, |hash| {
            hash.insert(13, 303);
        }),
        "half gone",
    );
}

#[test]
fn missing_fields_of_a_live_process_are_found() {
    assert_finding(
        &alter(5_000, 5_200, |hash| hash.retain(|field, _| *field >= 10)),
        "missing while",
    );
    // By now n1 has restored its fields, so the session loss is no excuse.
    assert_finding(
        &alter(45_000, 45_200, |hash| hash.retain(|field, _| *field < 10)),
        "missing while",
    );
}

#[test]
fn late_removal_is_found() {
    let stays =
        |hash: &mut BTreeMap<u32, u64>| hash.extend((0..5).map(|n| (n, 100 + u64::from(n))));
    let mut history = alter(12_000, 22_000, stays);
    // Drop the restarted process, which would overwrite the fields.
    let is_later = |line: &Line| match line {
        Line::Operation(Operation { call: Call::Bind { value, .. }, .. }) => *value / 100 == 2,
        line => line.at() >= 22_000 * MS || *line == process(14_000, 0, ProcessEvent::Started),
    };
    history.retain(|line| !is_later(line));
    assert_finding(&history, "still there too long");
}

#[test]
fn reappearing_fields_are_found() {
    let restore =
        |hash: &mut BTreeMap<u32, u64>| hash.extend((0..5).map(|n| (n, 100 + u64::from(n))));
    assert_finding(&alter(14_000, 14_400, restore), "came back");
}

#[test]
fn a_restore_may_apply_only_shortly_after_its_process_exits() {
    let mut ended = history();
    ended.retain(|line| *line != process(36_600, 1, ProcessEvent::SessionRenewed));
    ended.push(process(36_300, 1, ProcessEvent::Left));
    let is_n1_field = |field: &u32| (10..15).contains(field);
    let remove = |hash: &mut BTreeMap<u32, u64>| hash.retain(|field, _| !is_n1_field(field));
    let ended = alter_reads(ended, 37_500, 50_000, remove);
    let before = verdict(&ended);
    assert!(before.passed(), "{before}");
    let restore =
        |hash: &mut BTreeMap<u32, u64>| hash.extend((0..5).map(|n| (10 + n, 300 + u64::from(n))));
    assert_finding(&alter_reads(ended.clone(), 45_000, 45_400, restore), "came back");
    // Without a session loss, no restore can have been in flight.
    let mut kept = alter_reads(ended, 30_000, 36_350, restore);
    kept.retain(|line| *line != process(36_200, 1, ProcessEvent::SessionEnded));
    assert_finding(&alter_reads(kept, 36_350, 36_500, remove), "came back");
}

#[test]
fn a_leaving_process_may_restore_its_fields_only_if_it_reports_a_lost_session() {
    let remove = |hash: &mut BTreeMap<u32, u64>| hash.retain(|field, _| !(10..15).contains(field));
    let restore =
        |hash: &mut BTreeMap<u32, u64>| hash.extend((0..5).map(|n| (10 + n, 300 + u64::from(n))));
    // n1 is asked to leave before it learns of the loss, and its leave ends at 37 s.
    let mut renewed = alter(37_000, 50_000, remove);
    renewed.push(process(35_000, 1, ProcessEvent::Left));
    let mut unconfirmed = renewed.clone();
    unconfirmed.retain(|line| *line != process(36_600, 1, ProcessEvent::SessionRenewed));
    for history in [&renewed, &unconfirmed] {
        let verdict = verdict(history);
        assert!(verdict.passed(), "{verdict}");
    }
    assert_finding(&alter_reads(renewed, 37_500, 37_900, restore), "came back");
    assert_finding(&alter_reads(unconfirmed.clone(), 45_000, 45_400, restore), "came back");
    unconfirmed.retain(|line| *line != process(36_200, 1, ProcessEvent::SessionEnded));
    assert_finding(&unconfirmed, "came back");
}

#[test]
fn old_values_of_the_same_process_are_found() {
    let old = |hash: &mut BTreeMap<u32, u64>| hash.extend((0..5).map(|n| (n, 100 + u64::from(n))));
    assert_finding(&alter(20_000, 20_400, old), "stale");
}

/// Returns a history in which n1 binds a field at `first_ms`, n2 overwrites it at `second_ms` and
/// may die at `ends_ms`, and n1's value returns when n1 renews its session.
fn overwritten(first_ms: u64, second_ms: u64, ends_ms: Option<u64>) -> Vec<Line> {
    let mut history = history();
    let lost = second_ms.min(32_000);
    let gone = ends_ms.unwrap_or(36_650);
    for (from, to, value) in
        [(first_ms + 2, lost, 350), (second_ms + 2, gone, 950), (36_650, 50_000, 350)]
    {
        history = alter_reads(history, from, to, |hash| {
            hash.insert(15, value);
        });
    }
    history.push(bind(1, first_ms, 15, 350));
    history.push(bind(2, second_ms, 15, 950));
    history.extend(ends_ms.map(|at| process(at, 2, ProcessEvent::Killed)));
    history
}

#[test]
fn a_lost_field_may_be_restored_once_its_replacement_is_gone() {
    let verdict = verdict(&overwritten(29_000, 33_000, Some(34_000)));
    assert!(verdict.passed(), "{verdict}");
    // n2 is still alive, so its value must stay.
    assert_finding(&overwritten(29_000, 33_000, None), "stale");
    // n1 still had its session when the field was overwritten.
    assert_finding(&overwritten(20_000, 25_000, Some(34_000)), "stale");
}

#[test]
fn a_value_that_was_never_bound_is_found() {
    assert_finding(
        &alter(5_000, 5_200, |hash| {
            hash.insert(99, 1);
        }),
        "read what nobody has bound",
    );
    assert_finding(
        &alter(5_000, 5_200, |hash| {
            hash.insert(2, 303);
        }),
        "read what nobody has bound",
    );
}

#[test]
fn a_session_that_ends_without_a_reason_is_found() {
    let mut history = history();
    history.retain(|line| !matches!(line, Line::Fault { .. }));
    let verdict = check(&history, &rules());
    let text = "a session ended while its process lived and nothing was wrong";
    assert!(verdict.findings.iter().any(|finding| finding.text == text), "{verdict}");
}

#[test]
fn a_bind_during_a_leave_ends_with_the_leaving_process() {
    let visible_until = |ms| {
        let mut history = alter(10_030, ms, |hash| hash.extend([(7, 107)]));
        history[3] = process(10_000, 0, ProcessEvent::Left);
        history.push(bind(0, 10_020, 7, 107));
        history
    };
    assert!(!is_found_by(&verdict(&visible_until(12_000)), "bound"));
    assert_finding(&visible_until(13_000), "half gone");
}

#[test]
fn a_bind_after_the_request_to_leave_may_vanish_before_the_exit() {
    // The checker judges the missing bind with the lowest value.
    let ending_with = |exit| {
        let mut history = alter(10_030, 12_000, |hash| hash.extend([(7, 7)]));
        history[3] = process(13_000, 0, exit);
        history.push(process(10_000, 0, ProcessEvent::SessionEnded));
        history.push(bind(0, 10_020, 7, 7));
        let findings = verdict(&history).findings;
        findings.iter().any(|it| it.text.contains("missing while its process lives"))
    };
    assert!(!ending_with(ProcessEvent::Left));
    assert!(ending_with(ProcessEvent::Killed));
}
