//! Tests the pub/sub checker by altering one valid history.
//!
//! Publishers 1 (n1) and 2 (n2) alternate between channels a and b every 10 ms. Subscriber 10
//! listens to a. Subscriber 11 listens to both, and leaves b for a while. At 2 s the link from n1
//! breaks: subscriber 10 misses messages and gets a loss notice.

use super::{is_found_by, rules, verdict};
use crate::check::history::{
    Answer, Call, FaultOutcome, Line, LossCause, Nanos, Operation, Outcome, ProcessEvent,
};
use crate::check::{Rules, check};

const MS: Nanos = 1_000_000;

fn publish(publisher: u32, number: u64) -> Line {
    let invoked = number * 10 * MS + u64::from(publisher);
    let (client, node) = (publisher, u8::try_from(publisher).expect("small"));
    let key = if number.is_multiple_of(2) { "a" } else { "b" }.to_owned();
    let outcome = match number {
        50 => Outcome::Unknown("timeout".into()),
        51 => Outcome::Failed("refused".into()),
        _ => Outcome::Ok(Answer::None),
    };
    let (call, returned, index) = (Call::Publish { number }, invoked + MS, None);
    Line::Operation(Operation { client, node, key, call, invoked, returned, outcome, index })
}

fn delivery(subscriber: u32, publisher: u32, number: u64) -> Line {
    let channel = if number.is_multiple_of(2) { "a" } else { "b" }.to_owned();
    let at = number * 10 * MS + 3 * MS + u64::from(publisher);
    Line::Heard { at, node: 3, subscriber, channel, publisher, number }
}

fn history() -> Vec<Line> {
    let subscribed = |subscriber, channel: &str, at_ms: u64| Line::Subscribed {
        invoked: (at_ms - 1) * MS,
        at: at_ms * MS,
        node: 3,
        subscriber,
        channel: channel.to_owned(),
    };
    let mut lines = vec![subscribed(10, "a", 105), subscribed(11, "a", 5), subscribed(11, "b", 5)];
    for number in 1..=500 {
        for publisher in [1, 2] {
            lines.push(publish(publisher, number));
            let is_lost = publisher == 1 && (200..=210).contains(&number) || number == 50;
            if number.is_multiple_of(2) && number > 10 && !is_lost {
                lines.push(delivery(10, publisher, number));
            }
            let is_away = number % 2 == 1 && (300..=350).contains(&number);
            if !is_away && number != 51 {
                lines.push(delivery(11, publisher, number));
            }
        }
        if number == 300 {
            let (invoked, at, channel) = (2_998 * MS, 3_000 * MS, "b".to_owned());
            lines.push(Line::Unsubscribed { invoked, at, node: 3, subscriber: 11, channel });
        }
        if number == 350 {
            lines.push(subscribed(11, "b", 3_505));
        }
        if number == 211 {
            let (at, cause) = (2_115 * MS, LossCause::Link(1));
            lines.push(Line::Lost { at, node: 3, subscriber: 10, cause, count: Some(11) });
        }
    }
    lines.push(Line::Note { at: 10_000 * MS, text: "the end".to_owned() });
    lines
}

fn index_of(history: &[Line], wanted: &Line) -> usize {
    history.iter().position(|line| line == wanted).expect("it is there")
}

fn assert_finding(history: &[Line], text: &str) {
    let verdict = verdict(history);
    assert!(is_found_by(&verdict, "pubsub"), "{text}: {verdict}");
    let is_named = verdict.findings.iter().any(|finding| finding.text.contains(text));
    assert!(is_named, "'{text}' is among\n{verdict}");
}

#[test]
fn the_valid_history_passes() {
    let verdict = verdict(&history());
    assert!(verdict.passed(), "{verdict}");
}

#[test]
fn a_silent_gap_is_found() {
    for number in [12, 100, 280, 500] {
        let mut history = history();
        history.retain(|line| *line != delivery(10, 2, number));
        assert_finding(&history, "silent gap: 1 messages");
    }
    let mut history = history();
    history.retain(|line| !matches!(line, Line::Lost { .. }));
    assert_finding(&history, "silent gap: 6 messages");
}

