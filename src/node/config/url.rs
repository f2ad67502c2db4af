//! Parses `QUORATE_URL`, the one setting that tells every machine of a deployment the cluster's
//! secret, its addresses and its options.
//!
//! Invariant: neither errors nor `Debug` reveal the secret, wherever it appears in the text.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use quorate_base::ids::Label;
use quorate_base::time::duration_text;
use quorate_base::variables;
use quorate_cluster::{CopyMode, StoreOptions};
use quorate_disk::object_store::Location;
use quorate_net::transport::{Credentials, Secret};

use super::{Error, File, LostMajority, Platform};

const SCHEME: &str = "quorate://";
const SYNTAX_HINT: &str = "the form is quorate://SECRET@HOST[:7370][,HOST[:PORT]]...[/CLUSTER][?option=value], and `quorate keygen --url HOST` makes one";
const OPTIONS: &str = "lost_majority, lost_majority_after, join_only, vote, voters, zone, advertise, keep_state, bootstrap_wait, trust_dns, copy, store, store_loss, store_history, store_history_max";
const STORE_VARIABLE: &str = "QUORATE_STORE";
const SECRET_VARIABLE: &str = "QUORATE_SECRET";
const STORE_LOSS_VARIABLE: &str = "QUORATE_STORE_LOSS";
const BOOTSTRAP_WAIT_VARIABLE: &str = "QUORATE_BOOTSTRAP_WAIT";
const HOSTS_MAX: usize = 256;
/// Longer input is not quoted in errors, because it may be a misplaced secret.
const QUOTED_LEN_MAX: usize = 40;

