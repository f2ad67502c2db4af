//! Checks that the stored data of every release can still be read.
//!
//! The first release wrote `tests/data/format-1`: a folder with only a log, one with a snapshot and a
//! log, and a backup. Each file of `tests/data/released` was written by the commit in its name, and
//! its README says what it holds. Never change these files; a new format gets new ones.

use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::{Outcome, ensure};
use cluster_tests::harness::process::{Cluster, Node, NodeOptions, binary, free_addresses};

/// The absolute deadline of the stored keys: the year 2100, in Unix seconds.
const EXPIRES_AT: i64 = 4_102_444_800;

fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)
}

/// Unpacks a fixture as the files of this user, written now.
fn unpack(name: &str, folder: &Path) -> Outcome {
    let mut tar = Command::new("tar");
    let unpacked = tar.arg("xzmof").arg(fixture_path(name)).current_dir(folder).status()?;
    ensure(unpacked.success(), || format!("tar ended with {unpacked}"))
}

/// Starts a node on a copy of a data folder.
async fn open(name: &str) -> Outcome<Cluster> {
    Cluster::start_with(1, |_, options, folder| {
        options
            .extra_args
            .extend(["--data-dir".to_owned(), folder.join("data").display().to_string()]);
        unpack(name, folder)
    })
    .await
}

/// Starts a node from a backup.
async fn restore(name: &str) -> Outcome<Cluster> {
    Cluster::start_with(1, |_, options, _| {
        let file = fixture_path(name).display().to_string();
        options.extra_args.extend(["--restore".to_owned(), file]);
        Ok(())
    })
    .await
}

/// Checks that each command gets the reply that the original version gave.
async fn expect(client: &mut Client, exchanges: &[(&str, &str)]) -> Outcome {
    for (line, expected) in exchanges {
        let actual = client.ask(line).await?.to_string().replace("(integer) ", "");
        assert_eq!(actual, *expected, "{line}");
    }
    Ok(())
}

