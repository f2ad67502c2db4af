//! Golden bytes: how each command, entry and reply is encoded, kept in `golden.txt`.
//!
//! The lines below `# Level N` came with that feature level. A line never changes. Add new lines
//! under a new level, and write their bytes with `QUORATE_GOLDEN=write cargo test golden`.
//! Invariant: every variant of every command has a line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement, SessionId, WaitId};
use quorate_base::time::{Timestamp, UnixOffset};

use crate::command::bound::Exchange;
use crate::command::bridge::{BridgeMark, Primary, StreamPlace};
use crate::command::cluster::{Agreement, Capacity, ClusterCommand};
use crate::command::entry::Binding;
use crate::command::expire::Expiry;
use crate::command::reply::Message;
use crate::command::script::{Ran, Write, Written};
use crate::command::settings::Settings;
use crate::command::{
    Action, BoundCommand, Command, Entry, Error, KeyCommand, Level, ListCommand, Operation, Reply,
    Request, ScriptCommand, Watched,
};
use crate::rdb::{self, Stream, StreamId};

/// Prefix of lines that name a value built in this file (see [`values`]) instead of a request.
const VALUE_PREFIX: char = '@';

/// The named values that are commands, rather than entries or replies.
const COMMANDS: &[&str] = &[
    "@bridge",
    "@claim",
    "@end-wait",
    "@exchange",
    "@loaded",
    "@notify",
    "@publish",
    "@ran",
    "@release",
    "@restore",
    "@set-field",
    "@settle",
    "@take",
    "@patch",
    "@session",
    "@save",
    "@vacate",
    "@finish",
    "@raise-epochs",
    "@set-user",
    "@delete-users",
    "@configure-users",
    "@load-users",
    "@guard",
    "@used",
    "@install",
    "@restore-libraries",
    "@answers",
    "@answered",
];

fn agree() -> Action {
    let configured = Settings::default();
    let capacity = Capacity { value_max: 31 << 20, state_max: 1 << 30 };
    Action::Agree(Box::new(Agreement { level: Level::V0_3, configured, capacity }))
}

fn path() -> std::path::PathBuf {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("command/tests/golden.txt")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string takes all that is written");
        text
    })
}

fn command(request: &str) -> Command {
    let words: Vec<_> =
        request.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    Command::parse(&words).unwrap_or_else(|error| panic!("{request}: {error}"))
}

fn bridge() -> Command {
    let place = Some(StreamPlace { history: "h".to_owned(), offset: 9, database: 3 });
    let node = NodeId::from_random(7);
    Command::Bridge(Box::new(BridgeMark {
        node,
        step: 5,
        primary: Primary::Redis,
        place,
        refused: 2,
    }))
}

fn open_session() -> Action {
    let placement = Placement {
        name: "game-1".to_owned(),
        address: "127.0.0.1:7380".parse().unwrap(),
        host: "host-1".to_owned(),
        zone: "zone-1".to_owned(),
    };
    Action::Open { nonce: 9, node: NodeId::from_random(4_660), placement }
}

fn set_field() -> BoundCommand {
    let key = Bytes::from("h");
    let field = Bytes::from("f");
    let value = Bytes::from("v");
    BoundCommand::SetField { key, field, value }
}

fn claim() -> Command {
    let Command::List(ListCommand::Blocking(pop)) = command("BLPOP k 0") else {
        panic!("it blocks")
    };
    Command::List(ListCommand::Claim(pop))
}

const fn end_wait(session: SessionId) -> ListCommand {
    ListCommand::EndWait { wait: WaitId { session, number: 5 }, unblocked: true }
}

fn settle(session: SessionId) -> ListCommand {
    let wait = |number| WaitId { session, number };
    ListCommand::Settle { confirmed: vec![wait(5), wait(7)], abandoned: vec![wait(6)] }
}

fn exchange() -> BoundCommand {
    let swap = |field: &'static str, value: Option<&'static str>| Exchange {
        field: field.into(),
        held: "v".into(),
        value: value.map(Bytes::from),
    };
    BoundCommand::Exchange { key: "h".into(), fields: vec![swap("f", Some("w")), swap("g", None)] }
}

fn publish() -> Command {
    let message = Message { is_sharded: true, channel: "c".into(), payload: "p".into() };
    Command::Publish(crate::command::PublishCommand::Send(message))
}

