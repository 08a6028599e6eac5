//! `QUORATE` extension commands: levels, siblings, contexts, tokens, and resolving an unknown outcome.

use std::fmt::Display;
use std::str::FromStr;

use bytes::Bytes;
use quorate_client::{Body, Bucket, Cas, Context, Expect, Fate, ScopedLevel, Write};

use super::reply::{Answer, OK, Refusal, Reply, SYNTAX, option, shown};
use super::session::Session;

pub(super) fn level(session: &mut Session, args: &[Bytes]) -> Answer {
    session.level = match args {
        [] => {
            let gateway = &session.keys.gateway;
            let of_bucket =
                gateway.rule(session.keys.bucket.name(), |rules| gateway.node.layout().regions().level(rules));
            return Ok(session.level.or(of_bucket).map_or(Reply::Nil, Reply::bulk));
        }
        [level] if option(level) == "default" => session.listener_level,
        [level] => Some(parsed(&option(level))?),
        _ => return Err(SYNTAX),
    };
    session.renew_keys();
    Ok(OK)
}

pub(super) async fn get(session: &mut Session, args: &[Bytes]) -> Answer {
    let bucket = to_read(session, &args[1..])?;
    Ok(Reply::value(session.keys.gateway.cell(bucket.name(), bucket.get(&args[0]).await?.siblings())?.value()?))
}

pub(super) async fn siblings(session: &mut Session, args: &[Bytes]) -> Answer {
    let read = to_read(session, &args[1..])?.get(&args[0]).await?;
    Ok(Reply::Map(vec![
        ("values", Reply::Array(read.values().cloned().map(Reply::Bulk).collect())),
        ("context", Reply::bulk(read.context())),
        ("token", read.token().map_or(Reply::Nil, Reply::bulk)),
    ]))
}

pub(super) async fn explain(session: &mut Session, args: &[Bytes]) -> Answer {
    let read = to_read(session, &args[1..])?.get(&args[0]).await?;
    let receipt = read.receipt();
    Ok(Reply::Map(vec![
        ("level", Reply::bulk(read.level())),
        ("coordinator", Reply::bulk(receipt.coordinator)),
        ("needed", Reply::count(receipt.needed)),
        ("replicas", Reply::Array(receipt.replicas.iter().map(Reply::bulk).collect())),
        ("siblings", Reply::count(read.siblings().len())),
        ("micros", Reply::count(receipt.micros)),
    ]))
}

pub(super) async fn put(session: &mut Session, args: &[Bytes]) -> Answer {
    write(session, &args[0], Body::Value(args[1].clone()), &args[2..]).await
}

pub(super) async fn del(session: &mut Session, args: &[Bytes]) -> Answer {
    write(session, &args[0], Body::Tombstone, &args[1..]).await
}

async fn write(session: &Session, key: &Bytes, body: Body, args: &[Bytes]) -> Answer {
    let (bucket, context) = options(session, args)?;
    Ok(Reply::bulk(context.iter().fold(bucket.write(key, body), Write::context).await?.context()))
}

pub(super) async fn cas(session: &mut Session, args: &[Bytes]) -> Answer {
    let expect = if option(&args[1]) == "absent" { Expect::Absent } else { Expect::Token(parsed(&shown(&args[1]))?) };
    let cas = session.keys.bucket.cas(&args[0]).expect(expect).set(args[2].clone()).await?;
    session.keys.gateway.recent.note(&args[0]);
    match cas {
        Cas::Applied { token } => Ok(Reply::bulk(token)),
        Cas::Conflict { current } => Err(format!("CONFLICT {} is the key's token; not applied", current.token).into()),
    }
}

pub(super) async fn settle(session: &mut Session, args: &[Bytes]) -> Answer {
    Ok(Reply::Status(match session.keys.bucket.outcome(&args[0], parsed(&shown(&args[1]))?).settle().await? {
        Fate::Applied { .. } => "applied",
        Fate::NotApplied { .. } => "not_applied",
        Fate::Unknown { .. } => "unknown",
    }))
}

fn to_read(session: &Session, args: &[Bytes]) -> Result<Bucket, Refusal> {
    let (bucket, None) = options(session, args)? else { return Err(SYNTAX) };
    Ok(bucket)
}

/// `LEVEL level` and `CONTEXT context`.
fn options(session: &Session, args: &[Bytes]) -> Result<(Bucket, Option<Context>), Refusal> {
    let (mut bucket, mut context) = (session.keys.bucket.clone(), None);
    for pair in args.chunks(2) {
        let [name, value] = pair else { return Err(SYNTAX) };
        match option(name).as_str() {
            "level" => bucket = bucket.at(parsed::<ScopedLevel>(&option(value))?),
            "context" => context = Some(parsed(&String::from_utf8_lossy(value))?),
            _ => return Err(SYNTAX),
        }
    }
    Ok((bucket, context))
}

fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T, Refusal> {
    text.parse().map_err(|error| format!("ERR {error}").into())
}