/// A URL that lets processes on many machines find each other.
///
/// ```text
/// quorate://SECRET[,SECRET]@HOST[:7370][,HOST[:PORT]]...[/CLUSTER][?option=value[&option=value]...]
/// ```
///
/// `SECRET` admits a process to the cluster, with full access to all data. A second one is needed
/// only while you change the secret: a node presents the first and accepts both.
///
/// Each `HOST` is a *seed*, an address at which a new node looks for the cluster. One running seed
/// is enough to join, and a URL can list up to 256. The best choice is one DNS name that resolves
/// to all machines, because the URL then stays the same when machines change. An IPv6 address needs
/// brackets if a port follows it. The hosts may be left out if there is a store, or on a hosting
/// platform with a private network, as in `quorate://SECRET@/my-game`. The nodes then find each
/// other there.
///
/// `CLUSTER` is the cluster's name, and overrides the name in your code. Always include it, so that
/// the command-line tools know it too. If you add it to the URL of a running fleet, use the name
/// that the fleet already has.
///
/// `quorate keygen --url HOST` makes a URL. In a shell, quote one that has options.
///
/// # Options
///
/// Most fleets need no options. An unknown option is an error.
///
/// | option | default | meaning |
/// |---|---|---|
/// | `store` | none | A bucket or folder in which the state outlives every machine. Without this option, `QUORATE_STORE` applies. |
/// | `store_loss` | none | How much a crash of all machines may lose, from `2s` to `5s`. Without it, a write waits for its upload while one machine has most of the votes, and other fleets upload as with `2s`. Uploads are that time less 0.6 s apart, so a store that takes longer than 0.6 s adds to the loss. The time between checks of the stored copy grows in proportion. Without this option, `QUORATE_STORE_LOSS` applies. |
/// | `store_history` | `1d` | How far you can go back in time. `0s` keeps no history. A change applies to the states that are replaced from then on. |
/// | `store_history_max` | `4GiB`, or no limit if `store_history` is set | The most space that this history takes. |
/// | `keep_state` | no limit | Lets the state on a machine expire once no process has run there for this long. With `0s`, no journals are kept. The copy in a store never expires. |
/// | `lost_majority` | `wait` | Without a store, what the survivors do when most voters are gone: `wait` or `continue`. |
/// | `lost_majority_after` | `10s` | With `continue`, how long they wait first. |
/// | `trust_dns` | `deploys` with the private name of Railway, Render or Fly.io, and otherwise `false` | Whether a silent node counts as ended once the URL's only DNS name no longer lists it. `deploys` lets half of the voters continue, and fewer only in a deploy. `true` lets any minority continue. Use either only if no network partition can change that name, as with Docker on one host. |
/// | `voters` | 3, or 5 while five machines of one region run a node | The number of voters: 1, 3 or 5. Two machines with a store get two or four instead of 3 or 5. |
/// | `vote` | `true` | With `false`, this node never starts a new cluster and does not vote, except briefly when no other node has the newest state. While any member has a data folder, the others do not vote either. |
/// | `join_only` | `false` | With `true`, this node never starts a new cluster. |
/// | `copy` | `auto` | Whether this node has a copy of the state; see below. Without this option, `QUORATE_COPY` applies. |
/// | `zone` | none | This node's availability zone, unless its configuration names one. Voters are spread over zones. |
/// | `advertise` | the node's own address | The IP address at which other nodes reach this one, for use behind NAT. |
/// | `bootstrap_wait` | no limit | How long a node without any state waits for seeds that do not answer before it begins an empty cluster. Set it only for a first start. Without this option, `QUORATE_BOOTSTRAP_WAIT` applies. |
///
/// If nodes differ in `store_loss`, `store_history` or `store_history_max`, the leader's value
/// applies, except that each node decides whether its own writes wait.
///
/// # Which nodes have a copy
///
/// A node with a copy of the state is a *replica*. A *light node* has none, and sends its calls to
/// a replica, its *gateway*. The option `copy` chooses between them:
///
/// | value | meaning |
/// |---|---|
/// | `auto` | The leader decides. In a fleet of up to eight nodes, all are replicas. In a larger one, only the voters, two spares and one node in each distant region are. A process with too little memory for the state stays light. |
/// | a number from 3 to 100 | The leader decides, and keeps that many replicas in a fleet of any size. Every voter is a replica in any case, so there can be five on five machines, and four on two machines with a store. |
/// | `always` | The node is always a replica. This is the default for a node that has seeds in its configuration instead of a URL. A node with a data folder always keeps its copy too. |
/// | `never` | The node is always light. It fails to start if it has a data folder or a backup to restore, or if it has no cluster to join. |
///
/// `lost_majority=continue` turns `auto` and a number into `always`, because any node may be the
/// last survivor.
///
/// Some features need a copy on the node that uses them:
///
/// | feature | on a light node | with `copy=never` |
/// |---|---|---|
/// | a bridge from Redis | It becomes a replica permanently. | The bridge fails to start. |
/// | `Node::keep_copy` | It becomes a replica permanently. | The call returns `false`. |
/// | `node.notify_keyspace_events` | It becomes a replica permanently. | The node logs a warning. Use `CONFIG SET notify-keyspace-events` instead. |
/// | local reads (`Db::local`) | It becomes a replica permanently. | They use the gateway's copy. |
/// | `CLIENT TRACKING`, and RDB files through the Redis port | It takes a copy for as long as it needs one. | The command fails. |
/// | `Node::backup`, `Node::backup_for_redis` | It takes a copy for as long as it needs one. | They use the gateway's copy. |
/// | `quorate backup`, `/backup` | It relays the backup from its gateway. | The same. |
///
/// # Example
///
/// ```
/// use quorate::node::config::Url;
///
/// let secret = "5e".repeat(32);
/// let url: Url = format!("quorate://{secret}@game.internal/arena?lost_majority=continue").parse()?;
/// assert_eq!(url.to_string(), "quorate://...@game.internal:7370/arena");
/// # Ok::<(), quorate::node::config::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub(crate) secret: Secret,
    /// The `host:port` addresses. Empty until [`Self::at`] has been called, if `finds_hosts` is set.
    pub(crate) seeds: Vec<String>,
    /// Whether the text names no host.
    pub(crate) finds_hosts: bool,
    dns_trust: Option<DnsTrust>,
    pub(crate) cluster: Option<Label>,
    /// What the process calls its cluster without this URL.
    pub(crate) given_name: Option<Label>,
    pub(crate) advertise: Option<IpAddr>,
    pub(crate) keep_state: Option<Duration>,
    /// How long an empty node waits for silent seeds before it bootstraps.
    pub(crate) bootstrap_wait: Option<Duration>,
    pub(crate) copy: Option<CopyMode>,
    pub(crate) store: Option<Box<Location>>,
    pub(crate) store_options: Box<StoreOptions>,
    lost_majority: Option<LostMajority>,
    lost_majority_after: Option<Duration>,
    join_only: Option<bool>,
    vote: Option<bool>,
    voters: Option<u16>,
    zone: Option<String>,
    test_machine: Option<Box<TestMachine>>,
}

