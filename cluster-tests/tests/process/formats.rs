//! Checks that data stored by earlier versions can still be read.
//!
//! The first release wrote `tests/data/format-1`: a folder with only a log, one with a snapshot and a
//! log, and a backup. Never change these files; a new format gets a new folder.

use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::Cluster;

/// The absolute deadline of the stored keys: the year 2100, in Unix seconds.
const EXPIRES_AT: i64 = 4_102_444_800;

fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/format-1").join(name)
}

/// Starts a node on a copy of a data folder.
async fn open(name: &str) -> Outcome<Cluster> {
    Cluster::start_with(1, |_, options, folder| {
        let unpacked =
            Command::new("tar").arg("xzf").arg(fixture_path(name)).current_dir(folder).status()?;
        if !unpacked.success() {
            return Err(Failure::new(format!("tar ended with {unpacked}")));
        }
        options
            .extra_args
            .extend(["--data-dir".to_owned(), folder.join("data").display().to_string()]);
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
    let mut cluster = open("log.tar.gz").await?;
    check_contents(&cluster).await?;
    // Entries appended by this version must survive a restart too.
    cluster.node(1)?.client().await?.ask("SET count 42").await?;
    cluster.restart().await?;
    check_contents(&cluster).await
}

#[tokio::test]
async fn reads_format_1_snapshot_and_log() -> Outcome {
    let cluster = open("snapshot-and-log.tar.gz").await?;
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
    let cluster = Cluster::start_with(1, |_, options, _| {
        let file = fixture_path("backup.quorate").display().to_string();
        options.extra_args.extend(["--restore".to_owned(), file]);
        Ok(())
    });
    check_contents(&cluster.await?).await
}
