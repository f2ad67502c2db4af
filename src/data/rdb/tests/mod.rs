//! Round trips of values, files of old versions, and invalid bytes.

mod newest;

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const LIMITS: Limits = Limits { bytes: 1 << 20, elements: 1 << 16 };

/// Encodes a value element by element, as the keyspace does.
fn put(value: &Value) -> (Kind, Vec<u8>) {
    let mut out = Vec::new();
    let texts = |out: &mut Vec<u8>, texts: &[Bytes]| {
        put_count(out, texts.len() as u64);
        texts.iter().for_each(|text| put_text(out, text));
    };
    let kind = match value {
        Value::String(text) => {
            put_text(&mut out, text);
            Kind::String
        }
        Value::List(elements) => {
            texts(&mut out, elements);
            Kind::List
        }
        Value::Set(members) => {
            texts(&mut out, members);
            Kind::Set
        }
        Value::Sorted(members) => {
            put_count(&mut out, members.len() as u64);
            for (member, score) in members {
                put_text(&mut out, member);
                put_score(&mut out, *score);
            }
            Kind::Sorted
        }
        Value::Hash(fields) => {
            let first = fields.iter().filter_map(|field| field.deadline).min();
            if let Some(first) = first {
                out.extend(first.to_le_bytes());
            }
            put_count(&mut out, fields.len() as u64);
            for Field { name, value, deadline } in fields {
                match first {
                    Some(first) => put_field(&mut out, first, name, value, *deadline),
                    None => [name, value].into_iter().for_each(|text| put_text(&mut out, text)),
                }
            }
            if first.is_some() { Kind::ExpiringHash } else { Kind::Hash }
        }
        Value::Stream(stream) => {
            stream.put(&mut out);
            Kind::Stream
        }
    };
    (kind, out)
}

fn payload(value: &Value) -> Vec<u8> {
    let (kind, bytes) = put(value);
    let mut out = vec![kind.number()];
    out.extend(bytes);
    end_payload(&mut out);
    out
}

fn text() -> impl Strategy<Value = Bytes> {
    let long = (1..1_500_usize).prop_map(|length| vec![b'x'; length]);
    prop_oneof![
        4 => proptest::collection::vec(any::<u8>(), 0..80),
        1 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        1 => long,
    ]
    .prop_map(Bytes::from)
}

fn stream() -> impl Strategy<Value = Stream> {
    let fields = proptest::collection::vec((text(), text()), 0..4);
    let ids = proptest::collection::btree_map((any::<u64>(), any::<u64>()), fields, 0..120);
    (ids, text(), any::<bool>()).prop_map(|(entries, name, has_group)| {
        let entry = |((millis, sequence), fields)| StreamEntry {
            id: StreamId { millis, sequence },
            fields,
        };
        let entries: Vec<_> = entries.into_iter().map(entry).collect();
        let last = entries.last().map_or_else(StreamId::default, |entry| entry.id);
        let pending = entries.iter().take(3);
        let pending = pending.map(|entry| Pending { id: entry.id, at: 7, deliveries: 2 }).collect();
        let consumer = Consumer { name: name.clone(), seen: 9, active: Some(9), pending };
        let group = Group { name, last, read: None, consumers: vec![consumer] };
        let groups = if has_group { vec![group] } else { Vec::new() };
        let deleted_max = StreamId::default();
        let added = entries.len() as u64 + 5;
        Stream { entries, last, deleted_max, added, groups }
    })
}