/// The values of the option `trust_dns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DnsTrust {
    Never,
    Deploys,
    Always,
}

/// The option `test_machine=NAME,LISTEN,ADVERTISE`, by which `quorate chaos` makes a process a
/// machine of its own behind the relay. It is not for users, and overrides the game's settings.
///
/// The command of `--check` gets further pairs of addresses, because it may start several nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TestMachine {
    name: Label,
    /// One or more pairs of an address to listen at and the address to advertise for it.
    addresses: Vec<[SocketAddr; 2]>,
}

impl TestMachine {
    fn parse(text: &str) -> Option<Box<Self>> {
        let (name, rest) = text.split_once(',')?;
        let all: Vec<SocketAddr> =
            rest.split(',').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let (pairs, []) = all.as_chunks() else { return None };
        Some(Box::new(Self { name: name.parse().ok()?, addresses: pairs.to_vec() }))
    }

    fn apply<R, H>(&self, config: &mut File<R, H>) {
        let File { cluster, node, .. } = config;
        if self.addresses.len() == 1 {
            node.name.get_or_insert_with(|| self.name.clone());
        } else {
            // A check keeps no copy of the state.
            node.data_dir = None;
        }
        node.host = Some(self.name.to_string());
        let [listen, advertise] = self.addresses[0];
        node.listen = listen;
        node.advertise = Some(advertise);
        // Without the credentials of a real fleet, no stored address can lead the node into it.
        cluster.secret_file = None;
        cluster.secret_file_previous = None;
        node.certificate_file = None;
        node.key_file = None;
        node.authorities_file = None;
    }
}

fn url_error(message: impl Into<String>) -> Error {
    Error::Url(message.into())
}

/// Returns a variable without the quotes that it may have kept from a `.env` file.
fn unquoted_variable(name: &str) -> Option<String> {
    let text = variables::text(name)?;
    Some(text.trim().trim_matches(['"', '\'']).to_owned()).filter(|it| !it.is_empty())
}

fn quoted(word: &str) -> String {
    if word.len() > QUOTED_LEN_MAX {
        return format!("a text of {} bytes", word.len());
    }
    format!("'{}'", word.escape_debug())
}

fn wrong_host_count(count: usize) -> Error {
    url_error(format!("it has {count} hosts, and needs 1 to {HOSTS_MAX}"))
}

/// Returns `true` if nodes can find each other without hosts in the URL, by the variables alone.
fn has_meeting_place() -> bool {
    unquoted_variable(STORE_VARIABLE).is_some() || Platform::detect().name.is_some()
}

/// Parses `SECRET[,SECRET]`.
fn parse_secrets(text: &str) -> Result<Secret, Error> {
    let parse = |text, prefix| {
        Secret::from_text(text).map_err(|error| url_error(format!("{prefix}{error}")))
    };
    match text.split(',').collect::<Vec<_>>()[..] {
        [only] => parse(only, ""),
        [first, second] => Ok(parse(first, "")?.with_second(parse(second, "the second ")?)),
        _ => Err(url_error("it has more than two secrets")),
    }
}

/// Reads `HOST[:PORT]`. An IPv6 address needs brackets only before a port.
fn parse_seed(text: &str) -> Result<String, Error> {
    if let Ok(address) = text.parse::<Ipv6Addr>() {
        return Ok(format!("[{address}]:{}", Url::PORT));
    }
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)),
        None => (text, Some(Url::PORT)),
    };
    let port =
        port.ok_or_else(|| url_error(format!("the port of {} is not 1 to 65535", quoted(text))))?;
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_label = |it: &str| {
        let is_plain = it.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        is_plain && (1..=63).contains(&it.len())
    };
    let is_name = || host.len() <= 254 && host.trim_end_matches('.').split('.').all(is_label);
    if !inner.map_or_else(is_name, |inner| inner.parse::<Ipv6Addr>().is_ok()) {
        return Err(url_error(format!("{} is neither an address nor a DNS name", quoted(host))));
    }
    Ok(format!("{host}:{port}"))
}

