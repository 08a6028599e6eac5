//! The commands about a connection.

use super::{Command, NOTHING, PARENT, Run, same};
use crate::redis::reply::{OK, Reply};
use crate::redis::{session, transaction};

const FEW_KEYS: &str = "A transaction has at most 1,024 keys, of any slots, and 10,000 commands.";

pub(super) const CONNECTION: &[Command] = &[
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

pub(super) const TRANSACTIONS: &[Command] = &[
    same("discard", 1, Run::Session(transaction::discard)),
    same("exec", -1, waits!(transaction::exec)).but(FEW_KEYS),
    same("multi", 1, Run::Session(transaction::multi)).but(FEW_KEYS),
    same("unwatch", 1, Run::Session(transaction::unwatch)).within(|_, _| Ok(OK)),
    same("watch", -2, waits!(transaction::watch)).but(FEW_KEYS),
];

pub(super) const PUBSUB: &[Command] = &[];
