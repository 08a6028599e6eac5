//! Command table: name, number of words, what runs, and how it differs from Redis. `COMMAND DOCS` returns this table,
//! and the list in `docs/redis.md` is made from that.

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_client::End::{Back, Front};
use quorate_client::Kind::{Hash, List, Set, SortedSet};
use smallvec::SmallVec;

use super::cell::Step;
use super::collections::{
    self, bulks, by_name, column, each, is_there, len, list_pop, list_pop_step, one, remove, value_of,
};
use super::entry_scan::Scan;
use super::expiry::{EX, EXAT, PX, PXAT, expire, persist, ttl};
use super::keys::{Does, OnKeys, Shape};
use super::reads::Asked;
use super::reply::{Answer, OK, Refusal, Reply, SYNTAX, option, shown};
use super::session::Session;
use super::sorted::{self, By, zrange};
use super::{about, cluster, extension, scan, session, strings, transaction};

pub(super) struct Command {
    /// In lower case; `client|id` is a subcommand.
    pub(super) name: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    pub(super) arity: i8,
    pub(super) run: Run,
    pub(super) difference: Option<&'static str>,
}

#[derive(Clone, Copy)]
pub(super) enum Run {
    Keys(OnKeys),
    /// It needs nothing but its arguments.
    Plain(fn(&[Bytes]) -> Answer),
    Session(fn(&mut Session, &[Bytes]) -> Answer),
    /// It asks the cluster.
    Waits(for<'a> fn(&'a mut Session, &'a [Bytes]) -> BoxFuture<'a, Answer>),
}

macro_rules! waits {
    ($run:path) => {
        Run::Waits(|session, args| Box::pin($run(session, args)))
    };
}

const fn same(name: &'static str, arity: i8, run: Run) -> Command {
    Command { name, arity, run, difference: None }
}

const fn keys(does: Does, shape: Shape, step: Step) -> Run {
    Run::Keys(OnKeys { step, does, shape })
}

const fn reads(step: Step) -> Run {
    keys(Does::Read, Shape::One, step)
}

const fn peeks(step: Step) -> Run {
    keys(Does::Peek, Shape::One, step)
}

const fn writes(step: Step) -> Run {
    keys(Does::Write, Shape::One, step)
}

const fn merges(step: Step) -> Run {
    keys(Does::Merge, Shape::One, step)
}

/// A command that nodes run by themselves, made of its arguments.
macro_rules! edits {
    (|$args:ident| $plan:expr) => {
        edits!(|$args| $plan, |cell, $args| cell.edit($plan?))
    };
    (|$args:ident| $plan:expr, $step:expr) => {
        keys(Does::Edit(|$args| $plan), Shape::One, $step)
    };
}

/// A read of a collection, made of its arguments.
macro_rules! queries {
    (|$args:tt| $plan:expr) => {{
        const PLAN: fn(&[Bytes]) -> Asked = |$args| $plan;
        keys(Does::Query(PLAN), Shape::One, |cell, args| PLAN(args)?.of(cell, args))
    }};
}

/// A read of the entries that its arguments name.
macro_rules! looks_up {
    ($how:ident, $kind:ident, $reply:path) => {
        queries!(|args| by_name($kind, args, |found, names| $how(&found, $kind, names, $reply)))
    };
}

macro_rules! scans {
    ($kind:ident) => {
        keys(Does::Scan($kind), Shape::One, |cell, args| Scan::new($kind, args)?.of(cell))
    };
}

const fn adds<const SIGN: i64>() -> Run {
    keys(Does::Add(SIGN), Shape::One, strings::add::<SIGN>)
}

/// For a command that needs a subcommand.
const PARENT: Run = Run::Plain(|_| Err(SYNTAX));
const NOTHING: Run = Run::Plain(|_| Ok(OK));