impl FromStr for Url {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        // Values from `.env` files often keep their quotes.
        let text = text.trim().trim_matches(['"', '\'']);
        let rest = text
            .strip_prefix(SCHEME)
            .ok_or_else(|| url_error(format!("it does not begin with {SCHEME}; {SYNTAX_HINT}")))?;
        let (secret, rest) = rest
            .split_once('@')
            .ok_or_else(|| url_error(format!("it has no SECRET@; {SYNTAX_HINT}")))?;
        let secret = parse_secrets(secret)?;
        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, cluster) = rest.split_once('/').unwrap_or((rest, ""));
        let hosts: Vec<_> =
            hosts.split(',').map(str::trim).filter(|host| !host.is_empty()).collect();
        if hosts.len() > HOSTS_MAX {
            return Err(wrong_host_count(hosts.len()));
        }
        let cluster = Some(cluster.trim_end_matches('/')).filter(|name| !name.is_empty());
        let label = |name: &str| {
            name.parse().map_err(|_| {
                url_error(format!(
                    "the cluster {} is not 1 to 63 of a-z, 0-9 and '-'",
                    quoted(name)
                ))
            })
        };
        let mut url = Self {
            secret,
            finds_hosts: hosts.is_empty(),
            dns_trust: None,
            given_name: None,
            seeds: hosts.into_iter().map(parse_seed).collect::<Result<_, _>>()?,
            cluster: cluster.map(label).transpose()?,
            advertise: None,
            keep_state: None,
            bootstrap_wait: None,
            copy: None,
            store: None,
            store_options: Box::default(),
            lost_majority: None,
            lost_majority_after: None,
            join_only: None,
            vote: None,
            voters: None,
            zone: None,
            test_machine: None,
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            url.set_option(name, value)?;
        }
        // An unset variable in a template must not make each machine a fleet of its own.
        if url.finds_hosts && url.store.is_none() && !has_meeting_place() {
            return Err(wrong_host_count(0));
        }
        Ok(url)
    }
}

/// Shows the hosts and the cluster.
impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}...@{}", self.seeds.join(","))?;
        self.cluster.iter().try_for_each(|cluster| write!(f, "/{cluster}"))
    }
}

impl Url {
    /// The environment variable that holds the URL.
    pub const VARIABLE: &str = "QUORATE_URL";
    /// The default port.
    pub const PORT: u16 = 7370;

    /// Parses `QUORATE_URL`. If that is unset or empty, `QUORATE_SECRET` stands for a URL without
    /// hosts. Returns `None` without either.
    ///
    /// # Errors
    /// Fails if the value is not a valid URL or secret.
    pub fn from_env() -> Result<Option<Self>, Error> {
        Self::text_from_env()?.map(|text| text.parse()).transpose()
    }

    /// Returns the text that [`Self::from_env`] parses.
    pub(crate) fn text_from_env() -> Result<Option<String>, Error> {
        if let Some(text) = variables::text(Self::VARIABLE).filter(|it| !it.trim().is_empty()) {
            return Ok(Some(text));
        }
        let Some(text) = unquoted_variable(SECRET_VARIABLE) else { return Ok(None) };
        let read = |text: &str| Secret::from_any_text(text.trim()).map(|it| it.to_text());
        let both = text.split_once(',').and_then(|(one, other)| Some([read(one)?, read(other)?]));
        let secrets = both.map(|it| it.join(",")).or_else(|| read(&text)).ok_or_else(|| {
            Error::Room(format!(
                "{SECRET_VARIABLE} has {} characters, and needs at least {} random ones; `quorate keygen` makes one",
                text.len(),
                Secret::LENGTH_MIN
            ))
        })?;
        let host = if has_meeting_place() { "" } else { "127.0.0.1" };
        Ok(Some(format!("{SCHEME}{secrets}@{host}")))
    }

    /// Fills in the hosts, if the text names none: this machine's address `own`, and then the name
    /// that the platform has for the service.
    pub(crate) fn at(mut self, own: impl FnOnce() -> IpAddr) -> Self {
        if self.seeds.is_empty() {
            self.seeds.push(SocketAddr::new(own(), Self::PORT).to_string());
            let platform = Platform::detect();
            let has_store = matches!(self.store_or_variable(), Ok(Some(_)));
            let name = platform.group_name.filter(|_| has_store).or(platform.name);
            self.seeds.extend(name.and_then(|it| parse_seed(&it).ok()));
        }
        self
    }

    /// Returns `true` if the text names no machine other than this one.
    pub(crate) fn names_no_other_machine(&self) -> bool {
        let is_loopback = |seed: &String| {
            seed.starts_with("localhost:")
                || seed.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
        };
        let is_local = matches!(&self.seeds[..], [seed] if is_loopback(seed));
        self.test_machine.is_none() && (self.finds_hosts || is_local)
    }

