//! Redis commands from the command line: sends a command's words to a node, whose gateway runs the command.
//!
//! **Rules.**
//! - *Upon a command that only reads*: route and retry it as a read.
//! - *Upon a command that may write*: it has no operation id, so it is not sent again once it may have been applied.
//!   First send an empty request as a probe, so that the command itself does not go to a node that hangs.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::api::failure::{Reason, Receipt};
use quorate_protocol::api::since::TOO_OLD;
use quorate_protocol::client::retry::Nature;
use quorate_protocol::{Access, Attempt, Level, ProtocolVersion};
use quorate_rpc::kv::CommandRequest;

use crate::bucket::Bucket;
use crate::error::{Error, Operation, Verb};
use crate::net::link::{Channel, call_context};
use crate::operation::driver::{CallResult, Request};

#[derive(Clone)]
struct Call(CommandRequest, Nature);

impl Bucket {
    /// For the command line: has a node run a Redis command on `key`. Returns the answer as the gateway has encoded it.
    #[doc(hidden)]
    pub async fn call(&self, key: &[u8], words: Vec<Bytes>, access: Access) -> Result<Bytes, Error> {
        let (target, budget) = (self.target(key), self.inner.budget(self.settings.deadline));
        let (verb, nature) =
            if access == Access::Read { (Verb::Get, Nature::Read) } else { (Verb::Edit, Nature::Once) };
        let (snapshot, info) = target.prepare(verb, access, budget).await?;
        let partition = snapshot.ring.partitions().of_key(key);
        let level = target.level_sent(&info).filter(|_| self.settings.level.is_some());
        let send = async |words, nature| {
            let request = CommandRequest { bucket: info.name.clone(), level, words, micros_left: 0 };
            let sent =
                self.inner.run(&Call(request, nature), (&snapshot, &info), partition, self.settings.via, budget).await;
            sent.map_err(|ended| {
                // Only the node knows whether a change has run at the level that was asked for, or by consensus.
                let asked = target.operation(verb, Some(&info), None);
                let operation = Box::new(Operation { level: asked.level.filter(|_| verb == Verb::Get), ..*asked });
                ended.into_error(operation, budget)
            })
        };
        if nature == Nature::Once {
            send(Vec::new(), Nature::Read).await?;
        }
        send(words, nature).await
    }
}

impl Request for Call {
    type Reply = Bytes;

    fn nature(&self) -> Nature {
        self.1
    }

    fn check_version(&self, version: ProtocolVersion) -> Result<(), Reason> {
        (version >= ProtocolVersion::V22).then_some(()).ok_or(TOO_OLD)
    }

    fn sent_as(&self, _: Attempt, _: Option<u64>, micros_left: u64) -> Self {
        Self(CommandRequest { micros_left, ..self.0.clone() }, self.1)
    }

    fn call(self, channel: &Channel, left: Duration) -> impl Future<Output = CallResult<Bytes>> + Send {
        channel.calls.command(call_context(left), self.0)
    }

    fn level(&self) -> Option<Level> {
        self.0.level
    }

    fn may_hedge(&self, _: Level) -> bool {
        self.1 == Nature::Read
    }

    fn wants_ring_order(&self) -> bool {
        true
    }

    fn receipt(_: &Bytes) -> Option<&Receipt> {
        None
    }
}