const KEY_BY_KEY: &str = "Key by key. Atomic within MULTI.";
const FEW_KEYS: &str = "A transaction has at most 128 keys, of any slots, and 2,000 commands.";
const ALL_KEYS: &str = "Every node answers for the whole cluster. Above 10,000 keys the answer is an estimate.";
const RING: &str = "Tells the ring. Every node that answers is a master.";
const ANY_NODE: &str = "Does nothing: any node serves any key.";
const OUR_COMMANDS: &str = "Tells the commands that Quorate has.";

const STRING: &[Command] = &[
    same("append", 3, keys(Does::Append, Shape::One, strings::append)),
    same("decr", 2, adds::<-1>()),
    same("decrby", 3, adds::<-1>()),
    same("delifeq", 3, writes(strings::delifeq)).but("As in Valkey 9."),
    same("get", 2, reads(strings::get)),
    same("getdel", 2, writes(strings::getdel)),
    same("getex", -2, writes(strings::getex)),
    same("getrange", 4, reads(strings::getrange)),
    same("getset", 3, writes(strings::getset)),
    same("incr", 2, adds::<1>()),
    same("incrby", 3, adds::<1>()),
    same("incrbyfloat", 3, writes(strings::incrbyfloat)).but("Takes decimal numbers up to 1e308 only."),
    same("mget", -2, keys(Does::Read, Shape::List, strings::string_or_nil)).but(KEY_BY_KEY),
    same("mset", -3, keys(Does::Write, Shape::Pairs, strings::set)).but(KEY_BY_KEY),
    same("psetex", 4, writes(|cell, args| strings::setex(cell, args, PX, "psetex"))),
    same("set", -3, writes(strings::set)).but("Also takes IFEQ, as Redis 8.4 does."),
    same("setex", 4, writes(|cell, args| strings::setex(cell, args, EX, "setex"))),
    same("setnx", 3, writes(strings::setnx)),
    same("setrange", 4, writes(strings::setrange)),
    same("strlen", 2, reads(strings::strlen)),
    same("substr", 4, reads(strings::getrange)),
];

const BY_NAME: &str = "In the order of the names, for which Redis promises none.";
const PAGES: &str = "A page has at most 4,096 entries.";

const HASH: &[Command] = &[
    same("hdel", -3, edits!(|args| remove(Hash, args))),
    same("hexists", 3, looks_up!(one, Hash, is_there)),
    same("hget", 3, looks_up!(one, Hash, value_of)),
    same("hgetall", 2, queries!(|_| collections::all(Hash, |words| Reply::Fields(bulks(words))))).but(BY_NAME),
    same("hincrby", 4, edits!(|args| collections::hincrby(args))),
    same("hincrbyfloat", 4, writes(collections::hincrbyfloat)).but("Takes decimal numbers up to 1e308 only."),
    same("hkeys", 2, queries!(|_| collections::all(Hash, column::<0>))).but(BY_NAME),
    same("hlen", 2, queries!(|_| len(Hash))),
    same("hmget", -3, looks_up!(each, Hash, value_of)),
    same("hmset", -4, edits!(|args| collections::hset(args, "hmset", |_| OK))),
    same("hscan", -3, scans!(Hash)).but(PAGES),
    same("hset", -4, edits!(|args| collections::hset(args, "hset", collections::number))),
    same("hsetnx", 4, edits!(|args| collections::hsetnx(args))),
    same("hstrlen", 3, looks_up!(one, Hash, collections::length_of)),
    same("hvals", 2, queries!(|_| collections::all(Hash, column::<1>))).but(BY_NAME),
];

const SET: &[Command] = &[
    same("sadd", -3, edits!(|args| collections::sadd(args))),
    same("scard", 2, queries!(|_| len(Set))),
    same("sismember", 3, looks_up!(one, Set, is_there)),
    same("smembers", 2, queries!(|_| collections::all(Set, |words| Reply::Set(bulks(words))))).but(BY_NAME),
    same("smismember", -3, looks_up!(each, Set, is_there)),
    same("spop", -2, edits!(|args| collections::spop(args))),
    same("srem", -3, edits!(|args| remove(Set, args))),
    same("sscan", -3, scans!(Set)).but(PAGES),
];