    /// Returns the URL of the test fleet that has started this process. It replaces the game's own
    /// URL and seeds, which may be those of a real fleet.
    pub(crate) fn of_test_fleet() -> Result<Option<Self>, Error> {
        variables::text(variables::TEST_FLEET).map(|text| text.parse()).transpose()
    }

    /// Returns how far DNS counts as evidence. By default, only the platform's own name does,
    /// because its control plane changes that, whatever the network between the containers does.
    pub(crate) fn dns_trust_on(&self, platform: &Platform) -> DnsTrust {
        let is_private = |seed: &String| {
            let host = seed.rsplit_once(':').map_or(seed.as_str(), |(host, _)| host);
            let host = host.trim_end_matches('.');
            platform.name.as_deref().is_some_and(|name| host == name || host.ends_with(".internal"))
        };
        let is_safe = self.seeds.iter().any(is_private);
        self.dns_trust.unwrap_or(if is_safe { DnsTrust::Deploys } else { DnsTrust::Never })
    }

    /// Reads `QUORATE_BOOTSTRAP_WAIT`, which applies unless the URL has the option.
    pub(crate) fn bootstrap_wait_variable() -> Result<Option<Duration>, Error> {
        let invalid =
            || Error::Room(format!("{BOOTSTRAP_WAIT_VARIABLE} must be a time such as 10s"));
        let parse = |text: String| duration_text::parse(&text).map_err(|_| invalid());
        unquoted_variable(BOOTSTRAP_WAIT_VARIABLE).map(parse).transpose()
    }

    /// Reads `QUORATE_STORE_LOSS`, which applies unless the URL has the option.
    pub(crate) fn store_loss_variable() -> Result<Option<Duration>, Error> {
        let invalid = || Error::Room(format!("{STORE_LOSS_VARIABLE} must be from 2s to 5s"));
        let parse = |text: String| {
            let loss = duration_text::parse(&text).ok();
            loss.filter(|it| StoreOptions::LOSS_RANGE.contains(it)).ok_or_else(invalid)
        };
        unquoted_variable(STORE_LOSS_VARIABLE).map(parse).transpose()
    }

    /// Returns the pairs of addresses, to listen at and to advertise, from which a process of
    /// `chaos --check` chooses. Any other URL has none.
    pub(crate) fn check_addresses(&self) -> &[[SocketAddr; 2]] {
        let addresses = self.test_machine.as_ref().map(|machine| machine.addresses.as_slice());
        addresses.filter(|pairs| pairs.len() > 1).unwrap_or_default()
    }

    /// Like [`Url::from_env`], for a node with `config`. `QUORATE_SECRET` adds nothing to a
    /// configuration that has the same secret.
    ///
    /// # Errors
    /// Fails as [`Url::from_env`] does, or if `config` has another secret or certificates.
    pub fn from_env_for<R, H>(config: &File<R, H>) -> Result<Option<Self>, Error> {
        let Some(url) = Self::from_env()? else { return Ok(None) };
        url.refuse_other_secret(config)?;
        let is_secret_alone = unquoted_variable(Self::VARIABLE).is_none();
        Ok((!(is_secret_alone && config.can_be_joined())).then_some(url))
    }

    /// Fails if `config` has credentials of its own that lead to another fleet than this URL.
    pub(crate) fn refuse_other_secret<R, H>(&self, config: &File<R, H>) -> Result<(), Error> {
        if !config.can_be_joined() || self.test_machine.is_some() {
            return Ok(());
        }
        let own = match config.credentials([0; 32])? {
            Credentials::Secret { current, .. } if self.secret.tags().contains(&current.tag()) => {
                return Ok(());
            }
            Credentials::Secret { .. } => "another secret",
            Credentials::Pem { .. } => "certificates",
        };
        Err(Error::Room(format!(
            "this node is given a fleet's URL or {SECRET_VARIABLE}, and also {own} of its own, so it is unclear which cluster it should serve. Remove one of the two"
        )))
    }

