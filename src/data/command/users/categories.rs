//! The ACL categories of each command, and whether it reads or writes its keys.
//!
//! Also lists the Redis commands that quorate lacks, so that rules naming them are accepted. An
//! unlisted command has no category, and needs read and write access to each key. Source: Redis
//! 7.2, `COMMAND INFO`.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// Category names. The log stores their indexes, so only append to this list.
const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// A set of commands that a rule can name, such as `@read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Category(u8);

impl Category {
    /// Returns all categories, in Redis' order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..).zip(NAMES).map(|(number, _)| Self(number))
    }

    /// Finds a category by name, ignoring case.
    #[must_use]
    pub fn find(name: &[u8]) -> Option<Self> {
        Self::all().find(|category| name.eq_ignore_ascii_case(category.name().as_bytes()))
    }

    /// Returns the name, without the `@`.
    #[must_use]
    pub fn name(self) -> &'static str {
        NAMES.get(usize::from(self.0)).copied().unwrap_or_default()
    }

    /// Returns `true` if `command` is in this category. Subcommands are named like `config|get`.
    #[must_use]
    pub fn has(self, command: &str) -> bool {
        acl_spec(command).is_some_and(|acl| acl.is_in(self))
    }

    fn bit(self) -> u32 {
        1_u32.checked_shl(self.0.into()).unwrap_or(0)
    }
}

/// Key permission bits.
pub(super) const READ: u8 = 1;
pub(super) const WRITE: u8 = 2;
pub(super) const BOTH: u8 = READ | WRITE;
/// Either permission suffices: the command reveals only size, type or membership.
const ANY: u8 = 0;

#[derive(Clone, Copy, Debug)]
pub(super) struct AclSpec {
    categories: u32,
    /// The permissions required on the first key, and on the other keys.
    pub(super) keys: (u8, u8),
}

impl AclSpec {
    pub(super) fn is_in(self, category: Category) -> bool {
        self.categories & category.bit() != 0
    }
}

const NO_KEYS: (u8, u8) = (BOTH, BOTH);
const METADATA: (u8, u8) = (ANY, ANY);
const READS: (u8, u8) = (READ, READ);
const WRITES: (u8, u8) = (WRITE, WRITE);
/// For writes that also return existing data.
const UPDATES: (u8, u8) = (BOTH, BOTH);
const MOVES: (u8, u8) = (BOTH, WRITE);
const COPIES: (u8, u8) = (READ, WRITE);
/// The first key is the destination.
const STORES: (u8, u8) = (WRITE, READ);

