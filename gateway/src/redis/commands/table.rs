//! Command table: name, number of words, what runs, and how it differs from Redis. `COMMAND DOCS` returns this table,
//! and the list in `docs/reference/redis-commands.md` is made from that.

use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::HashMap;
use futures::future::BoxFuture;
use smallvec::SmallVec;

use super::dispatch::across::{Across, KeySpec, Within};
use super::dispatch::one_key::OnKeys;
use super::session::Session;
use crate::redis::resp::{Answer, Error, OK, SYNTAX, option, shown};

pub(crate) struct Command {
    /// The command's name in lower case; `client|id` is a subcommand.
    pub(crate) name: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    pub(crate) arity: i8,
    pub(crate) run: Run,
    /// The function that runs instead within `MULTI` or a script, where there is no session.
    pub(crate) within: Option<Within>,
    pub(crate) difference: Option<&'static str>,
}

#[derive(Clone, Copy)]
pub(crate) enum Run {
    Keys(OnKeys),
    Across(Across),
    /// The command needs nothing but its arguments.
    Plain(fn(&[Bytes]) -> Answer),
    Session(fn(&mut Session, &[Bytes]) -> Answer),
    /// The command asks the cluster, and waits for the answer.
    Waits(for<'a> fn(&'a mut Session, &'a [Bytes]) -> BoxFuture<'a, Answer>),
}

macro_rules! waits {
    ($run:path) => {
        Run::Waits(|session, args| Box::pin($run(session, args)))
    };
}

mod connection;
mod data;
mod scripting;
mod server;

const fn same(name: &'static str, arity: i8, run: Run) -> Command {
    Command { name, arity, run, within: None, difference: None }
}

const fn across(keys: KeySpec, writes: bool, run: Within) -> Run {
    Run::Across(Across { run, keys, writes, timeout: None })
}

/// Answers with a syntax error, for a command that needs a subcommand.
const PARENT: Run = Run::Plain(|_| Err(SYNTAX));
const NOTHING: Run = Run::Plain(|_| Ok(OK));

/// The groups of commands, under the names that Redis gives its groups.
const GROUPS: [(&str, &[Command]); 14] = [
    ("string", data::STRING),
    ("hash", data::HASH),
    ("set", data::SET),
    ("sorted-set", data::SORTED_SET),
    ("list", data::LIST),
    ("stream", data::STREAM),
    ("generic", data::GENERIC),
    ("connection", connection::CONNECTION),
    ("transactions", connection::TRANSACTIONS),
    ("scripting", scripting::SCRIPTING),
    ("pubsub", connection::PUBSUB),
    ("server", server::SERVER),
    ("cluster", server::CLUSTER),
    ("quorate", server::QUORATE),
];

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 32;

impl Command {
    const fn but(self, difference: &'static str) -> Self {
        Self { difference: Some(difference), ..self }
    }

    const fn within(self, within: Within) -> Self {
        Self { within: Some(within), ..self }
    }

    /// Returns whether the command can run within `MULTI` or a script.
    pub(crate) fn runs_within(&self) -> bool {
        self.within.is_some() || matches!(self.run, Run::Keys(_) | Run::Across(_) | Run::Plain(_))
    }

    pub(crate) fn writes(&self) -> bool {
        match self.run {
            _ if matches!(self.name, "flushall" | "flushdb" | "publish" | "spublish") => true,
            Run::Keys(on_keys) => on_keys.method.writes(),
            Run::Across(across) => across.writes,
            _ => false,
        }
    }

    pub(crate) fn is_script(&self) -> bool {
        self.name.starts_with("eval")
    }

    pub(crate) fn group(&self) -> &'static str {
        let has_it = |commands: &[Command]| commands.iter().any(|command| command.name == self.name);
        GROUPS.into_iter().find(|(_, commands)| has_it(commands)).expect("every command is in a group").0
    }

    /// Returns whether the command runs at once even after `MULTI`.
    pub(crate) fn is_never_queued(&self) -> bool {
        matches!(self.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
    }

    /// Returns whether the command runs without a login.
    pub(crate) fn needs_no_login(&self) -> bool {
        matches!(self.name, "auth" | "hello" | "quit" | "reset")
    }
}

fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.into_iter().flat_map(|(_, commands)| commands)
}

/// The subcommands of a command, or all top-level commands.
pub(crate) fn below(parent: Option<&'static str>) -> impl Iterator<Item = &'static Command> {
    all().filter(move |command| command.name.split_once('|').map(|(parent, _)| parent) == parent)
}

pub(crate) fn named(name: &[u8]) -> Option<&'static Command> {
    static NAMED: LazyLock<HashMap<&[u8], &Command>> =
        LazyLock::new(|| all().map(|command| (command.name.as_bytes(), command)).collect());
    let name: SmallVec<u8, NAME_BYTES_MAX> = name.iter().take(NAME_BYTES_MAX).map(u8::to_ascii_lowercase).collect();
    NAMED.get(&name[..]).copied()
}

/// Returns the command that the first words name, and the remaining words. Checks that the command has the number of
/// arguments that it needs.
pub(crate) fn find(mut words: Vec<Bytes>) -> Result<(&'static Command, Vec<Bytes>), Error> {
    let (count, name) = (words.len(), words.remove(0));
    let mut command = named(&name).filter(|_| !name.contains(&b'|')).ok_or_else(|| {
        format!(
            "unknown command '{}': COMMAND DOCS tells what Quorate has; it has no modules, functions, geo, \
             bitmaps, HyperLogLog or consumer groups",
            shown(&name)
        )
    })?;
    if count > 1 && matches!(command.run, Run::Plain(_)) && below(Some(command.name)).next().is_some() {
        let (parent, name) = (command.name, words.remove(0));
        command = named(format!("{parent}|{}", option(&name)).as_bytes()).ok_or_else(|| {
            let known: Vec<_> =
                below(Some(parent)).map(|known| known.name[parent.len() + 1..].to_uppercase()).collect();
            format!("unknown subcommand '{}': {} has {}", shown(&name), parent.to_uppercase(), known.join(", "))
        })?;
    }
    let needed = usize::from(command.arity.unsigned_abs());
    let fits = if command.arity < 0 { count >= needed } else { count == needed };
    if fits { Ok((command, words)) } else { Err(Error::Arity(command.name)) }
}