    /// Returns the store of this URL, or else that of `QUORATE_STORE`. A test fleet ignores the
    /// variable, which may name the store of a real one.
    ///
    /// # Errors
    /// Fails if the variable is invalid.
    #[doc(hidden)]
    pub fn store_or_variable(&self) -> Result<Option<Location>, Error> {
        if self.store.is_some() || self.test_machine.is_some() {
            return Ok(self.store.as_deref().cloned());
        }
        let store = unquoted_variable(STORE_VARIABLE).map(|it| it.parse::<Location>()).transpose();
        store.map_err(|error| Error::Room(format!("{STORE_VARIABLE}: {error}")))
    }

    /// Fails if `QUORATE_STORE` is set. A node without a URL must not seem to keep a copy there.
    pub(crate) fn refuse_store_variable() -> Result<(), Error> {
        let missing = "QUORATE_SECRET or QUORATE_URL (`quorate keygen` makes a secret)";
        let store = unquoted_variable(STORE_VARIABLE);
        store.map_or(Ok(()), |_| Err(Error::Missing { key: STORE_VARIABLE, missing }))
    }

    /// Applies this URL's settings to `config`.
    pub fn apply<R, H>(&self, config: &mut File<R, H>) {
        let cluster = &mut config.cluster;
        let node = &mut config.node;
        cluster.secret = Some(self.secret.clone());
        if let Some(name) = &self.cluster {
            cluster.id = name.clone();
        }
        // A restored cluster begins on one node, so it does not wait for the expected number.
        if cluster.bootstrap_expect == 1 || node.restore.is_some() {
            cluster.bootstrap_expect = super::ClusterConfig::FLEET;
        }
        node.seeds.retain(|seed| !self.seeds.contains(seed));
        node.seeds.extend(self.seeds.iter().cloned());
        cluster.lost_majority = self.lost_majority.unwrap_or(cluster.lost_majority);
        cluster.lost_majority_after =
            self.lost_majority_after.unwrap_or(cluster.lost_majority_after);
        cluster.join_only = self.join_only.unwrap_or(cluster.join_only);
        node.vote = self.vote.unwrap_or(node.vote);
        if let Some(voters) = self.voters {
            (cluster.voters_target, cluster.voters_max) = (voters, voters.max(3));
        }
        if let Some(zone) = self.zone.as_ref().filter(|_| node.zone.is_empty()) {
            node.zone.clone_from(zone);
        }
        if let Some(machine) = &self.test_machine {
            node.seeds.clone_from(&self.seeds);
            machine.apply(config);
        }
    }

