//! Server introspection: `INFO`, `CONFIG GET`, `COMMAND`, `TIME` and `WAIT`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use quorate_protocol::admission::users::{Principal, Right};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::quorum::level::{Access, majority};
use quorate_rpc::kv::Local;

use super::dispatch::one_key::{OnKeys, Shape};
use super::session::Session;
use super::table::{self, Command, Run};
use crate::cached::with_timeout;
use crate::redis::engine::Workspace;
use crate::redis::engine::{Caller, Gateway};
use crate::redis::resp::{Answer, Error, Reply, at_least, glob, integer, option};

/// The Redis version that we imitate. Clients choose their commands by it.
pub(crate) const REDIS_VERSION: &str = "7.0.0";

/// Most names or patterns in one command.
const NAMES_MAX: usize = 256;

/// Runs `INFO`. The keys are counted by what the replicas store, at most once a second.
pub(crate) async fn info(session: &mut Session, args: &[Bytes]) -> Answer {
    let gateway = &session.caller.gateway;
    let mut counted = Arc::default();
    if is_asked(&names(args)?, "Keyspace") {
        let count = async |db| {
            let counted = async { Ok(gateway.node.estimate_keys(gateway.bucket_name(db)).await) };
            Some((db, with_timeout(&gateway.client, counted).await??))
        };
        let counts =
            async { join_all(gateway.databases().into_iter().map(count)).await.into_iter().flatten().collect() };
        counted = gateway.key_counts.or(counts).await;
    }
    info_of(gateway, &session.principal, &counted, args)
}

/// Within a transaction or a script, `INFO` tells the last count of the keys.
pub(crate) fn info_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    let caller = space.caller()?;
    info_of(&caller.gateway, &caller.principal, &caller.gateway.key_counts.last().unwrap_or_default(), args)
}

fn is_asked(asked: &[String], section: &str) -> bool {
    let is_named = |name: &str| asked.iter().any(|it| it.eq_ignore_ascii_case(name));
    asked.is_empty() || [section, "all", "default", "everything"].into_iter().any(is_named)
}

fn info_of(gateway: &Gateway, who: &Principal, counts: &[(usize, u64)], args: &[Bytes]) -> Answer {
    let may_read = |db| {
        let bucket = gateway.bucket_name(db).parse().ok();
        gateway.allows(who, (Right::Read, bucket.as_ref(), b"")).is_ok()
    };
    let counts = counts.iter().filter(|(db, keys)| *keys > 0 && may_read(*db));
    let keyspace = Vec::from_iter(counts.map(|(db, keys)| format!("db{db}:keys={keys},expires=0,avg_ttl=0")));
    let uptime = gateway.started.elapsed().as_secs();
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nserver_name:quorate\r\nquorate_version:{}\r\n\
         quorate_node:{}\r\nprocess_id:{}\r\nuptime_in_seconds:{uptime}\r\nuptime_in_days:{}",
        env!("CARGO_PKG_VERSION"),
        gateway.node.id(),
        std::process::id(),
        uptime / (24 * 60 * 60),
    );
    let (connected, blocked) = gateway.connections.counts();
    let clients = format!(
        "connected_clients:{connected}\r\nblocked_clients:{blocked}\r\nmaxclients:{}",
        gateway.node.connections_max()
    );
    let sections = [
        ("Server", server.as_str()),
        ("Clients", &clients),
        ("Memory", &(resident_memory() + "maxmemory:0\r\nmaxmemory_policy:noeviction")),
        ("Persistence", "loading:0"),
        ("Replication", "role:master\r\nconnected_slaves:0"),
        ("Cluster", "cluster_enabled:1"),
        ("Keyspace", &keyspace.join("\r\n")),
    ];
    let asked = names(args)?;
    let sections = sections.iter().filter(|(name, _)| is_asked(&asked, name));
    Ok(Reply::Text(sections.map(|(name, lines)| format!("# {name}\r\n{lines}\r\n")).collect::<Vec<_>>().join("\r\n")))
}

/// The lines about the memory of this process. There are none where the system does not tell it.
fn resident_memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let lines = |(name, label)| {
        let kib: u64 = status.split_once(label)?.1.split_whitespace().next()?.parse().ok()?;
        Some(format!("{name}:{}\r\n{name}_human:{:.2}M\r\n", kib << 10, kib as f64 / 1024.0))
    };
    let fields = [("used_memory", "VmRSS:"), ("used_memory_rss", "VmRSS:"), ("used_memory_peak", "VmHWM:")];
    fields.into_iter().filter_map(lines).collect()
}

/// Runs `WAIT`. Redis does not count its master, so one replica is left out. A linearizable command waits only for a
/// majority, also on a connection at `all`.
pub(crate) fn wait(caller: &Caller, args: &[Bytes]) -> Answer {
    integer(&args[0])?;
    integer(&args[1]).or(Err(Error::invalid("timeout is not an integer or out of range")))?;
    at_least(0, &args[1], "timeout is negative")?;
    let layout = caller.gateway.node.layout();
    let copies = caller.gateway.property(caller.bucket.name(), |bucket| {
        let level = caller.level.unwrap_or_else(|| layout.regions().level(bucket));
        // A quorum of a region is at least that of the smallest.
        let by_region = layout.regions().copies.get(&bucket.id).filter(|_| level.is_regional());
        let replicas = by_region.and_then(|copies| copies.iter().map(|(_, count)| count).min());
        let replicas = replicas.unwrap_or(bucket.replicas);
        level.needed(Access::Write, replicas).unwrap_or(0).min(majority(replicas))
    });
    Ok(Reply::count(copies.unwrap_or(0).saturating_sub(1)))
}

