//! The hiqlite side of `bench hiqlite`: one of three processes with a replicated cache in memory.
//!
//! `../hiqlite.py` starts this program and explains its settings. Each line of standard input is
//! `status` or a workload of `load.rs`, and gets a line of JSON in reply. The program listens only
//! on loopback and writes no file.

#[path = "../../../../cluster-tests/src/embedded/load.rs"]
mod load;

use std::error::Error;

use hiqlite::tls::ServerTlsConfig;
use hiqlite::{CacheVariants, Client, Node, NodeConfig};

const USAGE: &str = "usage: SECRET=... embedded-hiqlite 1|2|3, then a Raft port and an API port for each node";
/// Ten times hiqlite's default, to keep its snapshot cost low.
const SNAPSHOT_ENTRIES: u64 = 100_000;

/// The only cache.
#[derive(Debug)]
struct Cache;

impl CacheVariants for Cache {
    fn hiqlite_cache_index(&self) -> usize {
        0
    }

    fn hiqlite_cache_variants() -> &'static [(usize, &'static str)] {
        &[(0, "Cache")]
    }
}

impl load::Store for Client {
    async fn write(&self, key: &str, value: &[u8]) -> Result<(), String> {
        let put = self.put_bytes(Cache, key.to_owned(), value.to_vec(), None);
        put.await.map_err(|error| error.to_string())
    }

    async fn read(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        self.get_bytes(Cache, key).await.map_err(|error| error.to_string())
    }
}

fn config() -> Option<NodeConfig> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [id, ports @ ..] = &words[..] else { return None };
    let tls = Some(ServerTlsConfig::TlsAutoCertificates);
    let ports: Vec<u16> = ports.iter().map(|port| port.parse().ok()).collect::<Option<_>>()?;
    let address = |port: u16| format!("127.0.0.1:{port}");
    let node = |(id, pair): (u64, &[u16])| Node {
        id,
        addr_raft: address(pair[0]),
        addr_api: address(pair[1]),
    };
    let secret = std::env::var("SECRET").ok()?;
    Some(NodeConfig {
        node_id: id.parse().ok()?,
        nodes: (1..).zip(ports.chunks_exact(2)).map(node).collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        cache_storage_disk: false,
        raft_config: NodeConfig::default_raft_config(SNAPSHOT_ENTRIES),
        tls_raft: tls.clone(),
        tls_api: tls,
        secret_raft: secret.clone(),
        secret_api: secret,
        ..NodeConfig::default()
    })
}

async fn status(client: &Client) -> Result<String, hiqlite::Error> {
    let metrics = client.metrics_cache().await?;
    let is_leader = metrics.current_leader == Some(metrics.id);
    let voters = metrics.membership_config.voter_ids().count();
    Ok(format!(r#"{{"is_leader": {is_leader}, "voters": {voters}}}"#))
}

async fn serve(config: NodeConfig) -> Result<(), Box<dyn Error>> {
    let client = hiqlite::start_node_with_cache::<Cache>(config).await?;
    client.wait_until_healthy_cache().await;
    let mut lines = load::lines();
    while let Some(line) = lines.recv().await {
        let outcome = match line.as_str() {
            "status" => status(&client).await?,
            words => load::run(&client, words).await?,
        };
        println!("{outcome}");
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    // Uses the same runtime as `cluster-tests embedded`. TOKIO_WORKER_THREADS sets its size.
    tokio::runtime::Runtime::new()?.block_on(serve(config().ok_or(USAGE)?))
}
