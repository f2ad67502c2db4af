//! Claims in the state: owners, epochs, saved states, expiry and size.
//!
//! After each entry, a restored snapshot must equal the state.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::{Timestamp, UnixOffset};

use super::excerpt::apply_checked;
use super::snapshot::{chunks, restore};
use crate::command::claim::Delta;
use crate::command::settings::{Setting, Settings};
use crate::command::{Action, ClaimCommand, Command, Entry, Level, Operation, Reply, Request};
use crate::keyspace::{Event, FAILURES_MAX, Keyspace, Limits};

const RETENTION: Duration = Duration::from_secs(100);
const ACCEPTED: Reply = Reply::Integer(1);
const NOT_OWNER: Reply = Reply::Integer(0);

fn batch(session: SessionId, serial: u64, command: Command) -> Action {
    let requests = [Request::One(Operation::new(0, command))].into();
    Action::Batch { session, serial, acknowledged: serial - 1, requests }
}

fn take(name: &'static str) -> ClaimCommand {
    ClaimCommand::Take { name: name.into(), keep: RETENTION }
}

fn save(epoch: u64, state: impl Into<Bytes>) -> ClaimCommand {
    ClaimCommand::Save { name: "n".into(), epoch, state: state.into() }
}

/// Adds one owned and one vacant name to the golden state.
pub(super) fn add_golden(keyspace: &mut Keyspace, session: SessionId, serial: u64) {
    let release = ClaimCommand::Release { name: "v".into(), epoch: None, state: Some("s".into()) };
    for (serial, command) in (serial..).zip([take("o"), take("v"), release]) {
        let action = batch(session, serial, Command::Claim(command));
        keyspace.apply(100 + serial, &Entry { at: keyspace.now(), action });
    }
}

struct Log {
    keyspace: Keyspace,
    index: u64,
    now: Timestamp,
}

impl Log {
    fn new() -> Self {
        let now = Timestamp::from_millis(1_800_000_000_000);
        Self { keyspace: Keyspace::new(Limits::default()), index: 0, now }
    }

    fn apply(&mut self, action: Action) -> Event {
        self.index += 1;
        let event =
            apply_checked(&mut self.keyspace, self.index, &Entry { at: self.now, action }).event;
        let copy = restore(&chunks(&self.keyspace)).unwrap();
        assert_eq!((chunks(&copy), copy.usage()), (chunks(&self.keyspace), self.keyspace.usage()));
        assert_eq!(copy.next_deadline(), self.keyspace.next_deadline());
        event
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now.saturating_add(time);
        self.apply(Action::Tick);
    }

    fn open(&mut self) -> SessionId {
        let placement = Placement::new("a", "127.0.0.1:1".parse().unwrap());
        self.apply(Action::Open { nonce: 1, node: NodeId::from_random(self.index + 1), placement });
        SessionId(self.index)
    }

    fn command(&mut self, session: SessionId, command: Command) -> Reply {
        let serial = self.keyspace.sessions()[&session].last_serial() + 1;
        let Event::Replied { replies, .. } = self.apply(batch(session, serial, command)) else {
            panic!("no reply")
        };
        replies[0].clone()
    }

    fn claim(&mut self, session: SessionId, command: ClaimCommand) -> Reply {
        self.command(session, Command::Claim(command))
    }

    /// Takes the name `n`. Returns the epoch, the saved state, and whether a state was discarded.
    fn take(&mut self, session: SessionId) -> (u64, Reply, bool) {
        let Reply::Array(reply) = self.claim(session, take("n")) else { panic!("not taken") };
        let Reply::Integer(epoch) = reply[0] else { panic!("{reply:?}") };
        (epoch.cast_unsigned(), reply[1].clone(), reply[2] == ACCEPTED)
    }

    /// Takes the name in a new session that ends after `after` without saving.
    fn take_and_die(&mut self, after: Duration) -> (Reply, bool) {
        let session = self.open();
        let (_, saved, is_discarded) = self.take(session);
        self.advance(after);
        self.apply(Action::Expire { session });
        (saved, is_discarded)
    }

