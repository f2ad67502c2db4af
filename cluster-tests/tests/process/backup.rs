//! Backs up a running cluster and restores a new one from the backup.
//!
//! Covers what a backup includes and omits, and the rejection of invalid files.

use std::process::{Command, Output};
use std::time::Duration;

use cluster_tests::harness::failure::Outcome;
use cluster_tests::harness::process::{Cluster, Node, NodeOptions};
use cluster_tests::harness::reply::Reply;

const KEYS: usize = 3_000;

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

fn back_up(cluster: &Cluster, node: &Node) -> Outcome<Output> {
    let file = cluster.folder().join("backup");
    let endpoint = format!("http://{}", node.http);
    Ok(Command::new(&cluster.program)
        .arg("backup")
        .arg(file)
        .args(["--http", &endpoint])
        .output()?)
}

async fn fill(node: &Node) -> Outcome {
    let mut client = node.client().await?;
    for first in (0..KEYS).step_by(100) {
        let words: Vec<String> =
            (first..first + 100).flat_map(|n| [format!("k{n}"), format!("v{n}")]).collect();
        client.ask(&format!("MSET {}", words.join(" "))).await?;
    }
    for line in ["HSET h f v g w", "SADD s 3 1 2", "RPUSH l a b c", "SET due v EX 1000", "INCR n"] {
        client.ask(line).await?;
    }
    client.ask("SELECT 7").await?;
    client.ask("SET other seven").await?;
    client.ask("SELECT 0").await?;
    client.ask("QUORATE.BIND ON NODE").await?;
    client.ask("SET bound v").await?;
    client.ask("HSET h mine v").await?;
    Ok(())
}

async fn check(node: &Node) -> Outcome {
    let mut client = node.client().await?;
    for n in (0..KEYS).step_by(97) {
        assert_eq!(client.ask(&format!("GET k{n}")).await?, bulk(&format!("v{n}")));
    }
    // Database 0 lacks only the key that was bound to a node of the old cluster.
    assert_eq!(client.ask("DBSIZE").await?, Reply::Integer(3_005));
    assert_eq!(client.ask("EXISTS bound").await?, Reply::Integer(0));
    assert_eq!(client.ask("HLEN h").await?, Reply::Integer(2));
    assert_eq!(client.ask("SISMEMBER s 2").await?, Reply::Integer(1));
    assert_eq!(client.ask("LINDEX l 2").await?, bulk("c"));
    let Reply::Integer(ttl) = client.ask("TTL due").await? else { panic!("no TTL") };
    assert!((1..=1000).contains(&ttl), "{ttl}");
    client.ask("SELECT 7").await?;
    assert_eq!(client.ask("GET other").await?, bulk("seven"));
    Ok(())
}

#[tokio::test]
async fn backup_restores_into_a_new_cluster() -> Outcome {
    let first = Cluster::start(2).await?;
    fill(first.node(1)?).await?;
    let output = back_up(&first, first.node(2)?)?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let file = first.folder().join("backup").display().to_string();
    let mut second = Cluster::start_with(1, |_, options, _| {
        options.extra_args.extend(["--restore".to_owned(), file.clone()]);
        Ok(())
    })
    .await?;
    check(second.node(1)?).await?;
    // Further nodes join as usual, without the backup.
    second.join(NodeOptions::default()).await?;
    check(second.node(2)?).await?;
    assert_eq!(second.node(2)?.client().await?.ask("INCR n").await?, Reply::Integer(2));
    Ok(())
}

#[tokio::test]
async fn damaged_backup_is_refused() -> Outcome {
    let mut cluster = Cluster::start(1).await?;
    fill(cluster.node(1)?).await?;
    assert!(back_up(&cluster, cluster.node(1)?)?.status.success());
    let intact = std::fs::read(cluster.folder().join("backup"))?;
    let mut flipped = intact.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    let cut = intact[..intact.len() - 1].to_vec();
    for (name, bytes) in
        [("cut", cut), ("flipped", flipped), ("empty", Vec::new()), ("text", b"no".to_vec())]
    {
        let path = cluster.folder().join(name);
        std::fs::write(&path, bytes)?;
        let (code, text) =
            run_to_exit(&cluster, &["--restore", &path.display().to_string()]).await?;
        assert_eq!(code, Some(2), "{name}: {text}");
        assert!(text.contains("cannot restore") && text.contains(name), "{text}");
    }
    let path = cluster.folder().join("backup").display().to_string();
    let (code, text) =
        run_to_exit(&cluster, &["--restore", &path, "--seed", "127.0.0.1:1"]).await?;
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("node.seeds"), "{text}");
    // A backup from an unreachable node leaves no file behind, not even a partial one.
    let endpoint = cluster.node(1)?.http;
    cluster.kill(1).await?;
    let path = cluster.folder().join("other");
    let output = Command::new(&cluster.program)
        .arg("backup")
        .arg(&path)
        .args(["--http", &format!("http://{endpoint}")])
        .output()?;
    assert_eq!(output.status.code(), Some(1));
    assert!(!path.exists() && !path.with_extension("part").exists());
    Ok(())
}

/// Starts a node with extra arguments, and returns its exit code and the end of its log.
async fn run_to_exit(cluster: &Cluster, extra_args: &[&str]) -> Outcome<(Option<i32>, String)> {
    let options = NodeOptions {
        name: "refused".to_owned(),
        secret_file: Some(cluster.folder().join("secret")),
        extra_args: extra_args.iter().map(ToString::to_string).collect(),
        ..NodeOptions::default()
    };
    let mut process = Node::spawn(&cluster.program, &options, cluster.folder())?;
    let status = process.wait(Duration::from_secs(20)).await?;
    Ok((status.code(), process.log_tail()))
}
