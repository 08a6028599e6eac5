//! Commands across keys. Each runs as a transaction on a `Workspace`, the gateway's working copy of its keys, and so is
//! atomic at every level.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::one_key::OnKeys;
use crate::redis::commands::slowlog::Runs;
use crate::redis::commands::table::{Command, Run};
use crate::redis::engine::{Caller, JobKind, Name, Workspace};
use crate::redis::resp::{Answer, Error, integer, option};

/// The function that runs a command in a workspace, given all the command's arguments.
pub(crate) type Within = fn(&mut Workspace, &[Bytes]) -> Answer;

/// A function that returns how long a command waits while its answer is nil. Zero means for ever, and `None` means not
/// at all.
pub(crate) type Timeout = fn(&[Bytes]) -> Result<Option<Duration>, Error>;

#[derive(Clone, Copy)]
pub(crate) struct Across {
    /// Runs the command without waiting. A blocking command runs in this way within `MULTI` or a script.
    pub(crate) run: Within,
    pub(crate) keys: KeySpec,
    pub(crate) writes: bool,
    pub(crate) timeout: Option<Timeout>,
}

/// Says which arguments of a command are keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySpec {
    All,
    AllButLast,
    FirstTwo,
    EveryOther,
    /// The argument at this index gives the number of keys, and the keys follow it.
    Counted(usize),
    /// The first, and then counted ones.
    FirstAndCounted,
    /// The keys are the first half of the arguments after `STREAMS`.
    Streams,
}

impl KeySpec {
    /// Returns the arguments that are keys. If the arguments are malformed, the result may be any of them.
    pub(crate) fn of(self, args: &[Bytes]) -> Vec<&Bytes> {
        match self {
            Self::All => args.iter().collect(),
            Self::AllButLast => args[..args.len() - 1].iter().collect(),
            Self::FirstTwo => args[..2].iter().collect(),
            Self::EveryOther => args.iter().step_by(2).collect(),
            Self::Counted(at) => {
                let count = integer(&args[at]).ok().and_then(|count| usize::try_from(count).ok());
                args[at + 1..].iter().take(count.unwrap_or(0)).collect()
            }
            Self::FirstAndCounted => args[..1].iter().chain(Self::Counted(1).of(args)).collect(),
            Self::Streams => {
                let rest = args.iter().position(|word| option(word) == "streams").map_or(&[][..], |at| &args[at + 1..]);
                rest[..rest.len() / 2].iter().collect()
            }
        }
    }

    /// Returns the first key, the last key and the step, as `COMMAND INFO` reports them; and whether the command has
    /// keys that these positions miss.
    pub(crate) fn positions(self) -> ([i64; 3], bool) {
        match self {
            Self::All => ([1, -1, 1], false),
            Self::AllButLast => ([1, -2, 1], false),
            Self::FirstTwo => ([1, 2, 1], false),
            Self::EveryOther => ([1, -1, 2], false),
            Self::FirstAndCounted => ([1, 1, 1], true),
            Self::Counted(_) | Self::Streams => ([0; 3], true),
        }
    }
}

impl Command {
    /// Returns the keys that the command's arguments name.
    pub(crate) fn keys<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        match self.run {
            Run::Keys(on_keys) => on_keys.shape.split(args).map(|part| &part[0]).collect(),
            Run::Across(across) => across.keys.of(args),
            _ => Vec::new(),
        }
    }
}

impl Caller {
    /// Queues a command at once, as a transaction.
    pub(crate) fn run_across(
        self: &Arc<Self>,
        command: &'static Command,
        args: Vec<Bytes>,
    ) -> impl Future<Output = Answer> + use<> {
        let kind = if command.is_script() { JobKind::Script } else { JobKind::Commands };
        let (caller, begun, call) = (Arc::clone(self), Instant::now(), Arc::new((args, Mutex::new(Runs::default()))));
        let queued = Arc::clone(&call);
        let run = move |space: &mut Workspace| {
            let (started, answer) = (Instant::now(), space.run(command, &queued.0));
            let mut runs = queued.1.lock();
            *runs = (runs.0 + 1, runs.1 + started.elapsed());
            answer
        };
        self.transact(kind, self.declared(command, &call.0), run)
            .inspect(move |answer| caller.ended((command, begun), &call.0, answer, Some(*call.1.lock())))
    }

    /// Runs a command that could also run key by key as one transaction.
    pub(crate) async fn run_atomically(self: &Arc<Self>, command: OnKeys, args: Vec<Bytes>) -> Answer {
        let names = self.declared_by(command, &args);
        self.transact(JobKind::Commands, names, move |space| space.run_on_keys(command, &args)).await
    }

    /// Returns the keys that a command names, each with whether the command may read that key.
    pub(crate) fn declared(&self, command: &Command, args: &[Bytes]) -> Vec<(Name, bool)> {
        match command.run {
            Run::Keys(on_keys) => self.declared_by(on_keys, args),
            _ => command.keys(args).into_iter().map(|key| ((self.db, key.clone()), true)).collect(),
        }
    }

    fn declared_by(&self, command: OnKeys, args: &[Bytes]) -> Vec<(Name, bool)> {
        let (now_ms, is_valid) = (self.gateway.node.now_ms(), command.shape.check(args).is_ok());
        let is_blind = |args: &[Bytes]| command.is_blind(args, now_ms) && self.takes_blind_writes();
        let declared = |part: &[Bytes]| ((self.db, part[0].clone()), is_valid && !is_blind(&part[1..]));
        command.shape.split(args).map(declared).collect()
    }
}

impl Workspace {
    /// Runs a command. A command that fails has changed nothing, or else the whole run is aborted.
    pub(crate) fn run(&mut self, command: &Command, args: &[Bytes]) -> Answer {
        if let Ok(caller) = self.caller() {
            caller.check_rights(self.db, command, args).map_err(|denied| self.abort(denied))?;
        }
        self.checked(|space| match (command.within, command.run) {
            (Some(run), _) => run(space, args),
            (_, Run::Keys(on_keys)) => space.run_on_keys(on_keys, args),
            (_, Run::Across(across)) => (across.run)(space, args),
            (_, Run::Plain(run)) => run(args),
            _ => Err(Error::invalid("Command not allowed inside a transaction")),
        })
    }

    fn run_on_keys(&mut self, command: OnKeys, args: &[Bytes]) -> Answer {
        command
            .apply(args, |key, args| (command.step)(self.cell_for(key, |now_ms| command.is_blind(args, now_ms))?, args))
    }
}
