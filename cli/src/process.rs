//! This process: its own file, the signals that stop it, and how long it has computed.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nix::time::ClockId;
use quorate_lab::stop::StopSignals;

use crate::error::CliError;

#[derive(Debug, thiserror::Error)]
enum ProcessError {
    #[error("cannot find this program's own file")]
    Binary { source: io::Error },
    #[error("cannot listen for signals")]
    Signals { source: io::Error },
    #[error("stopped by a signal before {what} was over")]
    Interrupted { what: &'static str },
}

/// The program's own file, to start nodes with.
pub(crate) fn binary() -> Result<PathBuf, CliError> {
    std::env::current_exe().map_err(|source| CliError::failure(ProcessError::Binary { source }))
}

/// The signals that stop a command, which do nothing else from now on.
pub(crate) fn signals() -> Result<StopSignals, CliError> {
    StopSignals::take().map_err(|source| CliError::failure(ProcessError::Signals { source }))
}

/// The failure of a command that a signal has stopped.
pub(crate) fn interrupted(what: &'static str) -> CliError {
    CliError::failure(ProcessError::Interrupted { what })
}

/// Returns the processor time used so far, on all cores together. This measures the cost of work even on a machine that
/// does other things. Returns zero where the system does not report it.
pub(crate) fn time() -> Duration {
    ClockId::CLOCK_PROCESS_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}
