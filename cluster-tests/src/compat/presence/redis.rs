//! Redis-only presence checks: broken connections, server restarts, passwords and TLS.
//!
//! A lost subscription must be restored, and its subscriber must get a loss notice.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::presence::{Delivery, Error, Presence, RedisConfig, RedisPresence, Subscription};
use quorate_data::command::Reply;
use tokio::time::timeout;

use super::backend::{TIMEOUT, payload};
use super::{ensure_eq, gives, to_failure, value};
use crate::harness::client::Client;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{RedisServer, free_addresses, wait_for};

/// Opens presences on one server.
///
/// # Errors
/// When the configuration is invalid.
pub fn presences(config: &RedisConfig, count: usize) -> Outcome<Vec<Arc<dyn Presence>>> {
    let open = || RedisPresence::open(config).map_err(to_failure);
    (0..count).map(|_| Ok(Arc::new(open()?) as Arc<dyn Presence>)).collect()
}

/// Returns the configuration for a server without authentication.
#[must_use]
pub fn config_for(address: SocketAddr) -> RedisConfig {
    RedisConfig::at(format!("redis://{address}"))
}

/// Starts a Redis Cluster of one server.
///
/// # Errors
/// When the server does not start.
pub async fn start_cluster(program: &Path) -> Outcome<RedisServer> {
    let address = free_addresses(1)?.first().copied().ok_or_else(|| Failure::new("no port"))?;
    let bus = free_addresses(1)?.first().map(SocketAddr::port).unwrap_or_default().to_string();
    let args = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let server = RedisServer::start_at(program, address, &args).await?;
    let mut client = Client::connect(address).await?;
    client.ask("CLUSTER ADDSLOTSRANGE 0 16383").await?;
    wait_for("the cluster to take its slots", Duration::from_secs(20), || async {
        let state = Client::connect(address).await?.ask("CLUSTER INFO").await?.to_string();
        if state.contains("cluster_state:ok") { Ok(()) } else { Err(Failure::new(state)) }
    })
    .await?;
    Ok(server)
}

/// Runs check `number` and returns its name and result, or `None` past the last check.
pub async fn run(number: usize, program: &Path) -> Option<(&'static str, Outcome)> {
    Some(match number {
        0 => ("a_broken_connection_is_made_again_and_told", broken_connection(program).await),
        1 => ("a_restarted_server_is_found_again", server_restart(program).await),
        2 => ("a_server_that_is_away_is_told_in_time", server_down().await),
        3 => ("passwords_and_databases_hold", passwords(program).await),
        4 => ("settings_that_cannot_be_used_are_refused", invalid_settings()),
        5 => ("tls_proves_the_server", tls(program).await),
        _ => return None,
    })
}

async fn wait_for_loss(listener: &Subscription) -> Outcome {
    loop {
        let next = timeout(TIMEOUT, listener.next()).await;
        match next.map_err(|_| Failure::new("nobody tells of the loss"))? {
            Some(Delivery::Lost { count }) => return ensure_eq("the count", count, None),
            Some(Delivery::Message(_)) => {}
            None => return Err(Failure::new("it has ended")),
        }
    }
}

/// Waits until the server lists `topic` as subscribed.
async fn wait_until_listed(presence: &dyn Presence, topic: &str) -> Outcome {
    wait_for("a topic to be subscribed to again", Duration::from_secs(30), || async {
        let listed = presence.channels("*").await.map_err(to_failure)?;
        if listed.iter().any(|name| name == topic) {
            Ok(())
        } else {
            Err(Failure::new("it is not"))
        }
    })
    .await
}