const SORTED_SET: &[Command] = &[
    same("zadd", -4, edits!(|args| sorted::zadd(args, false))).but("Scores are decimal. Minus zero is zero."),
    same("zcard", 2, queries!(|_| len(SortedSet))),
    same("zcount", 4, queries!(|args| sorted::zcount(args))),
    same("zincrby", 4, edits!(|args| sorted::zadd(args, true))),
    same("zmscore", -3, looks_up!(each, SortedSet, sorted::score_reply)),
    same("zpopmax", -2, edits!(|args| sorted::zpop(Back, args))),
    same("zpopmin", -2, edits!(|args| sorted::zpop(Front, args))),
    same("zrange", -4, queries!(|args| zrange(args, None))),
    same("zrangebyscore", -4, queries!(|args| zrange(args, Some((By::Score, Front))))),
    same("zrank", 3, queries!(|args| sorted::zrank(&args[0], Front))),
    same("zrem", -3, edits!(|args| remove(SortedSet, args))),
    same("zremrangebyrank", 4, writes(|cell, args| sorted::zremrange(cell, By::Rank, args))),
    same("zremrangebyscore", 4, writes(|cell, args| sorted::zremrange(cell, By::Score, args))),
    same("zrevrange", -4, queries!(|args| zrange(args, Some((By::Rank, Back))))),
    same("zrevrangebyscore", -4, queries!(|args| zrange(args, Some((By::Score, Back))))),
    same("zrevrank", 3, queries!(|args| sorted::zrank(&args[0], Back))),
    same("zscan", -3, scans!(SortedSet)).but(PAGES),
    same("zscore", 3, looks_up!(one, SortedSet, sorted::score_reply)),
];

const LIST: &[Command] = &[
    same("lindex", 3, queries!(|args| collections::lindex(args))),
    same("llen", 2, queries!(|_| len(List))),
    same("lpop", -2, edits!(|args| list_pop(Front, args), |cell, args| list_pop_step(cell, Front, args))),
    same("lpush", -3, edits!(|args| collections::push(Front, args))),
    same("lrange", 4, queries!(|args| collections::lrange(args))),
    same("lset", 4, edits!(|args| collections::lset(args), collections::lset_step)),
    same("ltrim", 4, edits!(|args| collections::ltrim(args))),
    same("rpop", -2, edits!(|args| list_pop(Back, args), |cell, args| list_pop_step(cell, Back, args))),
    same("rpush", -3, edits!(|args| collections::push(Back, args))),
];

const GENERIC: &[Command] = &[
    same("del", -2, keys(Does::Merge, Shape::Sum, strings::del)).but(KEY_BY_KEY),
    same("exists", -2, keys(Does::Peek, Shape::Sum, strings::exists)).but(KEY_BY_KEY),
    same("expire", -3, merges(|cell, args| expire(cell, args, EX, "expire"))),
    same("expireat", -3, merges(|cell, args| expire(cell, args, EXAT, "expireat"))),
    same("expiretime", 2, peeks(|cell, _| ttl(cell, EXAT))),
    same("keys", 2, waits!(scan::keys)).but("Every node answers for the whole cluster. It is no snapshot."),
    same("persist", 2, merges(persist)),
    same("pexpire", -3, merges(|cell, args| expire(cell, args, PX, "pexpire"))),
    same("pexpireat", -3, merges(|cell, args| expire(cell, args, PXAT, "pexpireat"))),
    same("pexpiretime", 2, peeks(|cell, _| ttl(cell, PXAT))),
    same("pttl", 2, peeks(|cell, _| ttl(cell, PX))),
    same("scan", -2, waits!(scan::scan)).but("Every node answers for the whole cluster."),
    same("touch", -2, keys(Does::Peek, Shape::Sum, strings::exists)).but(KEY_BY_KEY),
    same("ttl", 2, peeks(|cell, _| ttl(cell, EX))),
    same("type", 2, peeks(strings::type_of)),
    same("unlink", -2, keys(Does::Merge, Shape::Sum, strings::del)).but(KEY_BY_KEY),
];

