//! Table rows of the commands that the Redis port answers itself.
//!
//! `server/resp` implements them. The row `config|get` is a subcommand of the row `config`.
//! Source of arity and flags: Redis 7.2, `COMMAND INFO`.

use super::table::Spec;

const fn row(
    name: &'static str,
    arity: i8,
    flags: &'static str,
    group: &'static str,
    summary: &'static str,
) -> Spec {
    Spec { name, arity, flags, keys: (0, 0, 0), group, summary, parse: None }
}

const fn keyed(row: Spec, keys: (i8, i8, i8)) -> Spec {
    Spec { keys, ..row }
}

const NO_AUTH: &str = "noscript loading stale fast no_auth allow_busy";
const FAST: &str = "loading stale fast";
const LOADING: &str = "loading stale";
const NOSCRIPT: &str = "noscript loading stale";
const ADMIN: &str = "admin noscript loading stale";
const PUBSUB: &str = "pubsub noscript loading stale";
const SAVE: &str = "admin noscript no_async_loading no_multi";
const HELP: &str = "Explains the subcommands.";

pub(super) const CONNECTION: &[Spec] = &[
    row("ping", -1, "fast", "connection", "Answers PONG, or the given message."),
    row("echo", 2, FAST, "connection", "Answers the given message."),
    row("hello", -1, NO_AUTH, "connection", "Greets, and chooses the protocol version."),
    row("auth", -2, NO_AUTH, "connection", "Shows a password."),
    row("select", 2, FAST, "connection", "Chooses the database of the connection."),
    row("quorate.bind", -2, NOSCRIPT, "connection", "Makes writes go with their writer."),
    row("quit", -1, NO_AUTH, "connection", "Ends the connection."),
    row("reset", 1, NO_AUTH, "connection", "Makes the connection as new."),
    row("asking", 1, "fast", "cluster", "Is accepted: any node takes any command."),
    row("readonly", 1, FAST, "cluster", "Is accepted: any node takes any command."),
    row("readwrite", 1, FAST, "cluster", "Is accepted: any node takes any command."),
    row("client", -2, "", "connection", "Tells of connections and changes them."),
    row("client|id", 2, NOSCRIPT, "connection", "Gives the id of the connection."),
    row("client|getname", 2, NOSCRIPT, "connection", "Gives the name of the connection."),
    row("client|setname", 3, NOSCRIPT, "connection", "Names the connection."),
    row("client|setinfo", 4, NOSCRIPT, "connection", "Notes the library of the client."),
    row("client|list", -2, ADMIN, "connection", "Lists the connections of all nodes."),
    row("client|info", 2, NOSCRIPT, "connection", "Tells of the connection."),
    row("client|kill", -3, ADMIN, "connection", "Ends connections on any node."),
    row("client|no-evict", 3, ADMIN, "connection", "Is accepted; no client is evicted here."),
    row("client|no-touch", 3, NOSCRIPT, "connection", "Is accepted; reads still count as uses."),
    row(
        "client|reply",
        3,
        NOSCRIPT,
        "connection",
        "Turns the replies of the connection off and on.",
    ),
    row("client|tracking", -3, NOSCRIPT, "connection", "Turns invalidations on or off."),
    row("client|unblock", -3, ADMIN, "connection", "Ends the waiting of a blocked client."),
    row("client|pause", -3, ADMIN, "connection", "Lets the clients of this node wait."),
    row("client|unpause", 2, ADMIN, "connection", "Lets them go on."),
    row("client|caching", 3, NOSCRIPT, "connection", "Chooses whether the next read is tracked."),
    row("client|trackinginfo", 2, NOSCRIPT, "connection", "Tells how keys are tracked."),
    row("client|getredir", 2, NOSCRIPT, "connection", "Tells who gets the invalidations."),
    row("client|help", 2, LOADING, "connection", HELP),
];

