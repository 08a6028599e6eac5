//! The commit of a workspace: a second read if it has only read, a compare-and-set for one key, or else a transaction.

use std::time::Duration;

use futures::stream::iter;
use futures::{StreamExt, TryStreamExt};
use quorate_client::TransactionError;

use super::{Abort, Copy, Workspace, check_cell, read};
use crate::redis::call::CallError;
use crate::redis::keys::{AT_ONCE_MAX, Keys};
use crate::redis::updates::write_back;

/// The deadline of a transaction whose keys are not all asked at once.
const LARGE_DEADLINE: Duration = Duration::from_secs(30);

impl Workspace {
    /// Gives each change a form that one operation can carry. It may block the thread.
    pub(in crate::redis) fn prepare(&mut self) -> Result<(), Abort> {
        self.unused.clear();
        self.copies.values_mut().try_for_each(|Copy { cell, .. }| {
            cell.fit();
            check_cell(cell)
        })
    }

    pub(in crate::redis) async fn commit(&mut self) -> Result<(), Abort> {
        let caller = self.caller()?;
        if self.has_written() {
            let keys = Vec::from_iter(self.names().map(|(_, key)| key.clone()));
            self.write(&caller).await?;
            keys.iter().for_each(|key| caller.gateway.recent.note(key));
        } else if (self.copies.len() > 1 && !self.is_snapshot) || self.copies.values().any(|copy| copy.may_be_stale) {
            self.validate().await?;
        }
        for work in std::mem::take(&mut self.after_commit) {
            work.await;
        }
        Ok(())
    }

    /// Checks that each key still has the version that was read. The workspace is empty afterwards.
    pub(in crate::redis) async fn validate(&mut self) -> Result<(), Abort> {
        let (caller, copies) = (&self.caller()?, std::mem::take(&mut self.copies));
        let reads = iter(copies).map(|(name, Copy { token, .. })| async move {
            let holds = token.is_none() || read(caller, &name, false).await?.token == token;
            holds.then_some(()).ok_or(Abort::Conflict)
        });
        reads.buffer_unordered(AT_ONCE_MAX).try_collect().await
    }

    async fn write(&mut self, caller: &Keys) -> Result<(), Abort> {
        let (mut commit, count) = (caller.bucket.commit().until_written(), self.copies.len());
        for ((db, key), Copy { cell, token, .. }) in std::mem::take(&mut self.copies) {
            if let (1, Some(token)) = (count, token) {
                return match write_back(&caller.bucket_in(db), &key, token, cell).await {
                    Ok(is_applied) => is_applied.then_some(()).ok_or(Abort::Conflict),
                    Err(CallError::Failed(error)) => Err(error.into()),
                    Err(refused) => Err(Abort::Refused(refused.into())),
                };
            }
            commit = token
                .into_iter()
                .fold(commit.bucket(caller.gateway.bucket_name(db)), |it, token| it.check(&key, token));
            if cell.was_written {
                commit = cell.write(commit, &key);
            }
        }
        let commit = if count > AT_ONCE_MAX { commit.deadline(LARGE_DEADLINE) } else { commit };
        commit.await.map(drop).map_err(|failure| match failure {
            TransactionError::Conflict { .. } | TransactionError::Aborted => Abort::Conflict,
            // Its operation id settles a transaction of one key.
            TransactionError::Failed { error, .. } if count == 1 => error.into(),
            TransactionError::Failed { ref error, .. } => Abort::of(error)(failure.into()),
            _ => Abort::Refused(failure.into()),
        })
    }
}
