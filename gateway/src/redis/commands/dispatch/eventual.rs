//! Deletes and expiry without consensus.
//!
//! At weak levels, collections and merging counters are deleted and expired without consensus. `redis.eventual_deletes`
//! extends this rule to `local_quorum`, to strings, and to the removal of an expired collection before a write.

use bytes::Bytes;
use quorate_client::{Command, Inapplicable, Level, Read, Reason};
use quorate_protocol::replica::record::WriteMode;

use crate::redis::engine::{Caller, Edit, Step};
use crate::redis::resp::{Error, Reply, integer, is_inapplicable};

/// How often a write removes an expired collection, before it leaves that to Paxos.
const REMOVALS_MAX: usize = 3;

const EXPIRED: Reason = Reason::Inapplicable { why: Inapplicable::Expired };

impl Caller {
    pub(crate) fn has_eventual_deletes(&self) -> bool {
        self.gateway.node.config().redis.eventual_deletes && !self.is_direct()
    }

    /// Returns the level in force, or `None` if deletes are linearizable at that level.
    fn eventual_level(&self) -> Option<Level> {
        let layout = self.gateway.node.layout();
        let rules = layout.buckets().values().find(|rules| rules.name.as_str() == self.bucket.name())?;
        let level = self.level.unwrap_or_else(|| layout.regions().level(rules));
        let is_eventual = !level.is_strict() || (level.is_local() && self.has_eventual_deletes());
        (is_eventual && rules.blind_writes && rules.write_mode == WriteMode::Mixed).then_some(level.base())
    }

    async fn read_outline(&self, key: &Bytes, level: Level) -> Result<Read, Error> {
        let query = self.bucket.query(key, Vec::new());
        Ok(if level == Level::Any { query.at_level(Level::One) } else { query }.await?.read)
    }

    /// Runs a delete or a change of expiry without consensus, see [`Method::Merge`](super::one_key::Method::Merge).
    /// Returns `None` if the command has to be linearizable.
    pub(crate) async fn merge(&self, step: Step, key: &Bytes, args: &[Bytes]) -> Result<Option<Reply>, Error> {
        let Some(level) = self.eventual_level() else { return Ok(None) };
        let read = self.read_outline(key, level).await?;
        let mut cell = self.cell(read.siblings())?;
        cell.is_hidden = read.is_hidden();
        let is_count = self.merges_counts() && cell.value().is_ok_and(|it| it.is_some_and(|it| integer(&it).is_ok()));
        let merges = cell.kind().is_some() || self.has_eventual_deletes();
        let reply = step(&mut cell, args)?;
        drop(read);
        let _reservation = self.gateway.reserve_memory(cell.bytes() + reply.bytes())?;
        match (cell.was_written, cell.exists()) {
            (false, _) if merges => {}
            (true, false) if merges || is_count => _ = self.bucket.delete(key).await?,
            (true, true) if merges => {
                let expire = Command::Expire(cell.expires_ms().map(i64::unsigned_abs));
                match self.bucket.edit(key, expire).merging().await {
                    // The key holds counts.
                    Err(error) if is_inapplicable(&error) => return Ok(None),
                    written => _ = written?,
                }
            }
            _ => return Ok(None),
        }
        Ok(Some(reply))
    }

    /// Runs a command on a collection that may have expired. None if that is left to Paxos.
    pub(crate) async fn edit_eventually(&self, key: &Bytes, edit: &Edit) -> Result<Option<Reply>, Error> {
        let Some(level) = self.eventual_level() else { return Ok(None) };
        for _ in 0..REMOVALS_MAX {
            match self.bucket.edit(key, edit.0.clone()).merging().unless_expired().await {
                Err(error) if is_inapplicable(&error) && error.reason() == Some(&EXPIRED) => {}
                written => return edit.answer()(written).map(Some),
            }
            // With its context, the delete spares what another client writes meanwhile.
            let read = self.read_outline(key, level).await?;
            if read.siblings().is_empty() {
                self.bucket.delete(key).context(read.context()).await?;
            }
        }
        Ok(None)
    }
}