/// Rows of (categories, key permissions, commands). `check.rs` handles option-dependent cases.
const ROWS: &[(&str, (u8, u8), &str)] = &[
    ("admin fast dangerous", NO_KEYS, "lastsave role"),
    (
        "admin slow dangerous",
        NO_KEYS,
        "acl|deluser acl|dryrun acl|getuser acl|list acl|load acl|log acl|save acl|setuser acl|users \
         bgrewriteaof bgsave cluster|addslots cluster|addslotsrange cluster|bumpepoch \
         cluster|count-failure-reports cluster|delslots cluster|delslotsrange cluster|failover \
         cluster|flushslots cluster|forget cluster|meet cluster|replicas cluster|replicate \
         cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slaves \
         config|get config|resetstat config|rewrite config|set debug failover latency|doctor \
         latency|graph latency|histogram latency|history latency|latest latency|reset module|list \
         module|load module|loadex module|unload monitor psync replconf replicaof save shutdown \
         slaveof slowlog|get slowlog|len slowlog|reset sync quorate.set quorate.upgrade",
    ),
    (
        "admin slow dangerous connection",
        NO_KEYS,
        "client|kill client|list client|no-evict client|pause client|unblock client|unpause",
    ),
    ("fast", NO_KEYS, "time"),
    ("read fast", NO_KEYS, "lolwut"),
    ("read slow", METADATA, "memory|usage"),
    ("slow dangerous", NO_KEYS, "info"),
    (
        "slow",
        NO_KEYS,
        "acl acl|cat acl|genpass acl|help acl|whoami client cluster cluster|countkeysinslot \
         cluster|getkeysinslot cluster|help cluster|info cluster|keyslot cluster|links cluster|myid \
         cluster|myshardid cluster|nodes cluster|shards cluster|slots config config|help function \
         latency latency|help memory memory|doctor memory|help memory|malloc-stats memory|purge \
         memory|stats module module|help object pubsub pubsub|help script sentinel slowlog \
         slowlog|help xgroup xinfo",
    ),
    (
        "fast connection",
        NO_KEYS,
        "asking auth echo hello ping quit readonly readwrite reset select quorate.bind",
    ),
    (
        "slow connection",
        NO_KEYS,
        "client|caching client|getname client|getredir client|help client|id client|info \
         client|no-touch client|reply client|setinfo client|setname client|tracking \
         client|trackinginfo command command|count command|docs command|getkeys \
         command|getkeysandflags command|help command|info command|list wait waitaof \
         sentinel|ckquorum sentinel|get-master-addr-by-name sentinel|help sentinel|master \
         sentinel|masters sentinel|myid sentinel|replicas sentinel|sentinels sentinel|slaves",
    ),
    ("fast transaction", METADATA, "discard multi unwatch watch"),
    ("slow transaction", NO_KEYS, "exec"),
    ("pubsub fast", NO_KEYS, "publish spublish quorate.subscriber"),
    (
        "pubsub slow",
        NO_KEYS,
        "psubscribe pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels \
         pubsub|shardnumsub punsubscribe ssubscribe subscribe sunsubscribe unsubscribe",
    ),
    ("pubsub slow blocking", NO_KEYS, "quorate.request"),
    (
        "slow scripting",
        UPDATES,
        "eval evalsha fcall function|dump function|help function|kill function|list function|stats \
         script|debug script|exists script|flush script|help script|kill script|load",
    ),
    ("slow scripting", READS, "eval_ro evalsha_ro fcall_ro"),
    (
        "write slow scripting",
        NO_KEYS,
        "function|delete function|flush function|load function|restore",
    ),
    ("keyspace slow", NO_KEYS, "object|help"),
    ("keyspace read fast", METADATA, "dbsize exists touch type"),
    ("keyspace read fast", READS, "expiretime pexpiretime pttl ttl"),
    (
        "keyspace read slow",
        METADATA,
        "randomkey scan object|encoding object|freq object|idletime object|refcount",
    ),
    ("keyspace read slow", READS, "dump"),
    ("keyspace read slow dangerous", NO_KEYS, "keys"),
    ("keyspace write fast", MOVES, "move renamenx"),
    ("keyspace write fast", WRITES, "expire expireat persist pexpire pexpireat unlink"),
    ("keyspace write fast dangerous", NO_KEYS, "swapdb"),
    ("keyspace write slow", COPIES, "copy"),
    ("keyspace write slow", MOVES, "rename"),
    ("keyspace write slow", WRITES, "del"),
    ("keyspace write slow dangerous", UPDATES, "flushall flushdb migrate"),
    ("keyspace write slow dangerous", WRITES, "restore restore-asking"),
    ("read set sortedset list slow dangerous", READS, "sort_ro"),
    ("write set sortedset list slow dangerous", COPIES, "sort"),
    ("read string fast", METADATA, "strlen"),
    ("read string fast", READS, "digest get mget"),
    ("read string slow", READS, "getrange lcs substr"),
    (
        "write string fast",
        UPDATES,
        "decr decrby delifeq getdel getex getset incr incrby incrbyfloat",
    ),
    ("write string fast", WRITES, "append delex setnx"),
    ("write string slow", WRITES, "mset msetex msetnx psetex set setex setrange"),
    ("read bitmap fast", READS, "bitfield_ro getbit"),
    ("read bitmap slow", READS, "bitcount bitpos"),
    ("write bitmap slow", UPDATES, "bitfield setbit"),
    ("write bitmap slow", STORES, "bitop"),
    ("read hash fast", METADATA, "hexists hlen hstrlen"),
    ("read hash fast", READS, "hexpiretime hget hmget hpexpiretime hpttl httl"),
    ("read hash slow", READS, "hgetall hkeys hrandfield hscan hvals"),
    ("write hash fast", UPDATES, "hgetdel hgetex hincrby hincrbyfloat"),
    (
        "write hash fast",
        WRITES,
        "hdel hexpire hexpireat hmset hpersist hpexpire hpexpireat hset hsetex hsetnx",
    ),
    ("read list fast", METADATA, "llen"),
    ("read list slow", READS, "lindex lpos lrange"),
    ("write list fast", UPDATES, "lpop rpop"),
    ("write list fast", WRITES, "lpush lpushx rpush rpushx"),
    ("write list slow", UPDATES, "lmpop"),
    ("write list slow", MOVES, "lmove rpoplpush"),
    ("write list slow", WRITES, "linsert lrem lset ltrim"),
    ("write list slow blocking", UPDATES, "blmpop blpop brpop"),
    ("write list slow blocking", MOVES, "blmove brpoplpush"),
    ("read set fast", METADATA, "scard sismember"),
    ("read set fast", READS, "smismember"),
    ("read set slow", READS, "sdiff sinter sintercard smembers srandmember sscan sunion"),
    ("write set fast", MOVES, "smove spop"),
    ("write set fast", WRITES, "sadd srem"),
    ("write set slow", STORES, "sdiffstore sinterstore sunionstore"),
    ("read sortedset fast", METADATA, "zcard"),
    ("read sortedset fast", READS, "zcount zlexcount zmscore zrank zrevrank zscore"),
    (
        "read sortedset slow",
        READS,
        "zdiff zinter zintercard zrandmember zrange zrangebylex zrangebyscore zrevrange \
         zrevrangebylex zrevrangebyscore zscan zunion",
    ),
    ("write sortedset fast", UPDATES, "zincrby zpopmax zpopmin"),
    ("write sortedset fast", WRITES, "zadd zrem"),
    ("write sortedset fast blocking", UPDATES, "bzpopmax bzpopmin"),
    ("write sortedset slow", UPDATES, "zmpop"),
    ("write sortedset slow", WRITES, "zremrangebylex zremrangebyrank zremrangebyscore"),
    ("write sortedset slow", STORES, "zdiffstore zinterstore zrangestore zunionstore"),
    ("write sortedset slow blocking", UPDATES, "bzmpop"),
    ("stream slow", NO_KEYS, "xgroup|help xinfo|help"),
    ("read stream fast", METADATA, "xlen"),
    (
        "read stream slow",
        READS,
        "xinfo|consumers xinfo|groups xinfo|stream xpending xrange xrevrange",
    ),
    ("read stream slow blocking", READS, "xread"),
    ("write stream fast", WRITES, "xack xackdel xadd xautoclaim xclaim xdel xdelex xsetid"),
    (
        "write stream slow",
        WRITES,
        "xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid xtrim",
    ),
    ("write stream slow blocking", READS, "xreadgroup"),
    ("read hyperloglog slow", READS, "pfcount"),
    ("write hyperloglog fast", WRITES, "pfadd"),
    ("write hyperloglog slow", (BOTH, READ), "pfmerge"),
    ("hyperloglog admin slow dangerous", NO_KEYS, "pfselftest"),
    ("write hyperloglog admin slow dangerous", READS, "pfdebug"),
    ("read geo slow", READS, "geodist geohash geopos georadius_ro georadiusbymember_ro geosearch"),
    ("write geo slow", COPIES, "georadius georadiusbymember"),
    ("write geo slow", STORES, "geoadd geosearchstore"),
];