fn functions() -> [(&'static str, Bytes); 4] {
    use crate::command::function::{Function, FunctionCommand, Library, Policy};
    use crate::command::subscribers::{Question, SubscribersCommand};
    let functions = vec![Function { name: "f".into(), description: Some("d".into()), flags: 5 }];
    let libraries = vec![Library { name: "l".into(), code: "x".into(), functions }];
    let questions = [
        Question::Count { is_sharded: true, channel: "c".into() },
        Question::Channels { is_sharded: false, pattern: Some("p".into()) },
        Question::Patterns,
    ];
    let commands: [(_, Command); 4] = [
        (
            "@install",
            FunctionCommand::Install { libraries, policy: Policy::Replace, is_load: true }.into(),
        ),
        (
            "@restore-libraries",
            FunctionCommand::Restore { codes: vec!["x".into()], policy: Policy::Flush }.into(),
        ),
        ("@answers", SubscribersCommand::Begin(questions.map(|it| (it, Reply::Nil)).into()).into()),
        ("@answered", SubscribersCommand::End.into()),
    ];
    commands.map(|(name, command)| (name, codec::encode(&command)))
}

fn claims() -> [(&'static str, Bytes); 5] {
    use crate::command::ClaimCommand::{Finish, RaiseEpochs, Release, Save, Take};
    let name = || Bytes::from("n");
    let state = || Bytes::from("s");
    let commands = [
        ("@take", Take { name: name(), keep: std::time::Duration::from_millis(1500) }),
        ("@save", Save { name: name(), epoch: 7, state: state() }),
        ("@vacate", Release { name: name(), epoch: Some(7), state: Some(state()) }),
        ("@finish", Finish { name: name(), epoch: 7 }),
        ("@raise-epochs", RaiseEpochs { above: 7 }),
    ];
    commands.map(|(line, command)| (line, codec::encode(&Command::Claim(command))))
}

fn set_store() -> Bytes {
    use crate::command::entry::{Attachment, Ticket};
    let ticket_list = vec![Ticket { node: NodeId::from_random(5), process: 6, serial: 7 }];
    let tenure = quorate_base::ids::FormationId::first(2);
    let attachment = Attachment {
        address: "s3://b/".to_owned(),
        tenure,
        permit_id: 3,
        acquisitions: 4,
        ticket_list,
    };
    codec::encode(&Action::set_store(Some(attachment)))
}

fn level_4() -> [(&'static str, Bytes); 5] {
    use crate::command::ClaimCommand::Patch;
    use crate::command::entry::SessionRole::{Light, Never, Pinned, Replica, Reserve};
    let state = [&[2][..], &[1; 200]].concat();
    let delta = crate::command::claim::Delta::between(&state[1..], &state).unwrap();
    let patch = Patch { name: "n".into(), epoch: 7, delta, releases: true };
    let Action::Open { nonce, node, placement } = open_session() else { unreachable!() };
    let set_role = Action::set_role(SessionId(77), Light, Replica);
    let change = Box::new(set_role.session_change().unwrap().clone());
    [
        ("@patch", codec::encode(&Command::Claim(patch))),
        ("@session", codec::encode(&Command::Cluster(ClusterCommand::Session(change)))),
        ("@set-role", codec::encode(&set_role)),
        ("@open-light", codec::encode(&Action::open_light(nonce, node, placement, Never))),
        ("@roles", codec::encode(&[Pinned, Replica, Light, Reserve, Never])),
    ]
}

fn users() -> [(&'static str, Bytes); 5] {
    use crate::command::ClusterCommand;
    use crate::command::users::{Caller, Rules, User, UsersChange, UsersFile};
    let rules = "reset on resetpass >p <p nopass skip-sanitize-payload clearselectors resetkeys %R~k \
        resetchannels &c -@all +@read -get +select|0 (+set ~s &t)";
    let words: Vec<Bytes> = rules.split(' ').map(Bytes::from).collect();
    let file = UsersFile::parse(&format!("user u {rules} >q")).unwrap();
    let change = |change| ClusterCommand::Users(Box::new(change));
    let caller = Caller::new(&"u".into(), &User::default());
    let commands = [
        ("@set-user", change(UsersChange::Set("u".into(), Rules::parse(&words).unwrap()))),
        ("@delete-users", change(UsersChange::Delete(vec!["u".into()]))),
        ("@configure-users", change(UsersChange::Configure(file.clone()))),
        ("@load-users", change(UsersChange::Load(file))),
        ("@guard", ClusterCommand::Guard { caller, count: 2 }),
    ];
    commands.map(|(line, command)| (line, codec::encode(&Command::Cluster(command))))
}

fn eviction() -> [(&'static str, Bytes); 2] {
    use crate::command::eviction::{UsedKey, Victim};
    let used = vec![UsedKey { database: 3, key: "k".into(), frequency: 6 }];
    let action = Action::Evict(vec![Victim { database: 3, key: "k".into(), revision: 7 }]);
    [
        ("@used", codec::encode(&Command::Cluster(ClusterCommand::Used(used)))),
        ("@evict", codec::encode(&Entry { at: Timestamp::from_millis(5), action })),
    ]
}

fn ran() -> Command {
    let command = Written(command("INCR n"));
    let write = Write { after: 2, database: 3, binding: Binding::Client(5), command };
    let kept = Some(Bytes::from("x"));
    let reply = Reply::Integer(1);
    let ran = Ran { revision: Some(1_000_000), writes: vec![write], calls: 4, kept, reply };
    Command::Script(ScriptCommand::Ran(Box::new(ran)))
}

/// Returns a `RESTORE` command for each value type.
fn restore() -> Vec<KeyCommand> {
    let id = StreamId { millis: 5, sequence: 6 };
    let text = || Bytes::from("a");
    let field = rdb::Field { name: text(), value: text(), deadline: Some(7) };
    let pending = vec![rdb::Pending { id, at: 8, deliveries: 2 }];
    let consumer = rdb::Consumer { name: text(), seen: 9, active: None, pending };
    let group = rdb::Group { name: text(), last: id, read: Some(1), consumers: vec![consumer] };
    let entries = vec![rdb::StreamEntry { id, fields: vec![(text(), text())] }];
    let stream = Stream { entries, last: id, deleted_max: id, added: 3, groups: vec![group] };
    let values = [
        rdb::Value::String(text()),
        rdb::Value::List(vec![text()]),
        rdb::Value::Set(vec![text()]),
        rdb::Value::Sorted(vec![(text(), 1.5)]),
        rdb::Value::Hash(vec![field]),
        rdb::Value::Stream(Box::new(stream)),
    ];
    let expiry = Some(Expiry::At(9));
    let restore = |value| {
        let value = Box::new(value);
        KeyCommand::Restore { key: text(), value, expiry, replace: true }
    };
    values.map(restore).to_vec()
}

/// Returns a reply with the variants that only scripts produce.
fn script_reply() -> Reply {
    let channel = Bytes::from("c");
    let payload = Bytes::from("p");
    let message = Message { is_sharded: true, channel, payload };
    let items = vec![Reply::Text("fine".to_owned()), Reply::Boolean(true)];
    Reply::Published(vec![message], Box::new(Reply::Array(items)))
}

const fn set_unix_time() -> Action {
    Action::SetUnixTime { offset: UnixOffset::from_millis(-3_600_000) }
}

fn errors() -> Vec<Reply> {
    let errors = [
        Error::WrongType,
        Error::WrongArity("get".to_owned()),
        Error::Syntax,
        Error::NotInteger,
        Error::NotFloat,
        Error::HashNotInteger,
        Error::HashNotFloat,
        Error::Overflow,
        Error::DecrementOverflow,
        Error::NotFinite,
        Error::ValueNotFinite,
        Error::InvalidExpire("set".to_owned()),
        Error::NoSuchKey,
        Error::IndexOutOfRange,
        Error::NotPositive,
        Error::DatabaseOutOfRange,
        Error::TooLong { size: 9, limit: 8 },
        Error::text("ERR other"),
    ];
    errors.map(Reply::Error).to_vec()
}

/// Returns the encodings of values that cannot be parsed from a client request.
fn values() -> BTreeMap<&'static str, Bytes> {
    let operation = |request| Operation::new(3, command(request));
    let entry =
        |action| codec::encode(&Entry { at: Timestamp::from_millis(1_800_000_000_000), action });
    let session = SessionId(77);
    let watched = vec![Watched { database: 3, key: Bytes::from_static(b"k"), revision: 1_000_000 }];
    let operations = vec![operation("INCR n"), operation("GET k")];
    let requests =
        [Request::One(operation("SET k v")), Request::Transaction { watched, operations }];
    let bulk = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
    let replies = vec![
        Reply::Ok,
        Reply::Status("string"),
        Reply::Nil,
        Reply::NilArray,
        Reply::Integer(-1),
        bulk("b"),
        Reply::Array(vec![Reply::Integer(1)]),
        Reply::Set(vec![bulk("m")]),
        Reply::Map(vec![bulk("f"), bulk("v")]),
        Reply::Pairs(vec![bulk("f"), bulk("v")]),
        Reply::Blocked(WaitId { session, number: 5 }),
    ];
    BTreeMap::from([
        ("@open", entry(open_session())),
        (
            "@batch",
            entry(Action::Batch { session, serial: 6, acknowledged: 4, requests: requests.into() }),
        ),
        ("@expire", entry(Action::Expire { session })),
        ("@end-wait", codec::encode(&Command::List(end_wait(session)))),
        ("@claim", codec::encode(&claim())),
        ("@settle", codec::encode(&Command::List(settle(session)))),
        ("@release", codec::encode(&Command::Bound(BoundCommand::Release { client: 5 }))),
        ("@bridge", codec::encode(&bridge())),
        ("@set-field", codec::encode(&Command::Bound(set_field()))),
        ("@exchange", codec::encode(&Command::Bound(exchange()))),
        ("@loaded", codec::encode(&Command::Script(ScriptCommand::Loaded { body: "x".into() }))),
        ("@notify", codec::encode(&Command::Cluster(ClusterCommand::Notify(64)))),
        ("@publish", codec::encode(&publish())),
        ("@ran", codec::encode(&ran())),
        ("@restore", codec::encode(&Command::Key(restore().remove(0)))),
        ("@restored", codec::encode(&restore())),
        ("@script-reply", codec::encode(&script_reply())),
        ("@tick", entry(Action::Tick)),
        ("@set-unix-time", entry(set_unix_time())),
        ("@agree", entry(agree())),
        ("@replies", codec::encode(&Reply::Array(replies))),
        ("@scores", codec::encode(&Reply::Pairs(vec![bulk("m"), Reply::Double(-2.5)]))),
        ("@position", codec::encode(&Reply::Coordinate(-2.5))),
        ("@streams", codec::encode(&Reply::Keyed(vec![bulk("s"), Reply::Array(Vec::new())]))),
        ("@errors", codec::encode(&errors())),
    ])
}

#[test]
fn every_golden_line_holds() {
    let text = std::fs::read_to_string(path()).unwrap();
    let mut values = values();
    values.extend(claims());
    values.extend(users());
    values.extend(level_4());
    values.insert("@set-store", set_store());
    values.extend(eviction());
    values.extend(functions());
    let mut output = String::new();
    let mut seen = BTreeSet::new();
    let mut level = Level::V0_2;
    for line in text.lines() {
        if let Some(number) = line.strip_prefix("# Level ") {
            level = Level::new(number.parse().unwrap());
        }
        if line.is_empty() || line.starts_with('#') {
            writeln!(output, "{line}").unwrap();
            continue;
        }
        let (request, expected) = line.split_once(" => ").unwrap_or((line, ""));
        let bytes = match request.strip_prefix(VALUE_PREFIX) {
            Some(_) => values.remove(request).unwrap_or_else(|| panic!("{request} is not made")),
            // Each release asks for its own newest level.
            None if request == "QUORATE.UPGRADE" && level < Level::NEWEST => {
                codec::encode(&Command::Cluster(ClusterCommand::Upgrade(level)))
            }
            None => {
                let command = command(request);
                let bytes = codec::encode(&command);
                assert_eq!(codec::decode::<Command>(&bytes).unwrap(), command, "{request}");
                bytes
            }
        };
        if !request.starts_with(VALUE_PREFIX) || COMMANDS.contains(&request) {
            let needed = codec::decode::<Command>(&bytes).unwrap().level();
            assert_eq!(needed, level, "{request} must need the level that it came with");
            seen.insert(bytes[1..3].to_vec());
            seen.insert(bytes.iter().skip(1).take(3).copied().collect());
        }
        writeln!(output, "{request} => {}", hex(&bytes)).unwrap();
        if std::env::var_os("QUORATE_GOLDEN").is_none() {
            assert_eq!(hex(&bytes), expected, "{request}");
        }
    }
    if std::env::var_os("QUORATE_GOLDEN").is_some() {
        std::fs::write(path(), output).unwrap();
    }
    assert_eq!(values.keys().collect::<Vec<_>>(), Vec::<&&str>::new(), "without a golden line");
    let nested = |request| variants(&codec::encode(&command(request))[1..3]);
    // `Command::Bridge` holds a struct, which has no variants.
    let kinds = variants(&[]).into_iter().filter(|kind| *kind != codec::encode(&bridge())[1..2]);
    let all = kinds.flat_map(|kind| variants(&kind));
    let all = all.chain(nested("BLPOP k 0")).chain(nested("XGROUP HELP"));
    let missing: Vec<_> = all.filter(|variant| !seen.contains(variant)).collect();
    assert!(missing.is_empty(), "commands without a golden line, as bytes: {missing:?}");
}

/// Returns the encoded prefix of each variant of the enum after `prefix`. The variant count comes
/// from the decoder's error for an out-of-range index.
fn variants(prefix: &[u8]) -> Vec<Vec<u8>> {
    const TOO_LARGE: u8 = 250;
    let bytes = [&[codec::VERSION][..], prefix, &[TOO_LARGE]].concat();
    let error = codec::decode::<Command>(&bytes).expect_err("no enum is so large").to_string();
    let count = error.rsplit_once("variant index 0 <= i < ").map(|(_, count)| count);
    let count = count.unwrap_or_else(|| panic!("an error that tells no count: {error}"));
    let digits: String = count.chars().take_while(char::is_ascii_digit).collect();
    (0..digits.parse().unwrap()).map(|variant: u8| [prefix, &[variant]].concat()).collect()
}
