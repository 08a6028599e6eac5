//! The prompt's background work while other commands run: the keys that the prompt follows, and the locks that it
//! holds.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::{Bucket, Bytes, Lease, LockError, Read, Update, Watch};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::kv::readable;
use crate::output::Count;
use crate::output::text::OneLine;

/// How long news of a key may take to come.
const NEWS_WITHIN: Duration = Duration::from_millis(200);

/// The keys that the prompt follows and the locks that it holds, until the prompt ends.
#[derive(Default)]
pub(super) struct Held {
    followed: Option<Followed>,
    leases: BTreeMap<Bytes, Lease>,
}

/// The keys that the prompt follows, and the news about them, one line each.
struct Followed {
    tasks: JoinSet<()>,
    told: UnboundedSender<String>,
    news: UnboundedReceiver<String>,
}

impl Held {
    /// Follows these keys.
    pub(super) fn follow(&mut self, watch: Watch) {
        let followed = self.followed.get_or_insert_with(|| {
            let (told, news) = unbounded_channel();
            Followed { tasks: JoinSet::new(), told, news }
        });
        let told = followed.told.clone();
        let mut updates = watch.stream();
        followed.tasks.spawn(async move {
            while let Some(update) = updates.next().await {
                // Nobody listens once the task is about to be ended.
                let _ = match update {
                    Ok(Update::Key(read)) => told.send(line(&read)),
                    Ok(_) => Ok(()),
                    Err(error) => told.send(format!("news: there will be none any more: {error}")),
                };
            }
        });
    }

    /// Collects the news about followed keys, until no more seems to come.
    pub(super) async fn news(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        let Some(Followed { news, .. }) = &mut self.followed else { return lines };
        while let Ok(Some(line)) = timeout(NEWS_WITHIN, news.recv()).await {
            lines.push(line);
        }
        lines
    }

    /// Stops following all keys. Returns false if no key was followed.
    pub(super) fn unfollow(&mut self) -> bool {
        self.followed.take().is_some()
    }

    /// Takes a lock that nobody holds.
    pub(super) async fn lock(&mut self, bucket: &Bucket, name: &Bytes, ttl: Duration) -> Result<String, LockError> {
        let lease = bucket.lock(name).ttl(ttl).holder("this prompt").wait_at_most(Duration::ZERO).await?;
        let (token, shown) = (lease.token(), OneLine(name));
        let said = format!(
            "{shown} is yours, fencing token {token}, until `unlock {shown}`\n  `put K V --fence {token}` is refused \
             once a later holder has written K"
        );
        self.leases.insert(name.clone(), lease);
        Ok(said)
    }

    /// Releases a lock. Returns `None` if the lock is not held.
    pub(super) async fn unlock(&mut self, name: &Bytes) -> Option<Result<(), quorate_client::Error>> {
        Some(self.leases.remove(name)?.release().await)
    }
}

/// Formats the current value of a followed key as a line of news.
fn line(read: &Read) -> String {
    let values: Vec<String> = read.siblings().iter().map(|it| OneLine(&readable(it)).to_string()).collect();
    let holds = if values.is_empty() { "has no value".to_owned() } else { format!("is {}", values.join(" and ")) };
    let skipped = read.unseen().saturating_sub(1);
    let skipped = if skipped > 0 { format!(", after {} in between", Count(skipped, "change")) } else { String::new() };
    format!("news: {} {holds}{skipped}", OneLine(read.key()))
}
