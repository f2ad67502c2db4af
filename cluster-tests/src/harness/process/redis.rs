//! Runs a real redis-server as the reference implementation.
//!
//! The server listens on loopback only, persists nothing, and is killed on drop.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::{Process, free_addresses, wait_for};
use crate::harness::client::Client;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

/// A running redis-server.
#[derive(Debug)]
pub struct RedisServer {
    /// The listening address.
    pub address: SocketAddr,
    process: Process,
    _folder: TempDir,
}

/// Looks for redis-server in `QUORATE_REDIS_SERVER` and in the search path.
#[must_use]
pub fn redis_server() -> Option<PathBuf> {
    super::find("QUORATE_REDIS_SERVER", "redis-server")
}

impl RedisServer {
    /// Starts `program` and waits until it answers.
    ///
    /// # Errors
    /// When it does not answer within ten seconds.
    pub async fn start(program: &Path) -> Outcome<Self> {
        let address = free_addresses(1)?.first().copied().ok_or_else(|| Failure::new("no port"))?;
        Self::start_at(program, address, &[]).await
    }

    /// Starts `program` at an address, with more settings, and waits until it answers.
    ///
    /// # Errors
    /// When it does not answer within ten seconds.
    pub async fn start_at(program: &Path, address: SocketAddr, args: &[&str]) -> Outcome<Self> {
        let mut command = Command::new(program);
        let folder = tempfile::tempdir()?;
        command.current_dir(folder.path());
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
        command.args(["--save", "", "--appendonly", "no"]);
        command.args(args);
        let process = Process::start("redis", command, folder.path())?;
        wait_for("redis-server", Duration::from_secs(10), || async {
            let reply = Client::connect(address).await?.ask("PING").await?;
            if let Reply::Simple(_) = reply { Ok(()) } else { Err(Failure::new(reply.to_string())) }
        })
        .await?;
        Ok(Self { address, process, _folder: folder })
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}