pub(super) const SERVER: &[Spec] = &[
    row("info", -1, LOADING, "server", "Tells of this node."),
    row("time", 1, FAST, "server", "Tells the time."),
    row("role", 1, NOSCRIPT, "server", "Tells the part of this node as Redis names it."),
    row("script|kill", 2, "noscript allow_busy", "scripting", "Ends the Lua script that runs."),
    row("script|help", 2, LOADING, "scripting", HELP),
    row("function|kill", 2, "noscript allow_busy", "scripting", "Ends the function that runs."),
    row("function|help", 2, LOADING, "scripting", HELP),
    row("wait", 3, "noscript", "generic", "Waits until other nodes have earlier writes."),
    row("lastsave", 1, FAST, "server", "Tells when this node last saved an RDB file."),
    row("save", 1, SAVE, "server", "Saves an RDB file."),
    row("bgsave", -1, "admin noscript no_async_loading", "server", "Begins to save an RDB file."),
    row("sync", 1, SAVE, "server", "Sends an RDB file."),
    row("psync", -3, SAVE, "server", "Is refused: there are no replicas."),
    row("replconf", -1, "admin noscript loading stale allow_busy", "server", "Prepares SYNC."),
    row("command", -1, LOADING, "server", "Tells of all commands."),
    row("command|count", 2, LOADING, "server", "Counts the commands."),
    row("command|info", -2, LOADING, "server", "Tells of some commands."),
    row("command|docs", -2, LOADING, "server", "Gives the documentation of commands."),
    row("command|getkeys", -4, LOADING, "server", "Finds the keys in a request."),
    row("command|list", -2, LOADING, "server", "Lists the names of commands."),
    row("command|help", 2, LOADING, "server", HELP),
    row("config", -2, "", "server", "Tells of settings and changes them."),
    row("config|get", -3, ADMIN, "server", "Gives settings."),
    row("config|set", -4, ADMIN, "server", "Changes settings."),
    row("config|resetstat", 2, ADMIN, "server", "Sets statistics back to zero."),
    row("config|help", 2, LOADING, "server", HELP),
    row("module", -2, "", "server", "Tells of modules."),
    row("module|list", 2, "admin noscript", "server", "Lists the modules; there are none."),
    row("acl", -2, "", "server", "Tells of users."),
    row("acl|whoami", 2, NOSCRIPT, "server", "Gives the user of the connection."),
    row("acl|cat", -2, NOSCRIPT, "server", "Lists the categories of commands."),
    row("acl|users", 2, ADMIN, "server", "Lists the users."),
    row("acl|setuser", -3, ADMIN, "server", "Creates or changes a user, on all nodes."),
    row("acl|deluser", -3, ADMIN, "server", "Removes users, on all nodes."),
    row("acl|getuser", 3, ADMIN, "server", "Gives the rules of a user."),
    row("acl|list", 2, ADMIN, "server", "Gives the rules of all users."),
    row("acl|dryrun", -4, ADMIN, "server", "Tells whether a user may run a command."),
    row("acl|log", -2, ADMIN, "server", "Lists what this node has refused."),
    row("acl|load", 2, ADMIN, "server", "Replaces all users by those of the users file."),
    row("acl|save", 2, ADMIN, "server", "Is accepted: users are part of the state."),
    row("acl|genpass", -2, NOSCRIPT, "server", "Makes a random password."),
    row("acl|help", 2, LOADING, "server", HELP),
    row("monitor", 1, ADMIN, "server", "Shows what clients send to this node."),
    row("slowlog", -2, "", "server", "Tells for which commands this node took long."),
    row("slowlog|get", -2, ADMIN, "server", "Gives the latest of them."),
    row("slowlog|len", 2, ADMIN, "server", "Counts them."),
    row("slowlog|reset", 2, ADMIN, "server", "Forgets them."),
    row("slowlog|help", 2, LOADING, "server", HELP),
    row("latency", -2, "", "server", "Tells of slow events."),
    row("latency|latest", 2, ADMIN, "server", "Lists slow events; none is recorded."),
    row("latency|help", 2, LOADING, "server", HELP),
    row("cluster", -2, "", "cluster", "Tells of the nodes as one Redis Cluster."),
    row("cluster|info", 2, "stale", "cluster", "Tells the state of the cluster."),
    row("cluster|nodes", 2, "stale", "cluster", "Lists the nodes as text."),
    row("cluster|slots", 2, "stale", "cluster", "Lists the slots with their nodes."),
    row("cluster|shards", 2, "stale", "cluster", "Lists the nodes with their slots."),
    row("cluster|myid", 2, "stale", "cluster", "Gives the id of this node."),
    row("cluster|myshardid", 2, "stale", "cluster", "Gives the id of this node."),
    row("cluster|links", 2, "stale", "cluster", "Lists links; none is shown."),
    row("cluster|replicas", 3, "admin stale", "cluster", "Lists replicas; there are none."),
    row("cluster|slaves", 3, "admin stale", "cluster", "Lists replicas; there are none."),
    row("cluster|keyslot", 3, "stale", "cluster", "Gives the slot of a key."),
    row("cluster|countkeysinslot", 3, "stale", "cluster", "Counts the keys of a slot."),
    row("cluster|getkeysinslot", 4, "stale", "cluster", "Lists keys of a slot."),
    row("cluster|reset", -2, "admin stale", "cluster", "Is refused."),
    row("cluster|help", 2, LOADING, "cluster", HELP),
    row("sentinel", -2, "", "sentinel", "Tells which node clients are to use."),
    row(
        "sentinel|get-master-addr-by-name",
        3,
        NOSCRIPT,
        "sentinel",
        "Gives the address of a node.",
    ),
    row("sentinel|masters", 2, NOSCRIPT, "sentinel", "Tells of that node, by each name."),
    row("sentinel|master", 3, NOSCRIPT, "sentinel", "Tells of that node."),
    row("sentinel|replicas", 3, NOSCRIPT, "sentinel", "Tells of the nodes beside it."),
    row("sentinel|slaves", 3, NOSCRIPT, "sentinel", "Tells of the nodes beside it."),
    row("sentinel|sentinels", 3, NOSCRIPT, "sentinel", "Tells of the nodes beside this one."),
    row("sentinel|ckquorum", 3, NOSCRIPT, "sentinel", "Tells whether there is a majority."),
    row("sentinel|myid", 2, NOSCRIPT, "sentinel", "Gives the id of this node."),
    row("sentinel|help", 2, LOADING, "sentinel", HELP),
];