static BY_NAME: LazyLock<hashbrown::HashMap<&str, AclSpec>> = LazyLock::new(|| {
    let mut all = hashbrown::HashMap::new();
    for &(names, keys, commands) in ROWS {
        let parsed = names.split(' ').filter_map(|name| Category::find(name.as_bytes()));
        let categories = parsed.fold(0, |bits, category| bits | category.bit());
        all.extend(commands.split(' ').map(|command| (command, AclSpec { categories, keys })));
    }
    all
});

pub(super) fn acl_spec(command: &str) -> Option<AclSpec> {
    BY_NAME.get(command).copied()
}

/// Returns `true` if a command has subcommands.
pub(super) fn is_container(command: &str) -> bool {
    let mut names = ROWS.iter().flat_map(|row| row.2.split(' '));
    names.any(|name| name.split_once('|').is_some_and(|(container, _)| container == command))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table;

    #[test]
    fn every_command_has_its_categories_once() {
        let names = table::everything().map(|spec| spec.name);
        let missing: Vec<_> = names.filter(|name| acl_spec(name).is_none()).collect();
        assert!(missing.is_empty(), "add a row to command/users/categories.rs for {missing:?}");
        assert_eq!(ROWS.iter().flat_map(|row| row.2.split(' ')).count(), BY_NAME.len());
        for name in ROWS.iter().flat_map(|row| row.0.split(' ')) {
            assert!(NAMES.contains(&name), "{name}");
        }
    }

    #[test]
    fn categories_agree_with_the_flags() {
        let has = |name: &str, command| Category::find(name.as_bytes()).unwrap().has(command);
        for spec in table::everything() {
            let name = spec.name;
            assert!(!spec.has("admin") || has("admin", name), "{name}");
            assert!(!spec.has("write") || has("write", name) || has("admin", name), "{name}");
            assert!(has("fast", name) != has("slow", name), "{name}");
        }
    }
}