    /// Leaves the name vacant with a saved state. Returns its last owner's epoch.
    fn leave_state(&mut self) -> u64 {
        let session = self.open();
        let (epoch, ..) = self.take(session);
        assert_eq!(self.claim(session, save(epoch, "s")), ACCEPTED);
        self.apply(Action::Expire { session });
        epoch
    }
}

#[test]
fn only_the_owner_saves_and_only_under_its_epoch() {
    let mut log = Log::new();
    let a = log.open();
    let b = log.open();
    let (first, saved, _) = log.take(a);
    assert_eq!(saved, Reply::Nil);
    assert_eq!([log.claim(a, take("n")), log.claim(b, take("n"))], [Reply::Nil, Reply::Nil]);
    assert_eq!(log.claim(b, save(first, "b")), NOT_OWNER);
    let release =
        |epoch| ClaimCommand::Release { name: "n".into(), epoch, state: Some("r".into()) };
    assert_eq!(
        [log.claim(b, release(None)), log.claim(a, release(Some(first)))],
        [NOT_OWNER, ACCEPTED]
    );
    assert_eq!(log.claim(a, save(first, "vacant")), NOT_OWNER);
    let (second, saved, _) = log.take(a);
    assert_eq!((second > first, saved), (true, Reply::Bulk("r".into())));
    let finish = |epoch| ClaimCommand::Finish { name: "n".into(), epoch };
    for stale in [save(first, "old"), release(Some(first)), finish(first)] {
        assert_eq!(log.claim(a, stale), NOT_OWNER);
    }
    log.command(a, Command::parse(&["FLUSHALL".into()]).unwrap());
    assert_eq!(log.claim(a, finish(second)), ACCEPTED);
    assert_eq!(log.keyspace.usage().used, 0);
    let (third, saved, _) = log.take(b);
    assert_eq!((third > second, saved), (true, Reply::Nil));
}

#[test]
fn saved_state_outlives_its_owner_until_it_expires() {
    let mut log = Log::new();
    log.take_and_die(Duration::ZERO);
    assert_eq!(log.keyspace.usage().used, 0, "a name without a state goes with its owner");
    log.leave_state();
    log.advance(RETENTION - Duration::from_millis(1));
    assert_eq!(log.keyspace.claims().vacant(0).count(), 1);
    assert_eq!(log.take_and_die(RETENTION * 2).0, Reply::Bulk("s".into()));
    assert_eq!(log.keyspace.next_deadline(), Some(log.now.saturating_add(RETENTION)));
    log.advance(RETENTION);
    assert_eq!((log.keyspace.usage().used, log.keyspace.claims().vacant(0).count()), (0, 0));
}

#[test]
fn a_claim_whose_owners_keep_dying_is_given_up_and_keeps_its_state() {
    let mut log = Log::new();
    let kept = (Reply::Bulk("s".into()), false);
    log.leave_state();
    for _ in 0..2 * FAILURES_MAX {
        assert_eq!(log.take_and_die(Duration::from_secs(60)), kept);
    }
    for _ in 0..FAILURES_MAX {
        assert_eq!(log.take_and_die(Duration::from_secs(1)), kept);
    }
    for _ in 0..=u8::MAX {
        assert_eq!(log.take_and_die(Duration::ZERO), (kept.0.clone(), true));
    }
    assert_eq!(log.take_and_die(Duration::from_secs(60)), (kept.0.clone(), true));
    assert_eq!(log.take_and_die(Duration::ZERO), kept);
}

#[test]
fn a_log_below_level_6_still_discards_the_state_of_a_claim_that_is_given_up() {
    let mut log = Log::new();
    log.keyspace.level = Level::V0_5;
    log.leave_state();
    for _ in 0..FAILURES_MAX {
        log.take_and_die(Duration::ZERO);
    }
    assert_eq!(log.take_and_die(Duration::ZERO), (Reply::Nil, true));
}

