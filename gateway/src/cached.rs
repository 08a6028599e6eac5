//! Response cache: the gateway asks all nodes about once a second, however many callers there are.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, Error};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// How long an answer is used.
const FRESH_FOR: Duration = Duration::from_millis(900);

/// How long another node may take to answer before it is left out.
const ASK_WITHIN: Duration = Duration::from_millis(700);

pub(crate) struct Cached<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Cached<T> {
    /// The last answer, however old, unless a new one is being asked for.
    pub(crate) fn last(&self) -> Option<Arc<T>> {
        self.0.try_lock().ok()?.as_ref().map(|(_, answer)| Arc::clone(answer))
    }

    /// The last answer if it is fresh, otherwise a new one.
    pub(crate) async fn or(&self, ask: impl Future<Output = T>) -> Arc<T> {
        let mut last = self.0.lock().await;
        if let Some((_, answer)) = last.as_ref().filter(|(since, _)| since.elapsed() < FRESH_FOR) {
            return Arc::clone(answer);
        }
        let answer = Arc::new(ask.await);
        *last = Some((Instant::now(), Arc::clone(&answer)));
        answer
    }
}

/// A node's response. None if it fails or takes longer than [`ASK_WITHIN`], which grows in a far network.
pub(crate) async fn with_timeout<T>(client: &Client, answer: impl Future<Output = Result<T, Error>>) -> Option<T> {
    timeout(client.stretched(ASK_WITHIN), answer).await.ok()?.ok()
}
