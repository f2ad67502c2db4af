//! Tests of reloading certificate files.

use super::*;
use crate::transport::fixtures::{EXPIRY, write};

const NAME: &str = "game.quorate.internal";

async fn start(network: &MemoryNetwork, number: u8, credentials: &Credentials) -> Transport {
    let spec = NodeSpec { credentials: Some(credentials.clone()), ..NodeSpec::default() };
    let (transport, incoming) = spec.start(network, number).await;
    echo(incoming);
    transport
}

fn expires(transport: &Transport) -> Option<u64> {
    transport.certificate_expires().map(|at| at.as_millis() / 1_000)
}

/// Waits until the node has loaded a certificate with this expiry.
async fn wait_for_reload(transport: &Transport, expiry: u64) {
    let renewed = async {
        while expires(transport) != Some(expiry) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(60), renewed)
        .await
        .expect("the files should have been read by now");
}

#[tokio::test(start_paused = true)]
async fn reloaded_certificates_apply_only_to_new_links() {
    let folder = tempfile::tempdir().unwrap();
    let network = MemoryNetwork::new(1);
    let before = write(folder.path(), &[NAME], EXPIRY).remove(0);
    let one = start(&network, 1, &before).await;
    let two = start(&network, 2, &before).await;
    assert_eq!(expires(&one), Some(EXPIRY));
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    let sent = one.links()[0].sent_bytes;

    let after = write(folder.path(), &[NAME], EXPIRY + 1).remove(0);
    wait_for_reload(&one, EXPIRY + 1).await;
    wait_for_reload(&two, EXPIRY + 1).await;
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    assert!(one.links()[0].sent_bytes > sent, "the link is another one");
    // Node 3 trusts only the new authority. Test both dial directions.
    let three = start(&network, 3, &after).await;
    within_timeout(ping(&three, &PEER_TWO)).await.unwrap();
    within_timeout(ping(&two, &peer(3))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unusable_files_keep_previous_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let network = MemoryNetwork::new(1);
    let [other, third] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let files = write(folder.path(), &[NAME], EXPIRY).remove(0);
    let good = write(other.path(), &[NAME], EXPIRY).remove(0);
    copy(&good, &files);
    let one = start(&network, 1, &good).await;
    let two = start(&network, 2, &files).await;
    let Credentials::Pem { certificate, .. } = &files else { unreachable!() };
    let cases: [(&str, &dyn Fn()); 4] = [
        ("no certificate", &|| std::fs::write(certificate, "junk").unwrap()),
        ("No such file", &|| std::fs::remove_file(certificate).unwrap()),
        ("expired", &|| drop(write(folder.path(), &[NAME], 1_000_000_000))),
        ("www.example.com", &|| {
            let foreign = write(third.path(), &["www.example.com"], EXPIRY).remove(0);
            copy(&foreign, &files);
        }),
    ];
    for (number, (expected, break_files)) in (3..).zip(cases) {
        break_files();
        let error = two.reload_certificates().unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("game.quorate"), "{error}");
        // Long enough for the automatic reload to run.
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(expires(&two), Some(EXPIRY), "{expected}");
        let newcomer = start(&network, number, &good).await;
        within_timeout(ping(&newcomer, &PEER_TWO)).await.unwrap();
    }
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    copy(&good, &files);
    two.reload_certificates().unwrap();
}

/// Copies certificate files over others.
fn copy(from: &Credentials, to: &Credentials) {
    let paths = |credentials: &Credentials| match credentials {
        Credentials::Pem { certificate, key, authorities } => {
            [certificate.clone(), key.clone(), authorities.clone()]
        }
        Credentials::Secret { .. } => panic!("no files"),
    };
    for (from, to) in paths(from).into_iter().zip(paths(to)) {
        std::fs::copy(from, to).unwrap();
    }
}
