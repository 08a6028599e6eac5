//! The commands on keys.

use bytes::Bytes;
use quorate_client::End::{Back, Front};
use quorate_client::Kind::{Hash, List, Set, SortedSet};

use super::{Command, Run, across, same};
use crate::redis::commands::data::algebra::{Operation, Output};
use crate::redis::commands::data::collections::{
    bulks, by_name, column, each, is_there, len, list_pop, list_pop_step, one, remove, value_of,
};
use crate::redis::commands::data::entry_scan::Scan;
use crate::redis::commands::data::expiry::{EX, EXAT, PX, PXAT, expire, persist, ttl};
use crate::redis::commands::data::pops::{pop_many, pop_one};
use crate::redis::commands::data::reads::Asked;
use crate::redis::commands::data::sorted::{By, zrange};
use crate::redis::commands::data::{algebra, collections, lists, moves, pops, random, sorted, streams, strings};
use crate::redis::commands::dispatch::across::KeySpec::{All, AllButLast, EveryOther, FirstAndCounted, FirstTwo};
use crate::redis::commands::dispatch::across::{Across, KeySpec, Timeout, Within};
use crate::redis::commands::dispatch::one_key::{Method, OnKeys, Shape};
use crate::redis::commands::scan;
use crate::redis::engine::Step;
use crate::redis::resp::{OK, Reply};

const fn keys(method: Method, shape: Shape, step: Step) -> Run {
    Run::Keys(OnKeys { step, method, shape })
}

const fn reads(step: Step) -> Run {
    keys(Method::Read, Shape::One, step)
}

pub(super) const fn peeks(step: Step) -> Run {
    keys(Method::Peek, Shape::One, step)
}

const fn writes(step: Step) -> Run {
    keys(Method::Write, Shape::One, step)
}

const fn merges(step: Step) -> Run {
    keys(Method::Merge, Shape::One, step)
}

/// A command that nodes run by themselves, made of its arguments.
macro_rules! edits {
    (|$args:ident| $plan:expr) => {
        edits!(|$args| $plan, |cell, $args| cell.edit($plan?))
    };
    (|$args:ident| $plan:expr, $step:expr) => {
        keys(Method::Edit(|$args| $plan), Shape::One, $step)
    };
}

