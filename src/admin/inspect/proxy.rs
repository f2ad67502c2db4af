//! `quorate proxy`: a Redis port on loopback, whose connections lead to a node of the cluster.
//!
//! It only relays bytes, so each client has a connection of its own at the node. Invariant: other
//! machines cannot reach the port.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_data::resp::Value;
use tokio::io::{AsyncWriteExt, copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::cli::Connection;
use super::{Fleet, with_fleet};
use crate::admin::arguments::FleetSelector;
use crate::admin::{Failure, answer, plain, remark};
use crate::node::config::Password;

/// Half of what a node serves, so that one proxy leaves room for other operators.
const CLIENTS_MAX: usize = 32;
/// How long a refused client gets to read the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The arguments of `proxy`.
#[derive(Clone, Debug, Args)]
pub struct Proxy {
    /// The port on 127.0.0.1, or 0 for any free one
    #[arg(value_name = "PORT", default_value_t = 6379)]
    port: u16,
    #[command(flatten)]
    fleet: FleetSelector,
    /// A file with a password that clients must send. It gives them all rights
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl Proxy {
    pub(in crate::admin) fn run(&self) -> Result<(), Failure> {
        let password = self.password()?;
        with_fleet(&self.fleet, async |fleet| {
            let port = self.port;
            let cannot_open = |error| {
                Failure::Usage(format!("cannot open 127.0.0.1:{port}: {error}; give another port"))
            };
            let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
            let listener = bound.map_err(cannot_open)?;
            let address = listener.local_addr().map_err(cannot_open)?;
            probe(fleet, password.as_ref()).await?;
            answer(&format!("ready resp={address}\n"))?;
            remark(&format!("use `redis-cli -p {}`, and end with Ctrl-C", address.port()));
            serve(fleet, &listener, password.as_ref()).await
        })
    }

    fn password(&self) -> Result<Option<Password>, Failure> {
        let Some(path) = &self.password_file else { return Ok(None) };
        let failed = |reason: &str| Failure::Usage(format!("{}: {reason}", path.display()));
        let password = Password::read(path).map_err(|error| failed(&error.to_string()))?;
        if password.is_empty() { Err(failed("it is empty")) } else { Ok(Some(password)) }
    }
}

/// Lets a node that will not serve the port say so now, and not to the first client.
pub(super) async fn probe(fleet: &Fleet, password: Option<&Password>) -> Result<(), Failure> {
    let stream = fleet.redis(password).await?;
    if let Value::Error(text) = Connection::over(fleet, stream).call(&["PING".into()]).await?
        && let Some(reason) = text.strip_prefix(b"DENIED ")
    {
        return Err(Failure::Usage(plain(&String::from_utf8_lossy(reason))));
    }
    Ok(())
}

pub(super) async fn serve(
    fleet: &Fleet,
    listener: &TcpListener,
    password: Option<&Password>,
) -> Result<(), Failure> {
    let mut clients = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(()) = clients.next() => {}
            accepted = listener.accept() => match accepted {
                Ok((client, _)) if clients.len() >= CLIENTS_MAX => refuse_at_once(client),
                Ok((client, _)) => clients.push(relay(fleet, client, password)),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
                Err(error) => return Err(Failure::Fatal(format!("cannot accept a client: {error}"))),
            },
        }
    }
}

fn refuse_at_once(client: TcpStream) {
    let reason = format!("the proxy has reached its limit of {CLIENTS_MAX} clients");
    remark(&reason);
    // The send buffer is empty, and the client sees the close either way.
    let _sent = socket2::SockRef::from(&client).send(format!("-ERR {reason}\r\n").as_bytes());
}

/// Relays one client. The client learns of any failure from its connection.
async fn relay(fleet: &Fleet, mut client: TcpStream, password: Option<&Password>) {
    let _result = match fleet.redis(password).await {
        Ok(mut stream) => {
            let _is_refused = client.set_nodelay(true).is_err();
            copy_bidirectional(&mut client, &mut stream).await.map(drop)
        }
        Err(failure) => {
            remark(failure.text());
            let refuse = async {
                client.write_all(format!("-ERR {}\r\n", failure.text()).as_bytes()).await?;
                client.shutdown().await?;
                // Closing a socket with unread input would discard the reason.
                copy(&mut client, &mut sink()).await.map(drop)
            };
            timeout(REFUSAL_TIMEOUT, refuse).await.unwrap_or(Ok(()))
        }
    };
}
