//! Tests of ACL rules: formatting, authorization and arbitrary input.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::codec;

use super::*;
use crate::command::table::{self, Spec};

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

fn user(rules: &str) -> Result<User, Error> {
    User::default().with(&Rules::parse(&words(rules))?)
}

fn check(rules: &str, request: &str) -> Result<(), Denial> {
    let request = words(request);
    user(rules).unwrap().check(table::resolve(&request).unwrap(), &request)
}

#[test]
fn users_are_described_as_by_redis() {
    for (rules, expected) in [
        ("", "off sanitize-payload resetchannels -@all"),
        ("on nopass allkeys &* +@all", "on nopass sanitize-payload ~* &* +@all"),
        (
            "on >p %R~b* %W~c* %RW~d &x* +@all -get +get -@hash (+set ~z &q) (allkeys)",
            "on sanitize-payload #148de9c5a7a44d19e56cd9ae1a554bf67847afb0c58f6e12fa29ac7ddfca9940 %R~b* %W~c* ~d \
             resetchannels &x* +@all +get -@hash (~z resetchannels &q -@all +set) (~* resetchannels -@all)",
        ),
        (
            "%R~a %W~a +select|0 +config|get +CONFIG -config|get +@read +@read -debug",
            "off sanitize-payload ~a resetchannels -@all +select|0 +config -config|get +@read -debug",
        ),
    ] {
        assert_eq!(String::from_utf8(user(rules).unwrap().describe(None)).unwrap(), expected);
    }
}

#[test]
fn a_request_needs_one_selector_that_allows_all_of_it() {
    let key = |key: &'static str| Err(Denial::Key(key.into()));
    for (rules, request, expected) in [
        ("~* +@all -@hash +hget", "hget k f", Ok(())),
        ("~* +@all +hget -@hash", "hget k f", Err(Denial::Command("hget"))),
        ("+config -config|set", "config set a b", Err(Denial::Command("config|set"))),
        ("+select|1", "select 1", Ok(())),
        ("+select|1", "select 2", Err(Denial::Command("select"))),
        ("+@all %W~k", "set k v", Ok(())),
        ("+@all %W~k", "set k v get", key("k")),
        ("+@all %W~k", "lpop k", key("k")),
        ("+@all %W~k", "strlen k", Ok(())),
        ("+@all %R~a %W~b", "copy a b", Ok(())),
        ("+@all %R~a %W~b", "rename a b", key("a")),
        ("+@all %R~a %W~b", "zunionstore b 2 a b", key("b")),
        ("+@all ~a (+@all ~b)", "mget b", Ok(())),
        ("+@all ~a (+@all ~b)", "mget a b", key("b")),
        ("+@all ~streams ~c", "xreadgroup count 1 group streams c streams k >", key("k")),
        ("+@all ~a*", "sort a by a*", Err(Denial::Sort("BY"))),
        ("+@all ~a*", "sort a by nosort store b", key("b")),
        ("+@all ~a* (+get ~*)", "sort_ro a get #", Err(Denial::Sort("GET"))),
        ("+@all %R~*", "sort_ro a get b*", Ok(())),
        ("+@all &c*", "psubscribe c*", Ok(())),
        ("+@all &c*", "psubscribe c1*", Err(Denial::Channel("c1*".into()))),
        ("+@all &c*", "spublish c1 m", Ok(())),
        ("", "hello 3", Ok(())),
    ] {
        assert_eq!(check(rules, request), expected, "{rules}: {request}");
    }
}

#[test]
fn command_without_categories_fails_closed() {
    let spec: &'static Spec =
        Box::leak(Box::new(Spec { name: "new", ..*table::find(b"get").unwrap() }));
    let allows = |rules| user(rules).unwrap().check(spec, &words("get k")).is_ok();
    assert!(allows("+@all ~k"));
    assert!(!allows("+@read ~k") && !allows("+@all -@geo ~k") && !allows("+@all %R~k"));
}

#[test]
fn passwords_never_appear_in_errors_or_log_entries() {
    for rules in ["<hunter2", "(>hunter2)", "(+get >hunter2)", "(>hunter2", "#hunter2", "!hunter2"]
    {
        let error = user(rules).unwrap_err().to_string();
        assert!(error.contains("(redacted)") && !error.contains("hunter2"), "{error}");
    }
    let change = UsersChange::Set("u".into(), Rules::parse(&words(">hunter2 <hunter2")).unwrap());
    assert!(!codec::encode(&change).windows(7).any(|bytes| bytes == b"hunter2"));
}