/// Checks the data shared by the log-only folder and the backup.
async fn check_contents(cluster: &Cluster) -> Outcome {
    let mut client = cluster.node(1)?.client().await?;
    expect(
        &mut client,
        &[
            ("DBSIZE", "308"),
            ("GET binary", r#""\x00\x01\xff""#),
            ("GET count", r#""42""#),
            ("INCR count", "43"),
            ("GET float", r#""1.25""#),
            ("HGETALL hash", r#"["f1", "v1", "f2", "v2", "n", "7"]"#),
            ("LRANGE list 0 -1", r#"["one", "two", "three", "two"]"#),
            ("SMISMEMBER set 1 2 3 a b c d", "[1, 1, 1, 1, 1, 1, 0]"),
            ("EXPIRETIME later", &EXPIRES_AT.to_string()),
        ],
    )
    .await?;
    for number in 1..=300 {
        let expected = format!("{}{number}", "x".repeat(40));
        let actual = client.ask(&format!("GET bulk:{number}")).await?;
        assert_eq!(actual.bytes(), Some(expected.as_bytes()), "bulk:{number}");
    }
    client.ask("SELECT 3").await?;
    expect(&mut client, &[("DBSIZE", "1"), ("GET other-db", r#""yes""#)]).await
}

#[tokio::test]
async fn reads_format_1_log() -> Outcome {
    let mut cluster = open("format-1/log.tar.gz").await?;
    check_contents(&cluster).await?;
    // Entries appended by this version must survive a restart too.
    cluster.node(1)?.client().await?.ask("SET count 42").await?;
    cluster.restart().await?;
    check_contents(&cluster).await
}

#[tokio::test]
async fn reads_format_1_snapshot_and_log() -> Outcome {
    let cluster = open("format-1/snapshot-and-log.tar.gz").await?;
    let mut client = cluster.node(1)?.client().await?;
    expect(&mut client, &[("DBSIZE", "11"), ("GET behind", r#""snapshot""#)]).await?;
    for database in [0, 3] {
        client.ask(&format!("SELECT {database}")).await?;
        expect(
            &mut client,
            &[
                ("GET string", &format!(r#""text-{database}""#)),
                ("GET number", r#""42""#),
                ("GET fraction", r#""1.25""#),
                ("HGETALL hash", r#"["f1", "v1", "f2", "v2", "n", "7"]"#),
                ("SMISMEMBER numbers 1 2 3 4", "[1, 1, 1, 0]"),
                ("SMISMEMBER members 1 a b c", "[1, 1, 1, 0]"),
                ("LRANGE list 0 -1", r#"["one", "two", "three", "two"]"#),
                ("EXPIRETIME until", &EXPIRES_AT.to_string()),
                ("EXPIRETIME hash-until", &(EXPIRES_AT + 1).to_string()),
                ("HGET hash-until f", r#""v""#),
            ],
        )
        .await?;
        // This key was given a TTL of 2,000,000,000 s in December 2026.
        let end = client.ask("EXPIRETIME after").await?.to_string();
        assert!(end.starts_with("(integer) 37975652"), "{end}");
    }
    Ok(())
}

#[tokio::test]
async fn restores_format_1_backup() -> Outcome {
    check_contents(&restore("format-1/backup.quorate").await?).await
}

/// Checks the values of every type that the files since format 2 have.
async fn check_all_types(client: &mut Client) -> Outcome {
    let script = "d3c21d0c2b9ca22f82737626a27bcaf5d288f99f";
    expect(
        client,
        &[
            ("DBSIZE", "15"),
            ("GET binary", r#""\x00\x01\xff""#),
            ("EXPIRETIME later", &EXPIRES_AT.to_string()),
            ("MGET count float", r#"["42", "1.25"]"#),
            ("BITPOS bits 1", "100"),
            ("HMGET hash f1 f2", r#"["v1", "v2"]"#),
            ("HEXPIRETIME hash FIELDS 2 f1 f2", &format!("[-1, {EXPIRES_AT}]")),
            ("SORT_RO set ALPHA", r#"["3", "a", "b"]"#),
            ("LRANGE list 0 -1", r#"["one", "two", "one"]"#),
            ("ZRANGE board 0 -1 WITHSCORES", r#"["bob", "-inf", "ann", "1.5", "cy", "30"]"#),
            ("XRANGE log - +", r#"[["1-1", ["f", "a"]], ["2-1", ["f", "b"]]]"#),
            ("XPENDING log workers", r#"[1, "1-1", "1-1", [["w1", "1"]]]"#),
            (&format!("EVALSHA {script} 1 scripted"), r#""by a script""#),
            ("SCARD large-set", "2000"),
            ("ZRANK large-board p1234", "1234"),
        ],
    )
    .await?;
    for (key, value) in [("plain", "text with ünïcode"), ("long", &"y".repeat(5000))] {
        assert_eq!(client.ask(&format!("GET {key}")).await?.bytes(), Some(value.as_bytes()));
    }
    expect(client, &[("SELECT 3", "OK"), ("GET other-db", r#""yes""#)]).await
}

/// Checks what the data folders and the backups of `format` have.
async fn check_format(cluster: &Cluster, format: u8) -> Outcome {
    let mut client = cluster.node(1)?.client().await?;
    check_all_types(&mut client).await?;
    if format < 3 {
        return Ok(());
    }
    let exchanges = [
        ("SELECT 5", "OK"),
        ("ACL DRYRUN reader ZCARD places", "OK"),
        ("FCALL seven 0", "7"),
        ("PFCOUNT visitors", "3"),
        ("ZRANGE places 0 -1", r#"["south", "north"]"#),
    ];
    expect(&mut client, &exchanges).await?;
    let mut config = quorate::Config::default();
    config.node.vote = false;
    let node = cluster.join_in_process(config).await?;
    assert_eq!(node.saved(b"match:7").await, Ok(Some("turn 7".into())));
    if format >= 4 {
        let field = |at| format!("{at}:{}", if at <= 20 { "taken" } else { "free" });
        let board = (0..500).map(field).collect::<Vec<_>>().join(",");
        assert_eq!(node.saved(b"match:8").await, Ok(Some(board.into())));
    }
    node.leave().await;
    Ok(())
}

/// The commits that have introduced the data formats after the first.
const FORMATS: [(&str, u8); 4] = [("7adeddd", 2), ("b88e240", 3), ("ea5249e", 4), ("0f0a6820", 5)];

#[tokio::test]
async fn opens_the_data_folder_of_each_format() -> Outcome {
    for (commit, format) in FORMATS {
        let cluster = open(&format!("released/{commit}-data-folder.tar.gz")).await?;
        check_format(&cluster, format).await?;
    }
    Ok(())
}

#[tokio::test]
async fn restores_the_backup_of_each_format() -> Outcome {
    for (commit, format) in FORMATS {
        let cluster = restore(&format!("released/{commit}-backup.quorate")).await?;
        check_format(&cluster, format).await?;
    }
    Ok(())
}

/// Starts the fleet that has written a store or a journal, in `folder`, and checks its values.
async fn check_fleet(folder: &Path, query: &str, variables: &[(&str, &str)]) -> Outcome {
    let address = free_addresses(1)?[0];
    let url = format!("quorate://{}@{address}/sample{query}", "5a".repeat(32));
    let home = folder.display().to_string();
    let own = [("QUORATE_URL", url.as_str()), ("TMPDIR", &home), ("XDG_STATE_HOME", &home)];
    let mut options = NodeOptions { listen: Some(address), ..NodeOptions::default() };
    "sample".clone_into(&mut options.name);
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    options.environment.extend(own.iter().chain(variables).map(owned));
    let node = Node::start(&binary()?, &options, folder).await?;
    node.wait_until_serving().await?;
    check_all_types(&mut node.client().await?).await
}

async fn check_store(commit: &str, owner: &[(&str, &str)]) -> Outcome {
    let folder = tempfile::tempdir()?;
    unpack(&format!("released/{commit}-store.tar.gz"), folder.path())?;
    let query = format!("?store=file://{}", folder.path().join("store").display());
    check_fleet(folder.path(), &query, owner).await
}

#[tokio::test]
async fn continues_from_the_store_of_each_format() -> Outcome {
    if super::lacks_linux("the stores of earlier releases") {
        return Ok(());
    }
    // Each start waits for the lease of the killed node.
    tokio::try_join!(
        check_store("0f0a6820", &[]),
        check_store("7600ec40", &[]),
        check_store("1a72aa93", &[("NODE_ENV", "production")]),
        check_store("5443e9fa", &[("NODE_ENV", "production")]),
    )
    .map(drop)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn continues_from_the_journal_of_release_0_8() -> Outcome {
    let folder = tempfile::tempdir()?;
    unpack("released/5443e9fa-journal.tar.gz", folder.path())?;
    let own = format!("quorate-{}", rustix::process::geteuid().as_raw());
    std::fs::rename(folder.path().join("quorate-0"), folder.path().join(own))?;
    check_fleet(folder.path(), "", &[]).await
}
