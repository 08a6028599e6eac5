//! The lines of a restore in the audit log. To a node, the writes of a restore look like those of any client.

use std::cell::OnceCell;

use quorate_client::Client;

use crate::output::note;

/// The audit record of one restore.
pub(super) struct Audit {
    what: String,
    /// Set once the restore may have changed the cluster.
    client: OnceCell<Client>,
}

impl Audit {
    pub(super) fn new(what: String) -> Self {
        Self { what, client: OnceCell::new() }
    }

    /// Comes before each step that changes the cluster. Only the first call writes a line.
    pub(super) async fn begin(&self, client: &Client) {
        if self.client.set(client.clone()).is_ok() && !self.write(client, false).await {
            note("warning: no node has taken the line for the audit log");
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.client.get().is_some()
    }

    /// Writes that the restore is done, unless the restored users have ended the command's login.
    pub(super) async fn end(&self) {
        if let Some(client) = self.client.get() {
            self.write(client, true).await;
        }
    }

    async fn write(&self, client: &Client, is_done: bool) -> bool {
        for node in client.nodes() {
            if client.audit_restore(node, &self.what, is_done).await.is_ok() {
                return true;
            }
        }
        false
    }
}
