//! Tests of real nodes that join by one URL, where a separate folder stands for each machine.
//!
//! They cover what a machine provides across its processes: a listener on the URL's port, crash
//! journals, and the saved data.

use std::net::UdpSocket;

use super::kills::Process;
use super::*;
use crate::node::config::Url;

/// A URL with a port that was free a moment ago, on a loopback address that no other test uses.
fn url(test: u8) -> Url {
    let ip = if cfg!(target_os = "linux") { [127, 0, 38, test] } else { [127, 0, 0, 1] };
    let address = UdpSocket::bind(SocketAddr::from((ip, 0))).unwrap().local_addr().unwrap();
    format!("quorate://{}@{address}/game", "5e".repeat(32)).parse().unwrap()
}

fn start((_, folder): &(TempDir, PathBuf), url: &Url) -> Process {
    let mut config = Config::default();
    config.node.host = Some(folder.display().to_string());
    let options = Options::default().folder(folder).url(url.clone());
    Process::new(async {
        timeout(TEST_TIMEOUT * 2, options.start("other", config)).await.unwrap().unwrap()
    })
}

#[test]
fn a_machine_stays_a_seed_when_its_first_process_ends() {
    let url = url(1);
    let a = folder();
    let b = folder();
    let first = start(&a, &url);
    let second = start(&a, &url);
    let seed = first.node.address();
    assert_eq!(
        (seed.to_string(), first.node.config().cluster.id.as_str()),
        (url.seeds[0].clone(), "game")
    );
    second.set("before");
    first.runtime.block_on(first.node.leave());
    first.kill();
    let until_healthy = async {
        while examine(&url).await.unwrap().iter().any(|it| it.verdict != Verdict::Good) {
            until(|| UdpSocket::bind(seed).is_err()).await;
        }
    };
    second.runtime.block_on(async { timeout(TEST_TIMEOUT, until_healthy).await }).unwrap();
    let third = start(&b, &url);
    assert_eq!(formation(&third.node), formation(&second.node));
    third.assert_keys(&["before"]);
    let findings = third.runtime.block_on(examine(&url)).unwrap();
    assert!(
        findings.len() == 5 && findings.iter().all(|it| it.verdict == Verdict::Good),
        "{findings:#?}"
    );
    let other: Url = format!("quorate://{}@{seed}/game", "6f".repeat(32)).parse().unwrap();
    let findings = third.runtime.block_on(examine(&other)).unwrap();
    assert!(
        findings.iter().any(|it| it.verdict == Verdict::Bad && it.text.contains("secret")),
        "{findings:#?}"
    );
}

#[test]
fn the_state_outlives_a_kill_and_a_stop_of_the_whole_fleet() {
    let url = url(2);
    let a = folder();
    let first = start(&a, &url);
    first.set("killed");
    first.kill();
    let second = start(&a, &url);
    second.set("stopped");
    second.runtime.block_on(second.node.leave());
    second.kill();
    start(&a, &url).assert_keys(&["killed", "stopped"]);
}

#[test]
fn a_crashed_machine_brings_back_the_writes_that_only_its_journals_have() {
    let url = url(3);
    let a = folder();
    let b = folder();
    let one = start(&a, &url);
    let two = start(&a, &url);
    let mut survivor = start(&b, &url);
    one.runtime.block_on(until(|| survivor.node.status().voters.len() == 3));
    survivor.set("everywhere");
    survivor.suspend();
    // Wait for the survivor's links to close, so that the next write is not buffered in its socket.
    let is_disconnected =
        || one.node.status().lanes.iter().all(|it| it.peer != survivor.node.id() || !it.up);
    one.runtime.block_on(until(|| is_disconnected() && one.node.status().sessions == 2));
    one.set("here");
    one.kill();
    two.kill();
    survivor.resume();
    let restarted = start(&a, &url);
    restarted.assert_keys(&["everywhere"]);
    survivor.set("after");
    assert_eq!(
        survivor.runtime.block_on(survivor.node.command(command("DBSIZE"))),
        Ok(Reply::Integer(3))
    );
}

#[test]
fn the_state_of_a_machine_that_starts_late_is_merged() {
    let url = url(4);
    let a = folder();
    let b = folder();
    let first = start(&a, &url);
    first.set("kept");
    first.kill();
    let empty = start(&b, &url);
    let _late = start(&a, &url);
    let until_merged = async { while !has_key(&empty.node, "kept").await {} };
    empty.runtime.block_on(async { timeout(TEST_TIMEOUT, until_merged).await }).unwrap();
}
