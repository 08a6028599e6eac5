//! The limits that stop a running script: its time, the memory of the node, and `SCRIPT KILL`.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_lua::{Monitor, Stop};
use quorate_server::Reservation;

use crate::failure::Kind::Overloaded;
use crate::redis::engine::caller::Caller;
use crate::redis::resp::Error;

const TIME_MAX: Duration = Duration::from_secs(5);

/// Memory is reserved in steps of this size. The first is free, so that large scripts cannot shut out small ones.
const RESERVED_BYTES: usize = 2 << 20;

const TOO_SLOW: Error = Error::invalid("a script runs for at most 5 s; not applied");
const NO_MEMORY: Error = Error::new(Overloaded, "running scripts use all the memory that they may; not applied");

type Reserve = Box<dyn Fn(usize) -> Option<Reservation> + Send + Sync>;

/// The scripts that run on a node.
#[derive(Default)]
pub(crate) struct Running {
    all: Mutex<Vec<Weak<Limits>>>,
    memory: OnceLock<Reserve>,
}

/// The limits of one run of a script.
pub(crate) struct Limits {
    caller: Arc<Caller>,
    deadline: Mutex<Instant>,
    stopped: OnceLock<Error>,
}

impl Limits {
    pub(crate) fn begin(caller: &Arc<Caller>) -> Arc<Self> {
        let deadline = Mutex::new(Instant::now() + TIME_MAX);
        let limits = Arc::new(Self { caller: Arc::clone(caller), deadline, stopped: OnceLock::new() });
        let mut all = caller.gateway.scripts.running.all.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&limits));
        limits
    }

    pub(crate) fn monitor(self: &Arc<Self>) -> Monitor {
        let (limits, mut reserved) = (Arc::clone(self), Vec::new());
        Box::new(move |bytes| {
            if let Err(why) = limits.check(bytes, &mut reserved) {
                limits.stopped.get_or_init(|| why);
            }
            limits.stopped.get().is_none()
        })
    }

    pub(crate) fn extend(&self, by: Duration) {
        *self.deadline.lock() += by;
    }

    pub(crate) fn explain(&self, stop: Stop) -> Error {
        Error::Stopped(Box::new(self.stopped.get().cloned().unwrap_or_else(|| format!("{stop}; not applied").into())))
    }

    fn check(&self, bytes: usize, reserved: &mut Vec<Reservation>) -> Result<(), Error> {
        let gateway = &self.caller.gateway;
        while reserved.len() < bytes / RESERVED_BYTES {
            let reserve = gateway.scripts.running.memory.get_or_init(|| Box::new(gateway.node.memory_share()));
            reserved.push(reserve(RESERVED_BYTES).ok_or(NO_MEMORY)?);
        }
        if Instant::now() < *self.deadline.lock() { Ok(()) } else { Err(TOO_SLOW) }
    }
}

/// Stops the scripts of the caller's user. Returns whether there were any.
pub(crate) fn kill(caller: &Caller) -> bool {
    let all = caller.gateway.scripts.running.all.lock();
    let own = all
        .iter()
        .filter_map(Weak::upgrade)
        .filter(|limits| limits.caller.principal.user_name() == caller.principal.user_name());
    own.filter(|limits| limits.stopped.set(Error::Killed).is_ok()).count() > 0
}
