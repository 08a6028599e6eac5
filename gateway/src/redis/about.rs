//! Server introspection: `INFO`, `CONFIG GET`, `COMMAND`. Clients send these when they connect.

use bytes::Bytes;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_rpc::kv::Local;

use super::glob;
use super::keys::{OnKeys, Shape};
use super::reply::{Answer, Refusal, Reply, option};
use super::session::Session;
use super::table::{self, Command, Run};

/// The Redis version that we imitate. Clients choose their commands by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";

/// Most names or patterns in one command.
const NAMES_MAX: usize = 256;

pub(super) fn info(session: &mut Session, args: &[Bytes]) -> Answer {
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nserver_name:quorate\r\nquorate_version:{}\r\n\
         quorate_node:{}\r\nprocess_id:{}",
        env!("CARGO_PKG_VERSION"),
        session.keys.gateway.node.id(),
        std::process::id(),
    );
    let sections = [
        ("Server", server.as_str()),
        ("Persistence", "loading:0"),
        ("Replication", "role:master\r\nconnected_slaves:0"),
        ("Cluster", "cluster_enabled:1"),
    ];
    let asked = names(args)?;
    let is_asked = |name: &str| asked.contains(&name.to_ascii_lowercase());
    let all = asked.is_empty() || ["all", "default", "everything"].into_iter().any(is_asked);
    let sections = sections.iter().filter(|(name, _)| all || is_asked(name));
    Ok(Reply::Text(sections.map(|(name, lines)| format!("# {name}\r\n{lines}\r\n")).collect::<Vec<_>>().join("\r\n")))
}

pub(super) fn config(session: &mut Session, args: &[Bytes]) -> Answer {
    let config = session.keys.gateway.node.config();
    let mut settings = vec![
        ("save", Reply::bulk("")),
        ("appendonly", Reply::bulk("yes")),
        ("databases", Reply::bulk(config.redis.buckets.len())),
        ("maxclients", Reply::bulk(config.node.connections_max)),
        ("maxmemory", Reply::bulk(0)),
        ("maxmemory-policy", Reply::bulk("noeviction")),
        ("proto-max-bulk-len", Reply::bulk(VALUE_BYTES_MAX)),
        ("timeout", Reply::bulk(0)),
    ];
    let patterns = names(args)?;
    settings.retain(|(name, _)| patterns.iter().any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes())));
    Ok(Reply::Map(settings))
}

pub(super) fn time(ms: u64) -> Answer {
    Ok(Reply::Array(vec![Reply::bulk(ms / 1_000), Reply::bulk(ms % 1_000 * 1_000)]))
}

pub(super) fn command_count(_: &[Bytes]) -> Answer {
    Ok(Reply::count(table::below(None).count()))
}

pub(super) fn command_info(args: &[Bytes]) -> Answer {
    Ok(Reply::Array(asked(args)?.into_iter().map(|command| command.map_or(Reply::Nil, described)).collect()))
}

pub(super) fn command_keys(words: &[Bytes]) -> Answer {
    table::named(&words[0]).ok_or(Refusal::new("ERR Invalid command specified"))?;
    let (command, args) =
        table::find(words.to_vec()).or(Err(Refusal::new("ERR Invalid number of arguments specified for command")))?;
    match command.keys(&args) {
        keys if keys.is_empty() && !command.is_script() => Err(Refusal::new("ERR The command has no key arguments")),
        keys => Ok(Reply::Array(keys.into_iter().cloned().map(Reply::Bulk).collect())),
    }
}

pub(super) fn command_docs(args: &[Bytes]) -> Answer {
    Ok(documented(asked(args)?.into_iter().flatten()))
}

fn names(args: &[Bytes]) -> Result<Vec<String>, Refusal> {
    if args.len() > NAMES_MAX {
        return Err(format!("ERR ask for at most {NAMES_MAX} names at a time").into());
    }
    Ok(args.iter().map(|name| option(name)).collect())
}

fn asked(args: &[Bytes]) -> Result<Vec<Option<&'static Command>>, Refusal> {
    if args.is_empty() {
        return Ok(table::below(None).map(Some).collect());
    }
    Ok(names(args)?.iter().map(|name| table::named(name.as_bytes())).collect())
}

/// Cluster clients learn from this which arguments are keys.
fn described(command: &'static Command) -> Reply {
    let (flag, positions) = match command.run {
        Run::Keys(OnKeys { does, shape, .. }) => {
            let positions = match shape {
                Shape::One => [1, 1, 1],
                Shape::List | Shape::Sum => [1, -1, 1],
                Shape::Pairs => [1, -1, 2],
            };
            (Some(if does.writes() { "write" } else { "readonly" }), positions)
        }
        Run::Across(across) => (Some(if across.writes { "write" } else { "readonly" }), across.keys.positions().0),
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
