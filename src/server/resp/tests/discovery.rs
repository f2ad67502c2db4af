//! SENTINEL, CLUSTER and related commands: their replies, and which node they name.
//!
//! Source of the shapes: recorded from Redis 7.0.15, with one Sentinel, one master and one replica,
//! and with a cluster of three.

use std::net::IpAddr;

use quorate_base::ids::NodeId;
use tokio::sync::watch;

use super::super::discovery::Discovery;
use super::*;
use crate::node::RedisEndpoint as Serving;

/// The mock node's view of the cluster's endpoints, and its own advertised address.
#[derive(Default)]
pub(super) struct FakeFleet {
    endpoints: watch::Sender<Vec<Serving>>,
    advertised: watch::Sender<Option<SocketAddr>>,
    /// The endpoints that the discovery task has observed.
    observed: Mutex<Vec<Serving>>,
}

impl Discovery for FakeNode {
    fn cluster_ip(&self) -> IpAddr {
        IpAddr::from([127, 0, 0, 1])
    }

    fn session_timeout(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn advertise_redis_endpoint(&self, address: Option<SocketAddr>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.discovery.advertised.send_replace(address);
        })
    }

    fn all_redis_endpoints(&self) -> BoxFuture<'_, Vec<Serving>> {
        Box::pin(async move { self.discovery.endpoints.borrow().clone() })
    }

    fn redis_endpoints_other_than<'a>(
        &'a self,
        known: &'a [Serving],
    ) -> BoxFuture<'a, Vec<Serving>> {
        Box::pin(async move {
            *self.discovery.observed.lock() = known.to_vec();
            let mut endpoints = self.discovery.endpoints.subscribe();
            // The sender lives in the node.
            let changed = endpoints.wait_for(|endpoints| endpoints != known).await;
            changed.map(|endpoints| endpoints.clone()).unwrap_or_default()
        })
    }

    fn announce(&self, channel: &[u8], payload: Bytes) {
        self.pubsub.announce(channel, payload);
    }
}

fn endpoint(number: u64, address: SocketAddr) -> Serving {
    let cluster = SocketAddr::from(([127, 0, 0, 1], 7400));
    Serving { node: NodeId::from_random(number), is_own: number == 0xa1, address, cluster }
}

/// Returns a loopback address on port 1, where nothing listens.
fn dead_address(number: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, number], 1))
}

impl Fixture {
    fn own_endpoint(&self) -> Serving {
        endpoint(0xa1, self.server.address())
    }

    fn set_fleet(&self, endpoints: &[Serving]) {
        self.node.discovery.endpoints.send_replace(endpoints.to_vec());
    }
}

const ID_PADDING: &str = "000000000000000000000000000";

#[tokio::test]
async fn sentinel_replies_have_the_shape_of_redis() {
    let fixture = Fixture::open().await;
    let other = Fixture::open().await;
    let port = fixture.server.address().port();
    let other_port = other.server.address().port();
    fixture.set_fleet(&[fixture.own_endpoint(), endpoint(0xb2, other.server.address())]);
    let mut client = fixture.connect().await;
    let node = |name: &str, port, id: &str, flags| {
        format!(
            "'name' '{name}' 'ip' '127.0.0.1' 'port' '{port}' 'runid' '{ID_PADDING}{id}' 'flags' '{flags}' \
             'link-pending-commands' '0' 'link-refcount' '1' 'last-ping-sent' '0' 'last-ok-ping-reply' '0' \
             'last-ping-reply' '0' 'down-after-milliseconds' '2000'"
        )
    };
    let rest = "'info-refresh' '0' 'role-reported'";
    let master = format!(
        "[{} {rest} 'master' 'role-reported-time' '0' 'config-epoch' '0' 'num-slaves' '1' 'num-other-sentinels' '1' \
         'quorum' '1' 'failover-timeout' '2000' 'parallel-syncs' '1']",
        node("mymaster", port, "00000000000a1", "master")
    );
    let replica = format!(
        "[[{} {rest} 'slave' 'role-reported-time' '0' 'master-link-down-time' '0' 'master-link-status' 'ok' \
         'master-host' '127.0.0.1' 'master-port' '{port}' 'slave-priority' '100' 'slave-repl-offset' '0' \
         'replica-announced' '1']]",
        node(&format!("127.0.0.1:{other_port}"), other_port, "00000000000b2", "slave")
    );
    let sentinel = format!(
        "[[{} 'last-hello-message' '0' 'voted-leader' '?' 'voted-leader-epoch' '0']]",
        node(&format!("{ID_PADDING}00000000000b2"), other_port, "00000000000b2", "sentinel")
    );
    for (request, reply) in [
        ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &*format!("['127.0.0.1' '{port}']")),
        ("SENTINEL MASTERS", &*format!("[{master}]")),
        ("SENTINEL MASTER mymaster", &*master),
        ("SENTINEL REPLICAS mymaster", &*replica),
        ("SENTINEL SLAVES mymaster", &*replica),
        ("SENTINEL SENTINELS mymaster", &*sentinel),
        (
            "SENTINEL CKQUORUM mymaster",
            "+OK 2 usable Sentinels. Quorum and failover authorization can be reached",
        ),
        ("SENTINEL MYID", &*format!("'{ID_PADDING}00000000000a1'")),
        ("SENTINEL FOO", "-ERR unknown subcommand 'FOO'. Try SENTINEL HELP."),
        ("SENTINEL", "-ERR wrong number of arguments for 'sentinel' command"),
        (
            "SENTINEL GET-MASTER-ADDR-BY-NAME",
            "-ERR wrong number of arguments for 'sentinel|get-master-addr-by-name' command",
        ),
        ("SENTINEL MASTERS x", "-ERR wrong number of arguments for 'sentinel|masters' command"),
        ("ROLE", "['master' :5 []]"),
    ] {
        client.check(request, &[reply]).await;
    }
    client.request("INFO replication\nHELLO 3\nSENTINEL MASTERS").await;
    let info = client.next_text().await;
    assert!(info.starts_with("'# Replication\r\nrole:master\r\nconnected_slaves:0\r\n"), "{info}");
    client.next_text().await;
    let masters = client.next_text().await;
    assert!(masters.starts_with("[{'name'='mymaster' 'ip'='127.0.0.1' "), "{masters}");
}

