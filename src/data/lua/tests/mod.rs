//! Tests of scripts on a bare keyspace, with expected replies from Redis 7.2.6.

mod libraries;

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::time::Timestamp;

use super::{Config, Engine, Limits, Watch};
use crate::command::{Command, Error, Operation, Reply, Request};
use crate::keyspace::{self, Interpreter, Keyspace, ScriptLimits, Stopped};

/// Stops a script after `INSTRUCTIONS_MAX` instructions.
#[derive(Debug, Default)]
struct Budget(std::sync::atomic::AtomicU64);

const INSTRUCTIONS_MAX: u64 = 20_000_000;

impl Watch for Budget {
    fn look(&self, instructions: u64) -> Option<Stopped> {
        let before = self.0.fetch_add(instructions, std::sync::atomic::Ordering::Relaxed);
        let is_late = before > INSTRUCTIONS_MAX;
        is_late.then(|| Stopped { error: Error::text("ERR too late"), is_late })
    }
}

/// A keyspace with a script engine.
pub(super) struct Harness {
    keyspace: Keyspace,
    engine: Option<Box<dyn Interpreter>>,
    budget: Arc<Budget>,
}

impl Harness {
    pub(super) fn new() -> Self {
        let budget = Arc::new(Budget::default());
        let watch = Arc::clone(&budget) as Arc<dyn Watch>;
        let engine = Engine::new(Limits::new(&Config::default(), watch));
        let keyspace = Keyspace::new(keyspace::Limits::default());
        Self { keyspace, engine: Some(Box::new(engine)), budget }
    }

    pub(super) fn run(&mut self, words: &[&[u8]]) -> Reply {
        let words: Vec<_> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let command = match Command::parse(&words) {
            Ok(command) => command,
            Err(error) => return error.into(),
        };
        self.budget.0.store(0, std::sync::atomic::Ordering::Relaxed);
        let at = Timestamp::from_millis(1_800_000_000_000);
        let operation = Operation::new(0, command);
        if !operation.command.is_write() {
            return self.keyspace.read(at, &operation);
        }
        let limits = ScriptLimits { bytes_max: 1 << 20, key_max: 100, effort_max: None };
        let engine = self.engine.take().unwrap();
        let request = Request::One(operation);
        let (engine, reply) = self.keyspace.run_request(at, &request, engine, limits);
        self.engine = Some(engine);
        reply
    }

    /// Runs a script and shows its reply.
    pub(super) fn eval(&mut self, script: &str) -> String {
        show(&self.run(&[b"eval", script.as_bytes(), b"1", b"k", b"a"]))
    }

    #[track_caller]
    pub(super) fn expect(&mut self, exchanges: &[(&str, &str)]) {
        for (script, expected) in exchanges {
            let reply = self.eval(script);
            // Strip the suffix that contains the script's SHA1.
            let (message, _) = reply.split_once(" script: ").unwrap_or((&reply, ""));
            assert_eq!(message, *expected, "{script}");
        }
    }
}