const CONNECTION: &[Command] = &[
    same("auth", -2, waits!(session::auth)).but("Users are those of `quorate user`. A token needs no user name."),
    same("client", -2, PARENT).but("Has only some subcommands."),
    same("client|getname", 2, Run::Session(session::name)),
    same("client|id", 2, Run::Session(session::id)),
    same("client|info", 2, Run::Session(session::info)).but("Has fewer fields."),
    same("client|setinfo", 4, NOTHING).but("Is accepted, as by Redis 7.2, and not remembered."),
    same("client|setname", 3, Run::Session(session::set_name)),
    same("echo", 2, Run::Plain(|args| Ok(Reply::Bulk(args[0].clone())))),
    same("hello", -1, waits!(session::hello)).but("The server is called quorate."),
    same("ping", -1, Run::Plain(session::ping)),
    same("quit", -1, Run::Session(session::quit)),
    same("reset", 1, Run::Session(session::reset)),
    same("select", 2, Run::Session(session::select)).but("Chooses a bucket by its place in redis.buckets."),
];

const TRANSACTIONS: &[Command] = &[
    same("discard", 1, Run::Session(transaction::discard)),
    same("exec", -1, waits!(transaction::exec)).but(FEW_KEYS),
    same("multi", 1, Run::Session(transaction::multi)).but(FEW_KEYS),
    same("unwatch", 1, Run::Session(transaction::unwatch)),
    same("watch", -2, waits!(transaction::watch)).but(FEW_KEYS),
];

const SERVER: &[Command] = &[
    same("command", -1, Run::Plain(about::command_info)).but(OUR_COMMANDS),
    same("command|count", 2, Run::Plain(about::command_count)).but(OUR_COMMANDS),
    same("command|docs", -2, Run::Plain(about::command_docs)).but("Tells how each command differs from Redis."),
    same("command|info", -2, Run::Plain(about::command_info)).but(OUR_COMMANDS),
    same("config", -2, PARENT).but("Has only GET."),
    same("config|get", -3, Run::Session(about::config)).but("Knows the few settings that clients ask for."),
    same("dbsize", 1, waits!(scan::dbsize)).but(ALL_KEYS),
    same("info", -1, Run::Session(about::info)).but("Has the few fields that clients ask for."),
    same("time", 1, Run::Session(about::time)).but("Counts whole milliseconds."),
];

const CLUSTER: &[Command] = &[
    same("asking", 1, NOTHING).but(ANY_NODE),
    same("cluster", -2, PARENT).but("Only tells. Members are changed with quorate node."),
    same("cluster|info", 2, waits!(cluster::info)).but(RING),
    same("cluster|keyslot", 3, Run::Plain(cluster::keyslot)),
    same("cluster|myid", 2, Run::Session(cluster::my_id)).but("Is made of the node's number."),
    same("cluster|nodes", 2, waits!(cluster::nodes)).but(RING),
    same("cluster|shards", 2, waits!(cluster::shards)).but(RING),
    same("cluster|slots", 2, waits!(cluster::slots)).but(RING),
    same("readonly", 1, NOTHING).but(ANY_NODE),
    same("readwrite", 1, NOTHING).but(ANY_NODE),
];

const QUORATE: &[Command] = &[
    same("quorate", -2, PARENT).but("What Redis has no command for."),
    same("quorate|cas", -5, waits!(extension::cas))
        .but("key token value [EX s or PX ms] [ID i] [SESSION s]: sets if the key has this token, or is ABSENT."),
    same("quorate|del", -3, waits!(extension::del))
        .but("key [LEVEL l] [CONTEXT c] [ID i] [SESSION s]: deletes; tells the new context."),
    same("quorate|explain", -3, waits!(extension::explain))
        .but("key [LEVEL l] [SESSION s]: reads; tells what each replica did."),
    same("quorate|get", -3, waits!(extension::get)).but("key [LEVEL l] [SESSION s]: GET at a level of its own."),
    same("quorate|level", -2, Run::Session(extension::level)).but("[level or DEFAULT]: the level of the connection."),
    same("quorate|put", -4, waits!(extension::put))
        .but("key value [LEVEL l] [CONTEXT c] [EX s or PX ms] [ID i] [SESSION s]: tells the new context."),
    same("quorate|settle", 4, waits!(extension::settle)).but("key operation: what became of it after UNKNOWN."),
    same("quorate|siblings", -3, waits!(extension::siblings))
        .but("key [LEVEL l] [SESSION s]: all values, context and token."),
];

