//! Measures how long single commands block the keyspace, and with it the whole node.
//!
//! The budget is for one core of about 3 GHz, without parsing, log or network. Each step is
//! repeated and its shortest time counts, which filters out noise from other programs. No step that
//! a small request can trigger is omitted for being slow.
//!
//! ```text
//! budget                                            4,000,000 elements
//! one more element in a set, a hash or a list       1 ms at most, whatever the size
//! the first write to one that a snapshot shares     5 ms at most
//! all that is not inherently linear                 20 ms at most
//! ```
//!
//! `cargo bench --bench pauses -- growth | shared | commands | memory [elements]`

#![expect(clippy::print_stdout, reason = "this program is its output")]

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Command, Operation, Request};
use quorate::keyspace::{Keyspace, Limits, Seen};
use quorate::time::Timestamp;
use tokio::time::Instant;

const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const ROUNDS: usize = 3;

/// The allocator of the `quorate` program, so that memory use and free times match a node's.
#[cfg(all(feature = "jemalloc", not(target_env = "msvc")))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    let words: Vec<_> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let size = |default| words.get(1).and_then(|word| word.parse().ok()).unwrap_or(default);
    match words.first().map(String::as_str) {
        Some("growth") => growth(size(4_000_000)),
        Some("shared") => copy_on_write(size(1_000_000)),
        Some("commands") => commands(size(1_000_000)),
        Some("memory") => memory(size(1_000_000)),
        _ => println!("growth | shared | commands | memory [elements]"),
    }
}

fn request(words: &[&str]) -> Request {
    let words: Vec<_> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let command = Command::parse(&words).expect("the benchmark's own requests are valid");
    Request::One(Operation::new(0, command))
}

fn parse_line(text: &str) -> Request {
    request(&text.split(' ').collect::<Vec<_>>())
}

fn time_write(keyspace: &mut Keyspace, request: &Request) -> Duration {
    let start = Instant::now();
    let reply = keyspace.apply_request(NOW, request);
    let time = start.elapsed();
    drop(reply);
    time
}

/// Reads as a node does. Returns how long writes are blocked, and the longest later step.
fn time_read(keyspace: &Keyspace, request: &Request) -> (Duration, Duration) {
    let start = Instant::now();
    let mut answer = keyspace.answer(NOW, request, &mut Seen::default());
    let (locked, mut longest) = (start.elapsed(), Duration::ZERO);
    loop {
        let start = Instant::now();
        let step = answer.go_on();
        longest = longest.max(start.elapsed());
        match step {
            ControlFlow::Continue(rest) => answer = rest,
            ControlFlow::Break(_) => return (locked, longest),
        }
    }
}

/// Adds elements one by one, and prints the longest step.
fn growth(size: usize) {
    for (name, verb, value) in
        [("set", "SADD", None), ("hash", "HSET", Some("v")), ("list", "RPUSH", None)]
    {
        let mut shortest = vec![u32::MAX; size];
        for _ in 0..ROUNDS {
            let mut keyspace = Keyspace::new(Limits::default());
            for (number, shortest) in shortest.iter_mut().enumerate() {
                let element = format!("element:{number}");
                let mut words = vec![verb, "key", &element];
                words.extend(value);
                let time = time_write(&mut keyspace, &request(&words)).as_nanos();
                *shortest = (*shortest).min(u32::try_from(time).unwrap_or(u32::MAX));
            }
        }
        let longest = shortest.iter().copied().enumerate().max_by_key(|(_, time)| *time);
        let (index, longest) = longest.unwrap_or_default();
        let sum: u64 = shortest.iter().copied().map(u64::from).sum();
        let mean = sum / size.max(1) as u64;
        println!("{name}: {size} elements, longest step {longest} ns at {index}, mean {mean} ns");
    }
}

/// Adds `size` elements to `key`, 1,000 per request.
fn fill(keyspace: &mut Keyspace, verb: &str, key: &str, size: usize, prefix: &str) {
    for first in (0..size).step_by(1000) {
        let elements: Vec<_> =
            (first..size.min(first + 1000)).map(|number| format!("{prefix}:{number}")).collect();
        let mut words = vec![verb, key];
        for element in &elements {
            words.push(element);
            if verb == "HSET" || verb == "MSET" {
                words.push("value");
            }
        }
        if verb == "MSET" {
            words.remove(1);
        }
        keyspace.apply_request(NOW, &request(&words));
    }
}

/// Times the first write to a collection that a snapshot shares.
fn copy_on_write(size: usize) {
    for (verb, write) in
        [("SADD", "SADD key new"), ("HSET", "HSET key element:7 new"), ("RPUSH", "LPUSH key new")]
    {
        let mut shortest = Duration::MAX;
        for _ in 0..ROUNDS {
            let mut keyspace = Keyspace::new(Limits::default());
            fill(&mut keyspace, verb, "key", size, "element");
            let snapshot = keyspace.snapshot();
            shortest = shortest.min(time_write(&mut keyspace, &parse_line(write)));
            drop(snapshot);
        }
        println!("{write}: {shortest:?} for the first write behind a snapshot, {size} elements");
    }
}

