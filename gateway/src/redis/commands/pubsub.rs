//! `SUBSCRIBE`, `PUBSUB` and their like.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::session::Session;
use crate::redis::engine::peers::Message;
use crate::redis::engine::peers::channels::{Kind, check_length};
use crate::redis::engine::peers::subscriber::Subscriber;
use crate::redis::resp::{Answer, Reply};

pub(crate) fn subscribe(
    Session { subscriber, caller, listed, .. }: &mut Session,
    kind: Kind,
    args: &[Bytes],
) -> Answer {
    subscriber.get_or_insert_with(|| Subscriber::new(caller, listed)).subscribe(caller, kind, args)
}

pub(crate) fn unsubscribe(session: &mut Session, kind: Kind, args: &[Bytes]) -> Answer {
    session.subscriber.get_or_insert_with(|| Subscriber::new(&session.caller, &session.listed)).unsubscribe(kind, args)
}

/// `PUBSUB CHANNELS` and `SHARDCHANNELS`.
pub(crate) async fn list(session: &Session, kind: Kind, args: &[Bytes]) -> Answer {
    if args.len() > 1 {
        let name = if kind == Kind::Shard { "SHARDCHANNELS" } else { "CHANNELS" };
        return Err(format!("unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP.").into());
    }
    args.iter().try_for_each(|pattern| check_length(pattern))?;
    let question = Message::Channels(session.principal.clone(), kind, args.first().cloned());
    let names: BTreeSet<Bytes> = session.caller.gateway.ask_all(&question).await?.into_iter().flatten().collect();
    Ok(Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
}

pub(crate) async fn count_patterns(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::count(list(session, Kind::Pattern, &[]).await?.items().len()))
}

/// `PUBSUB NUMSUB` and `SHARDNUMSUB`.
pub(crate) async fn count_subscribers(session: &Session, kind: Kind, names: &[Bytes]) -> Answer {
    let question = Message::Subscribers(session.principal.clone(), kind, names.to_vec());
    let counts = session.caller.gateway.ask_all::<usize>(&question).await?;
    let sum = |at| Reply::count(counts.iter().filter_map(|of_node| of_node.get(at)).sum::<usize>());
    Ok(Reply::Array(names.iter().enumerate().flat_map(|(at, name)| [Reply::Bulk(name.clone()), sum(at)]).collect()))
}
