//! The admin service: RPCs that inject faults.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_protocol::OpId;
use quorate_rpc::admin::{Admin, Faults, PAUSE_MS_MAX, Trap, WriteFault};
use quorate_rpc::tarpc::context::Context;
use tokio::runtime::Handle;

use crate::node::Server;

/// How long the answer may take to leave before a pause begins.
const ANSWER_LEAVES: Duration = Duration::from_millis(50);

/// A connection that may set faults.
#[derive(Clone)]
pub(crate) struct AdminService(pub(crate) Arc<Server>);

impl Admin for AdminService {
    async fn set_faults(self, _: Context, faults: Faults) {
        if faults == Faults::default() {
            tracing::info!("faults cleared");
        } else {
            tracing::warn!(links = faults.links.len(), skew_ms = faults.skew_ms, "faults set");
        }
        self.0.node.env.clock.set_skew(faults.skew_ms);
        self.0.faults.set(faults);
    }

    async fn faults(self, _: Context) -> Faults {
        self.0.faults.current()
    }

    async fn initial_faults(self, _: Context) -> Faults {
        self.0.faults.initial.clone()
    }

    async fn set_trap(self, _: Context, trap: Trap) -> bool {
        self.0.traps.set(trap)
    }

    async fn spring_trap(self, _: Context, keys: Vec<Bytes>, op: OpId) -> Option<WriteFault> {
        self.0.traps.spring(&keys, op)
    }

    async fn held(self, _: Context) -> usize {
        self.0.traps.held()
    }

    async fn release(self, _: Context, op: Option<OpId>) {
        self.0.traps.release(op);
    }

    /// Blocks every thread that runs tasks, as a garbage collector would.
    async fn pause(self, _: Context, ms: u64) {
        tracing::warn!(ms, "node paused by an injected fault");
        let runtime = Handle::current();
        tokio::task::spawn_blocking(move || {
            sleep(ANSWER_LEAVES);
            let until = Instant::now() + Duration::from_millis(ms.min(PAUSE_MS_MAX));
            for _ in 0..runtime.metrics().num_workers() {
                runtime.spawn(async move { sleep(until.saturating_duration_since(Instant::now())) });
            }
        });
    }
}