async fn broken_connection(program: &Path) -> Outcome {
    let server = RedisServer::start(program).await?;
    let presence = RedisPresence::open(&config_for(server.address)).map_err(to_failure)?;
    let (one, two) = (presence.subscribe("one").await.map_err(to_failure)?, presence.listen());
    two.add("two").await.map_err(to_failure)?;
    let mut admin = Client::connect(server.address).await?;
    for round in 0..3 {
        admin.ask("CLIENT KILL TYPE pubsub").await?;
        wait_for_loss(&one).await?;
        wait_for_loss(&two).await?;
        wait_until_listed(&presence, "one").await?;
        wait_until_listed(&presence, "two").await?;
        for (topic, listener) in [("one", &one), ("two", &two)] {
            gives!(presence.publish(topic, Bytes::from(round.to_string())), ());
            ensure_eq("the message", payload(listener).await?.1, Bytes::from(round.to_string()))?;
        }
        gives!(presence.set("k", value("v")), ());
        admin.ask("CLIENT KILL TYPE normal SKIPME yes").await?;
        // SET is idempotent and is retried. INCR is not, but then finds a live connection.
        gives!(presence.set("k", value("v")), ());
        gives!(presence.incr("n"), round + 1);
        // A connection that was idle for 500 ms is probed before use.
        tokio::time::sleep(Duration::from_millis(600)).await;
        admin.ask("CLIENT KILL TYPE normal SKIPME yes").await?;
        gives!(presence.decr("n"), round);
        gives!(presence.incr("n"), round + 1);
    }
    let waiting = presence.brpop(&["l"], None);
    let killed = async {
        wait_for("a wait", Duration::from_secs(20), || async {
            let blocked =
                Client::connect(server.address).await?.ask("INFO clients").await?.to_string();
            if blocked.contains("blocked_clients:1") { Ok(()) } else { Err(Failure::new(blocked)) }
        })
        .await?;
        admin.ask("CLIENT KILL TYPE normal SKIPME yes").await.map(drop)
    };
    let (waited, killed) = tokio::join!(timeout(TIMEOUT, waiting), killed);
    killed?;
    match waited.map_err(|_| Failure::new("a wait on a broken connection goes on"))? {
        Err(error @ Error::Unknown { .. }) => {
            ensure_eq("its effect", error.effect_is_none(), false)
        }
        other => Err(Failure::new(format!("{other:?} of a wait on a broken connection"))),
    }
}

async fn server_restart(program: &Path) -> Outcome {
    let server = RedisServer::start(program).await?;
    let address = server.address;
    let presence = RedisPresence::open(&config_for(address)).map_err(to_failure)?;
    let listener = presence.subscribe("news").await.map_err(to_failure)?;
    gives!(presence.set("k", value("v")), ());
    drop(server);
    let call = presence.get("k");
    // The call waits while the server is down.
    let restart = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        RedisServer::start_at(program, address, &[]).await
    };
    let (read, server) = tokio::join!(call, restart);
    let _server = server?;
    ensure_eq("a read across the restart", read, Ok(None))?;
    wait_for_loss(&listener).await?;
    wait_until_listed(&presence, "news").await?;
    gives!(presence.publish("news", value("again")), ());
    ensure_eq("the message", payload(&listener).await?.1, value("again"))?;
    gives!(presence.incr("n"), 1);
    Ok(())
}

async fn server_down() -> Outcome {
    let address = free_addresses(1)?.first().copied().ok_or_else(|| Failure::new("no port"))?;
    let config = RedisConfig { patience: Duration::from_millis(300), ..config_for(address) };
    let presence = RedisPresence::open(&config).map_err(to_failure)?;
    for failed in [
        presence.incr("n").await.map(drop),
        presence.brpop(&["l"], None).await.map(drop),
        presence.subscribe("t").await.map(drop),
        presence.publish("t", value("v")).await,
        presence.channels("*").await.map(drop),
    ] {
        match failed {
            Err(error @ Error::Unavailable { .. }) if error.effect_is_none() => {}
            other => return Err(Failure::new(format!("{other:?} without a server"))),
        }
    }
    Ok(())
}

