//! Tests `quorate dev`, the first command in the README.

use std::net::SocketAddr;
use std::process::Command;

use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::{Outcome, ensure};
use cluster_tests::harness::process::{FORM_DEADLINE, Process, binary, status, wait_for};

#[tokio::test]
async fn suggested_commands_work_and_stdout_has_only_ready_lines() -> Outcome {
    let folder = tempfile::tempdir()?;
    let mut command = Command::new(binary()?);
    command.args(["dev", "--resp-base", "0", "--http-base", "0"]);
    let dev = Process::start("dev", command, folder.path())?;
    let is_shown = || async { ensure(dev.log().contains("run demo"), || dev.log_tail()) };
    wait_for("the suggestions", FORM_DEADLINE, is_shown).await?;

    let (output, log) = (dev.output(), dev.log());
    let is_ready: Vec<bool> = output.lines().map(|line| line.starts_with("ready node=")).collect();
    assert_eq!(is_ready, [true; 3], "{output}");
    let after = |mark| log.lines().filter_map(move |line| Some(line.split_once(mark)?.1));
    let mut replies = Vec::new();
    for line in after("redis-cli -p ") {
        let (port, words) = line.split_once(' ').unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()));
        replies.push(Client::connect(address).await?.ask(words).await?.to_string());
    }
    assert_eq!(replies, ["OK", "\"hello\""]);
    let page = after("http://").next_back().unwrap().parse().unwrap();
    assert_eq!(status(page).await?["node"]["name"], "dev-1");
    Ok(())
}
