//! The commands about the server and the cluster, and Quorate's own.

use super::data::peeks;
use super::{Command, NOTHING, PARENT, Run, same};
use crate::redis::commands::data::strings;
use crate::redis::commands::{about, cluster, extension, flush, scan, slowlog};

const ALL_KEYS: &str = "Every node answers for the whole cluster. Above 10,000 keys the answer may be an estimate.";
const FLUSH: &str = "Also with ASYNC it answers when the keys are gone. Above 1,024 keys it clears the bucket.";
const RING: &str = "The node that is asked is the only master.";
const ANY_NODE: &str = "Does nothing: any node serves any key.";
const OUR_COMMANDS: &str = "Tells the commands that Quorate has.";

pub(super) const SERVER: &[Command] = &[
    same("command", -1, Run::Plain(about::command_info)).but(OUR_COMMANDS),
    same("command|count", 2, Run::Plain(about::command_count)).but(OUR_COMMANDS),
    same("command|docs", -2, Run::Plain(about::command_docs)).but("Tells how each command differs from Redis."),
    same("command|getkeys", -3, Run::Plain(about::command_keys)),
    same("command|info", -2, Run::Plain(about::command_info)).but(OUR_COMMANDS),
    same("config", -2, PARENT).but("Has only GET."),
    same("config|get", -3, Run::Session(|session, args| about::config(&session.caller.gateway, args)))
        .within(|space, args| about::config(&space.caller()?.gateway, args))
        .but("Knows the few settings that clients ask for."),
    same("dbsize", 1, waits!(scan::dbsize)).within(scan::dbsize_within).but(ALL_KEYS),
    same("flushall", -1, waits!(flush::flushall))
        .within(flush::flushall_within)
        .but("As FLUSHDB, for all of redis.buckets."),
    same("flushdb", -1, waits!(flush::flushdb)).within(flush::flushdb_within).but(FLUSH),
    same("info", -1, waits!(about::info))
        .within(about::info_within)
        .but("Has the few fields that clients ask for. Clients and memory are those of this node."),
    same("memory", -2, PARENT).but("Has only USAGE."),
    same("memory|usage", -3, peeks(strings::memory_usage))
        .but("The bytes of the value or the entries. Of a large collection, those before the transaction."),
    same("slowlog", -2, PARENT).but("The slow log of this node, with the requests of all its clients."),
    same("slowlog|get", -2, Run::Session(slowlog::get))
        .but("Shows only the first key, and the user as the client's name. Times include the waits for replicas."),
    same("slowlog|len", 2, Run::Session(slowlog::len)).but("Counts the requests of all clients of this node."),
    same("slowlog|reset", 2, Run::Session(slowlog::reset)).but("Needs the right admin over all buckets."),
    same("time", 1, Run::Session(|session, _| about::time(session.caller.gateway.unique_micros())))
        .within(|space, _| about::time(space.time()?))
        .but("Its microseconds only make it unique. It stands still within MULTI or a script."),
    same("wait", 3, Run::Session(|session, args| about::wait(&session.caller, args)))
        .within(|space, args| about::wait(&*space.caller()?, args))
        .but("Never waits. Tells how many replicas, less one, have any write acknowledged at the connection's level."),
];

pub(super) const CLUSTER: &[Command] = &[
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

pub(super) const QUORATE: &[Command] = &[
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
