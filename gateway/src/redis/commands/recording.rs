//! Records which connection has sent a command, and whether the command overwrites its key without a condition. See
//! [`quorate_protocol::api::recording`].

use bytes::Bytes;
use quorate_protocol::api::recording::{Overwrite, Recorded};

use super::dispatch::one_key::{Method, OnKeys};
use super::session::Session;
use super::table::{Command, Run};

impl Session {
    /// Records a command that has arrived for database `db`.
    #[cold]
    pub(crate) fn record(&self, db: usize, command: &Command, args: &[Bytes]) {
        let (node, connection) = (&self.caller.gateway.node, self.caller.slot.caller().port());
        let overwrite = |on_keys: OnKeys, args: &[Bytes]| match on_keys.method {
            _ if self.transaction.is_open() && self.transaction.is_watching() => None,
            Method::Edit(plan) => Overwrite::of_commands(&[plan(args).ok()?.0]),
            _ => on_keys.is_blind(args, node.now_ms()).then_some(Overwrite::Value),
        };
        for (index, key) in command.keys(args).into_iter().enumerate() {
            let event = match command.run {
                _ if !command.writes() && !command.is_script() => Recorded::ReadCommand(connection),
                Run::Keys(on_keys) => {
                    let part = on_keys.shape.split(args).nth(index).unwrap_or(args);
                    Recorded::WriteCommand(connection, overwrite(on_keys, &part[1..]))
                }
                _ => Recorded::WriteCommand(connection, None),
            };
            node.record(self.caller.bucket_id(db), key, event);
        }
    }
}
