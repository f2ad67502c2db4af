//! Tests of the pending writes.

use std::time::Duration;

use quorate_data::command::{Command, HashCommand, Operation};

use super::*;

fn hset(field: &str) -> Request {
    let key = "h".into();
    let field = field.to_owned().into();
    let value = "v".into();
    let command = HashCommand::SetIfAbsent { key, field, value };
    Request::One(Operation::new(0, Command::Hash(command)))
}

/// Returns a submission of one write, and the receiver of its reply.
fn submission(field: &str, deadline: Instant) -> (Submission, ReplyReceiver) {
    let (done, reply) = oneshot::channel();
    (
        Submission {
            number: 1,
            requests: vec![hset(field)],
            bytes: 1,
            deadline,
            sequence: None,
            done,
        },
        reply,
    )
}

fn outcome(event: Event) -> Outcome {
    let served = Vec::new();
    let taken = Vec::new();
    let notifications = Vec::new();
    Outcome { event, served, taken, notifications }
}

fn with_open_session() -> PendingWrites {
    let (outbox, _notices) = crate::session::notices::channel();
    let node = NodeId::from_random(1);
    let pending = PendingWrites::new(node, Clients::default(), 1 << 20, outbox);
    pending.begin_session(7);
    let session = SessionId(3);
    let replaced = None;
    pending.settle(1, outcome(Event::Opened { session, node, nonce: 7, replaced }));
    pending
}

#[tokio::test(start_paused = true)]
async fn a_refused_resend_leaves_the_outcome_unknown() {
    let pending = with_open_session();
    let now = Instant::now();
    let (write, mut answer) = submission("twice", now);
    let sent = pending.add(vec![write]).unwrap();
    assert_eq!(pending.resend_all().len(), 1);
    pending.stream_closed(Some(sent.serial));
    pending.expire(now);
    assert_eq!(answer.try_recv().unwrap(), Err(Error::Unknown));
}

#[tokio::test(start_paused = true)]
async fn expired_requests_are_removed_only_from_unlogged_batches() {
    let pending = with_open_session();
    let session = SessionId(3);
    let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(1));
    let (first, mut late) = submission("late", now);
    let (second, mut early) = submission("early", later);
    let sent = pending.add(vec![first, second]).unwrap();
    assert_eq!(sent.requests.len(), 2);
    // Refused as a whole: it is in no log.
    pending.stream_closed(Some(sent.serial));
    pending.expire(now);
    assert_eq!(late.try_recv().unwrap(), Err(Error::TryAgain));
    let [again] = &pending.resend_all()[..] else { panic!("one batch") };
    assert_eq!((again.serial, &again.requests[..]), (sent.serial, &[hset("early")][..]));
    // Now the batch may be in a log, so it stays unchanged.
    pending.stream_closed(None);
    pending.expire(later);
    assert_eq!(early.try_recv().unwrap(), Err(Error::Unknown));
    assert_eq!(pending.resend_all()[0].requests.len(), 1);
    let replies = [Reply::Integer(1)].into();
    pending.settle(2, outcome(Event::Replied { session, serial: 1, replies }));
    assert_eq!(pending.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn replies_to_another_owner_of_the_session_id_complete_no_write() {
    let pending = with_open_session();
    let (write, mut answer) = submission("mine", Instant::now());
    let ForwardedBatch { session, serial, .. } = pending.add(vec![write]).unwrap();
    pending.retire();
    pending.leave_formation();
    pending.settle_snapshot(9, &Excerpt::default(), &Excerpt::default());
    assert_eq!(pending.known_session(), None);
    let replies = [Reply::Integer(1)].into();
    pending.settle(10, outcome(Event::Replied { session, serial, replies }));
    assert!(pending.is_session_lost());
    pending.begin_session(8);
    assert_eq!(answer.try_recv().unwrap(), Err(Error::Unknown));
}

#[test]
fn an_announced_session_stays_behind_in_its_formation() {
    let pending = with_open_session();
    pending.begin_session(8);
    pending.announce_session(8, SessionId(5));
    assert_eq!(pending.known_session(), Some(SessionId(5)));
    pending.leave_formation();
    assert_eq!(pending.known_session(), None);
}

#[tokio::test(start_paused = true)]
async fn only_a_lone_write_skips_the_queue() {
    let pending = with_open_session();
    let (submissions, mut queue) = mpsc::channel(8);
    let (stream, mut sent) = mpsc::channel(8);
    let send = |field, may_skip| {
        let write = submission(field, Instant::now()).0;
        pending.send(write, submissions.try_reserve().unwrap(), may_skip);
    };
    let finish = |ForwardedBatch { session, serial, .. }| {
        let replies = [Reply::Ok].into();
        pending.settle(serial + 1, outcome(Event::Replied { session, serial, replies }));
    };

    pending.open_direct(&stream, &queue);
    send("urgent", false);
    pending.open_direct(&stream, &queue);
    send("behind a queued one", true);
    assert_eq!((sent.len(), queue.len()), (0, 2));
    while let Ok(write) = queue.try_recv() {
        finish(pending.add(vec![write]).unwrap());
    }

    pending.open_direct(&stream, &queue);
    send("alone", true);
    send("behind one in flight", true);
    assert_eq!((sent.len(), queue.len()), (1, 1));
    let second = pending.add(vec![queue.try_recv().unwrap()]).unwrap();
    finish(sent.try_recv().unwrap());
    finish(second);

    pending.open_direct(&stream, &queue);
    send("soon after an overlap", true);
    assert_eq!((sent.len(), queue.len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn only_the_commit_of_the_first_batch_releases_a_backlog() {
    let pending = with_open_session();
    let add = |field| pending.add(vec![submission(field, Instant::now()).0]).unwrap();
    let [first, second] = ["a", "b"].map(add);
    assert!(!pending.note_commit(first.session, first.serial), "nothing waits for it");
    pending.set_backlog(true);
    assert!(!pending.note_commit(second.session, second.serial));
    assert!(!pending.note_commit(SessionId(4), first.serial));
    assert_eq!(pending.uncommitted_len(), 2);
    assert!(pending.note_commit(first.session, first.serial));
    assert_eq!((pending.uncommitted_len(), pending.len()), (1, 2));
    let replies = [Reply::Ok].into();
    let event = Event::Replied { session: first.session, serial: first.serial, replies };
    pending.settle(2, outcome(event));
    assert_eq!((pending.uncommitted_len(), pending.len()), (1, 1));
}