pub(crate) fn config(gateway: &Gateway, args: &[Bytes]) -> Answer {
    let config = gateway.node.config();
    let mut settings = vec![
        ("save", Reply::bulk("")),
        ("appendonly", Reply::bulk("yes")),
        ("databases", Reply::bulk(config.redis.buckets.len())),
        ("maxclients", Reply::bulk(gateway.node.connections_max())),
        ("maxmemory", Reply::bulk(0)),
        ("maxmemory-policy", Reply::bulk("noeviction")),
        ("proto-max-bulk-len", Reply::bulk(VALUE_BYTES_MAX)),
        ("timeout", Reply::bulk(0)),
    ];
    let patterns = names(args)?;
    settings.retain(|(name, _)| patterns.iter().any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes())));
    Ok(Reply::Map(settings))
}

pub(crate) fn time(micros: u64) -> Answer {
    Ok(Reply::Array(vec![Reply::bulk(micros / 1_000_000), Reply::bulk(micros % 1_000_000)]))
}

pub(crate) fn command_count(_: &[Bytes]) -> Answer {
    Ok(Reply::count(table::below(None).count()))
}

pub(crate) fn command_info(args: &[Bytes]) -> Answer {
    Ok(Reply::Array(asked(args)?.into_iter().map(|command| command.map_or(Reply::Nil, described)).collect()))
}

pub(crate) fn command_keys(words: &[Bytes]) -> Answer {
    table::named(&words[0]).ok_or(Error::invalid("Invalid command specified"))?;
    let (command, args) =
        table::find(words.to_vec()).or(Err(Error::invalid("Invalid number of arguments specified for command")))?;
    match command.keys(&args) {
        keys if keys.is_empty() && !command.is_script() => Err(Error::invalid("The command has no key arguments")),
        keys => Ok(Reply::Array(keys.into_iter().cloned().map(Reply::Bulk).collect())),
    }
}

pub(crate) fn command_docs(args: &[Bytes]) -> Answer {
    Ok(documented(asked(args)?.into_iter().flatten()))
}

fn names(args: &[Bytes]) -> Result<Vec<String>, Error> {
    if args.len() > NAMES_MAX {
        return Err(format!("ask for at most {NAMES_MAX} names at a time").into());
    }
    Ok(args.iter().map(|name| option(name)).collect())
}

fn asked(args: &[Bytes]) -> Result<Vec<Option<&'static Command>>, Error> {
    if args.is_empty() {
        return Ok(table::below(None).map(Some).collect());
    }
    Ok(names(args)?.iter().map(|name| table::named(name.as_bytes())).collect())
}

/// Cluster clients learn from this which arguments are keys.
fn described(command: &'static Command) -> Reply {
    let (flag, positions) = match command.run {
        Run::Keys(OnKeys { method, shape, .. }) => {
            let positions = match shape {
                Shape::One if command.name.contains('|') => [2, 2, 1],
                Shape::One => [1, 1, 1],
                Shape::List | Shape::Sum => [1, -1, 1],
                Shape::Pairs => [1, -1, 2],
            };
            (Some(if method.writes() { "write" } else { "readonly" }), positions)
        }
        Run::Across(across) => (Some(if across.writes { "write" } else { "readonly" }), across.keys.positions().0),
        _ if command.name.starts_with("flush") => (Some("write"), [0; 3]),
        _ if command.name == "watch" => (None, [1, -1, 1]),
        Run::Waits(_) if command.name.starts_with("quorate|") => (None, [2, 2, 1]),
        _ => (None, [0; 3]),
    };
    let is_movable = matches!(command.run, Run::Across(across) if across.keys.positions().1);
    let flags = Reply::Set(flag.into_iter().chain(is_movable.then_some("movablekeys")).map(Reply::Status).collect());
    let mut fields = vec![Reply::bulk(command.name), Reply::count(command.arity), flags];
    fields.extend(positions.map(Reply::Integer));
    // Categories, tips and key specifications.
    fields.extend(std::iter::repeat_n(Reply::Set(Vec::new()), 3));
    fields.push(Reply::Array(table::below(Some(command.name)).map(described).collect()));
    Reply::Array(fields)
}

fn documented(commands: impl Iterator<Item = &'static Command>) -> Reply {
    let fields = |command: &Command| {
        let mut fields = vec![
            ("summary", Reply::bulk(command.difference.unwrap_or("The same as in Redis."))),
            ("since", Reply::bulk("0.1.0")),
            ("group", Reply::bulk(command.group())),
        ];
        if table::below(Some(command.name)).next().is_some() {
            fields.push(("subcommands", documented(table::below(Some(command.name)))));
        }
        Reply::Map(fields)
    };
    Reply::Map(commands.map(|command| (command.name, fields(command))).collect())
}
