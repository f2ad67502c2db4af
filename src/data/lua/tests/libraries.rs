//! Tests of function libraries: limits, isolation, and round trips through snapshots and files.

use proptest::prelude::*;

use super::{Harness, show};
use crate::command::function::{BYTES_MAX, FUNCTIONS_MAX};
use crate::keyspace::{Limits, Restore};
use crate::lua::read_libraries;
use crate::lua::registration::Header;
use crate::rdb::{FileReader, file_for_valkey};

impl Harness {
    fn load(&mut self, name: &str, code: &str) -> String {
        let code = format!("#!lua name={name}\n{code}");
        show(&self.run(&[b"function", b"load", b"replace", code.as_bytes()]))
    }

    fn line(&mut self, line: &str) -> String {
        show(&self.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()))
    }
}

const COUNTER: &str =
    "local n = 0 redis.register_function('next', function() n = n + 1 return n end)";

#[test]
fn a_library_that_exceeds_a_limit_changes_nothing() {
    let mut env = Harness::new();
    assert_eq!(env.load("a", COUNTER), "a");
    let many =
        |count| format!("for i = 1, {count} do redis.register_function('f' .. i, redis.log) end");
    let long_description = format!(
        "redis.register_function{{function_name='d', callback=redis.log, description=('x'):rep({BYTES_MAX})}}"
    );
    for (name, code, expected) in [
        ("a", "while true do end".to_owned(), "too late"),
        ("a", "local s = 'x' while true do s = s .. s end".to_owned(), "scripts.memory_max"),
        ("a", many(FUNCTIONS_MAX + 1), "at most 10000 functions"),
        ("b", many(FUNCTIONS_MAX), "at most 10000 functions"),
        ("a", long_description, "8388608 bytes"),
        ("a", " ".repeat(BYTES_MAX), "8388608 bytes"),
        ("a", format!("{COUNTER} redis.register_function('NEXT', redis.log)"), "already exists"),
    ] {
        let reply = env.load(name, &code);
        assert!(reply.starts_with("-ERR") && reply.contains(expected), "{reply}");
        assert!(env.line("fcall next 0").starts_with(':'));
    }
}

#[test]
fn server_is_another_name_of_the_redis_library() {
    let mut env = Harness::new();
    let code =
        "server.register_function('add', function(keys) return server.call('incr', keys[1]) end)";
    assert_eq!(env.load("a", code), "a");
    assert_eq!(env.line("fcall add 1 k"), ":1");
    assert_eq!(env.eval("return {server == redis, server.call('incr', KEYS[1])}"), "[:1 :2]");
}

#[test]
fn local_variables_last_until_the_library_is_loaded_again() {
    let mut env = Harness::new();
    for _ in 0..2 {
        env.load("a", COUNTER);
        assert_eq!([env.line("fcall next 0"), env.line("fcall NEXT 0")], [":1", ":2"]);
    }
    assert_eq!(env.eval("return {KEYS[1], type(redis.register_function)}"), "[k nil]");
}

#[test]
fn libraries_count_in_the_state_and_travel_in_snapshots_and_files() {
    let mut env = Harness::new();
    env.load("a", COUNTER);
    env.line("flushall");
    assert!(env.keyspace.usage().used > COUNTER.len() as u64);
    let snapshot = env.keyspace.snapshot();
    let mut restore = Restore::new(Limits::default());
    snapshot.chunks().for_each(|chunk| restore.feed(&chunk).unwrap());
    let mut restored = Harness { keyspace: restore.finish().unwrap(), ..Harness::new() };
    assert_eq!(restored.keyspace.usage(), env.keyspace.usage());
    assert_eq!(restored.line("fcall next 0"), ":1");
    let file = snapshot.redis_file().collect::<Vec<_>>().concat();
    let mut valkey = Vec::new();
    file_for_valkey(FileReader::new(&file[..]).unwrap(), &mut valkey).unwrap();
    for file in [file, valkey] {
        let mut reader = FileReader::new(&file[..]).unwrap();
        assert_eq!(reader.next_key().unwrap(), None);
        let read: Vec<_> = read_libraries(reader.take_libraries()).map(Result::unwrap).collect();
        assert_eq!(read, snapshot.libraries.iter().cloned().collect::<Vec<_>>());
    }
    assert_eq!(env.line("function delete a"), "Ok");
    assert_eq!(env.keyspace.usage().used, 0);
}

proptest! {
    #[test]
    fn any_first_line_gives_a_name_or_an_error_of_one_line(
        code in "(#!lua |#!)?(name=| |a|\"|'|\\\\|\r|\n|\\PC){0,8}",
    ) {
        match Header::read(code.as_bytes()) {
            Ok(header) => prop_assert!(!header.name.is_empty() && code.as_bytes()[header.len] == b'\n'),
            Err(error) => prop_assert!(!error.to_string().contains(['\r', '\n'])),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_registration_gives_a_function_or_an_error(
        fields in "((function_name|callback|flags|description|\\[true\\])=('f'|1|nil|redis\\.log|\\{\\}|\\{'no-writes'\\}|\\{\\{\\}\\}),){0,4}",
    ) {
        let reply = Harness::new().load("a", &format!("redis.register_function{{{fields}}}"));
        prop_assert!(reply == "a" || reply.starts_with("-ERR Error registering functions: ERR "), "{}", reply);
    }
}