#[tokio::test]
async fn any_master_name_is_accepted_unless_one_is_configured() {
    let fixture = Fixture::open().await;
    fixture.set_fleet(&[fixture.own_endpoint()]);
    let address = format!("['127.0.0.1' '{}']", fixture.server.address().port());
    let mut client = fixture.connect().await;
    client.check("SENTINEL GET-MASTER-ADDR-BY-NAME game", &[&address]).await;
    client.request("SENTINEL MASTERS").await;
    let masters = client.next_text().await;
    assert!(masters.contains("'name' 'game' ") && masters.contains("'name' 'mymaster' "));

    let fixture = Fixture::open_with(|config| config.master_name = Some("game".to_owned())).await;
    fixture.set_fleet(&[fixture.own_endpoint()]);
    let address = format!("['127.0.0.1' '{}']", fixture.server.address().port());
    let mut client = fixture.connect().await;
    let unknown = "-ERR No such master with that name";
    for (request, reply) in [
        ("SENTINEL GET-MASTER-ADDR-BY-NAME game", &*address),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "nil"),
        ("SENTINEL MASTER mymaster", unknown),
        ("SENTINEL REPLICAS mymaster", unknown),
        ("SENTINEL SENTINELS mymaster", unknown),
        ("SENTINEL CKQUORUM mymaster", unknown),
    ] {
        client.check(request, &[reply]).await;
    }
}

#[tokio::test]
async fn a_node_that_does_not_answer_is_not_named() {
    let fixture = Fixture::open().await;
    let other = Fixture::open().await;
    let mut client = fixture.connect().await;
    let query = "SENTINEL GET-MASTER-ADDR-BY-NAME m";
    let address =
        |fixture: &Fixture| format!("['127.0.0.1' '{}']", fixture.server.address().port());
    fixture.set_fleet(&[
        endpoint(1, dead_address(1)),
        endpoint(2, other.server.address()),
        fixture.own_endpoint(),
    ]);
    client.check(query, &[&address(&other)]).await;
    fixture.set_fleet(&[
        endpoint(1, dead_address(1)),
        endpoint(2, dead_address(2)),
        fixture.own_endpoint(),
    ]);
    client.check(query, &[&address(&fixture)]).await;
    // No majority, or this node is leaving and no other is reachable.
    for endpoints in [&[][..], &[endpoint(1, dead_address(1))]] {
        fixture.set_fleet(endpoints);
        client.check(query, &["nil"]).await;
        client.check("SENTINEL MASTERS", &["[]"]).await;
        client.request("SENTINEL CKQUORUM m").await;
        assert!(client.next_text().await.starts_with("-NOQUORUM 0 usable Sentinels. "));
    }
}

