//! `QUORATE` extension commands: levels, siblings, contexts, tokens, and resolving an unknown outcome.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Body, Bucket, Cas, Change, Context, Expect, Fate, Level, Reason, Write};

use super::session::Session;
use crate::failure::Kind::Conflict;
use crate::idempotency::{IdempotencyKey, fitting, judged};
use crate::redis::engine::Caller;
use crate::redis::resp::{Answer, Error, OK, Reply, SYNTAX, integer, option, shown};
use crate::session_token::SessionToken;

const OF_READS: &[&str] = &["level", "session"];

pub(crate) fn level(session: &mut Session, args: &[Bytes]) -> Answer {
    session.level = match args {
        [] => {
            let gateway = &session.caller.gateway;
            let of_bucket =
                gateway.property(session.caller.bucket.name(), |rules| gateway.node.layout().regions().level(rules));
            let level = session.level.or(gateway.default_level(session.db)).or(of_bucket);
            return Ok(level.map_or(Reply::Nil, Reply::bulk));
        }
        [level] if option(level) == "default" => session.listener_level,
        [level] => Some(parsed(&option(level))?),
        _ => return Err(SYNTAX),
    };
    session.renew_caller();
    Ok(OK)
}

pub(crate) async fn get(session: &mut Session, args: &[Bytes]) -> Answer {
    let options = Options::read(session, &args[1..], OF_READS)?;
    let read = session.caller.gateway.after_holders(|| options.bucket.get(&args[0])).await?;
    options.answer(Reply::value(session.caller.cell(read.siblings())?.value()?))
}

pub(crate) async fn siblings(session: &mut Session, args: &[Bytes]) -> Answer {
    let options = Options::read(session, &args[1..], OF_READS)?;
    let read = session.caller.gateway.after_holders(|| options.bucket.get(&args[0])).await?;
    options.answer(Reply::Map(vec![
        ("values", Reply::Array(read.values().cloned().map(Reply::Bulk).collect())),
        ("context", Reply::bulk(read.context())),
        ("token", read.token().map_or(Reply::Nil, Reply::bulk)),
    ]))
}

pub(crate) async fn explain(session: &mut Session, args: &[Bytes]) -> Answer {
    let options = Options::read(session, &args[1..], OF_READS)?;
    let read = session.caller.gateway.after_holders(|| options.bucket.get(&args[0])).await?;
    let receipt = read.receipt();
    options.answer(Reply::Map(vec![
        ("level", Reply::bulk(read.level())),
        ("coordinator", Reply::bulk(receipt.coordinator)),
        ("needed", Reply::count(receipt.needed)),
        ("replicas", Reply::Array(receipt.replicas.iter().map(Reply::bulk).collect())),
        ("siblings", Reply::count(read.siblings().len())),
        ("micros", Reply::count(receipt.micros)),
    ]))
}

pub(crate) async fn put(session: &mut Session, args: &[Bytes]) -> Answer {
    let options = Options::read(session, &args[2..], &["level", "context", "ex", "px", "id", "session"])?;
    write(session, &args[0], Body::Value(args[1].clone()), options).await
}

pub(crate) async fn del(session: &mut Session, args: &[Bytes]) -> Answer {
    let options = Options::read(session, &args[1..], &["level", "context", "id", "session"])?;
    write(session, &args[0], Body::Tombstone, options).await
}

async fn write(session: &Session, key: &Bytes, body: Body, options: Options<'_>) -> Answer {
    let name = options.name(session, &body)?;
    let write = options.context.iter().fold(fitting(options.bucket.clone(), name).write(key, body), Write::context);
    let write = name.iter().map(|name| name.op).fold(options.ttl.into_iter().fold(write, Write::ttl), Write::op_id);
    let written = write.await.map_err(|error| judged(error, name))?;
    options.answer(Reply::bulk(written.context()))
}

