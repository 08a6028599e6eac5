//! The commands about a connection.

use super::{Command, PARENT, Run, same};
use crate::redis::commands::pubsub::{subscribe, unsubscribe};
use crate::redis::commands::{pubsub, session, transaction};
use crate::redis::engine::peers::channels::Kind::{Channel, Pattern, Shard};
use crate::redis::engine::peers::channels::{publish, publish_within};
use crate::redis::resp::{OK, Reply};

const FEW_KEYS: &str = "A transaction has at most 32,768 keys, of any slots, and 10,000 commands.";

pub(super) const CONNECTION: &[Command] = &[
    same("auth", -2, waits!(session::auth)).but("Users are those of `quorate user`. A token needs no user name."),
    same("client", -2, PARENT).but("Has only some subcommands."),
    same("client|getname", 2, Run::Session(session::name)),
    same("client|id", 2, Run::Session(session::id)),
    same("client|info", 2, Run::Session(session::info)).but("Has fewer fields."),
    same("client|list", -2, waits!(session::list))
        .but("Has fewer fields, and the connections of all nodes. Only an admin sees those of other users."),
    same("client|setinfo", 4, Run::Session(session::set_info)).but("As in Redis 7.2."),
    same("client|setname", 3, Run::Session(session::set_name)),
    same("echo", 2, Run::Plain(|args| Ok(Reply::Bulk(args[0].clone())))),
    same("hello", -1, waits!(session::hello)).but("The server is called quorate."),
    same("ping", -1, Run::Plain(session::ping)),
    same("quit", -1, Run::Session(session::quit)),
    same("reset", 1, Run::Session(session::reset)),
    same("select", 2, waits!(session::select))
        .within(session::select_within)
        .but("Chooses a bucket by its place in redis.buckets."),
];

pub(super) const TRANSACTIONS: &[Command] = &[
    same("discard", 1, Run::Session(transaction::discard)),
    same("exec", -1, waits!(transaction::exec)).but(FEW_KEYS),
    same("multi", 1, Run::Session(transaction::multi)).but(FEW_KEYS),
    same("unwatch", 1, Run::Session(transaction::unwatch)).within(|_, _| Ok(OK)),
    same("watch", -2, waits!(transaction::watch)).but(FEW_KEYS),
];

pub(super) const PUBSUB: &[Command] = &[
    same("psubscribe", -2, Run::Session(|session, args| subscribe(session, Pattern, args))),
    same("publish", 3, Run::Waits(|session, args| publish(&session.caller, Channel, args)))
        .within(|space, args| publish_within(space, Channel, args)),
    same("pubsub", -2, PARENT).but("Answers for all nodes."),
    same("pubsub|channels", -2, Run::Waits(|session, args| Box::pin(pubsub::list(session, Channel, args)))),
    same("pubsub|numpat", 2, waits!(pubsub::count_patterns)),
    same("pubsub|numsub", -2, Run::Waits(|it, args| Box::pin(pubsub::count_subscribers(it, Channel, args)))),
    same("pubsub|shardchannels", -2, Run::Waits(|session, args| Box::pin(pubsub::list(session, Shard, args)))),
    same("pubsub|shardnumsub", -2, Run::Waits(|it, args| Box::pin(pubsub::count_subscribers(it, Shard, args)))),
    same("punsubscribe", -1, Run::Session(|session, args| unsubscribe(session, Pattern, args))),
    same("spublish", 3, Run::Waits(|session, args| publish(&session.caller, Shard, args)))
        .within(|space, args| publish_within(space, Shard, args)),
    same("ssubscribe", -2, Run::Session(|session, args| subscribe(session, Shard, args))),
    same("subscribe", -2, Run::Session(|session, args| subscribe(session, Channel, args))),
    same("sunsubscribe", -1, Run::Session(|session, args| unsubscribe(session, Shard, args))),
    same("unsubscribe", -1, Run::Session(|session, args| unsubscribe(session, Channel, args))),
];