/// Times single commands on a large collection `a`. The set `b` overlaps `a` by half.
fn commands(size: usize) {
    let half = format!("SPOP a {}", size / 2);
    let all = format!("SPOP a {size}");
    let pop = format!("LPOP a {size}");
    let scan = format!("SCAN 0 COUNT {size}");
    let sets = [
        "DEL a",
        "SET a text",
        "RENAME b a",
        "COPY b a REPLACE",
        "COPY b c",
        &half,
        &all,
        "SMEMBERS a",
        "SUNION a b",
        "SINTER a b",
        "SDIFF a b",
        "SINTERCARD 2 a b",
        "SUNIONSTORE c a b",
        "SINTERSTORE c a b",
        "SDIFFSTORE c a b",
        "SSCAN a 0 COUNT 1000000",
        "SRANDMEMBER a 500000",
        "OBJECT ENCODING a",
        "MEMORY USAGE a SAMPLES 0",
    ];
    let hashes = ["DEL a", "HGETALL a", "HKEYS a", "HVALS a", "HSCAN a 0 COUNT 1000000"];
    let middle = format!("LINSERT a BEFORE element:{} new", size / 2);
    let remove_one = format!("LREM a 1 element:{}", size / 2);
    let lists = [
        "DEL a",
        "LRANGE a 0 -1",
        &middle,
        &remove_one,
        "LREM a 0 value",
        "LTRIM a 0 9",
        "LTRIM a -10 -1",
        &pop,
        "LPOS a none",
        "LINDEX a 500000",
    ];
    let keys =
        ["KEYS *", "KEYS none*", &scan, "DBSIZE", "RANDOMKEY", "SWAPDB 0 1", "FLUSHDB", "FLUSHALL"];
    let kinds: [(&str, &[&str]); 4] =
        [("SADD", &sets), ("HSET", &hashes), ("RPUSH", &lists), ("MSET", &keys)];
    for (verb, commands) in kinds {
        commands.iter().for_each(|command| time_one(verb, command, size));
    }
}

/// Times one command on collections filled with `verb`.
fn time_one(verb: &str, command: &str, size: usize) {
    let timed = parse_line(command);
    let (mut shortest, mut longest_piece) = (Duration::MAX, Duration::MAX);
    for _ in 0..ROUNDS {
        let mut keyspace = Keyspace::new(Limits::default());
        fill(&mut keyspace, verb, "a", size, "element");
        if verb == "SADD" {
            fill(&mut keyspace, verb, "b", size / 2, "element");
            fill(&mut keyspace, verb, "b", size / 2, "other");
        }
        let time = if timed.is_write() {
            time_write(&mut keyspace, &timed)
        } else {
            let (time, piece) = time_read(&keyspace, &timed);
            longest_piece = longest_piece.min(piece);
            time
        };
        shortest = shortest.min(time);
    }
    let millis = |time: Duration| time.as_secs_f64() * 1000.0;
    print!("{:>10.3} ms  {verb} {size}, then {command}", millis(shortest));
    if !timed.is_write() {
        print!("; then pieces of {:.3} ms at most", millis(longest_piece));
    }
    println!();
}

/// Prints the memory use of many small collections.
fn memory(size: usize) {
    let kinds = [
        ("hashes of 1 field", "HSET {} f v"),
        ("hashes of 3 fields", "HSET {} f v g v h v"),
        ("hashes of 10 fields", "HSET {} 0 v 1 v 2 v 3 v 4 v 5 v 6 v 7 v 8 v 9 v"),
        ("sets of 1 member", "SADD {} m"),
        ("sets of 10 members", "SADD {} a b c d e f g h i j"),
        ("lists of 1 element", "RPUSH {} e"),
    ];
    let mut keyspaces = Vec::new();
    for (name, command) in kinds {
        let before = resident_bytes();
        let mut keyspace = Keyspace::new(Limits::default());
        let mut spent = Duration::ZERO;
        for number in 0..size {
            let write = parse_line(&command.replace("{}", &number.to_string()));
            spent += time_write(&mut keyspace, &write);
        }
        let bytes = resident_bytes().saturating_sub(before) / size.max(1);
        let mean = spent.as_nanos() / size.max(1) as u128;
        println!("{size} {name}: {bytes} bytes and {mean} ns each");
        // The next case would reuse freed memory, which would hide its cost.
        keyspaces.push(keyspace);
    }
    std::process::exit(0);
}

/// Returns the resident size of this process in bytes, or 0 if it is unavailable.
fn resident_bytes() -> usize {
    const PAGE_SIZE: usize = 4096;
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok());
    pages.unwrap_or(0) * PAGE_SIZE
}
