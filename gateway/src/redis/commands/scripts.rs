//! Scripts: `EVAL` and `SCRIPT`.
//!
//! **Promise.** A script runs on one `Workspace`, the gateway's working copy of the keys that it uses. So a script is
//! one transaction, with its caller's rights. If a script raises an error, its earlier writes are applied, as in Redis.
//! If a script is stopped, none of its writes is applied.
//!
//! **Rules.**
//! - *Upon `SCRIPT LOAD`*: answer once the [`store`] has the text.
//! - *Upon `EVAL` of a new text*: put it into the cache, and store it in the background.
//! - *Upon `EVALSHA`*: look into the cache, and then into the store.
//! - *Upon `SCRIPT FLUSH`*: empty the store, and the cache of each node that answers.

mod host;

use std::sync::Arc;

use bytes::Bytes;
use quorate_lua::Call;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::redis::engine::peers::Message;
use crate::redis::engine::scripts::{Known, limits, store};
use crate::redis::engine::{Caller, Gateway, Workspace, audited};
use crate::redis::resp::{Answer, Error, OK, Reply, SHUTTING_DOWN, integer, option};

const NO_SCRIPT: Error = Error::verbatim("NOSCRIPT No matching script. Please use EVAL.");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

pub(crate) fn eval(space: &mut Workspace, args: &[Bytes], access: Access) -> Answer {
    let lists = keys_and_arguments(args)?;
    run(space, Known::new(&args[0], false)?, lists, access)
}

pub(crate) fn evalsha(space: &mut Workspace, args: &[Bytes], access: Access) -> Answer {
    let (sha, lists, caller) = (digest(&args[0]).ok_or(NO_SCRIPT)?, keys_and_arguments(args)?, space.caller()?);
    let found = space.wait(find(&caller.gateway, &sha))?;
    let known = found.map_err(|error| space.abort(Error::Stopped(Box::new(error))))?.ok_or(NO_SCRIPT)?;
    run(space, known, lists, access)
}

pub(crate) async fn load(Caller { gateway, .. }: &Caller, args: &[Bytes]) -> Answer {
    let known = Known::new(&args[0], true)?;
    let compiler = Arc::clone(&gateway.scripts.compilers).acquire_owned().await;
    let shared = (Arc::clone(gateway), Arc::clone(&known), compiler);
    let compiled = spawn_blocking(move || {
        let (gateway, known, _compiler) = shared;
        gateway.scripts.with_sandbox(&known.script, |_| Ok(OK))
    });
    compiled.await.or(Err(SHUTTING_DOWN))??;
    store::keep(gateway, &known.script).await?;
    Ok(Reply::bulk(gateway.scripts.remember(&known).script.sha()))
}

pub(crate) async fn exists(Caller { gateway, .. }: &Caller, args: &[Bytes]) -> Answer {
    let mut replies = Vec::new();
    for word in args {
        let found = if let Some(sha) = digest(word) { find(gateway, &sha).await? } else { None };
        replies.push(Reply::count(found.is_some()));
    }
    Ok(Reply::Array(replies))
}

pub(crate) async fn flush(caller @ Caller { gateway, .. }: &Caller, args: &[Bytes]) -> Answer {
    if args.len() > 1 || args.iter().any(|mode| !matches!(option(mode).as_str(), "sync" | "async")) {
        return Err(Error::invalid("SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    audited(vec![caller.node().auditor("flush the scripts".to_owned())], store::clear(gateway)).await?;
    gateway.ask_all::<()>(&Message::FlushScripts).await?;
    Ok(OK)
}

pub(crate) async fn kill(caller: &Caller, _: &[Bytes]) -> Answer {
    limits::kill(caller).then_some(OK).ok_or(Error::verbatim("NOTBUSY No scripts in execution right now."))
}

fn run(space: &mut Workspace, known: Arc<Known>, (keys, args): (&[Bytes], &[Bytes]), access: Access) -> Answer {
    let (caller, script, db) = (space.caller()?, &known.script, space.db);
    let scripts = &caller.gateway.scripts;
    scripts.with_sandbox(script, |sandbox| {
        let cached = scripts.remember(&known);
        store::keep_in_background(&caller.gateway, cached);
        let access = match (script.declares_writes(), access) {
            (Some(true), Access::Read) => {
                return Err(Error::invalid("Can not execute a script with write flag using *_ro command."));
            }
            (Some(false), _) => Access::Read,
            _ => access,
        };
        let limits = &limits::Limits::begin(&caller);
        let call = Call { keys, args, seed: rand::random(), monitor: limits.monitor() };
        let begun = Instant::now();
        space.time_micros = None;
        let result = sandbox.run(script, call, &mut host::Commands { space, access, limits });
        caller.gateway.node.redis_metrics().script(begun.elapsed());
        space.db = db;
        match result.map(host::to_client) {
            Ok(Reply::Error(error)) => Err(error),
            Ok(reply) => Ok(reply),
            Err(stop) => Err(space.abort(limits.explain(stop))),
        }
    })
}

async fn find(gateway: &Gateway, sha: &String) -> Result<Option<Arc<Known>>, Error> {
    if let Some(known) = gateway.scripts.cache.get(sha) {
        return Ok(Some(known));
    }
    let stored = Box::pin(store::find(gateway, sha)).await?;
    Ok(stored.map(|script| gateway.scripts.remember(&Arc::new(Known { script, is_stored: true.into() }))))
}

fn digest(word: &[u8]) -> Option<String> {
    (word.len() == 40 && word.iter().all(u8::is_ascii_hexdigit)).then(|| option(word))
}

fn keys_and_arguments(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Error> {
    let count = usize::try_from(integer(&args[1])?).or(Err(Error::invalid("Number of keys can't be negative")))?;
    args[2..].split_at_checked(count).ok_or(Error::invalid("Number of keys can't be greater than number of args"))
}