pub(super) const PUBSUB_AND_TRANSACTIONS: &[Spec] = &[
    row("subscribe", -2, PUBSUB, "pubsub", "Listens to channels."),
    row("unsubscribe", -1, PUBSUB, "pubsub", "Stops listening to channels."),
    row("psubscribe", -2, PUBSUB, "pubsub", "Listens to all channels that match patterns."),
    row("punsubscribe", -1, PUBSUB, "pubsub", "Stops listening to patterns."),
    row("publish", 3, "pubsub loading stale fast", "pubsub", "Sends a message to a channel."),
    keyed(row("ssubscribe", -2, PUBSUB, "pubsub", "Listens to shard channels."), (1, -1, 1)),
    keyed(row("sunsubscribe", -1, PUBSUB, "pubsub", "Stops listening to them."), (1, -1, 1)),
    keyed(
        row("spublish", 3, "pubsub loading stale fast", "pubsub", "Sends to a shard channel."),
        (1, 1, 1),
    ),
    row("quorate.subscriber", -1, NOSCRIPT, "pubsub", "Chooses what a slow subscriber loses."),
    row("quorate.request", 4, "pubsub noscript blocking", "pubsub", "Asks one responder."),
    row("pubsub", -2, "", "pubsub", "Tells of channels and their subscribers."),
    row("pubsub|channels", -2, "pubsub loading stale", "pubsub", "Lists channels."),
    row("pubsub|numsub", -2, "pubsub loading stale", "pubsub", "Counts subscribers."),
    row("pubsub|numpat", 2, "pubsub loading stale", "pubsub", "Counts patterns."),
    row("pubsub|shardchannels", -2, "pubsub loading stale", "pubsub", "Lists shard channels."),
    row("pubsub|shardnumsub", -2, "pubsub loading stale", "pubsub", "Counts their subscribers."),
    row("pubsub|help", 2, LOADING, "pubsub", HELP),
    row("multi", 1, "noscript loading stale fast allow_busy", "transactions", "Begins to queue."),
    row("exec", 1, "noscript loading stale skip_slowlog", "transactions", "Does what is queued."),
    row("discard", 1, "noscript loading stale fast allow_busy", "transactions", "Drops it."),
    keyed(
        row(
            "watch",
            -2,
            "noscript loading stale fast allow_busy",
            "transactions",
            "Makes EXEC wary of changed keys.",
        ),
        (1, -1, 1),
    ),
    row("unwatch", 1, "noscript loading stale fast allow_busy", "transactions", "Forgets them."),
];