    fn set_option(&mut self, name: &str, value: &str) -> Result<(), Error> {
        let expected =
            |allowed: &str| url_error(format!("{name} of {} is not {allowed}", quoted(value)));
        let boolean = || value.parse().map(Some).map_err(|_| expected("true or false"));
        let time =
            || duration_text::parse(value).map(Some).map_err(|_| expected("a time such as 10s"));
        match (name, value) {
            ("lost_majority", "wait") => self.lost_majority = Some(LostMajority::Wait),
            ("lost_majority", "continue") => self.lost_majority = Some(LostMajority::Continue),
            ("lost_majority", _) => return Err(expected("wait or continue")),
            ("lost_majority_after", _) => self.lost_majority_after = time()?,
            ("keep_state", _) => self.keep_state = time()?,
            ("bootstrap_wait", _) => self.bootstrap_wait = time()?,
            ("trust_dns", "false") => self.dns_trust = Some(DnsTrust::Never),
            ("trust_dns", "deploys") => self.dns_trust = Some(DnsTrust::Deploys),
            ("trust_dns", "true") => self.dns_trust = Some(DnsTrust::Always),
            ("trust_dns", _) => return Err(expected("false, deploys or true")),
            ("copy", _) => self.copy = Some(value.parse().map_err(expected)?),
            ("store", _) => {
                let store = value.parse::<Location>().map_err(|it| url_error(it.to_string()))?;
                self.store = Some(Box::new(store));
            }
            ("store_loss", _) => {
                let loss = time()?.filter(|it| StoreOptions::LOSS_RANGE.contains(it));
                self.store_options.loss = Some(loss.ok_or_else(|| expected("from 2s to 5s"))?);
            }
            ("store_history", _) => self.store_options.history = time()?,
            ("store_history_max", _) => {
                let max = value.parse().map_err(|_| expected("a size such as 500MB"))?;
                self.store_options.history_max = Some(max);
            }
            ("join_only", _) => self.join_only = boolean()?,
            ("vote", _) => self.vote = boolean()?,
            ("voters", "1" | "3" | "5") => self.voters = value.parse().ok(),
            ("voters", _) => return Err(expected("1, 3 or 5")),
            ("zone", _) => self.zone = Some(value.to_owned()),
            ("test_machine", _) => {
                let machine = TestMachine::parse(value);
                self.test_machine =
                    Some(machine.ok_or_else(|| expected("a name and two addresses"))?);
            }
            ("advertise", _) => {
                self.advertise = Some(value.parse().map_err(|_| expected("an IP address"))?)
            }
            _ => {
                return Err(url_error(format!(
                    "{} is not an option; the options are: {OPTIONS}",
                    quoted(name)
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::node::Config;

    fn secret() -> String {
        "c0ffee11".repeat(8)
    }

    fn parse_url(rest: &str) -> Result<Url, Error> {
        format!("quorate://{}@{rest}", secret()).parse()
    }

    #[test]
    fn hosts_may_be_names_or_addresses_of_both_families() {
        let url =
            parse_url("a.internal,10.0.0.1:9, [fdaa::1],[fdaa::2]:8,fdaa::3,b.svc./").unwrap();
        let seeds =
            "a.internal:7370 10.0.0.1:9 [fdaa::1]:7370 [fdaa::2]:8 [fdaa::3]:7370 b.svc.:7370";
        assert_eq!((url.seeds.join(" ").as_str(), url.cluster), (seeds, None));
        assert!(format!(" \"quorate://{}@a\"\r\n", secret()).parse::<Url>().is_ok());
    }

    #[test]
    fn a_url_sets_its_keys_and_leaves_the_others() {
        let url =
            parse_url("a/arena?lost_majority=continue&lost_majority_after=4s&vote=false&voters=3")
                .unwrap();
        let mut config = Config::default();
        url.apply(&mut config);
        url.apply(&mut config);
        config.check().unwrap();
        let Config { cluster, node, .. } = config;
        assert_eq!(
            (cluster.id.as_str(), cluster.bootstrap_expect, cluster.voters_max),
            ("arena", 0, 3)
        );
        assert_eq!(
            (cluster.lost_majority, cluster.lost_majority_after.as_secs()),
            (LostMajority::Continue, 4)
        );
        assert_eq!(
            (&node.seeds[..], node.vote, cluster.join_only),
            (&["a:7370".to_owned()][..], false, false)
        );
    }

    #[test]
    fn a_restore_takes_the_configuration_of_a_fleet_that_waits_for_three_nodes() {
        for (restore, expected) in [(None, 3), (Some("dump.rdb".into()), 0)] {
            let mut config = Config::default();
            config.cluster.bootstrap_expect = 3;
            config.node.restore = restore;
            parse_url("a,b,c/arena").unwrap().apply(&mut config);
            config.check().unwrap();
            assert_eq!(config.cluster.bootstrap_expect, expected);
        }
    }

    #[test]
    fn a_test_fleet_replaces_the_url_the_store_and_the_credentials() {
        let test = format!("quorate://{}@a/test?test_machine=m,127.0.0.1:1,127.0.0.1:2", secret());
        let read = |test: &str| {
            let given = [
                (Url::VARIABLE, "not even valid"),
                (STORE_VARIABLE, "s3://real"),
                (variables::TEST_FLEET, test),
            ];
            let given = given.map(|(name, value)| (name.to_owned(), value.to_owned()));
            variables::Variables::new(given.into()).with(|| {
                let url = Url::of_test_fleet()?.unwrap();
                url.store_or_variable().map(|store| (url, store))
            })
        };
        let (url, store) = read(&test).unwrap();
        let mut config = Config::default();
        config.node.seeds = vec!["real:7370".to_owned()];
        config.node.certificate_file = Some("real.pem".into());
        config.cluster.secret_file_previous = Some("real.secret".into());
        url.apply(&mut config);
        assert_eq!((store, config.node.seeds), (None, vec!["a:7370".to_owned()]));
        assert_eq!(config.node.certificate_file.or(config.cluster.secret_file_previous), None);
        assert!(read(&format!("{test},127.0.0.1:3")).is_err());
    }

    #[tokio::test]
    async fn a_configured_node_starts_in_the_test_fleet_unless_it_is_private() {
        let machine = "test_machine=m,127.0.0.1:0,127.0.0.1:1";
        let test = format!("quorate://{}@127.0.0.1:1/test?{machine}", secret());
        let given = variables::Variables::new(vec![(variables::TEST_FLEET.to_owned(), test)]);
        let folder = tempfile::tempdir().unwrap();
        for (seeds, expected) in [(vec!["127.0.0.1:2".to_owned()], "test"), (vec![], "quorate")] {
            let mut config = Config::default();
            config.node.listen = "127.0.0.1:0".parse().unwrap();
            config.node.lock_dir = Some(folder.path().to_owned());
            config.node.seeds = seeds;
            let node = given.clone().scope(crate::node::Node::start(config)).await.unwrap();
            assert_eq!(node.config().cluster.id.as_str(), expected);
            assert!(node.config().node.seeds.iter().all(|seed| seed == "127.0.0.1:1"));
            node.leave().await;
        }
    }

    #[test]
    fn a_secret_alone_stands_for_a_url_whose_hosts_the_platform_gives() {
        let read = |given: &[(&str, &str)]| {
            let given = given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let own = || IpAddr::from([10, 0, 0, 1]);
            variables::Variables::new(given.collect())
                .with(|| Url::from_env().map(|url| url.unwrap().at(own)))
        };
        let generated = (SECRET_VARIABLE, "\"q0R+Zr9/d1Ea8hT3mYx7LwPb5cNuKs2VfJg4iOe6AHk=\"");
        let alone = read(&[generated]).unwrap();
        assert_eq!(alone.seeds, ["127.0.0.1:7370"]);
        let stored = read(&[generated, (STORE_VARIABLE, "s3://b")]).unwrap();
        assert_eq!((stored.seeds, stored.secret), (vec!["10.0.0.1:7370".to_owned()], alone.secret));
        let hosted = read(&[(SECRET_VARIABLE, &secret()), ("FLY_APP_NAME", "a")]).unwrap();
        assert_eq!(hosted.seeds, ["10.0.0.1:7370", "a.internal:7370"]);
        assert_eq!(hosted.secret, parse_url("a").unwrap().secret);
        let error = read(&[(SECRET_VARIABLE, "hunter2")]).unwrap_err().to_string();
        assert!(error.contains("at least 32") && !error.contains("hunter2"), "{error}");
        assert!(parse_url("/arena?store=s3://b").unwrap().finds_hosts);
    }

    #[test]
    fn errors_name_the_problem_but_not_the_secret() {
        let secret = secret();
        for (text, expected) in [
            (format!("redis://{secret}@a"), "does not begin"),
            (format!("quorate://{secret}"), "no SECRET@"),
            (format!("quorate://a@{secret}"), "hexadecimal"),
            ("quorate://c0ffee11@a".to_owned(), "32 bytes"),
            (format!("quorate://{secret}@"), "0 hosts"),
            (format!("quorate://{secret},c0ffee11@a"), "the second secret"),
            (format!("quorate://{secret},{secret},{secret}@a"), "more than two"),
            (format!("quorate://{secret}@{secret}"), "64 bytes"),
            (format!("quorate://{secret}@a:0"), "port"),
            (format!("quorate://{secret}@a b"), "DNS name"),
            (format!("quorate://{secret}@a/{secret}"), "cluster"),
            (format!("quorate://{secret}@a?secret={secret}"), "'secret' is not an option"),
            (format!("quorate://{secret}@a?lost_majority={secret}"), "wait or continue"),
            (format!("quorate://{secret}@a?keep_state=10"), "a time"),
            (format!("quorate://{secret}@a?bootstrap_wait=soon"), "a time"),
            (format!("quorate://{secret}@a?copy=2"), "from 3 to 100"),
            (format!("quorate://{secret}@a?store_loss=1m"), "from 2s to 5s"),
            (format!("quorate://{secret}@a?store_history_max=1d"), "a size such as"),
        ] {
            let error = text.parse::<Url>().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("c0ffee"), "{error}");
        }
        let url = parse_url("a").unwrap();
        assert!(!format!("{url} {url:?}").contains("c0ffee"));
    }

    proptest! {
        #[test]
        fn any_text_gives_an_error_or_seeds_that_a_node_takes(rest in r"[a-c0-2\[\]:,./?&=é -]{0,24}") {
            if let Ok(url) = parse_url(&rest) {
                let mut config = Config::default();
                url.apply(&mut config);
                prop_assert_eq!(config.check(), Ok(()));
            }
        }
    }
}
