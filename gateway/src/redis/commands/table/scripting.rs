//! The commands of scripts.

use super::{Command, PARENT, Run, across, same};
use crate::redis::commands::dispatch::across::KeySpec::Counted;
use crate::redis::commands::scripts::{self, Access, eval, evalsha};

const LIMITS: &str = "After 5 s or 64 MiB a script is stopped, and nothing of it is applied.";

/// A subcommand that is an `async` function of the caller and the arguments.
macro_rules! subcommand {
    ($name:literal, $arity:literal, $run:path) => {
        same($name, $arity, Run::Waits(|session, args| Box::pin($run(&session.caller, args)))).within(|space, args| {
            let caller = space.caller()?;
            space.wait($run(&caller, args))?
        })
    };
}

pub(super) const SCRIPTING: &[Command] = &[
    same("eval", -3, across(Counted(1), true, |space, args| eval(space, args, Access::Write))).but(LIMITS),
    same("eval_ro", -3, across(Counted(1), false, |space, args| eval(space, args, Access::Read))).but(LIMITS),
    same("evalsha", -3, across(Counted(1), true, |space, args| evalsha(space, args, Access::Write))).but(LIMITS),
    same("evalsha_ro", -3, across(Counted(1), false, |space, args| evalsha(space, args, Access::Read))).but(LIMITS),
    same("script", -2, PARENT).but("Has no debugger."),
    subcommand!("script|exists", -3, scripts::exists),
    subcommand!("script|flush", -2, scripts::flush),
    subcommand!("script|kill", 2, scripts::kill).but("Stops the user's scripts on this node, also after a write."),
    subcommand!("script|load", 3, scripts::load).but("Stores the script durably, for all nodes."),
];