/// Under the names that Redis gives its groups.
const GROUPS: [(&str, &[Command]); 11] = [
    ("string", STRING),
    ("hash", HASH),
    ("set", SET),
    ("sorted-set", SORTED_SET),
    ("list", LIST),
    ("generic", GENERIC),
    ("connection", CONNECTION),
    ("transactions", TRANSACTIONS),
    ("server", SERVER),
    ("cluster", CLUSTER),
    ("quorate", QUORATE),
];

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 32;

impl Command {
    const fn but(self, difference: &'static str) -> Self {
        Self { difference: Some(difference), ..self }
    }

    pub(super) fn group(&self) -> &'static str {
        let has_it = |commands: &[Command]| commands.iter().any(|command| command.name == self.name);
        GROUPS.into_iter().find(|(_, commands)| has_it(commands)).expect("every command is in a group").0
    }

    /// Whether it runs at once also after `MULTI`.
    pub(super) fn is_never_queued(&self) -> bool {
        matches!(self.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
    }

    /// Whether it runs without a login.
    pub(super) fn needs_no_login(&self) -> bool {
        matches!(self.name, "auth" | "hello" | "quit" | "reset")
    }
}

fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.into_iter().flat_map(|(_, commands)| commands)
}

/// The subcommands of a command, or all top-level commands.
pub(super) fn below(parent: Option<&'static str>) -> impl Iterator<Item = &'static Command> {
    all().filter(move |command| command.name.split_once('|').map(|(parent, _)| parent) == parent)
}

pub(super) fn named(name: &[u8]) -> Option<&'static Command> {
    static NAMED: LazyLock<HashMap<&[u8], &Command>> =
        LazyLock::new(|| all().map(|command| (command.name.as_bytes(), command)).collect());
    let name: SmallVec<[u8; NAME_BYTES_MAX]> = name.iter().take(NAME_BYTES_MAX).map(u8::to_ascii_lowercase).collect();
    NAMED.get(&name[..]).copied()
}

/// The command that the first words name, and the other words. There are as many as it needs.
pub(super) fn find(mut words: Vec<Bytes>) -> Result<(&'static Command, Vec<Bytes>), Refusal> {
    let (count, name) = (words.len(), words.remove(0));
    let mut command = named(&name).filter(|_| !name.contains(&b'|')).ok_or_else(|| {
        format!(
            "ERR unknown command '{}': Quorate has strings, hashes, sets, sorted sets and lists, and COMMAND DOCS \
             tells their commands; it has no streams, scripts or channels",
            shown(&name)
        )
    })?;
    if count > 1 && matches!(command.run, Run::Plain(_)) && below(Some(command.name)).next().is_some() {
        let (parent, name) = (command.name, words.remove(0));
        command = named(format!("{parent}|{}", option(&name)).as_bytes()).ok_or_else(|| {
            let known: Vec<_> =
                below(Some(parent)).map(|known| known.name[parent.len() + 1..].to_uppercase()).collect();
            format!("ERR unknown subcommand '{}': {} has {}", shown(&name), parent.to_uppercase(), known.join(", "))
        })?;
    }
    let needed = usize::from(command.arity.unsigned_abs());
    let fits = if command.arity < 0 { count >= needed } else { count == needed };
    if fits { Ok((command, words)) } else { Err(Refusal::arity(command.name)) }
}