#[tokio::test]
async fn a_master_that_has_just_died_is_not_named_again() {
    let fixture = Fixture::open().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    fixture.set_fleet(&[endpoint(0xb2, address), fixture.own_endpoint()]);
    let mut client = fixture.connect().await;
    let query = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
    let reply_for = |address: SocketAddr| format!("['127.0.0.1' '{}']", address.port());
    client.check(query, &[&reply_for(address)]).await;
    drop(listener);
    client.check(query, &[&reply_for(fixture.server.address())]).await;
}

#[tokio::test]
async fn master_change_is_published_to_local_subscribers() {
    let fixture = Fixture::open().await;
    let address = fixture.server.address();
    wait_until("the port is told", || *fixture.node.discovery.advertised.borrow() == Some(address))
        .await;
    let mut client = fixture.connect().await;
    let fleet =
        [endpoint(1, dead_address(1)), endpoint(2, dead_address(2)), fixture.own_endpoint()];
    fixture.set_fleet(&fleet);
    wait_until("the fleet is known", || *fixture.node.discovery.observed.lock() == fleet).await;
    client.check("SENTINEL MASTER game", &[]).await;
    client.next_text().await;
    client.check("SUBSCRIBE +switch-master", &["['subscribe' '+switch-master' :1]"]).await;
    // Losing a node other than the master publishes nothing.
    fixture.set_fleet(&[endpoint(1, dead_address(1)), fixture.own_endpoint()]);
    fixture.set_fleet(&[fixture.own_endpoint()]);
    for name in ["game", "mymaster"] {
        let payload = format!("{name} 127.0.0.1 1 127.0.0.1 {}", address.port());
        assert_eq!(client.next_text().await, format!("['message' '+switch-master' '{payload}']"));
    }
    client.check_quiet().await;
    let Fixture { server, node } = fixture;
    server.shutdown().await;
    assert_eq!(*node.discovery.advertised.borrow(), None);
}

#[tokio::test]
async fn cluster_replies_have_the_shape_of_redis() {
    let fixture = Fixture::open_with(|config| config.cluster = true).await;
    let port = fixture.server.address().port();
    // Stand-ins for other nodes, which only need to accept connections. macOS has only one loopback
    // address.
    let ips = if cfg!(target_os = "macos") { ["127.0.0.1"; 2] } else { ["127.0.0.2", "127.0.0.3"] };
    let listeners = ips.map(|ip| std::net::TcpListener::bind((ip, 0)).unwrap());
    let [ip2, ip3] = ips;
    let [second, third] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let own = fixture.own_endpoint();
    let dead = endpoint(0xd4, dead_address(4));
    fixture.set_fleet(&[own, dead, endpoint(0xb2, second), endpoint(0xc3, third)]);
    let second = second.port();
    let third = third.port();
    let mut client = fixture.connect().await;
    let [a, b, c] = ["a1", "b2", "c3"].map(|id| format!("{ID_PADDING}00000000000{id}"));
    let slots = format!(
        "[[:0 :5460 ['127.0.0.1' :{port} '{a}' []]] [:5461 :10921 ['{ip2}' :{second} '{b}' []]] \
         [:10922 :16383 ['{ip3}' :{third} '{c}' []]]]"
    );
    let shard = |first, last, id: &str, ip, port| {
        format!(
            "['slots' [:{first} :{last}] 'nodes' [['id' '{id}' 'port' :{port} 'ip' '{ip}' 'endpoint' '{ip}' 'role' 'master' \
             'replication-offset' :5 'health' 'online']]]"
        )
    };
    let shards = format!(
        "[{} {} {}]",
        shard(0, 5460, &a, "127.0.0.1", port),
        shard(5461, 10921, &b, ip2, second),
        shard(10922, 16383, &c, ip3, third)
    );
    for (request, reply) in [
        ("CLUSTER SLOTS", &*slots),
        ("CLUSTER SHARDS", &*shards),
        ("CLUSTER MYID", &*format!("'{a}'")),
        ("CLUSTER KEYSLOT foo", ":12182"),
        ("CLUSTER KEYSLOT", "-ERR wrong number of arguments for 'cluster|keyslot' command"),
        ("CLUSTER LINKS", "[]"),
        (&*format!("CLUSTER REPLICAS {b}"), "[]"),
        ("CLUSTER REPLICAS x", "-ERR Unknown node x"),
        ("CLUSTER FOO", "-ERR unknown subcommand 'FOO'. Try CLUSTER HELP."),
        ("MSET foo 1 {foo}.bar 2 other 3", "+OK"),
        ("CLUSTER COUNTKEYSINSLOT 12182", ":2"),
        ("CLUSTER COUNTKEYSINSLOT 1", ":0"),
        ("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot"),
        ("CLUSTER COUNTKEYSINSLOT x", "-ERR value is not an integer or out of range"),
        ("CLUSTER GETKEYSINSLOT 12182 10", "['foo' '{foo}.bar']"),
        ("CLUSTER GETKEYSINSLOT 12182 0", "[]"),
        ("CLUSTER GETKEYSINSLOT 1 -1", "-ERR Invalid slot or number of keys"),
        ("READONLY", "+OK"),
        ("READWRITE", "+OK"),
        ("ASKING", "+OK"),
        ("CONFIG GET cluster-enabled", "['cluster-enabled' 'yes']"),
    ] {
        client.check(request, &[reply]).await;
    }
    client.request("CLUSTER NODES\nCLUSTER INFO\nINFO server cluster\nHELLO").await;
    let nodes = client.next_text().await;
    let first = format!("'{a} 127.0.0.1:{port}@7400 myself,master - 0 ");
    assert!(nodes.starts_with(&first) && nodes.ends_with(" 0 connected 10922-16383\n'"), "{nodes}");
    let info = client.next_text().await;
    assert!(info.starts_with("'cluster_state:ok\r\ncluster_slots_assigned:16384\r\n"), "{info}");
    assert!(info.contains("cluster_known_nodes:3\r\ncluster_size:3\r\n"), "{info}");
    let info = client.next_text().await;
    assert!(info.contains("redis_mode:cluster\r\n") && info.contains("cluster_enabled:1\r\n"));
    assert!(client.next_text().await.contains("'mode' 'cluster' 'role' 'master'"));
}