fn value() -> impl Strategy<Value = Value> {
    let texts = || proptest::collection::vec(text(), 1..20);
    let scores = prop_oneof![any::<f64>().prop_filter("a number", |score| !score.is_nan())];
    let field = (text(), text(), proptest::option::of(1..1_u64 << 45));
    let field = field.prop_map(|(name, value, deadline)| Field { name, value, deadline });
    prop_oneof![
        text().prop_map(Value::String),
        texts().prop_map(Value::List),
        texts().prop_map(Value::Set),
        proptest::collection::vec((text(), scores), 1..20).prop_map(Value::Sorted),
        proptest::collection::vec(field, 1..20).prop_map(Value::Hash),
        stream().prop_map(|stream| Value::Stream(Box::new(stream))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn values_round_trip(value in value()) {
        prop_assert_eq!(restore(&payload(&value), Limits::NONE).unwrap(), value);
    }

    #[test]
    fn damaged_values_are_errors_or_other_values(
        value in value(),
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let (kind, mut bytes) = put(&value);
        bytes.insert(0, kind.number());
        for (index, byte) in changes {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        end_payload(&mut bytes);
        let _result = restore(&bytes, LIMITS);
    }

    #[test]
    fn any_bytes_of_any_type_are_read_without_a_panic(
        kind in 0..38_u8,
        packed in any::<bool>(),
        mut bytes in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        if packed {
            let inner = std::mem::take(&mut bytes);
            put_text(&mut bytes, &inner);
        }
        bytes.insert(0, kind);
        end_payload(&mut bytes);
        let _result = restore(&bytes, LIMITS);
        let file = [&b"REDIS0011"[..], &bytes].concat();
        let mut reader = FileReader::new(&file[..]).unwrap();
        while let Ok(Some(_)) = reader.next_key() {}
    }
}

#[test]
fn limits_hold_for_any_declared_length() {
    let error_of = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        end_payload(&mut bytes);
        restore(&bytes, LIMITS).unwrap_err().to_string()
    };
    let huge = [&[0, 0x81][..], &(1_u64 << 62).to_be_bytes()].concat();
    assert_eq!(error_of(&huge), "a value of more than 1048576 bytes, which is the limit");
    assert_eq!(error_of(&[0, 0x80, 0, 0x0f, 0, 0]), "cut short at byte 6");
    // A list of 2^17 empty strings.
    let mut many = vec![1, 0x80, 0, 2, 0, 0];
    many.extend([0; 1 << 17]);
    assert_eq!(error_of(&many), "a value of more than 65536 elements, which is the limit");
    // Five compressed bytes cannot become half a megabyte.
    let bomb = [&[0, 0xc3, 5, 0x80, 0, 8, 0, 0][..], &[0, b'a', 0xe0, 1, 0]].concat();
    assert_eq!(error_of(&bomb), "a compressed string that cannot be read before byte 13");
    assert_eq!(error_of(&[2, 0]), "a collection without elements before byte 2");
}

#[test]
fn a_payload_of_redis_is_read_only_with_its_checksum() {
    // The output of `DUMP k` after `SET k hello` in redis-server 7.2.6.
    let mut hello = *b"\x00\x05hello\x0b\x00\x0a\xad\x62\x05\x98\xab\xc9\x83";
    assert_eq!(restore(&hello, LIMITS).unwrap(), Value::String("hello".into()));
    for index in 0..hello.len() {
        hello[index] ^= 1;
        assert!(matches!(restore(&hello, LIMITS), Err(Error::Version { .. })), "{index}");
        hello[index] ^= 1;
    }
    assert!(matches!(restore(b"", LIMITS), Err(Error::Version { .. })));
}

/// Formats a value on one line, omitting consumer timestamps.
fn show(value: &Value) -> String {
    let texts =
        |texts: &[Bytes]| texts.iter().map(|text| text.escape_ascii().to_string()).collect();
    let mut parts: Vec<String> = match value {
        Value::String(text) => texts(std::slice::from_ref(text)),
        Value::List(elements) => return texts(elements).join(" "),
        Value::Set(members) => texts(members),
        Value::Sorted(members) => {
            members.iter().map(|(member, score)| format!("{member:?}:{score}")).collect()
        }
        Value::Hash(fields) => {
            let field = |field: &Field| {
                format!("{:?}:{:?}@{}", field.name, field.value, field.deadline.unwrap_or(0))
            };
            fields.iter().map(field).collect()
        }
        Value::Stream(stream) => {
            let id = |id: &StreamId| format!("{}-{}", id.millis, id.sequence);
            let entries = stream.entries.iter();
            let mut lines: Vec<_> =
                entries.map(|entry| format!("{}{:?}", id(&entry.id), entry.fields)).collect();
            for group in &stream.groups {
                lines.push(format!("{:?}@{}", group.name, id(&group.last)));
                for Consumer { name, pending, .. } in &group.consumers {
                    let pending: Vec<_> = pending.iter().map(|pending| id(&pending.id)).collect();
                    lines.push(format!("{name:?}:{}", pending.join(",")));
                }
            }
            return lines.join(" ");
        }
    };
    parts.sort();
    parts.join(" ")
}

fn read(file: &[u8]) -> (BTreeMap<String, String>, Vec<LeftOut>) {
    let mut reader = FileReader::new(file).unwrap();
    let mut keys = BTreeMap::new();
    while let Some(FileEntry { database, key, deadline, value }) = reader.next_key().unwrap() {
        let key = format!("{database} {}", key.escape_ascii());
        keys.insert(key, format!("{} {}", deadline.unwrap_or(0), show(&value)));
    }
    (keys, reader.left_out().iter().cloned().collect())
}

/// Each server saved its fixture after the same commands, with low limits for packed encodings, so
/// that the file contains every encoding of that version.
#[test]
fn files_of_all_versions_decode_to_the_same_keys() {
    let (keys, left_out) = read(include_bytes!("redis-7.2.rdb"));
    let long =
        format!("0 a 1 -2 300 -70000 1099511627776 {} {} e", "c".repeat(80), "d".repeat(200));
    for (key, value) in [
        ("0 string", "0 hello"),
        ("0 integer", "0 -12345"),
        ("0 binary", "0 \\x00\\xff\\r\\n"),
        ("0 compressed", &format!("0 {}", "ab".repeat(50))),
        ("0 expires", "4102444800123 x"),
        ("0 list", &long),
        ("0 integers", "0 -2 1 3"),
        ("0 wide", "0 1 1099511627776"),
        ("0 small", "0 7 a"),
        ("0 large", "0 a b c d e f"),
        ("0 packed", "0 b\"f\":b\"v\"@0 b\"n\":b\"12\"@0"),
        ("0 ranks", "0 b\"a\":1 b\"b\":-1.5 b\"c\":inf"),
        (
            "0 stream",
            "0 1000-0[(b\"a\", b\"0\"), (b\"b\", b\"v0\")] 1002-2[(b\"a\", b\"2\"), (b\"b\", b\"v2\")] \
             1003-3[(b\"a\", b\"3\"), (b\"b\", b\"v3\")] 5000-1[(b\"other\", b\"1\")] \
             5000-2[(b\"a\", b\"1\"), (b\"b\", b\"2\")] b\"g\"@1003-3 b\"alice\":1002-2 b\"bob\":1003-3",
        ),
        ("3 other", "0 3"),
    ] {
        assert_eq!(keys.get(key).map(String::as_str), Some(value), "{key}");
    }
    assert_eq!((keys.len(), left_out), (16, vec![LeftOut::Functions]));
    for (version, file) in [
        ("Redis 6.2", &include_bytes!("redis-6.2.rdb")[..]),
        ("Redis 7.0", include_bytes!("redis-7.0.rdb")),
        ("Valkey 8.1", include_bytes!("valkey-8.1.rdb")),
    ] {
        assert_eq!(read(file).0, keys, "{version}");
        // Truncation at any byte must be an error.
        for length in 0..file.len() {
            let mut reader = FileReader::new(&file[..length]);
            let is_error = reader.as_mut().map_or(true, |reader| {
                loop {
                    match reader.next_key() {
                        Ok(Some(_)) => {}
                        Ok(None) => break false,
                        Err(_) => break true,
                    }
                }
            });
            assert!(is_error, "{version} cut at {length}");
        }
    }
}

/// Encodings from before Redis 3.2, built byte by byte.
#[test]
fn the_oldest_encodings_are_read() {
    let mut file = b"REDIS0002".to_vec();
    let mut put = |kind: u8, key: &[u8], value: &[u8]| {
        file.push(kind);
        put_text(&mut file, key);
        file.extend(value);
    };
    put(3, b"scores", b"\x03\x01a\x031.5\x01b\xfe\x01c\xff");
    // The second value is followed by one unused byte.
    put(9, b"zipmap", b"\x0e\x02\x01f\x01\x00v\x01g\x02\x01wx-\xff");
    let ziplist = b"\x00\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x01a\x03\xf3\x02\xc0\x2c\x01\xff";
    put(10, b"ziplist", &[&[u8::try_from(ziplist.len()).unwrap()][..], ziplist].concat());
    file.extend(b"\xfd\x0a\x00\x00\x00");
    file.extend(b"\x00\x01k\x01v\xff");
    let expected = [
        ("0 k", "10000 v"),
        ("0 scores", "0 b\"a\":1.5 b\"b\":inf b\"c\":-inf"),
        ("0 ziplist", "0 a 2 300"),
        ("0 zipmap", "0 b\"f\":b\"v\"@0 b\"g\":b\"wx\"@0"),
    ];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(read(&file).0, BTreeMap::from(expected));
}

#[test]
fn module_value_error_names_key_and_type() {
    // The type `ReJSON-RL` in version 0, as a key `doc` of a file.
    let name = b"ReJSON-RL".iter().fold(0_u64, |id, letter| {
        let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        id << 6 | letters.iter().position(|one| one == letter).unwrap() as u64
    });
    let mut file = b"REDIS0009\x07\x03doc".to_vec();
    put_count(&mut file, name << 10);
    let error = FileReader::new(&file[..]).unwrap().next_key().unwrap_err().to_string();
    assert!(error.contains("'doc'") && error.contains("'ReJSON-RL'"), "{error}");
}

#[test]
fn fields_that_expire_are_read_as_valkey_9_writes_them() {
    // HSET h a 1 b 2, HPEXPIREAT h 4000000000000 FIELDS 1 a, DUMP h
    let dump = b"\x16\x02\x01\x61\xc0\x01\x00\x40\x94\x52\xa3\x03\x00\x00\x01\x62\xc0\x02\
        \xff\xff\xff\xff\xff\xff\xff\xff\x50\x00\xd7\xc8\xef\xad\x4b\x63\x2b\xce";
    let Value::Hash(fields) = restore(dump, Limits::NONE).unwrap() else { panic!("no hash") };
    let deadlines: BTreeMap<_, _> = fields.iter().map(|it| (it.name[0], it.deadline)).collect();
    assert_eq!(deadlines, [(b'a', Some(4_000_000_000_000)), (b'b', None)].into());
    let file = [b"VALKEY080\x16\x01h", &dump[1..dump.len() - 10], b"\xff", &[0; 8]].concat();
    assert!(is_file(&file));
    let entry = FileReader::new(&file[..]).unwrap().next_key().unwrap().unwrap();
    assert_eq!(entry.value, Value::Hash(fields));
}

/// Files that these servers saved in cluster mode after the same commands.
#[test]
fn files_of_current_servers_in_cluster_mode_are_read() {
    let entries = r#"1-1[(b"a", b"1")] 2-1[(b"a", b"2")] 3-1[(b"a", b"3")]"#;
    let expected = [
        ("0 hash", r#"0 b"a":b"1"@4000000000000 b"b":b"2"@0"#),
        ("0 jobs", &format!(r#"0 {entries} b"g"@3-1 b"w":1-1,2-1,3-1"#)),
        ("0 string", "0 hello"),
    ];
    let expected = BTreeMap::from(expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
    for (version, file) in [
        ("Redis 7.4", &include_bytes!("redis-7.4-cluster.rdb")[..]),
        ("Redis 8.8", include_bytes!("redis-8.8-cluster.rdb")),
        ("Valkey 9.1", include_bytes!("valkey-9.1-cluster.rdb")),
    ] {
        assert_eq!(read(file), (expected.clone(), Vec::new()), "{version}");
        let mut converted = Vec::new();
        file_for_valkey(FileReader::new(file).unwrap(), &mut converted).unwrap();
        assert!(converted.starts_with(b"VALKEY080"));
        assert_eq!(read(&converted).0, expected, "{version}");
    }
}

/// `XNACK` has released two entries of `jobs`. Two producers have added to `once` with `IDMP` and
/// `IDMPAUTO`.
#[test]
fn streams_of_redis_8_8_keep_their_released_entries() {
    let (keys, _) = read(include_bytes!("redis-8.8-streams.rdb"));
    assert!(keys["0 jobs"].ends_with(r#"b"g"@3-1 b"":1-1,3-1 b"w":2-1"#), "{keys:?}");
    assert_eq!(keys["0 once"].matches("9000000000000-").count(), 4, "{keys:?}");
}

#[test]
fn metadata_of_a_key_is_left_out() {
    let metadata = b"\xf3\x01meta\x02\x05\x00";
    let file = [&b"REDIS0013"[..], metadata, b"\x00\x01k\x01v\xff", &[0; 8]].concat();
    let (keys, left_out) = read(&file);
    assert_eq!((keys["0 k"].as_str(), left_out.len()), ("0 v", 1));
    let mut payload = [&metadata[..], b"\x00\x01v"].concat();
    seal_payload(&mut payload, 13);
    assert_eq!(restore(&payload, LIMITS).unwrap(), Value::String("v".into()));
}

fn refusal(file: &[u8]) -> String {
    let mut reader = FileReader::open(file).unwrap();
    let error = reader.next_key().unwrap_err();
    format!("{}: {error}", reader.origin())
}

#[test]
fn unsupported_format_errors_name_the_version() {
    assert_eq!(
        refusal(include_bytes!("redis-8.8-array.rdb")),
        "written by Redis 8.8.0 in RDB version 14, key 'scores': an array (RDB type 28) before byte 92 is not supported"
    );
    assert_eq!(
        refusal(b"REDIS0018\xfa\x09redis-ver\x068.14.0\xfe\x00"),
        "written by Redis 8.14.0 in RDB version 18: RDB version 18 is not supported; the latest that can be read is 17 (Redis 8.12)"
    );
    assert_eq!(
        refusal(b"VALKEY082\xfa\x0avalkey-ver\x059.3.0\xfe\x00"),
        "written by Valkey 9.3.0 in RDB version 82: RDB version 82 is not supported; the latest that can be read is 81 (Valkey 9.2)"
    );
    assert!(refusal(b"VALKEY080\x17\x01k").contains("RDB type 23"));
    assert!(refusal(b"VALKEY080\xf3").contains("import of slots"));
    assert!(refusal(b"VALKEY081\xf3").contains("import of slots"));
    assert!(refusal(b"VALKEY081\xf2").contains("replication stream"));
    assert!(refusal(b"VALKEY081\x18\x01k").contains("a type that Valkey does not have"));
    assert!(FileReader::new(&b"REDIS0018"[..]).is_err());
    let compressed = b"VCS\x01\x01\x00\x01\x04\x22\x4d\x18";
    let error = FileReader::open(&compressed[..]).unwrap_err().to_string();
    assert!(is_file(compressed) && error.contains("rdbcompression"), "{error}");
}

#[test]
fn fields_that_expire_are_written_as_valkey_9_reads_them() {
    let field =
        |name: &'static str, deadline| Field { name: name.into(), value: "v".into(), deadline };
    let hash = Value::Hash(vec![field("a", Some(0x0102)), field("b", None)]);
    let converted = payload_for_valkey(payload(&hash));
    let expected =
        b"\x16\x02\x01a\x01v\x02\x01\0\0\0\0\0\0\x01b\x01v\xff\xff\xff\xff\xff\xff\xff\xff\x50\0";
    assert_eq!(converted[..converted.len() - 8], *expected);
    assert_eq!(restore(&converted, LIMITS).unwrap(), hash);
    let plain = payload(&Value::Hash(vec![field("b", None)]));
    assert_eq!(payload_for_valkey(plain.clone()), plain);
}