async fn passwords(program: &Path) -> Outcome {
    let address = free_addresses(1)?.first().copied().ok_or_else(|| Failure::new("no port"))?;
    let server = RedisServer::start(program).await?;
    let plain = RedisPresence::open(&config_for(server.address)).map_err(to_failure)?;
    let command =
        |text: &str| plain.command(text.split(' ').map(|word| word.to_owned().into()).collect());
    gives!(command("ACL SETUSER game on >secret ~* &* +@all"), Reply::Ok);
    gives!(command("ACL SETUSER default on resetpass >other"), Reply::Ok);
    let user_config = RedisConfig {
        username: Some("game".to_owned()),
        password: Some("secret".to_owned()),
        database: Some(3),
        ..config_for(server.address)
    };
    ensure_eq("it is not shown", format!("{user_config:?}").contains("secret"), false)?;
    let by_address = RedisConfig::at(format!("redis://:other@{}/3", server.address));
    let (user, default) = (open(&user_config)?, open(&by_address)?);
    gives!(user.set("k", value("v")), ());
    gives!(default.get("k"), Some(value("v")));
    let other = RedisConfig { database: Some(4), ..by_address };
    gives!(open(&other)?.get("k"), None);
    let listener = user.subscribe("t").await.map_err(to_failure)?;
    gives!(default.publish("t", value("m")), ());
    ensure_eq("the message", payload(&listener).await?.1, value("m"))?;
    let wrong = RedisConfig {
        password: Some("wrong".to_owned()),
        patience: Duration::from_millis(200),
        ..user_config
    };
    match open(&wrong)?.get("k").await {
        Err(Error::Unavailable { text, .. })
            if !text.contains("wrong") || text.contains("WRONGPASS") => {}
        other => return Err(Failure::new(format!("{other:?} with a wrong password at {address}"))),
    }
    Ok(())
}

fn open(config: &RedisConfig) -> Outcome<RedisPresence> {
    RedisPresence::open(config).map_err(to_failure)
}

fn invalid_settings() -> Outcome {
    let two = vec!["redis://a".to_owned(), "redis://b".to_owned()];
    let default = RedisConfig::default;
    for wrong in [
        RedisConfig { servers: Vec::new(), ..default() },
        RedisConfig { servers: two, ..default() },
        RedisConfig::at("http://127.0.0.1"),
        RedisConfig::at("nonsense"),
        RedisConfig { is_cluster: true, database: Some(1), ..default() },
        RedisConfig { root_certificate: Some("no PEM".to_owned()), ..default() },
    ] {
        match RedisPresence::open(&wrong) {
            Err(Error::Setting { .. }) => {}
            other => return Err(Failure::new(format!("{other:?} with {:?}", wrong.servers))),
        }
    }
    Ok(())
}

async fn tls(program: &Path) -> Outcome {
    let folder = tempfile::tempdir()?;
    let identity = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]);
    let identity = identity.map_err(|error| Failure::new(error.to_string()))?;
    let (certificate, key) = (folder.path().join("cert.pem"), folder.path().join("key.pem"));
    std::fs::write(&certificate, identity.cert.pem())?;
    std::fs::write(&key, identity.signing_key.serialize_pem())?;
    let ports = free_addresses(2)?;
    let [plain, secured] = ports.as_slice() else { return Err(Failure::new("no ports")) };
    let (tls_port, certificate) = (secured.port().to_string(), certificate.display().to_string());
    let key = key.display().to_string();
    let args = [
        "--tls-port",
        &tls_port,
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-ca-cert-file",
        &certificate,
        "--tls-auth-clients",
        "no",
    ];
    let _server = RedisServer::start_at(program, *plain, &args).await?;
    let address = format!("rediss://localhost:{tls_port}");
    let trusting =
        RedisConfig { root_certificate: Some(identity.cert.pem()), ..RedisConfig::at(&address) };
    let presence = open(&trusting)?;
    gives!(presence.set("k", value("v")), ());
    let listener = presence.subscribe("t").await.map_err(to_failure)?;
    gives!(presence.publish("t", value("m")), ());
    ensure_eq("the message", payload(&listener).await?.1, value("m"))?;
    let untrusting =
        RedisConfig { patience: Duration::from_millis(200), ..RedisConfig::at(&address) };
    match open(&untrusting)?.get("k").await {
        Err(Error::Unavailable { .. }) => Ok(()),
        other => Err(Failure::new(format!("{other:?} of a server that nobody vouches for"))),
    }
}