#[test]
fn a_subscription_ends_with_the_process_that_confirmed_it() {
    // Subscriber 10 asks at 104 ms, is confirmed at 105 ms, and then hears nothing.
    let with_restart = |left_us: u64, started_us: u64| {
        let mut history = history();
        history
            .retain(|line| !matches!(line, Line::Heard { subscriber: 10, .. } | Line::Lost { .. }));
        let events = [
            (0, ProcessEvent::Started),
            (left_us, ProcessEvent::Left),
            (started_us, ProcessEvent::Started),
        ];
        history.extend(events.map(|(us, what)| Line::Process { at: us * 1_000, node: 3, what }));
        history
    };
    for left_us in [103_000, 104_500, 106_000] {
        let verdict = verdict(&with_restart(left_us, 400_000));
        assert!(verdict.passed(), "asked to leave at {left_us} µs: {verdict}");
    }
    assert_finding(&with_restart(50_000, 100_000), "silent gap");
}

#[test]
fn a_silent_gap_is_found_during_a_leave() {
    for left_ms in [104, 500] {
        let mut history = history();
        history.push(Line::Process { at: left_ms * MS, node: 3, what: ProcessEvent::Left });
        assert!(verdict(&history).passed());
        history.retain(|line| *line != delivery(10, 2, 100));
        assert_finding(&history, "silent gap: 1 messages");
    }
}

#[test]
fn a_late_or_unrelated_loss_notice_excuses_no_gap() {
    for (at, cause) in [(2_115, LossCause::Link(2)), (2_115, LossCause::Keyspace)] {
        let mut history = history();
        for line in &mut history {
            if let Line::Lost { at: notice_at, cause: notice_cause, .. } = line {
                (*notice_at, *notice_cause) = (at * MS, cause);
            }
        }
        assert_finding(&history, "silent gap");
    }
    let mut late = history();
    for line in &mut late {
        if let Line::Lost { at, .. } = line {
            *at = 2_400 * MS;
        }
    }
    assert_finding(&late, "silent gap");
}

#[test]
fn an_underreported_loss_is_found() {
    let mut history = history();
    for line in &mut history {
        if let Line::Lost { count, .. } = line {
            *count = Some(3);
        }
    }
    assert_finding(&history, "only 3 were told");
}

#[test]
fn reordering_and_duplicates_are_found() {
    let mut history = history();
    let (one, two) =
        (index_of(&history, &delivery(10, 2, 30)), index_of(&history, &delivery(10, 2, 32)));
    history.swap(one, two);
    assert_finding(&history, "out of order");
    let mut history = super::messages::history();
    history.insert(index_of(&history, &delivery(10, 2, 32)), delivery(10, 2, 32));
    assert_finding(&history, "repeated");
    // Reorder one publisher's messages across two channels.
    let mut history = super::messages::history();
    let (one, two) =
        (index_of(&history, &delivery(11, 2, 30)), index_of(&history, &delivery(11, 2, 31)));
    history.swap(one, two);
    assert_finding(&history, "out of order");
    let rules = Rules { order_across_channels: false, ..rules() };
    assert!(check(&history, &rules).passed());
}

#[test]
fn unpublished_or_misrouted_messages_are_found() {
    let mut history = history();
    history.insert(index_of(&history, &delivery(10, 2, 32)), delivery(10, 7, 32));
    assert_finding(&history, "invented");
    let mut history = super::messages::history();
    let at = index_of(&history, &delivery(11, 1, 53));
    history.insert(at, delivery(11, 1, 51));
    assert_finding(&history, "surely failed");
    let mut history = super::messages::history();
    for line in &mut history {
        if let Line::Heard { subscriber: 11, channel, number: 80, .. } = line {
            *channel = "b".to_owned();
        }
    }
    assert_finding(&history, "crossed");
}

#[test]
fn a_delivery_without_a_subscription_is_found() {
    let mut history = history();
    history.insert(index_of(&history, &delivery(11, 1, 306)), delivery(11, 1, 305));
    assert_finding(&history, "heard while not subscribed");
}

#[test]
fn silent_loss_during_a_partition_passes_only_if_allowed() {
    let mut history = history();
    history.retain(|line| *line != delivery(10, 2, 12));
    history.push(Line::Fault {
        at: 50 * MS,
        until: Some(200 * MS),
        family: "halves".into(),
        text: String::new(),
        outcome: FaultOutcome::Installed,
    });
    assert!(verdict(&history).is_broken());
    assert!(check(&history, &Rules { untold_while_apart: true, ..rules() }).passed());
}
