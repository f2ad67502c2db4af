//! Tests of rotating the secret in a fleet's URL.

use std::net::{SocketAddr, UdpSocket};

use super::kills::Process;
use super::*;
use crate::node::rendezvous::secrets::FleetFolder;

/// Returns a URL with one secret for each digit of `secrets`.
fn url(secrets: &str, seed: SocketAddr) -> Url {
    let secrets: Vec<_> = secrets.chars().map(|digit| digit.to_string().repeat(64)).collect();
    format!("quorate://{}@{seed}/game", secrets.join(",")).parse().unwrap()
}

fn seed(test: u8) -> SocketAddr {
    let ip = if cfg!(target_os = "linux") { [127, 0, 39, test] } else { [127, 0, 0, 1] };
    UdpSocket::bind(SocketAddr::from((ip, 0))).unwrap().local_addr().unwrap()
}

fn start(folder: &Path, url: Url) -> Process {
    let options = Options::default().folder(folder).url(url);
    let started = options.start("game", Config::default());
    Process::new(async { timeout(TEST_TIMEOUT * 2, started).await.unwrap().unwrap() })
}

fn stop(process: Process) {
    process.runtime.block_on(process.node.leave());
    process.kill();
}

#[test]
fn the_state_survives_a_secret_rotation_by_rolling_or_full_restart() {
    let ((_temp, folder), seed) = (folder(), seed(1));
    let mut running = start(&folder, url("a", seed));
    running.set("kept");
    for step in ["ab", "ba", "b"] {
        let next = start(&folder, url(step, seed));
        assert_eq!(formation(&next.node), formation(&running.node));
        assert_eq!(next.node.config().node.lock_dir, running.node.config().node.lock_dir);
        stop(std::mem::replace(&mut running, next));
    }
    stop(running);
    for step in ["cb", "c"] {
        let next = start(&folder, url(step, seed));
        next.assert_keys(&["kept"]);
        assert!(!next.node.status().problems.concat().contains("secret"));
        next.kill();
    }
}

#[test]
fn a_new_secret_alone_is_refused_and_both_secrets_bring_the_state_back() {
    let ((_temp, folder), seed) = (folder(), seed(2));
    let old = start(&folder, url("a", seed));
    old.set("kept");
    old.kill();
    let options = Options::default().folder(&folder).url(url("b", seed));
    let refused =
        tokio::runtime::Runtime::new().unwrap().block_on(options.start("game", Config::default()));
    assert!(refused.unwrap_err().to_string().contains("under another secret"));
    for step in ["ba", "b"] {
        let next = start(&folder, url(step, seed));
        next.assert_keys(&["kept"]);
        stop(next);
    }
}

#[tokio::test]
async fn a_new_machine_has_one_folder_whichever_step_comes_first() {
    let name = "game".parse().unwrap();
    for steps in [["ab", "a"], ["ab", "ba"], ["ba", "ab"], ["b", "ba"], ["ba", "a"]] {
        let ((_temp, folder), mut paths) = (folder(), BTreeSet::new());
        for step in steps {
            let (root, tags) = (Root::at(&folder), url(step, seed(3)).secret.tags());
            let opened = FleetFolder::open(&root, &name, &tags, KEEP_FOR_EVER).await.unwrap();
            paths.insert(opened.seat.dir.path().to_owned());
        }
        assert_eq!(paths.len(), 1, "{steps:?}");
    }
}