/// A read of a collection, made of its arguments.
macro_rules! queries {
    (|$args:tt| $plan:expr) => {{
        const PLAN: fn(&[Bytes]) -> Asked = |$args| $plan;
        keys(Method::Query(PLAN), Shape::One, |cell, args| PLAN(args)?.of(cell, args))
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
        keys(Method::Scan($kind), Shape::One, |cell, args| Scan::new($kind, args)?.of(cell))
    };
}

const fn adds<const SIGN: i64>() -> Run {
    keys(Method::Add(SIGN), Shape::One, strings::add::<SIGN>)
}

const fn searches(step: Step) -> Run {
    keys(Method::Search, Shape::One, step)
}

const fn rewrites(step: Step) -> Run {
    keys(Method::Rewrite, Shape::One, step)
}

/// A pop or move that waits. Its time-out is the last argument, or else stands before its counted keys.
const fn blocks(keys: KeySpec, run: Within) -> Run {
    let timeout: Timeout =
        if let KeySpec::Counted(_) = keys { |args| pops::timeout(&args[0]) } else { pops::last_timeout };
    Run::Across(Across { run, keys, writes: true, timeout: Some(timeout) })
}

macro_rules! combines {
    ($of:ident, $operation:ident, $output:ident, $keys:expr) => {
        across($keys, matches!(Output::$output, Output::Stored), |space, args| {
            algebra::$of(space, Operation::$operation, Output::$output, args)
        })
    };
}

const XREAD: Across = Across {
    run: streams::xread,
    keys: KeySpec::Streams,
    writes: false,
    timeout: Some(|args| Ok(streams::Reading::parse(args)?.block)),
};

const STORES: &str = "Reads and stores at most 32 MiB.";
const COPIES: &str = "Takes time for each entry of a collection, and holds both keys meanwhile.";
const ROUGH: &str = "With ~ it trims in hundreds, and at most 5,000 entries.";
const KEY_BY_KEY: &str = "Key by key below linearizable.";

pub(super) const STRING: &[Command] = &[
    same("append", 3, keys(Method::Append, Shape::One, strings::append)),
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
    same("mget", -2, keys(Method::Read, Shape::List, strings::string_or_nil)).but(KEY_BY_KEY),
    same("mset", -3, keys(Method::Write, Shape::Pairs, strings::set)).but(KEY_BY_KEY),
    same("msetnx", -3, across(EveryOther, true, moves::msetnx)),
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

pub(super) const HASH: &[Command] = &[
    same("hdel", -3, edits!(|args| remove(Hash, args))),
    same("hexists", 3, looks_up!(one, Hash, is_there)),
    same("hget", 3, looks_up!(one, Hash, value_of)),
    same("hgetall", 2, queries!(|_| collections::all(Hash, |words| Reply::Fields(bulks(words))))).but(BY_NAME),
    same("hincrby", 4, edits!(|args| collections::hincrby(args))),
    same("hincrbyfloat", 4, rewrites(collections::hincrbyfloat)).but("Takes decimal numbers up to 1e308 only."),
    same("hkeys", 2, queries!(|_| collections::all(Hash, column::<0>))).but(BY_NAME),
    same("hlen", 2, queries!(|_| len(Hash))),
    same("hmget", -3, looks_up!(each, Hash, value_of)),
    same("hmset", -4, edits!(|args| collections::hset(args, "hmset", |_| OK))),
    same("hrandfield", -2, searches(|cell, args| random::entries(cell, Hash, args))),
    same("hscan", -3, scans!(Hash)).but(PAGES),
    same("hset", -4, edits!(|args| collections::hset(args, "hset", collections::number))),
    same("hsetnx", 4, edits!(|args| collections::hsetnx(args))),
    same("hstrlen", 3, looks_up!(one, Hash, collections::length_of)),
    same("hvals", 2, queries!(|_| collections::all(Hash, column::<1>))).but(BY_NAME),
];

pub(super) const SET: &[Command] = &[
    same("sadd", -3, edits!(|args| collections::sadd(args))),
    same("scard", 2, queries!(|_| len(Set))),
    same("sdiff", -2, combines!(of_sets, Diff, Shown, All)).but(BY_NAME),
    same("sdiffstore", -3, combines!(of_sets, Diff, Stored, All)).but(STORES),
    same("sinter", -2, combines!(of_sets, Inter, Shown, All)).but(BY_NAME),
    same("sintercard", -3, combines!(of_sets, Inter, Counted, KeySpec::Counted(0))),
    same("sinterstore", -3, combines!(of_sets, Inter, Stored, All)).but(STORES),
    same("sismember", 3, looks_up!(one, Set, is_there)),
    same("smembers", 2, queries!(|_| collections::all(Set, |words| Reply::Set(bulks(words))))).but(BY_NAME),
    same("smismember", -3, looks_up!(each, Set, is_there)),
    same("smove", 4, across(FirstTwo, true, moves::smove)),
    same("spop", -2, edits!(|args| collections::spop(args))),
    same("srandmember", -2, searches(|cell, args| random::entries(cell, Set, args))),
    same("srem", -3, edits!(|args| remove(Set, args))),
    same("sscan", -3, scans!(Set)).but(PAGES),
    same("sunion", -2, combines!(of_sets, Union, Shown, All)).but(BY_NAME),
    same("sunionstore", -3, combines!(of_sets, Union, Stored, All)).but(STORES),
];

pub(super) const SORTED_SET: &[Command] = &[
    same("bzmpop", -5, blocks(KeySpec::Counted(1), |space, args| pop_many(space, SortedSet, args.first(), &args[1..]))),
    same("bzpopmax", -3, blocks(AllButLast, |space, args| pop_one(space, SortedSet, Back, args))),
    same("bzpopmin", -3, blocks(AllButLast, |space, args| pop_one(space, SortedSet, Front, args))),
    same("zadd", -4, edits!(|args| sorted::zadd(args, false))).but("Scores are decimal. Minus zero is zero."),
    same("zcard", 2, queries!(|_| len(SortedSet))),
    same("zcount", 4, queries!(|args| sorted::zcount(By::Score, args))),
    same("zdiff", -3, combines!(of_sorted_sets, Diff, Shown, KeySpec::Counted(0))),
    same("zdiffstore", -4, combines!(of_sorted_sets, Diff, Stored, FirstAndCounted)).but(STORES),
    same("zincrby", 4, edits!(|args| sorted::zadd(args, true))),
    same("zinter", -3, combines!(of_sorted_sets, Inter, Shown, KeySpec::Counted(0))),
    same("zintercard", -3, combines!(of_sorted_sets, Inter, Counted, KeySpec::Counted(0))),
    same("zinterstore", -4, combines!(of_sorted_sets, Inter, Stored, FirstAndCounted)).but(STORES),
    same("zlexcount", 4, queries!(|args| sorted::zcount(By::Member, args))),
    same("zmpop", -4, across(KeySpec::Counted(0), true, |space, args| pop_many(space, SortedSet, None, args))),
    same("zmscore", -3, looks_up!(each, SortedSet, sorted::score_reply)),
    same("zpopmax", -2, edits!(|args| sorted::zpop(Back, args))),
    same("zpopmin", -2, edits!(|args| sorted::zpop(Front, args))),
    same("zrandmember", -2, searches(|cell, args| random::entries(cell, SortedSet, args))),
    same("zrange", -4, queries!(|args| zrange(args, None)))
        .but("Where scores differ, the order of BYLEX depends on the size."),
    same("zrangebylex", -4, queries!(|args| zrange(args, Some((By::Member, Front))))),
    same("zrangebyscore", -4, queries!(|args| zrange(args, Some((By::Score, Front))))),
    same("zrangestore", -5, across(FirstTwo, true, algebra::zrangestore)).but(STORES),
    same("zrank", 3, queries!(|args| sorted::zrank(&args[0], Front))),
    same("zrem", -3, edits!(|args| remove(SortedSet, args))),
    same("zremrangebylex", 4, rewrites(|cell, args| sorted::zremrange(cell, By::Member, args))),
    same("zremrangebyrank", 4, rewrites(|cell, args| sorted::zremrange(cell, By::Rank, args))),
    same("zremrangebyscore", 4, rewrites(|cell, args| sorted::zremrange(cell, By::Score, args))),
    same("zrevrange", -4, queries!(|args| zrange(args, Some((By::Rank, Back))))),
    same("zrevrangebylex", -4, queries!(|args| zrange(args, Some((By::Member, Back))))),
    same("zrevrangebyscore", -4, queries!(|args| zrange(args, Some((By::Score, Back))))),
    same("zrevrank", 3, queries!(|args| sorted::zrank(&args[0], Back))),
    same("zscan", -3, scans!(SortedSet)).but(PAGES),
    same("zscore", 3, looks_up!(one, SortedSet, sorted::score_reply)),
    same("zunion", -3, combines!(of_sorted_sets, Union, Shown, KeySpec::Counted(0))),
    same("zunionstore", -4, combines!(of_sorted_sets, Union, Stored, FirstAndCounted)).but(STORES),
];

pub(super) const LIST: &[Command] = &[
    same("blmove", 6, blocks(FirstTwo, moves::lmove)),
    same("blmpop", -5, blocks(KeySpec::Counted(1), |space, args| pop_many(space, List, args.first(), &args[1..]))),
    same("blpop", -3, blocks(AllButLast, |space, args| pop_one(space, List, Front, args))),
    same("brpop", -3, blocks(AllButLast, |space, args| pop_one(space, List, Back, args))),
    same("brpoplpush", 4, blocks(FirstTwo, moves::rpoplpush)),
    same("lindex", 3, queries!(|args| collections::lindex(args))),
    same("linsert", 5, rewrites(lists::linsert)).but("Rewrites the entries up to the nearer end: at most 32 MiB."),
    same("llen", 2, queries!(|_| len(List))),
    same("lmove", 5, across(FirstTwo, true, moves::lmove)),
    same("lmpop", -4, across(KeySpec::Counted(0), true, |space, args| pop_many(space, List, None, args))),
    same("lpop", -2, edits!(|args| list_pop(Front, args), |cell, args| list_pop_step(cell, Front, args))),
    same("lpos", -3, searches(lists::lpos)),
    same("lpush", -3, edits!(|args| collections::push(Front, args))),
    same("lpushx", -3, rewrites(|cell, args| lists::pushx(cell, Front, args))),
    same("lrange", 4, queries!(|args| collections::lrange(args))),
    same("lrem", 4, rewrites(lists::lrem)),
    same("lset", 4, edits!(|args| collections::lset(args), collections::lset_step)),
    same("ltrim", 4, edits!(|args| collections::ltrim(args))),
    same("rpop", -2, edits!(|args| list_pop(Back, args), |cell, args| list_pop_step(cell, Back, args))),
    same("rpoplpush", 3, across(FirstTwo, true, moves::rpoplpush)),
    same("rpush", -3, edits!(|args| collections::push(Back, args))),
    same("rpushx", -3, rewrites(|cell, args| lists::pushx(cell, Back, args))),
];

pub(super) const STREAM: &[Command] = &[
    same("xadd", -5, rewrites(streams::xadd)).but(ROUGH),
    same("xdel", -3, rewrites(streams::xdel)),
    same("xlen", 2, searches(streams::xlen)),
    same("xrange", -4, searches(|cell, args| streams::xrange(cell, Front, args))),
    same("xread", -4, Run::Across(XREAD)),
    same("xrevrange", -4, searches(|cell, args| streams::xrange(cell, Back, args))),
    same("xsetid", -3, rewrites(streams::xsetid)).but("Has no options."),
    same("xtrim", -4, rewrites(streams::xtrim)).but(ROUGH),
];

pub(super) const GENERIC: &[Command] = &[
    same("copy", -3, across(FirstTwo, true, moves::copy)).but(COPIES),
    same("del", -2, keys(Method::Merge, Shape::Sum, strings::del)).but(KEY_BY_KEY),
    same("exists", -2, keys(Method::Peek, Shape::Sum, strings::exists)).but(KEY_BY_KEY),
    same("expire", -3, merges(|cell, args| expire(cell, args, EX, "expire"))),
    same("expireat", -3, merges(|cell, args| expire(cell, args, EXAT, "expireat"))),
    same("expiretime", 2, peeks(|cell, _| ttl(cell, EXAT))),
    same("keys", 2, waits!(scan::keys))
        .within(scan::keys_within)
        .but("Every node answers for the whole cluster. It is a snapshot only within MULTI or a script."),
    same("persist", 2, merges(persist)),
    same("pexpire", -3, merges(|cell, args| expire(cell, args, PX, "pexpire"))),
    same("pexpireat", -3, merges(|cell, args| expire(cell, args, PXAT, "pexpireat"))),
    same("pexpiretime", 2, peeks(|cell, _| ttl(cell, PXAT))),
    same("pttl", 2, peeks(|cell, _| ttl(cell, PX))),
    same("rename", 3, across(FirstTwo, true, |space, args| moves::rename(space, args, true))).but(COPIES),
    same("renamenx", 3, across(FirstTwo, true, |space, args| moves::rename(space, args, false))).but(COPIES),
    same("scan", -2, waits!(scan::scan)).within(scan::scan_within).but("Every node answers for the whole cluster."),
    same("touch", -2, keys(Method::Peek, Shape::Sum, strings::exists)).but(KEY_BY_KEY),
    same("ttl", 2, peeks(|cell, _| ttl(cell, EX))),
    same("type", 2, peeks(strings::type_of)),
    same("unlink", -2, keys(Method::Merge, Shape::Sum, strings::del)).but(KEY_BY_KEY),
];
