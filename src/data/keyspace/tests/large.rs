//! Tests of large collections: deferred replies, deferred freeing and cost estimates.

use std::ops::ControlFlow;

use quorate_base::ids::SessionId;
use quorate_base::time::Timestamp;

use crate::command::{Action, Command, Entry, Operation, Reply, Request};
use crate::keyspace::{Answer, ELEMENTS_MAX, Effects, Keyspace, Limits, Seen, too_many_elements};

const ELEMENTS: usize = 3000;

fn operation(line: &str) -> Operation {
    let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
    Operation::new(0, Command::parse(&words).unwrap())
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    keyspace.apply_request(Timestamp::ZERO, &Request::One(operation(line)))
}

/// Returns a keyspace with many keys, two overlapping large sets and other large values.
fn filled() -> Keyspace {
    let mut keyspace = Keyspace::new(Limits::default());
    let mut fill = |verb: &str, element: &dyn Fn(usize) -> String| {
        let elements: Vec<_> = (0..ELEMENTS).map(element).collect();
        run(&mut keyspace, &format!("{verb} {}", elements.join(" ")));
    };
    fill("SADD s", &|number| number.to_string());
    fill("SADD t", &|number| format!("x{number} {number}"));
    fill("HSET h", &|number| format!("f{number} v"));
    fill("RPUSH l", &|number| number.to_string());
    fill("ZADD z", &|number| format!("{number} m{number}"));
    fill("MSET", &|number| format!("key:{number} v"));
    run(&mut keyspace, "SETBIT bits 7999999 1");
    run(&mut keyspace, &format!("MSET one {} two {}", "ab".repeat(1000), "ba".repeat(1500)));
    keyspace
}

/// Drives `answer` to completion. Returns the reply and the number of steps.
fn complete(mut answer: Answer) -> (Reply, usize) {
    for steps in 1.. {
        match answer.go_on() {
            ControlFlow::Break(reply) => return (reply, steps),
            ControlFlow::Continue(rest) => answer = rest,
        }
    }
    unreachable!("a reply ends")
}

#[test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
fn large_reply_is_built_in_steps_and_ignores_later_writes() {
    let reads = [
        "SMEMBERS s",
        "SUNION s t",
        "SINTER s t",
        "SDIFF t s",
        "SINTERCARD 2 s t",
        "SRANDMEMBER s 2000",
        "SRANDMEMBER s -9000",
        "SSCAN s 0 COUNT 5000",
        "HGETALL h",
        "HKEYS h",
        "HVALS h",
        "HRANDFIELD h 2500 WITHVALUES",
        "HRANDFIELD h -5000",
        "HSCAN h 0 COUNT 2900",
        "HSCAN h 0 COUNT 2900 NOVALUES",
        "GEOSEARCH z FROMMEMBER m0 BYRADIUS 1 km DESC WITHDIST",
        "LRANGE l 5 -7",
        "ZRANGE z 5 -7 WITHSCORES",
        "ZREVRANGEBYSCORE z +inf 9",
        "ZUNION 2 z t WITHSCORES",
        "ZINTERCARD 2 z z",
        "ZRANDMEMBER z -5000",
        "ZSCAN z 0 COUNT 2900",
        "KEYS *",
        "KEYS key:1*",
        "SCAN 0 COUNT 5000 TYPE string",
        "BITCOUNT bits",
        "BITPOS bits 1",
        "SORT l DESC",
        "SORT s BY key:* GET # GET key:* ALPHA LIMIT 5 2000",
        "SORT z BY nosort GET #",
        "LCS one two",
        "LCS one two IDX",
    ];
    for read in reads {
        let mut keyspace = filled();
        let request = Request::One(operation(read));
        let expected = keyspace.read_request(Timestamp::ZERO, &request, None);
        let answer = keyspace.answer(Timestamp::ZERO, &request, &mut Seen::default());
        for write in [
            "SADD s new",
            "SREM s 7",
            "HDEL h f7",
            "HSET h f8 w",
            "LPOP l",
            "LSET l 90 w",
            "ZADD z 7000 m7",
            "ZREM z m8",
            "DEL key:7",
            "SETBIT bits 9 1",
            "APPEND one b",
            "SET new v",
        ] {
            run(&mut keyspace, write);
        }
        let (reply, steps) = complete(answer);
        assert_eq!(reply, expected, "{read}");
        assert!(steps > 2, "{read}: {steps} pieces");
        run(&mut keyspace, "FLUSHALL");
        assert_ne!(keyspace.read_request(Timestamp::ZERO, &request, None), expected, "{read}");
    }
}

