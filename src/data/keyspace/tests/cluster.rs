//! The feature level and the shared settings in the state.
//!
//! Tests how commands and configurations change them, and that a snapshot keeps them.

use quorate_base::time::Timestamp;

use crate::command::cluster::{Agreement, Capacity};
use crate::command::settings::{Setting, Settings};
use crate::command::{Action, Command, Entry, Level, Operation, Reply, Request};
use crate::keyspace::{Keyspace, Limits, Restore};

fn settings(changes: &[(Setting, &str)]) -> Settings {
    Settings::default().with(changes.iter().map(|(it, text)| (*it, it.parse(text).unwrap())))
}

pub(super) fn agree(keyspace: &mut Keyspace, configured: Settings) {
    let capacity = Capacity { value_max: 31 << 20, state_max: 1 << 30 };
    let action = Action::Agree(Box::new(Agreement { level: Level::V0_3, configured, capacity }));
    keyspace.apply(1, &Entry { at: Timestamp::ZERO, action });
}

fn level_3_keyspace() -> Keyspace {
    let mut keyspace = Keyspace::at_start_of_log(Limits::default());
    agree(&mut keyspace, Settings::default());
    keyspace
}

/// Runs a command and returns its error text, or an empty string on success.
fn run(keyspace: &mut Keyspace, line: &str) -> String {
    let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let reply = Command::parse(&words).map(|command| {
        keyspace.apply_request(Timestamp::ZERO, &Request::One(Operation::new(0, command)))
    });
    if let Reply::Error(error) = Reply::from_result(reply) {
        error.to_string()
    } else {
        String::new()
    }
}

fn in_effect(keyspace: &Keyspace) -> Settings {
    keyspace.shared().unwrap().in_effect
}

fn round_trip(keyspace: &Keyspace) -> Keyspace {
    let mut restore = Restore::new(Limits::default());
    keyspace.snapshot().chunks().for_each(|chunk| restore.feed(&chunk).unwrap());
    restore.finish().unwrap()
}

#[test]
fn a_command_above_the_level_has_no_effect() {
    let mut keyspace = Keyspace::at_start_of_log(Limits::default());
    assert!(run(&mut keyspace, "QUORATE.SET voters_target 5").contains("needs feature level 3"));
    assert_eq!(
        (round_trip(&keyspace).level(), round_trip(&keyspace).shared()),
        (Level::V0_2, None)
    );
}

#[test]
fn notification_flags_of_the_cluster_survive_a_snapshot() {
    let mut keyspace = level_3_keyspace();
    let command = Command::Cluster(crate::command::ClusterCommand::Notify(64));
    keyspace.apply_request(Timestamp::ZERO, &Request::One(Operation::new(0, command)));
    assert_eq!(round_trip(&keyspace).notify_choice(), Some((64, keyspace.revision())));
    assert_eq!(keyspace.fork().notify_choice(), keyspace.notify_choice());
}

#[test]
fn new_value_max_applies_also_after_a_snapshot() {
    let mut keyspace = level_3_keyspace();
    assert_eq!(run(&mut keyspace, "QUORATE.SET value_max 4 cluster.key_max 4"), "");
    for mut keyspace in [round_trip(&keyspace), keyspace.fork(), keyspace] {
        assert_eq!(keyspace.level(), Level::V0_3);
        assert_eq!(run(&mut keyspace, "APPEND k 1234"), "");
        assert!(run(&mut keyspace, "APPEND k 5").contains("5 bytes, limit 4"));
    }
}

#[test]
fn invalid_settings_are_refused_atomically() {
    let mut keyspace = level_3_keyspace();
    for (words, expected) in [
        (
            "voters_target 5 heartbeat_interval 150ms",
            "at most half of cluster.election_timeout_min",
        ),
        ("election_timeout_max 1day", "at most 60s"),
        ("session_timeout 11ms", "at least 200ms"),
        ("voters_target 2", "is not 1, 3 or 5"),
        ("value_max 32MiB", "raise transport.frame_max"),
        ("heartbeat_interval 100", "is not a duration"),
        ("voters 5", "'voters' is no shared setting; these are: voters_target,"),
        ("key_max 1 key_max 2", "given twice"),
        ("key_max 1 value_max", "wrong number of arguments"),
    ] {
        let error = run(&mut keyspace, &format!("QUORATE.SET {words}"));
        assert!(error.contains(expected), "{words}: {error}");
    }
    assert_eq!(in_effect(&keyspace), Settings::default());
}

#[test]
fn a_value_from_a_command_lasts_until_its_key_changes_in_all_configurations() {
    let voters = (Setting::VotersTarget, "5");
    let session = (Setting::SessionTimeout, "3s");
    let mut keyspace = level_3_keyspace();
    assert_eq!(run(&mut keyspace, "QUORATE.SET voters_target 5"), "");
    agree(&mut keyspace, settings(&[session]));
    assert_eq!(in_effect(&keyspace), settings(&[voters, session]));
    let single_voter = settings(&[(Setting::VotersTarget, "1"), session]);
    agree(&mut keyspace, single_voter);
    assert_eq!(in_effect(&keyspace), single_voter);
}

#[test]
fn conflicting_configuration_overrides_values_from_commands() {
    let mut keyspace = level_3_keyspace();
    assert_eq!(run(&mut keyspace, "QUORATE.SET heartbeat_interval 100ms"), "");
    let quick = settings(&[(Setting::ElectionTimeoutMin, "150ms")]);
    agree(&mut keyspace, quick);
    assert_eq!(in_effect(&keyspace), quick);
}

#[test]
fn a_snapshot_of_a_later_level_is_refused_with_both_levels() {
    let mut keyspace = level_3_keyspace();
    keyspace.level = Level::new(Level::NEWEST.number() + 1);
    let mut chunk = keyspace.snapshot().chunks().next().unwrap().to_vec();
    // Items that this release does not know.
    chunk[8..].fill(200);
    let error = Restore::new(Limits::default()).feed(&chunk).unwrap_err().to_string();
    assert!(error.contains("feature level 7") && error.contains("up to 6"), "{error}");
}
