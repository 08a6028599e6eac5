//! `outcome`: what became of an operation whose outcome was unknown.

use clap::Args;
use quorate_client::{Fate, NotAppliedWhy, OpId};
use quorate_protocol::Outcome;
use quorate_protocol::api::bucket::BucketName;

use crate::args::globals::{Globals, Output, connect};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::json::FateFields;
use crate::output::text;
use crate::output::text::Shown;

/// Find out whether a write was applied.
///
/// Use it after an error that says "outcome unknown".
///
/// Exits with 0 if it was applied, 4 if it was a cas that found something else, 6 if it was not applied and never will
/// be, and 7 if the outcome is still unknown. For a transaction there is `txn --outcome`. An eventual write is known by
/// its value, as long as nothing has replaced it.
#[derive(Clone, Debug, Args)]
pub(crate) struct OutcomeCommand {
    /// The operation, as an error or --output json named it.
    #[arg(value_name = "OP-ID")]
    op: OpId,

    /// The key that the operation was about.
    #[arg(long)]
    key: String,

    /// The key is given as base64.
    #[arg(long)]
    key_base64: bool,

    /// The bucket the key is in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// If it was not applied so far, make sure that it never is, even if an attempt is still in flight.
    ///
    /// This works for linearizable operations only: cas, incr, and put and del at linearizable. An eventual write
    /// cannot be cancelled.
    #[arg(long)]
    settle: bool,
}

/// Runs the command.
///
/// # Errors
/// [`CliError`] for a wrong key, for a closed stdout, and if nobody could say: then the operation may have been
/// applied.
pub(crate) async fn outcome(command: &OutcomeCommand, globals: &Globals) -> Result<Exit, CliError> {
    let key = text::key(&command.key, command.key_base64).map_err(CliError::usage)?;
    let client = connect(globals, Some(Outcome::Unknown)).await?;
    let ask = client.bucket(command.bucket.as_str()).outcome(&key, command.op);
    let fate = if command.settle { ask.settle().await? } else { ask.await? };
    match globals.output {
        Output::Json => output::print_json(&FateFields::new(command.bucket.as_str(), &key, command.op, &fate))?,
        Output::Table | Output::Raw => output::print(FateInWords(&fate))?,
    }
    Ok(exit(&fate))
}

/// Returns the exit code of the command `outcome`.
pub(super) fn exit(fate: &Fate) -> Exit {
    match fate {
        Fate::Applied { .. } => Exit::Ok,
        Fate::NotApplied(NotAppliedWhy::Conflict) => Exit::CasConflict,
        Fate::NotApplied(NotAppliedWhy::Settled | NotAppliedWhy::Inapplicable(_)) => Exit::Unavailable,
        Fate::Unknown(_) => Exit::Unknown,
    }
}

/// Displays the outcome of an operation in words.
pub(crate) struct FateInWords<'a>(pub(crate) &'a Fate);

impl std::fmt::Display for FateInWords<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Fate::Applied { token, result } => {
                f.write_str("applied")?;
                result.iter().try_for_each(|result| write!(f, ", with the result {}", Shown(result)))?;
                token.iter().try_for_each(|token| write!(f, ", token {token}"))
            }
            Fate::NotApplied(why) => write!(f, "not applied, and never will be: {why}"),
            Fate::Unknown(why) => write!(f, "unknown: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::UnknownWhy;

    use super::*;

    #[test]
    fn words_and_exit_codes_say_the_same() {
        let applied = Fate::Applied { token: "1.7.2.3.12".parse().ok(), result: Some("5".into()) };
        let told = [
            (applied, "applied, with the result 5, token 1.7.2.3.12", Exit::Ok),
            (Fate::Applied { token: None, result: None }, "applied", Exit::Ok),
            (
                Fate::NotApplied(NotAppliedWhy::Conflict),
                "not applied, and never will be: its expectation did not hold",
                Exit::CasConflict,
            ),
            (
                Fate::NotApplied(NotAppliedWhy::Settled),
                "not applied, and never will be: it was settled as never to be applied",
                Exit::Unavailable,
            ),
            (
                Fate::Unknown(UnknownWhy::Forgotten),
                "unknown: it is older than what the key remembers of its clients",
                Exit::Unknown,
            ),
        ];
        for (fate, words, code) in told {
            assert_eq!((FateInWords(&fate).to_string().as_str(), exit(&fate)), (words, code));
        }
    }
}
