//! Files and payloads of Redis 8.10.0, Redis 8.12.2 and Valkey 9.2.2.
//!
//! In these files, database 1 holds `DUMP` payloads as strings, under the names of their keys.

use super::*;

const REDIS: &[u8] = include_bytes!("redis-8.12.rdb");
const VALKEY: &[u8] = include_bytes!("valkey-9.2.rdb");
const SHORT_TRAILER: &[u8] = include_bytes!("redis-8.10.rdb");

fn value_in(file: &[u8], database: u64, key: &str) -> Value {
    let mut reader = FileReader::new(file).unwrap();
    let mut entries = std::iter::from_fn(|| reader.next_key().unwrap());
    entries.find(|entry| entry.database == database && entry.key == key).unwrap().value
}

fn payload_in(file: &[u8], key: &str) -> Vec<u8> {
    let Value::String(payload) = value_in(file, 1, key) else { panic!("no payload") };
    payload.into()
}

/// `BLESS` has marked the string in the file of Redis 8.12.
#[test]
fn ordinary_keys_are_those_of_redis_8_8() {
    let (expected, _) = read(include_bytes!("redis-8.8-cluster.rdb"));
    for file in [SHORT_TRAILER, REDIS, VALKEY] {
        let (mut keys, left_out) = read(file);
        keys.retain(|key, _| expected.contains_key(key));
        assert_eq!((&keys, left_out), (&expected, Vec::new()));
    }
}

#[test]
fn hashes_with_templates_are_ordinary_hashes() {
    for (key, kind, expected) in [
        ("packed", 29, r#"b"level":b"7"@0 b"name":b"ann"@0"#.to_owned()),
        ("long value", 31, format!(r#"b"level":b"8"@0 b"name":b"{}"@0"#, "v".repeat(80))),
        ("long name", 29, format!(r#"b"{}":b"v"@0"#, "n".repeat(80))),
    ] {
        let hash = value_in(REDIS, 0, key);
        assert_eq!(show(&hash), expected);
        let dumped = payload_in(REDIS, key);
        assert_eq!(dumped[0], kind);
        assert_eq!(restore(&dumped, LIMITS).unwrap(), hash);
    }
}

#[test]
fn a_hash_must_match_its_template() {
    const TEMPLATE: &[u8] = b"\xf2\x07\x02\x01a\x01b";
    for (rest, expected) in [
        (TEMPLATE, "defined twice"),
        (b"\x20\x01k\x08\x01v\x01w", "unknown template"),
        (b"\x20\x01k\x07\x01v", "cut short"),
        (b"\x1e\x01k\x07\0\0\0\0\0\0\xff", "unknown template"),
        (b"\x1e\x01k\x0b\0\0\0\0\0\0\x07\x01\x01\x01\xff", "does not match"),
        (b"\x1f\x01k\x02", "unknown form"),
    ] {
        let file = [b"REDIS0015", TEMPLATE, rest].concat();
        let error = FileReader::new(&file[..]).unwrap().next_key().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn only_a_payload_of_a_recent_redis_may_lack_its_checksum() {
    for (version, is_read) in [(11, false), (14, true), (17, true), (80, false)] {
        let payload = [&b"\x00\x01v"[..], &[version, 0], &[0; 8]].concat();
        assert_eq!(restore(&payload, LIMITS).is_ok(), is_read, "{version}");
    }
    let mut damaged = payload_in(REDIS, "packed");
    *damaged.last_mut().unwrap() ^= 1;
    assert!(matches!(restore(&damaged, LIMITS), Err(Error::Version { found: 0, .. })));
}

#[test]
fn a_missing_type_is_refused_with_its_name_and_its_key() {
    for (source, key, name) in [
        (REDIS, "bitmap", "a compressed bitmap (RDB type 33)"),
        (REDIS, "small set", "a set with expiring members (RDB type 34)"),
        (REDIS, "large set", "a set with expiring members (RDB type 35)"),
        (VALKEY, "paths", "a path hash (RDB type 23)"),
    ] {
        let payload = payload_in(source, key);
        let file = [&source[..9], &payload[..1], b"\x01k", &payload[1..]].concat();
        let error = refusal(&file);
        assert!(error.contains(&format!("key 'k': {name}")), "{error}");
        assert!(restore(&payload, LIMITS).unwrap_err().to_string().starts_with(name));
    }
}

#[test]
fn both_trailers_of_a_listpack_element_are_read() {
    let Value::Stream(stream) = value_in(SHORT_TRAILER, 0, "long") else { panic!("no stream") };
    let expected = [("a".into(), "x".repeat(16_378).into()), ("b".into(), "y".into())];
    assert_eq!(stream.entries[0].fields, expected);
    for (length, trailer) in [
        (16_377, &b"\x7f\xfe"[..]),
        (16_378, b"\x7f\xff"),
        (16_378, b"\x00\xff\xff"),
        (16_379, b"\x01\x80\x80"),
        (2_097_146, b"\x7f\xff\xff"),
        (2_097_146, b"\x00\xff\xff\xff"),
    ] {
        let long = vec![b'x'; length];
        let head = u32::try_from(length).unwrap().to_le_bytes();
        let mut payload = vec![20];
        put_text(
            &mut payload,
            &[&b"\0\0\0\0\0\0\xf0"[..], &head, &long, trailer, b"\x07\x01\xff"].concat(),
        );
        seal_payload(&mut payload, 15);
        let expected = Value::Set(vec![long.into(), "7".into()]);
        assert!(restore(&payload, Limits::NONE).unwrap() == expected, "{length} {trailer:?}");
    }
}
