//! Stop signals: catches SIGINT, SIGTERM and SIGHUP, so that a command can clean up before it ends.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that ask this process to stop. Once this value is created, those signals have no other effect.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// The listener for SIGHUP. `None` under `nohup`.
    hang_up: Option<Signal>,
}

impl StopSignals {
    /// The exit code of a process that Ctrl-C ended.
    pub const INTERRUPT: u8 = 130;

    /// The exit code of a process that SIGHUP ended.
    pub const HANG_UP: u8 = 129;

    /// Takes over SIGINT, SIGTERM and SIGHUP. Under `nohup`, SIGHUP stays ignored, also for the programs that this
    /// process starts.
    ///
    /// # Errors
    /// When the operating system refuses; nothing is taken over then.
    pub fn take() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: (!ignores_hang_up()).then(|| signal(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next stop signal. Returns the exit code that shells report for a process that this signal ended.
    pub async fn next(&mut self) -> u8 {
        let number = tokio::select! {
            _ = self.interrupt.recv() => nix::libc::SIGINT,
            _ = self.terminate.recv() => nix::libc::SIGTERM,
            Some(()) = async { self.hang_up.as_mut()?.recv().await } => nix::libc::SIGHUP,
        };
        128 + u8::try_from(number).expect("signal numbers are small")
    }
}

/// Reads the mask of ignored signals from `/proc`, since asking `sigaction` needs unsafe code.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (nix::libc::SIGHUP - 1)) != 0)
}