#[test]
fn a_transaction_of_large_answers_keeps_their_order() {
    let keyspace = filled();
    let operations =
        ["GET key:1", "SMEMBERS s", "GET key:2", "LRANGE l 0 -1", "GET none"].map(operation);
    let replies = operations.each_ref().map(|operation| keyspace.read(Timestamp::ZERO, operation));
    let request = Request::Transaction { watched: Vec::new(), operations: operations.into() };
    let (reply, steps) = complete(keyspace.answer(Timestamp::ZERO, &request, &mut Seen::default()));
    assert_eq!(reply, Reply::Array(replies.into()));
    assert!(steps > 10);
}

#[test]
fn a_small_answer_is_ready_and_shares_nothing() {
    let mut keyspace = Keyspace::new(Limits::default());
    run(&mut keyspace, "SADD s a b");
    let request = Request::One(operation("SMEMBERS s"));
    assert_eq!(complete(keyspace.answer(Timestamp::ZERO, &request, &mut Seen::default())).1, 1);
}

#[test]
fn large_removed_values_are_returned_for_deferred_freeing() {
    let removals = [
        "DEL s",
        "UNLINK h",
        "SET l text",
        "RENAME s h",
        "COPY s l REPLACE",
        "SPOP s 5000",
        "LTRIM l 0 9",
        "DEL z",
        "ZREMRANGEBYSCORE z -inf inf",
        "ZRANGESTORE z z 0 0",
        "LTRIM l -9 -1",
        "FLUSHDB",
        "FLUSHALL",
        "SINTERSTORE s none",
        "PEXPIREAT h 0",
    ];
    for removal in removals {
        let mut keyspace = filled();
        run(&mut keyspace, removal);
        assert!(keyspace.take_removed().is_large(), "{removal}");
        assert!(!keyspace.take_removed().is_large(), "it is taken once");
        run(&mut keyspace, "DEL key:1");
        assert!(!keyspace.take_removed().is_large());
    }
    let mut keyspace = filled();
    run(&mut keyspace, "PEXPIRE h 1000");
    keyspace.apply_request(Timestamp::from_millis(1000), &Request::One(operation("GET none")));
    assert!(keyspace.take_removed().is_large(), "what has expired");
}

#[test]
fn element_limit_of_an_entry_rejects_reads_but_not_writes() {
    let mut keyspace = filled();
    let operations = ["LPOP l", "LRANGE l 0 -1", "LPOP l"].map(operation).into();
    let request = Request::Transaction { watched: Vec::new(), operations };
    let mut ask = |elements| {
        keyspace.reply_elements = elements;
        keyspace.request(None, &request, &mut Effects::default())
    };
    let bulk = |text: &'static str| Reply::Bulk(text.into());
    let refused = Reply::Array(vec![bulk("0"), too_many_elements(), bulk("1")]);
    assert_eq!(ask(ELEMENTS_MAX + 1), refused);
    assert!(matches!(ask(0), Reply::Array(replies) if matches!(replies[1], Reply::Array(_))));
    assert!(keyspace.reply_elements >= ELEMENTS - 4);
}

/// Returns the estimated cost of a request.
fn effort(keyspace: &Keyspace, line: &str) -> usize {
    let requests = [Request::One(operation(line))].into();
    let action = Action::Batch { session: SessionId(1), serial: 1, acknowledged: 0, requests };
    keyspace.effort(&Entry { at: Timestamp::ZERO, action })
}

