//! `quorate dev`: runs a whole cluster in one process, for trying quorate out.
//!
//! The cluster listens on loopback only, and neither its secret nor its state is stored.

use std::io::{self, Write};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::{join_all, select_all, try_join_all};
use quorate::internal::admin::new_secret;
use quorate::internal::start::Discovery;
use quorate_net::transport::Secret;

use super::arguments::Dev;
use super::serve::{RunningNode, runtime, second_signal_error};
use super::settings::Settings;
use super::signals::listen_for_shutdown;
use super::{Failure, file_limit};

pub(crate) fn dev(flags: &Dev) -> Result<(), Failure> {
    let configs = settings(flags, &new_secret()?, &free_addresses(flags.nodes)?)?;
    file_limit::raise(configs.iter().map(|config| config.resp.files_needed()).sum());
    runtime(None)?.block_on(async {
        let mut signals = listen_for_shutdown()?;
        let starts =
            try_join_all(configs.into_iter().map(|config| {
                RunningNode::start(config, Discovery::Configured, Some(Duration::ZERO))
            }));
        let Some(started) = signals.interruptible(starts).await else { return Ok(()) };
        let nodes = started?;
        if let Some(failure) = signals.interruptible(run_until_failure(&nodes)).await {
            return Err(failure);
        }
        let leaves = join_all(nodes.into_iter().map(RunningNode::leave));
        signals.interruptible(leaves).await.map(|_| ()).ok_or_else(second_signal_error)
    })
}

/// Prints the `ready` lines once all nodes are in sync, then waits until a node stops.
async fn run_until_failure(nodes: &[RunningNode]) -> Failure {
    let mut stops = select_all(nodes.iter().map(|running| Box::pin(running.node.stopped())));
    tokio::select! {
        biased;
        (reason, ..) = &mut stops => return Failure::Fatal(reason),
        _ = join_all(nodes.iter().map(|running| running.node.ready())) => {}
    }
    if let Err(failure) = nodes.iter().try_for_each(RunningNode::announce) {
        return failure;
    }
    if let Some(text) = welcome(nodes) {
        // Standard output is reserved for the machine-readable `ready` lines.
        let _ignored = io::stderr().write_all(text.as_bytes());
    }
    Failure::Fatal(stops.await.0)
}

fn welcome(nodes: &[RunningNode]) -> Option<String> {
    let (first, page) = nodes.first()?.addresses()?;
    let first = first.port();
    let last = nodes.last()?.addresses()?.0.port();
    let size = match nodes.len() {
        1 => "one node".to_owned(),
        count => format!("{count} nodes"),
    };
    Some(format!(
        "
A cluster of {size} is running. Ctrl-C stops it.

  See it in a browser:    http://{page}
  Write at one node:      redis-cli -p {first} SET greeting hello
  Read at any node:       redis-cli -p {last} GET greeting
  Play a Colyseus game:   npm --prefix bindings/node run demo   (in a clone of quorate)

"
    ))
}

/// Returns each node's settings. All nodes are seeds, and the bootstrap waits for all of them.
fn settings(
    flags: &Dev,
    secret: &Secret,
    addresses: &[SocketAddr],
) -> Result<Vec<Settings>, Failure> {
    let port = |flag: &str, base: u16, index: u16| match base {
        0 => Ok(0),
        _ => base.checked_add(index).ok_or_else(|| {
            let nodes = flags.nodes;
            Failure::Usage(format!("{flag} {base} leaves no {nodes} ports below 65536"))
        }),
    };
    let mut configs = Vec::new();
    for (index, listen) in (0..flags.nodes).zip(addresses) {
        let mut settings = Settings::default();
        let name = format!("dev-{}", index + 1).parse().expect("a word and a number are a label");
        settings.cluster.id = "dev".parse().expect("three letters are a label");
        settings.cluster.secret = Some(secret.clone());
        settings.cluster.bootstrap_expect = flags.nodes;
        settings.node.name = Some(name);
        settings.node.listen = *listen;
        settings.node.seeds =
            addresses.iter().filter(|seed| *seed != listen).map(ToString::to_string).collect();
        settings.resp.listen.set_port(port("--resp-base", flags.resp_base, index)?);
        settings.http.listen.set_port(port("--http-base", flags.http_base, index)?);
        settings.check().map_err(|error| Failure::Usage(error.to_string()))?;
        configs.push(settings);
    }
    Ok(configs)
}

/// Finds distinct free UDP addresses. If another program binds one first, `dev` must be rerun.
fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, Failure> {
    let to_failure = |error| Failure::Fatal(format!("no free UDP port on this machine: {error}"));
    let bind = |_| UdpSocket::bind(("127.0.0.1", 0));
    let sockets: Vec<UdpSocket> =
        (0..count).map(bind).collect::<Result<_, _>>().map_err(to_failure)?;
    sockets.iter().map(UdpSocket::local_addr).collect::<Result<_, _>>().map_err(to_failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_for(flags: &Dev) -> Result<Vec<Settings>, Failure> {
        settings(flags, &Secret::generate([7; 32]), &free_addresses(flags.nodes).unwrap())
    }

    #[test]
    fn every_node_has_ports_of_its_own_and_knows_all_others() {
        let configs = settings_for(&Dev { nodes: 3, resp_base: 6379, http_base: 0 }).unwrap();
        let ports: Vec<u16> = configs.iter().map(|config| config.resp.listen.port()).collect();
        assert_eq!(ports, [6379, 6380, 6381]);
        for config in &configs {
            assert_eq!((config.http.listen.port(), config.node.seeds.len()), (0, 2));
            assert!(!config.node.seeds.contains(&config.node.listen.to_string()));
            assert!(config.resp.listen.ip().is_loopback() && config.http.listen.ip().is_loopback());
        }
    }

    #[test]
    fn ports_beyond_the_last_one_are_refused() {
        let refused = settings_for(&Dev { nodes: 3, resp_base: 65_534, http_base: 0 });
        let Err(Failure::Usage(text)) = refused else { panic!("port 65536 is taken for one") };
        assert!(text.contains("--resp-base 65534"), "{text}");
    }
}