#[test]
fn the_password_of_a_port_lasts_until_resetpass_and_nopass_does_not_open_the_port() {
    let hash = |password: &str| Some(PasswordHash::of(password.as_bytes()));
    let accepted = |rules| {
        let user = User::unrestricted().with(&Rules::parse(&words(rules)).unwrap()).unwrap();
        [None, hash("port"), hash("new")].map(|password| user.accepts(password, hash("port")))
    };
    assert_eq!(accepted(""), [false, true, false]);
    assert_eq!(accepted(">new"), [false, true, true]);
    assert_eq!(accepted("resetpass >new"), [false, false, true]);
    assert_eq!(accepted("resetpass >new nopass"), [false, true, false]);
    assert_eq!(accepted(">new off"), [false; 3]);
}

#[test]
fn a_user_cannot_grow_without_bound() {
    let long = |letter: &str| format!("~{}", letter.repeat(20_000));
    let grown = user(&long("a")).unwrap().with(&Rules::parse(&words(&long("b"))).unwrap());
    assert!(grown.unwrap_err().to_string().contains("exceed the limit of 32768"));
}

#[test]
fn users_file_errors_name_the_line() {
    let file = UsersFile::parse("# Users\r\n\r\nuser a on >p (+get ~k)\r\n  user\tb\r\n").unwrap();
    assert_eq!(file, UsersFile::parse("user b\nuser a on >p (+get  ~k)").unwrap());
    assert_eq!(file, UsersFile::parse("# Users\ruser b\ruser a on >p (+get ~k)\r").unwrap());
    assert_ne!(file.digest, UsersFile::parse("user b\nuser a on >q (+get ~k)").unwrap().digest);
    for (text, expected) in [
        ("user a\nb on", "line 2: it must begin with `user` and a name"),
        ("user a on hunter2", "line 1: a rule is wrong: Syntax error"),
        ("user a\n\nuser a", "line 3: the user 'a' is defined twice"),
        ("user a\r\n\ruser a\r", "line 3: the user 'a' is defined twice"),
        ("user a (+get", "line 1: a selector lacks its `)`"),
    ] {
        assert_eq!(UsersFile::parse(text).unwrap_err(), expected);
    }
}

/// Generates valid rules, near misses and random bytes.
fn any_word() -> impl Strategy<Value = Bytes> {
    let pattern = "\\(?(on|off|nopass|reset|resetpass|allkeys|resetkeys|allchannels|clearselectors|[><#!][ab]|\
        (~|&|%[RWx]{0,2}~?)[ab*?]{0,2}|[+-](@all|@read|@x|get|config|select)(\\|(get|0|))?)\\)?";
    prop_oneof![
        9 => pattern.prop_map(Bytes::from),
        1 => prop::collection::vec(any::<u8>(), 0..12).prop_map(Bytes::from),
    ]
}

proptest! {
    #[test]
    fn any_words_give_a_user_or_an_error_of_one_line(words in prop::collection::vec(any_word(), 0..8)) {
        match Rules::parse(&words).and_then(|rules| User::default().with(&rules)) {
            Ok(user) => prop_assert_eq!(codec::decode::<User>(&codec::encode(&user)).unwrap(), user),
            Err(error) => {
                let text = error.to_string();
                prop_assert!(text.starts_with("ERR ") && !text.contains(['\r', '\n']), "{}", text);
            }
        }
        let line = [&b"user u "[..], &words.join(&b' ')[..]].concat();
        if let Err(text) = UsersFile::parse(&String::from_utf8_lossy(&line)) {
            prop_assert!(text.starts_with("line "), "{}", text);
        }
    }

    #[test]
    fn user_round_trips_through_its_description(all in prop::collection::vec(any_word(), 0..24)) {
        let step = |user: User, word: &Bytes| {
            let rules = Rules::parse(std::slice::from_ref(word));
            rules.and_then(|rules| user.with(&rules)).unwrap_or(user)
        };
        let user = all.iter().fold(User::default(), step);
        let text = user.describe(None);
        // As in Redis, a pattern that ends with `)` ends a selector of several words.
        prop_assume!(user.selectors.iter().all(|it| !it.texts().concat().contains(&b')')));
        let words: Vec<_> = text.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect();
        let reparsed = User::default().with(&Rules::parse(&words).unwrap()).unwrap();
        prop_assert_eq!(reparsed.describe(None), text);
        prop_assert_eq!(reparsed.rights(), user.rights());
    }
}
