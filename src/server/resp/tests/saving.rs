//! SAVE, BGSAVE and SYNC.

use quorate_data::rdb::FileReader;

use super::*;
use crate::node::redis_clients::dumps::Dumps;

const BUSY: &str = "-ERR Background save already in progress";

fn key_count(file: &[u8]) -> usize {
    let mut reader = FileReader::new(file).unwrap();
    std::iter::from_fn(|| reader.next_key().unwrap()).count()
}

async fn saving_in(folder: &std::path::Path) -> Fixture {
    let fixture = Fixture::open().await;
    let clock = Clock::new(|| Timestamp::from_millis(7_000));
    *fixture.node.dumps.lock() = Dumps::new(Some(folder.join("dump.rdb")), clock);
    fixture
}

#[tokio::test]
async fn a_saved_file_has_the_earlier_writes_and_no_client_chooses_its_path() {
    let folder = tempfile::tempdir().unwrap();
    let fixture = saving_in(folder.path()).await;
    let path = folder.path().join("dump.rdb");
    let mut client = fixture.connect().await;
    client.check("SET a 1\nSAVE\nLASTSAVE", &["+OK", "+OK", ":7"]).await;
    assert_eq!(key_count(&std::fs::read(&path).unwrap()), 1);
    client.check("SET b 1\nBGSAVE", &["+OK", "+Background saving started"]).await;
    wait_until("the second save", || fixture.node.dumps().status().saves == 2).await;
    assert_eq!(key_count(&std::fs::read(&path).unwrap()), 2);
    for name in ["dir", "dbfilename"] {
        client.request(&format!("CONFIG SET {name} x")).await;
        assert!(client.next_text().await.ends_with("can't set protected config"));
    }
    client.check("CONFIG GET dbfilename", &["['dbfilename' 'dump.rdb']"]).await;
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn a_save_that_fails_names_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let fixture = saving_in(&folder.path().join("missing")).await;
    let mut client = fixture.connect().await;
    client.request("SAVE\nINFO persistence").await;
    let error = client.next_text().await;
    assert!(error.starts_with("-ERR the RDB file was not saved: ") && error.contains("dump.rdb"));
    let info = client.next_text().await;
    assert!(info.contains("rdb_last_bgsave_status:err") && info.contains("rdb_saves:0"), "{info}");
}

#[tokio::test]
async fn a_save_replaces_no_file_of_another_program() {
    for name in ["dump.rdb", "dump.rdb.part"] {
        let folder = tempfile::tempdir().unwrap();
        let of_redis = b"REDIS0009\xfa\x09redis-ver";
        std::fs::write(folder.path().join(name), of_redis).unwrap();
        let fixture = saving_in(folder.path()).await;
        let mut client = fixture.connect().await;
        client.request("SAVE").await;
        assert!(client.next_text().await.ends_with("move it out of the folder"));
        assert_eq!(std::fs::read(folder.path().join(name)).unwrap(), of_redis);
    }
}

#[tokio::test]
async fn sync_requires_rdb_only() {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    client.check("SET a 1\nREPLCONF listening-port 1 capa eof", &["+OK", "+OK"]).await;
    for request in ["PSYNC ? -1", "SYNC"] {
        client.request(request).await;
        assert!(client.next_text().await.starts_with("-ERR quorate feeds no replicas"));
    }
    client.check("REPLCONF rdb-only 1", &["+OK"]).await;
    client.request("SYNC").await;
    let mut all = Vec::new();
    timeout(TIMEOUT, client.stream.read_to_end(&mut all)).await.unwrap().unwrap();
    let (delimiter, rest) = all.strip_prefix(b"$EOF:").unwrap().split_at(40);
    assert_eq!(key_count(rest[2..].strip_suffix(delimiter).unwrap()), 1);
}

#[tokio::test]
async fn stalled_sync_blocks_no_writes_and_times_out() {
    for has_long_timeout in [true, false] {
        let limit = if has_long_timeout { TIMEOUT * 10 } else { Duration::from_millis(50) };
        let fixture = Fixture::open_with(|config| config.timeout_write = limit).await;
        let mut reader = fixture.connect().await;
        let mut other = fixture.connect().await;
        for key in 0..64 {
            other.check(&format!("SETRANGE {key} 499999 x"), &[":500000"]).await;
        }
        reader.request("REPLCONF capa eof rdb-only 1\nSYNC").await;
        let mut begin = [0; 10];
        timeout(TIMEOUT, reader.stream.read_exact(&mut begin)).await.unwrap().unwrap();
        assert_eq!(&begin, b"+OK\r\n$EOF:");
        if has_long_timeout {
            other.check("SET a 1\nSAVE\nBGSAVE", &["+OK", BUSY, BUSY]).await;
            drop(reader);
        }
        wait_until("the end of the transfer", || {
            fixture.node.dumps().status().busy_since.is_none()
        })
        .await;
    }
}