#[test]
fn commands_visiting_many_elements_have_high_effort() {
    let keyspace = filled();
    let words = |verb: &str| format!("{verb}{}", " x y".repeat(ELEMENTS));
    for line in [
        "SUNIONSTORE d s t",
        "SINTERSTORE d s t",
        "SDIFFSTORE d t s",
        "SPOP s 2500",
        "LPOP l 2500",
        "RPOP l 2500",
        "LMPOP 2 none l LEFT COUNT 2500",
        "SMEMBERS s",
        "SUNION s t",
        "SINTERCARD 2 s t",
        "SRANDMEMBER s 2500",
        "SRANDMEMBER s -2500",
        "HRANDFIELD h -2500",
        "HGETALL h",
        "LRANGE l 5 -7",
        "ZUNIONSTORE d 2 z t",
        "ZRANGESTORE d z 5 -7",
        "ZREMRANGEBYSCORE z 5 2800",
        "ZPOPMIN z 2500",
        "BZMPOP 0 2 none z MAX COUNT 2500",
        "ZRANGE z 5 -7",
        &format!("PFADD p{}", " a".repeat(400)),
        "KEYS *",
        "SCAN 0 COUNT 5000",
        "FLUSHALL",
        "SORT l ALPHA",
        "SORT s STORE d",
        "LCS one two",
        &words("SADD s"),
        &words("SREM s"),
        &words("HSET h"),
        &words("HDEL h"),
        &words("RPUSH l"),
        &words("MSET"),
        &words("DEL"),
        &words("SMISMEMBER s"),
    ] {
        let effort = effort(&keyspace, line);
        assert!((2500..=4 * ELEMENTS).contains(&effort), "{line:.30}: {effort}");
    }
}

#[test]
fn commands_visiting_few_elements_have_low_effort() {
    let keyspace = filled();
    for line in [
        "SADD s new",
        "SPOP s",
        "SMOVE s t 1",
        "SINTERSTORE d s none",
        "HSET h f w",
        "RPUSH l new",
        "LPOP l",
        "LMOVE l m LEFT RIGHT",
        "LTRIM l 5 7",
        "LRANGE l 5 7",
        "LINSERT l BEFORE 7 new",
        "ZADD z 1 new",
        "ZRANK z m7",
        "ZCOUNT z 0 inf",
        "ZPOPMAX z",
        "ZREMRANGEBYRANK z 0 7",
        "DEL s t h l",
        "COPY s d",
        "RENAME s d",
        "SET s text",
        "SCAN 0",
        "SETBIT bits 5 1",
        "GETBIT bits 7999999",
        "BITFIELD bits INCRBY u8 100 7",
        "SORT none",
        "LCS one key:1",
    ] {
        let effort = effort(&keyspace, line);
        assert!(effort < ELEMENTS / 8, "{line}: {effort}");
    }
}

#[test]
fn oversized_sort_is_refused_up_front() {
    let mut keyspace = filled();
    let gets = " GET #".repeat(ELEMENTS_MAX / ELEMENTS + 1);
    for line in [format!("SORT l{gets}"), format!("SORT l STORE d{gets}")] {
        let Reply::Error(error) = run(&mut keyspace, &line) else { panic!("it is refused") };
        assert!(error.to_string().ends_with("exceeds the limit of 33554432; use LIMIT"), "{error}");
    }
    let reply = run(&mut keyspace, &format!("SORT l LIMIT 0 2{gets}"));
    assert!(
        matches!(reply, Reply::Array(items) if items.len() == 2 * (ELEMENTS_MAX / ELEMENTS + 1))
    );
}

#[test]
fn a_long_string_is_copied_once_however_often_it_is_changed() {
    let mut keyspace = Keyspace::new(Limits::default());
    run(&mut keyspace, "SETBIT bits 100000000 1");
    let effort = |lines: &[&str]| {
        let requests: Vec<_> = lines.iter().map(|line| Request::One(operation(line))).collect();
        keyspace.effort_of(SessionId(1), &requests)
    };
    let once = effort(&["SETBIT bits 5 1"]);
    assert!(once > 3000, "{once}");
    assert_eq!(effort(&["SETBIT bits 5 1", "SETBIT bits 6 1", "APPEND bits x"]), once + 2);
    assert_eq!(effort(&["SETBIT new 100000000 1", "SETBIT bits 6 1"]), 2 * once);
    assert!(effort(&["BITOP OR d bits bits"]) > 3 * once - 9);
    assert_eq!(effort(&["SETRANGE new 99999999999 x"]), 16 * 1024 * 1024 / 4096 + 1);
}