#[tokio::test]
async fn the_replies_of_all_masters_add_up_to_each_key_and_subscriber_once() {
    let mut endpoints = Vec::new();
    for _ in 0..3 {
        endpoints.push(Fixture::open_with(|config| config.cluster = true).await);
    }
    // The slots of these keys are 3300, 7365, 15495 and, twice, 12182.
    let shares = [vec!["b"], vec!["c"], vec!["a", "foo", "{foo}x"]];
    for (index, (fixture, keys)) in endpoints.iter().zip(shares).enumerate() {
        let member = |(at, fixture): (usize, &Fixture)| Serving {
            is_own: at == index,
            ..endpoint(at as u64, fixture.server.address())
        };
        let mut fleet: Vec<_> = endpoints.iter().enumerate().map(member).collect();
        // CLUSTER SLOTS gives no slot to a node that does not answer.
        fleet.insert(1, endpoint(9, dead_address(1)));
        fixture.set_fleet(&fleet);
        wait_until("the fleet is known", || *fixture.node.discovery.observed.lock() == fleet).await;
        let mut client = fixture.connect().await;
        let mut listener = fixture.connect().await;
        client.check("MSET a 1 b 1 c 1 foo 1 {foo}x 1", &["+OK"]).await;
        let size = format!(":{}", keys.len());
        client.check("DBSIZE", &[&size]).await;
        client.check("DBSIZE\nSET b2{b} 1\nDEL b2{b}", &[&size, "+OK", ":1"]).await;
        for request in ["KEYS *", "SCAN 0 COUNT 100"] {
            client.request(request).await;
            let reply = client.next_text().await;
            let mut actual: Vec<_> =
                reply.split('\'').skip(1).step_by(2).filter(|it| *it != "0").collect();
            actual.sort_unstable();
            assert_eq!(actual, keys, "{request}");
        }
        let [b, c, a] = [0, 1, 2].map(|owner| u8::from(owner == index));
        let all = format!("[{size} [{}] '1']", if c == 1 { "'c'" } else { "" });
        let replies = ["+OK", "+QUEUED", "+QUEUED", "+QUEUED", &all];
        client.check("MULTI\nDBSIZE\nKEYS c\nGET c\nEXEC", &replies).await;
        let info = format!("'# Keyspace\r\ndb0:keys={},expires=0\r\n'", [2, 2, 1][index]);
        client.check("INFO keyspace", &[&info]).await;

        listener.request("SUBSCRIBE a\nSSUBSCRIBE c\nPSUBSCRIBE p*").await;
        for _ in 0..3 {
            listener.next_text().await;
        }
        client.check("PUBSUB NUMSUB a", &[&format!("['a' :{a}]")]).await;
        client.check("PUBSUB SHARDNUMSUB c", &[&format!("['c' :{c}]")]).await;
        client.check("PUBSUB SHARDCHANNELS", &[if c == 1 { "['c']" } else { "[]" }]).await;
        client.check("PUBSUB NUMPAT", &[&format!(":{b}")]).await;
    }
}
