//! A NATS cluster of several servers, whose routes use TLS.
//!
//! The servers listen on loopback only and are killed on drop.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Process, find, free_addresses, wait_for};

#[derive(Debug)]
pub(super) struct NatsCluster {
    /// Where clients connect.
    pub(super) clients: Vec<SocketAddr>,
    pub(super) processes: Vec<Process>,
    _folder: TempDir,
}

/// Finds the program that `QUORATE_NATS_SERVER` names, or `nats-server`.
pub(super) fn program() -> Outcome<PathBuf> {
    let path = find("QUORATE_NATS_SERVER", "nats-server");
    path.ok_or_else(|| Failure::new("nats-server is not installed"))
}

impl NatsCluster {
    /// Starts `count` servers and waits until each accepts clients. Routes may not be up yet.
    ///
    /// # Errors
    /// When a server accepts no connection within ten seconds.
    pub(super) async fn start(program: &Path, count: usize) -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let identity = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()])
            .map_err(|error| Failure::new(format!("no certificate: {error}")))?;
        std::fs::write(folder.path().join("certificate.pem"), identity.cert.pem())?;
        std::fs::write(folder.path().join("key.pem"), identity.signing_key.serialize_pem())?;
        let clients = free_addresses(count)?;
        let routes = free_addresses(count)?;
        let mut processes = Vec::new();
        for (index, (client, route)) in clients.iter().zip(&routes).enumerate() {
            let name = format!("nats{}", index + 1);
            let config = folder.path().join(format!("{name}.conf"));
            std::fs::write(&config, configuration(&name, *client, *route, &routes))?;
            let mut command = Command::new(program);
            command.current_dir(folder.path()).arg("--config").arg(&config);
            processes.push(Process::start(&name, command, folder.path())?);
        }
        for (client, process) in clients.iter().zip(&processes) {
            wait_for("nats-server", Duration::from_secs(10), || async {
                Ok(TcpStream::connect(client).await?)
            })
            .await
            .map_err(|failure| Failure::new(format!("{failure}; {}", process.log_tail())))?;
        }
        Ok(Self { clients, processes, _folder: folder })
    }
}

/// Returns a server's configuration file. All other settings keep their defaults.
fn configuration(
    name: &str,
    client: SocketAddr,
    route: SocketAddr,
    routes: &[SocketAddr],
) -> String {
    let others = routes.iter().filter(|other| **other != route);
    let others: Vec<String> = others.map(|other| format!("\"nats-route://{other}\"")).collect();
    let others = others.join(", ");
    format!(
        "server_name: {name}
listen: \"{client}\"
cluster {{
  name: fanout
  listen: \"{route}\"
  routes: [{others}]
  tls {{
    cert_file: \"certificate.pem\"
    key_file: \"key.pem\"
    ca_file: \"certificate.pem\"
    verify: true
    timeout: 5
  }}
}}
"
    )
}