fn show(reply: &Reply) -> String {
    let list = |items: &[Reply]| items.iter().map(show).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Text(text) => format!("+{text}"),
        Reply::Array(items) => format!("[{}]", list(items)),
        Reply::Error(error) => format!("-{error}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn values_become_replies_as_in_redis() {
    Harness::new().expect(&[
        ("return 3.99", ":3"),
        ("return 'a'", "a"),
        ("return {1,2,{3,'a',{ok='fine'}},nil,4}", "[:1 :2 [:3 a +fine]]"),
        ("return true", ":1"),
        ("return false", "Nil"),
        ("return {KEYS[1], ARGV[1], #KEYS, #ARGV}", "[k a :1 :1]"),
        ("return redis.status_reply('x y')", "+x y"),
        ("return redis.error_reply('x y')", "-x y"),
        ("return redis.error_reply('-x')", "-ERR x"),
        ("return {err='My Err'}", "-My Err"),
        ("return redis.sha1hex('a')", "86f7e437faa5a7fce15d1ddcb9eaeaea377667b8"),
        ("redis.setresp(3) return true", "Boolean(true)"),
        ("return {double=1.5}", "Double(1.5)"),
        ("local t = {} for i = 1, 100 do t = {t} end return #t", ":1"),
    ]);
}

#[test]
fn commands_are_called_and_their_replies_converted() {
    Harness::new().expect(&[
        ("return redis.call('set', KEYS[1], 3)", "Ok"),
        ("return redis.call('incr', KEYS[1]) + 1", ":5"),
        ("return redis.call('get', 'nothing')", "Nil"),
        ("return tostring(redis.call('get', 'nothing'))", "false"),
        ("redis.setresp(3) return tostring(redis.call('get', 'nothing'))", "nil"),
        ("return redis.call('set', 'f', 0.1)", "Ok"),
        ("return redis.call('get', 'f')", "0.1"),
        ("return redis.call('hset', 'h', 'a', 1, 'b', 2)", ":2"),
        ("return redis.call('hgetall', 'h')", "[a 1 b 2]"),
        ("redis.setresp(3) return redis.call('hgetall', 'h').map.b", "2"),
        ("return redis.call('zadd', 'z', 1.5, 'm')", ":1"),
        ("return redis.call('zscore', 'z', 'm')", "1.5"),
        ("return redis.call('select', 3)", "Ok"),
        ("redis.call('select', 3) return redis.call('exists', 'h')", ":0"),
        ("return redis.call('time')", "[1800000000 0]"),
        ("return redis.call('ping')", "+PONG"),
        ("return redis.call('blpop', 'none', 0)", "Nil"),
    ]);
}

#[test]
fn errors_have_the_texts_of_redis() {
    let mut env = Harness::new();
    env.expect(&[
        ("return redis.call('foo')", "-ERR Unknown Redis command called from script"),
        ("return redis.call('get')", "-ERR Wrong number of args calling Redis command from script"),
        (
            "return foo",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'foo'",
        ),
        ("foo = 1", "-ERR user_script:1: Attempt to modify a readonly table"),
        ("redis.call = 1", "-ERR user_script:1: Attempt to modify a readonly table"),
        ("rawset(string, 'foo', 1)", "-ERR Attempt to modify a readonly table"),
        ("rawset(_G, 'foo', 1)", "-ERR Attempt to modify a readonly table"),
        ("error('x')", "-ERR user_script:1: x"),
        ("error({err='My thing'})", "-My thing"),
        ("local t = {} t[nil] = 1", "-ERR user_script:1: table index is nil"),
        (
            "return redis.call('eval', 'return 1', 0)",
            "-ERR This Redis command is not allowed from script",
        ),
        (
            "return redis.call({})",
            "-ERR Lua redis lib command arguments must be strings or integers",
        ),
        (
            "return redis.call()",
            "-ERR Please specify at least one argument for this redis lib call",
        ),
        (
            "syntax error",
            "-ERR Error compiling script (new function): user_script:1: '=' expected near 'error'",
        ),
        ("return {pcall(function() error('x') end)}", "[Nil user_script:1: x]"),
        ("return unpack({7}, 1, 200)", ":7"),
        ("return select('#', pcall(function() return unpack({}, 1, 200) end))", ":201"),
        ("return select('#', xpcall(function() return unpack({}, 1, 200) end, error))", ":201"),
        (
            "return {pcall(redis.call, 'nope')}",
            "[Nil ERR Unknown Redis command called from script]",
        ),
        ("return redis.pcall('nope').err", "ERR Unknown Redis command called from script"),
        (
            "return math.random(0)",
            "-ERR user_script:1: bad argument #1 to 'random' (interval is empty)",
        ),
    ]);
    let reply =
        env.eval("\n\nreturn redis.call('lpush', KEYS[1], 1) + redis.call('incr', KEYS[1])");
    let text = "-WRONGTYPE Operation against a key holding the wrong kind of value script: ";
    assert!(reply.starts_with(text) && reply.ends_with(", on @user_script:3."), "{reply}");
    assert_eq!(show(&env.run(&[b"llen", b"k"])), ":1", "what was written before an error stays");
}

#[test]
fn read_only_scripts_cannot_write() {
    let mut env = Harness::new();
    let write: &[u8] = b"return redis.call('set', 'a', 1)";
    let refused = "-ERR Write commands are not allowed from read-only scripts. script: ";
    for request in [
        [b"eval_ro", write, b"0"],
        [b"eval", b"#!lua flags=no-writes\nreturn redis.call('set', 'a', 1)", b"0"],
    ] {
        let reply = show(&env.run(&request));
        assert!(reply.starts_with(refused), "{reply}");
    }
    let reply = env.run(&[b"eval_ro", b"#!lua\nreturn 1", b"0"]);
    assert_eq!(show(&reply), "-ERR Can not execute a script with write flag using *_ro command.");
    assert_eq!(show(&env.run(&[b"eval", b"#!lua\nreturn 1", b"0"])), ":1");
}

#[test]
fn scripts_are_cached_by_sha1() {
    let mut env = Harness::new();
    let name = b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert_eq!(
        show(&env.run(&[b"evalsha", name, b"0"])),
        "-NOSCRIPT No matching script. Please use EVAL."
    );
    assert_eq!(show(&env.run(&[b"script", b"load", b"return 1"])).as_bytes(), name);
    assert_eq!(show(&env.run(&[b"evalsha", name, b"0"])), ":1");
    assert_eq!(show(&env.run(&[b"script", b"exists", name, b"x"])), "[:1 :0]");
    assert_eq!(show(&env.run(&[b"script", b"flush"])), "Ok");
    assert_eq!(show(&env.run(&[b"script", b"exists", name])), "[:0]");
    assert_eq!(env.eval("return 2"), ":2");
    let name = crate::command::script::ScriptName::of(b"return 2").to_string();
    assert_eq!(show(&env.run(&[b"evalsha", name.as_bytes(), b"0"])), ":2");
}

#[test]
fn scripts_share_no_state() {
    let mut env = Harness::new();
    env.expect(&[
        ("setfenv(1, {}) x = 1", "Nil"),
        ("setfenv(1, {}) x = 1", "Nil"),
        ("return tostring(getmetatable(''))", "false"),
        ("setfenv(0, {})", "-ERR user_script:1: Attempt to modify a readonly table"),
        ("return tostring(getfenv(0) == _G)", "true"),
        ("loadstring('x = 1')()", "-ERR [string \"x = 1\"]:1: Attempt to modify a readonly table"),
        ("return loadstring('return KEYS[1]')()", "k"),
        ("collectgarbage('stop') return 1", ":1"),
        (
            "return select(2, loadstring(string.dump(function() end)))",
            "compiled code cannot be loaded",
        ),
    ]);
}

#[test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
fn a_script_that_exceeds_a_limit_has_no_effect() {
    let mut env = Harness::new();
    let memory = "-ERR the script needs more than the 67108864 bytes of memory that scripts may use (scripts.memory_max); it had no effect";
    for (script, expected) in [
        ("while true do end", "-ERR too late"),
        ("while true do pcall(function() while true do end end) end", "-ERR too late"),
        (
            "local f = coroutine.wrap(function() while true do pcall(error) end end) f()",
            "-ERR too late",
        ),
        (
            "while true do xpcall(function() while true do end end, function() while true do end end) end",
            "-ERR too late",
        ),
        ("table.insert({}, -2^31 + 1, 0)", "-ERR too late"),
        ("local t = {} while true do t[#t + 1] = {} end", memory),
        ("local s = string.rep('x', 2^20) return s:gsub('.+', string.rep('%0', 2^19))", memory),
        ("local s = 'x' while true do s = s .. s end", memory),
        ("return string.rep('x', 1024 * 1024 * 1024)", memory),
    ] {
        let script = format!("redis.call('set', 'written', 1) {script}");
        assert_eq!(env.eval(&script), expected, "{script}");
        assert_eq!(env.eval("return redis.call('exists', 'written')"), ":0", "{script}");
    }
    let oversized = "for i = 1, 1000 do redis.call('set', 'k' .. i, string.rep('x', 10000)) end";
    assert!(env.eval(oversized).contains("exceeds the 1048576 bytes that are left"));
    assert_eq!(show(&env.run(&[b"dbsize"])), ":0");
}

/// Counts down the limit checks. Until zero, each lasts as long as a slow call does.
#[derive(Debug)]
struct SlowChecks(parking_lot::Mutex<u64>);

impl Watch for SlowChecks {
    fn look(&self, _: u64) -> Option<Stopped> {
        let mut missing = self.0.lock();
        *missing = missing.checked_sub(1)?;
        let ticks = quorate_base::time::work::CoarseTicks::default();
        ticks.has_ticked();
        while !ticks.has_ticked() {
            std::thread::yield_now();
        }
        None
    }
}

#[test]
fn the_limit_is_checked_between_calls_that_may_take_long_and_within_a_sort() {
    for (script, min_checks) in [
        ("local t = {} for i = 1, 100 do t[i] = i * 37 % 101 end table.sort(t)", 400),
        ("for i = 1, 50 do table.concat({}) end", 50),
        ("for i = 1, 50 do string.upper('') end", 50),
        ("for i = 1, 50 do cjson.encode(1) end", 50),
        ("for i = 1, 50 do redis.call('keys', '*') end", 50),
        ("coroutine.wrap(function() for i = 1, 50 do collectgarbage() end end)()", 50),
    ] {
        let checks = Arc::new(SlowChecks(min_checks.into()));
        let mut env = Harness::new();
        let limits = Limits::new(&Config::default(), Arc::clone(&checks) as Arc<dyn Watch>);
        env.engine = Some(Box::new(Engine::new(limits)));
        assert_eq!(env.eval(script), "Nil");
        assert_eq!(*checks.0.lock(), 0, "looks are missing in {script}");
    }
}

#[test]
fn each_script_gets_a_new_random_seed() {
    let mut env = Harness::new();
    let drawn: std::collections::BTreeSet<_> =
        (0..100).map(|_| env.eval("return math.random(1000)")).collect();
    assert!(drawn.len() > 80, "{drawn:?}");
}

#[test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
fn script_cache_keeps_recently_used_and_loaded_scripts() {
    let name = |body: &[u8]| crate::command::script::ScriptName::of(body).to_string();
    let used = name(b"return 1");
    let idle = name(b"return 2");
    // Below level 3, a loaded script is like any other.
    for (make, idle_is_kept) in [(Keyspace::new as fn(_) -> _, 1), (Keyspace::at_start_of_log, 0)] {
        let mut env = Harness::new();
        env.keyspace = make(keyspace::Limits::default());
        env.eval("return 1");
        env.run(&[b"script", b"load", b"return 2"]);
        for number in 0..70 {
            env.eval(&format!("return {number} --{}", "x".repeat(512 * 1024)));
            assert_eq!(show(&env.run(&[b"evalsha", used.as_bytes(), b"0"])), ":1", "{number}");
        }
        let exists = env.run(&[b"script", b"exists", idle.as_bytes()]);
        assert_eq!(exists, Reply::Array(vec![Reply::Integer(idle_is_kept)]));
    }
}

#[test]
fn messages_belong_to_the_entry_from_level_3_on_and_to_the_reply_below() {
    let script = "return redis.call('publish', 'c', 'p')";
    let mut env = Harness::new();
    let before = env.keyspace.message_count();
    assert_eq!(env.eval(script), ":0");
    assert_eq!(env.keyspace.take_published().len(), 1);
    let mut restore = keyspace::Restore::new(keyspace::Limits::default());
    env.keyspace.snapshot().chunks().for_each(|chunk| restore.feed(&chunk).unwrap());
    let after = restore.finish().unwrap().message_count();
    assert_eq!((after.since(before), before.since(after)), (Some(1), None));

    env.keyspace = Keyspace::at_start_of_log(keyspace::Limits::default());
    assert!(env.eval(script).starts_with("Published("));
    assert_eq!(env.keyspace.message_count(), before);
    let endless = "while true do redis.call('publish', 'c', string.rep('x', 10000)) end";
    assert!(env.eval(endless).contains("exceeds the 1048576 bytes that are left"));
}

#[test]
fn copies_of_one_string_count_against_the_memory_limit() {
    let many = "local function many(v) local t = {} for i = 1, 40 do t[i] = v end return t end";
    for call in [
        "redis.call('exists', unpack(many(s)))",
        "redis.acl_check_cmd('exists', unpack(many(s)))",
        "redis.log(0, unpack(many(s)))",
        "struct.pack(('s'):rep(40), unpack(many(s)))",
        "many({ok = s})",
        "many({err = s})",
        "many({big_number = s})",
    ] {
        let mut harness = Harness::new();
        let limits = Limits { memory_max: 1 << 20, watch: Arc::new(Budget::default()) };
        harness.engine = Some(Box::new(Engine::new(limits)));
        let reply = harness.eval(&format!("{many} local s = ('x'):rep(50000) return {call}"));
        assert!(reply.contains("memory"), "{call}: {reply:.200}");
    }
}
