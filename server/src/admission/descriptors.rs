//! File descriptors: how many the process may have, and who gets them.
//!
//! **Promise.** The store and the connections together never need more descriptors than the process may have. A store
//! that cannot open its next log file cannot go on, so the store's share is taken first, and clients get the rest. A
//! node that would have no descriptors for clients does not start.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use quorate_node::admission::connections::others_max;

use crate::admission::connections::LEAVING_MAX;

/// Table files that the store gets before clients get theirs, where there are descriptors enough.
const TABLES_FIRST: usize = 512;

/// The minimum of each for a node to start.
const TABLES_MIN: usize = 32;
const CLIENTS_MIN: usize = 16;

/// The file descriptors for all other uses: logs, directories, the runtime, listeners, connections that this node
/// makes, and files that a scrub tries.
const OTHER: usize = 128;

/// How the descriptors are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    /// Table files that the store may keep open.
    pub(crate) tables: usize,
    /// Clients that may be connected at a time.
    pub(crate) clients: usize,
}

/// The process may open too few files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the process may have {limit} open files, and a node of this cluster needs {needed} or more (ulimit -Hn, or \
     LimitNOFILE= of systemd)"
)]
pub struct TooFewFiles {
    limit: usize,
    needed: usize,
}

impl Shares {
    /// Raises the process's limit on open files as far as needed, and divides the descriptors between the store and
    /// clients.
    ///
    /// # Errors
    /// [`TooFewFiles`] if the limit is too low for the store and a minimum of clients.
    pub(crate) fn claim(tables_max: usize, clients_max: usize, members: usize) -> Result<Self, TooFewFiles> {
        let needed = TABLES_FIRST + clients_max + rest(members);
        let limit = raise(needed + tables_max.saturating_sub(TABLES_FIRST));
        let shares = Self::of(limit, clients_max, members)?;
        if shares.clients < clients_max {
            tracing::warn!(
                clients = shares.clients,
                "fewer clients than node.connections_max can be connected: the process may have {limit} open files and \
                 needs {needed} (ulimit -Hn, or LimitNOFILE= of systemd)"
            );
        }
        // The store gets what clients leave.
        Ok(Self { tables: tables_max.min(limit - shares.clients - rest(members)), ..shares })
    }

    /// Returns how many of the wanted `clients` fit beside the store's files. Raises the process's descriptor limit for
    /// them.
    pub(crate) fn room_for(self, clients: usize, members: usize) -> usize {
        let others = self.tables + rest(members);
        clients.min(self.clients.max(raise(others + clients).saturating_sub(others)))
    }

    fn of(limit: usize, clients_max: usize, members: usize) -> Result<Self, TooFewFiles> {
        let needed = TABLES_MIN + CLIENTS_MIN.min(clients_max) + rest(members);
        let spare = limit.checked_sub(needed).ok_or(TooFewFiles { limit, needed })?;
        let tables = TABLES_FIRST.min(limit / 4).min(TABLES_MIN + spare);
        Ok(Self { tables, clients: clients_max.min(limit - tables - rest(members)) })
    }
}

fn rest(members: usize) -> usize {
    others_max(members) + LEAVING_MAX + OTHER
}

/// The most open files that the system allows this process.
pub(crate) fn hard_limit() -> usize {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(_, hard)| usize::try_from(hard).unwrap_or(usize::MAX))
}

/// Raises the process's limit on open files to `needed`, if the system allows that. Returns the limit now in force.
fn raise(needed: usize) -> usize {
    let needed = u64::try_from(needed).unwrap_or(u64::MAX);
    let limit = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((soft, hard)) if soft < needed => {
            let raised = needed.min(hard);
            setrlimit(Resource::RLIMIT_NOFILE, raised, hard).map_or(soft, |()| raised)
        }
        Ok((soft, _)) => soft,
        // If the system reports no limit, assume the usual one.
        Err(_) => 1024,
    };
    usize::try_from(limit).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_what_the_store_and_other_nodes_leave() {
        assert_eq!(Shares::of(1 << 20, 1_000, 3), Ok(Shares { tables: TABLES_FIRST, clients: 1_000 }));
        for limit in [1_024, 4_096] {
            let Shares { tables, clients } = Shares::of(limit, 1_000_000, 3).expect("enough");
            assert!(tables >= 256 && clients >= 400, "{limit}: {tables} and {clients}");
            assert_eq!(tables + clients + rest(3), limit);
        }
    }

    /// A node once started with 160 descriptors, and any stranger who connected a few times made its store fail.
    #[test]
    fn with_too_few_a_node_does_not_start() {
        let needed = TABLES_MIN + CLIENTS_MIN + rest(3);
        assert_eq!(Shares::of(needed - 1, 1_000, 3), Err(TooFewFiles { limit: needed - 1, needed }));
        assert_eq!(Shares::of(needed, 1_000, 3), Ok(Shares { tables: TABLES_MIN, clients: CLIENTS_MIN }));
    }

    #[test]
    fn the_limit_is_raised_as_far_as_it_may_be() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("Linux tells");
        let all = usize::try_from(hard).unwrap_or(usize::MAX).min(1 << 16);
        assert!(raise(all) >= all);
        assert!(raise(1) >= all, "it is never lowered");
    }
}