pub(crate) async fn cas(session: &mut Session, args: &[Bytes]) -> Answer {
    let expect = if option(&args[1]) == "absent" { Expect::Absent } else { Expect::Token(parsed(&shown(&args[1]))?) };
    let (options, body) =
        (Options::read(session, &args[3..], &["ex", "px", "id", "session"])?, Body::Value(args[2].clone()));
    let name = options.name(session, &body)?;
    let cas = fitting(options.bucket.clone(), name).cas(&args[0]).expect(expect).write(body);
    let cas = options.ttl.into_iter().fold(cas, Change::ttl);
    let cas = name.iter().map(|name| name.op).fold(cas, Change::op_id).await.map_err(|error| judged(error, name))?;
    match cas {
        Cas::Applied { token } => options.answer(Reply::bulk(token)),
        Cas::Conflict { current } => {
            Err(Error::Gateway(Conflict, format!("{} is the key's token; not applied", current.token).into()))
        }
    }
}

pub(crate) async fn settle(session: &mut Session, args: &[Bytes]) -> Answer {
    let (Caller { gateway, bucket, .. }, op) = (&*session.caller, parsed(&shown(&args[1]))?);
    let settle = || async {
        match bucket.outcome(&args[0], op).settle().await {
            // The operation is the commit of a pipeline, whose vote has just arrived. The next try awaits its outcome.
            Err(error) if error.reason() == Some(&Reason::OtherKeys) => bucket.outcome(&args[0], op).settle().await,
            fate => fate,
        }
    };
    Ok(Reply::Status(match gateway.after_holders(settle).await? {
        Fate::Applied { .. } => "applied",
        Fate::NotApplied { .. } => "not_applied",
        Fate::Unknown { .. } => "unknown",
    }))
}

/// The options of a command, each a name and a value.
struct Options<'a> {
    /// The bucket handle, at the requested level and in the requested session.
    bucket: Bucket,
    context: Option<Context>,
    ttl: Option<Duration>,
    id: Option<&'a Bytes>,
    token: Option<SessionToken>,
}

impl<'a> Options<'a> {
    fn read(session: &Session, args: &'a [Bytes], allowed: &[&str]) -> Result<Self, Error> {
        let mut options =
            Self { bucket: session.caller.bucket.clone(), context: None, ttl: None, id: None, token: None };
        let mut level = None;
        for pair in args.chunks(2) {
            let [name, value] = pair else { return Err(SYNTAX) };
            let count = || {
                u64::try_from(integer(value)?)
                    .ok()
                    .filter(|count| *count > 0)
                    .ok_or(Error::invalid("invalid expire time"))
            };
            match option(name).as_str() {
                name if !allowed.contains(&name) => return Err(SYNTAX),
                "level" => level = Some(parsed::<Level>(&option(value))?),
                "context" => options.context = Some(parsed(&String::from_utf8_lossy(value))?),
                "ex" if options.ttl.is_none() => options.ttl = Some(Duration::from_secs(count()?)),
                "px" if options.ttl.is_none() => options.ttl = Some(Duration::from_millis(count()?)),
                "id" if options.id.is_none() => options.id = Some(value),
                "session" if options.token.is_none() => options.token = Some(parsed(&String::from_utf8_lossy(value))?),
                _ => return Err(SYNTAX),
            }
        }
        // A linearizable write takes no context. So with a context, the default is the level of the bucket.
        if options.context.is_some() && session.level.is_none() && !session.transaction.is_watching() {
            options.bucket = session.caller.client.bucket(session.caller.bucket.name());
        }
        options.bucket = level.into_iter().fold(options.bucket, Bucket::at_level);
        options.bucket = options.token.iter().fold(options.bucket, SessionToken::enter);
        Ok(options)
    }

    fn name(&self, Session { caller, .. }: &Session, body: &Body) -> Result<Option<IdempotencyKey>, Error> {
        let named = |id: &Bytes| {
            IdempotencyKey::new(
                id,
                (body, self.context.as_ref()),
                caller.gateway.node.now_ms(),
                caller.principal.user_name(),
            )
        };
        self.id.map(|id| named(id).ok_or(Error::invalid("the ID is empty"))).transpose()
    }

    /// Returns `reply`. In a session, the next session token follows the reply.
    fn answer(&self, reply: Reply) -> Answer {
        Ok(match &self.token {
            Some(token) => Reply::Array(vec![reply, Reply::bulk(token)]),
            None => reply,
        })
    }
}

fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T, Error> {
    text.parse().map_err(|error: T::Err| error.to_string().into())
}
