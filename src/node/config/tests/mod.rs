//! Tests of configuration parsing and its error messages.

use super::Config;
use crate::node::calls::bind::{Bind, BindTo};

fn error_of(text: &str) -> String {
    Config::from_toml(text).map(|_| ()).unwrap_err().to_string()
}

#[test]
fn an_empty_file_yields_the_defaults() {
    assert_eq!(Config::from_toml("").unwrap(), Config::default());
    assert!(Config::from_toml("[resp]\nanything = 1\n").is_ok());
}

#[test]
fn named_modes_equal_their_earlier_values() {
    let read = |keys| Config::from_toml(&format!("cluster = {{ {keys} }}")).unwrap();
    let named = read("bootstrap_expect = 'fleet', voter_replace_after = 'auto'");
    assert_eq!(named, read("bootstrap_expect = 0, voter_replace_after = '10s'"));
    assert!(error_of("cluster.bootstrap_expect = -1").contains("'-1' is neither a number"));
}

#[test]
fn unknown_key_is_refused_with_its_name_and_line() {
    let text = error_of("[cluster]\nid = \"a\"\nheartbeet = \"1s\"\n");
    assert!(text.starts_with("line 3: unknown field `heartbeet`"), "{text}");
    assert!(error_of("[clutser]\n").contains("unknown field `clutser`"));
    assert!(error_of("[cluster]\nid = \"A b\"").contains("'A b'"));
    assert!(error_of("[cluster]\nheartbeat_interval = 50").starts_with("line 2: "));
}

#[test]
fn bind_rules_parse_their_pattern_and_owner() {
    let config = Config::from_toml(
        "[[bind]]\nkey = \"roomcaches\"\n[[bind]]\nkey = \"p:*\"\nto = \"node\"\n",
    );
    let rule = |key: &str, to| Bind { key: key.to_owned(), to };
    let expected = [rule("roomcaches", BindTo::Connection), rule("p:*", BindTo::Node)];
    assert_eq!(config.unwrap().bind, expected);
    assert!(error_of("[[bind]]\n").contains("missing field `key`"));
    assert!(error_of("[[bind]]\nkey = \"a\"\nfor = 1").contains("unknown field `for`"));
    assert!(error_of("node = { notify_keyspace_events = \"KQ\" }").contains("'KQ' has letters"));
}

#[test]
fn broken_relation_names_both_keys_and_both_values() {
    for (toml, expected) in [
        (
            "cluster = { heartbeat_interval = \"150ms\" }",
            "cluster.heartbeat_interval of 150ms must be at most half of \
             cluster.election_timeout_min of 200ms",
        ),
        (
            "cluster = { election_timeout_max = \"200ms\" }",
            "cluster.election_timeout_min of 200ms must be less than \
             cluster.election_timeout_max of 200ms",
        ),
        ("cluster = { voters_target = 2 }", "cluster.voters_target of 2 is not 1, 3 or 5"),
        (
            "cluster = { voter_replace_after = \"1s\" }",
            "cluster.voter_replace_after of 1s must be at least cluster.session_timeout of 2s",
        ),
        (
            "node = { zone = \"a\\n\" }",
            "node.zone of a\\n is not at most 255 bytes without control characters",
        ),
        (
            "cluster = { bootstrap_expect = 129 }",
            "cluster.bootstrap_expect of 129 is not a number from 0 to 128",
        ),
        (
            "cluster = { bootstrap_expect = 3 }",
            "cluster.bootstrap_expect needs cluster.secret_file too",
        ),
        ("node = { seeds = [\"a:1\"] }", "node.seeds needs cluster.secret_file too"),
        ("node = { key_file = \"k\" }", "node.key_file needs node.certificate_file too"),
        (
            "cluster = { secret_file = \"s\" }\nnode = { seeds = [\"a\"] }",
            "node.seeds of a is not host:port",
        ),
        (
            "node = { listen = \"0.0.0.0:1\" }",
            "node.listen on every address needs node.advertise too",
        ),
        (
            "cluster = { value_max = \"40MiB\" }",
            "transport.frame_max.append of 32.0 MiB (33554432 bytes) must be at least 1 MiB above \
             cluster.value_max of 40.0 MiB (41943040 bytes)",
        ),
        (
            "transport = { keep_alive = \"2s\" }",
            "transport: keep_alive of 2s is not below idle_timeout of 1.5s",
        ),
        (
            "membership = { gossip_interval = \"1ms\" }",
            "membership: gossip_interval of 1ms is below the minimum, 10ms",
        ),
        (
            "node = { advertise = \"10.0.0.1:0\" }",
            "node.advertise of 10.0.0.1:0 is not an address others can reach",
        ),
        (
            "bind = [{ key = \"a\" }, { key = \"b[\" }]",
            "bind.key of 'b[' is not a pattern, because its '[' is not closed",
        ),
    ] {
        assert_eq!(error_of(toml), expected, "{toml}");
    }
}

#[test]
fn a_bad_size_names_the_expected_forms() {
    for value in ["'lots'", "'1 parsec'", "-1", "1.5", "true"] {
        let error = Config::read(&format!("scripts.memory_max = {value}")).unwrap_err().to_string();
        assert!(error.contains("expected a size such as"), "{error}");
    }
}
