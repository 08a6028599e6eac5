//! A process group that does not outlive this process.
//!
//! Other programs do not end when their stdin closes, as Quorate's nodes do. So each group is led by a guard: a shell
//! that reads a pipe from this process, and kills its group when the pipe closes. That covers a SIGKILL of this
//! process. The guard is reaped last, so the group's id is never somebody else's when it is signalled.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::StoreError;

/// The kernel sends SIGHUP to an orphaned group that has a stopped member.
const GUARD: &str = "trap '' HUP; read -r line; kill -s KILL 0";

/// A program and all processes that it starts. Dropping the group kills them.
#[derive(Debug)]
pub(super) struct Group {
    guard: Guard,
    pub(super) child: Child,
}

#[derive(Debug)]
struct Guard(Child);

impl Group {
    pub(super) fn spawn(command: &mut Command) -> Result<Self, StoreError> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", GUARD]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let guard = Guard(shell.process_group(0).spawn()?);
        let program = command.get_program().to_string_lossy().into_owned();
        let child = command.process_group(guard.0.id().cast_signed()).spawn();
        Ok(Self { guard, child: child.map_err(|source| StoreError::Spawn { program, source })? })
    }

    pub(super) fn id(&self) -> Pid {
        Pid::from_raw(self.guard.0.id().cast_signed())
    }

    pub(super) fn pause(&self) -> io::Result<()> {
        killpg(self.id(), Signal::SIGSTOP)?;
        Ok(kill(self.id(), Signal::SIGCONT)?)
    }

    pub(super) fn resume(&self) -> io::Result<()> {
        Ok(killpg(self.id(), Signal::SIGCONT)?)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // An error means that the process has ended already. The child may have left the group.
        let _ = killpg(self.id(), Signal::SIGKILL);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