#[test]
fn epochs_increase_despite_lost_entries_and_a_clock_set_back() {
    let mut log = Log::new();
    log.apply(Action::SetUnixTime { offset: UnixOffset::from_millis(86_400_000) });
    log.leave_state();
    log.apply(Action::SetUnixTime { offset: UnixOffset::from_millis(-86_400_000) });
    let mut survivor = Log { keyspace: log.keyspace.fork(), ..log };
    let lost = (0..20).map(|_| log.leave_state()).max().unwrap();
    survivor.advance(Duration::from_millis(1));
    assert!(survivor.leave_state() > lost);
}

#[test]
fn epochs_increase_when_joining_a_cluster_whose_clock_is_behind() {
    let mut left = Log::new();
    let mut joined = Log::new();
    joined.now = Timestamp::from_millis(left.now.as_millis() - 500_000);
    joined.apply(Action::SetUnixTime { offset: UnixOffset::from_millis(500_000) });
    let before = (0..20).map(|_| left.leave_state()).max().unwrap();
    joined.advance(Duration::from_millis(1));
    let after = joined.leave_state();
    assert!(before < after && after < 1 << 53);
}

#[test]
fn claims_count_in_the_size_of_the_state() {
    let mut log = Log::new();
    let limits = [(Setting::StateMax, 1 << 20), (Setting::ValueMax, 1 << 20)];
    super::cluster::agree(&mut log.keyspace, Settings::default().with(limits));
    let session = log.open();
    let (epoch, ..) = log.take(session);
    let refusal =
        |reply| if let Reply::Error(error) = reply { error.to_string() } else { String::new() };
    assert!(refusal(log.claim(session, save(epoch, vec![0; 1 << 20]))).starts_with("OOM"));
    assert!(refusal(log.claim(session, save(epoch, vec![0; 2 << 20]))).contains("1048576"));
    for _ in 0..2 {
        assert_eq!(log.claim(session, save(epoch, vec![0; (1 << 20) - 500])), ACCEPTED);
    }
    assert_eq!(log.keyspace.usage().used, (1 << 20) - 500 + 384 + 1);
    assert!(refusal(log.claim(session, take("other"))).starts_with("OOM"));
}

#[test]
fn a_patch_needs_its_owner_its_base_and_valid_ranges() {
    let mut log = Log::new();
    let session = log.open();
    let (epoch, ..) = log.take(session);
    let patch = |epoch, start, len| {
        let mut delta = Delta::between(&[1; 200], &[1; 200]).unwrap();
        (delta.pieces[0].start, delta.pieces[0].len) = (start, len);
        ClaimCommand::Patch { name: "n".into(), epoch, delta, releases: true }
    };
    for base in [2, 1] {
        assert_eq!(log.claim(session, patch(epoch, 0, 3)), Reply::Nil);
        log.claim(session, save(epoch, vec![base; 200]));
    }
    assert_eq!(log.claim(session, patch(epoch + 1, 0, 3)), NOT_OWNER);
    assert_eq!(log.claim(session, patch(epoch, 198, 3)), Reply::Nil);
    assert_eq!(log.claim(session, patch(epoch, u64::MAX, 3)), Reply::Nil);
    assert!(matches!(log.claim(session, patch(epoch, 0, u64::MAX)), Reply::Error(_)));
    assert_eq!(log.claim(session, patch(epoch, 0, 3)), ACCEPTED);
    assert_eq!(log.take(session).1, Reply::Bulk(vec![1; 3].into()));
}

#[test]
fn from_level_4_the_claims_of_rooms_have_a_reserve() {
    let mut log = Log::new();
    let session = log.open();
    let (epoch, ..) = log.take(session);
    log.claim(session, save(epoch, vec![0; 65_536]));
    log.apply(super::memory::agreement(65_536).action);
    let release = |len| ClaimCommand::Release {
        name: "room:1".into(),
        epoch: None,
        state: Some(vec![0; len].into()),
    };
    for (level, command, is_refused) in [
        (Level::V0_3, take("room:1"), true),
        (Level::V0_4, take("lock"), true),
        (Level::V0_4, take("room:1"), false),
        (Level::V0_4, release(8000), true),
        (Level::V0_4, release(7700), false),
        (Level::V0_4, take("room:2"), true),
    ] {
        log.keyspace.level = level;
        assert_eq!(matches!(log.claim(session, command), Reply::Error(_)), is_refused);
    }
}
