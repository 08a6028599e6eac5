//! Channels: publish and subscribe, across the nodes of a cluster. Nothing is stored.
//!
//! **Promise.** A subscriber gets a message at most once, and the messages of one publisher in their order. While the
//! nodes reach each other, a subscriber gets every message that is published after its subscription was confirmed.
//!
//! **Rules.**
//! - Only its own node knows a subscription. So a [`broadcast`] takes each message to all nodes, and `PUBSUB` asks all.
//! - *Upon `PUBLISH` in a transaction*: count the subscribers now, and send the message after the commit.
//! - A channel needs the rights of a key with its name. As in Redis, it is the same channel in every bucket. So a
//!   message passes between two buckets only if both sides have their right in both.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_protocol::BucketName;
use quorate_protocol::admission::users::{Principal, Right};
use quorate_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use serde::{Deserialize, Serialize};

use super::broadcast;
use super::subscriber::Mailbox;
use crate::redis::engine::Gateway;
use crate::redis::engine::caller::Caller;
use crate::redis::engine::workspace::Workspace;
use crate::redis::resp::{Answer, Error, Reply, glob};

/// The memory of a message or a subscription, without its names and content.
pub(super) const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub(crate) struct Channels {
    /// The subscriptions of each [`Kind`], by channel name or pattern.
    pub(super) subscriptions: Mutex<[HashMap<Bytes, Subscriptions>; 3]>,
    pub(super) links: broadcast::Links,
}

/// The subscribers of one channel or pattern, by connection id.
type Subscriptions = HashMap<i64, (Arc<Party>, Arc<Mailbox>)>;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    /// Shard channels have names of their own, and work as the others do.
    Shard,
}

/// A publisher or a subscriber.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Party {
    principal: Principal,
    bucket: BucketName,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Publication {
    from: Party,
    kind: Kind,
    channel: Bytes,
    /// The message. Without a message, the subscribers are only counted.
    message: Option<Bytes>,
}

impl Party {
    pub(super) fn of(caller: &Caller) -> Self {
        let bucket = caller.gateway.buckets()[caller.db].clone();
        Self { principal: caller.principal.clone(), bucket }
    }
}

pub(crate) fn check_length(name: &[u8]) -> Result<(), Error> {
    if name.len() > KEY_BYTES_MAX {
        return Err(format!("a channel or pattern has at most {KEY_BYTES_MAX} bytes").into());
    }
    Ok(())
}

impl Kind {
    /// Returns the prefix with which all channels of the subscription `name` begin.
    pub(super) fn prefix(self, name: &[u8]) -> &[u8] {
        if self == Self::Pattern { glob::prefix(name) } else { name }
    }

    /// The first word of a push.
    pub(super) fn word(self, words: [&'static str; 3]) -> Reply {
        Reply::Bulk(words[self as usize].into())
    }
}

impl Publication {
    fn new(caller: &Caller, kind: Kind, args: &[Bytes]) -> Result<Self, Error> {
        check_length(&args[0])?;
        if args[1].len() > VALUE_BYTES_MAX {
            return Err(Error::invalid("a message has at most 1 MiB"));
        }
        Ok(Self { from: Party::of(caller), kind, channel: args[0].clone(), message: Some(args[1].clone()) })
    }

    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES + self.channel.len() + self.message.as_ref().map_or(0, Bytes::len)
    }

    /// Whether the publication may be delivered to `to`. Rights are checked for each message, because they can be
    /// withdrawn.
    fn may_reach(&self, gateway: &Gateway, to: &Party) -> bool {
        let may =
            |who: &Party, right, bucket| gateway.allows(&who.principal, (right, Some(bucket), &self.channel)).is_ok();
        may(to, Right::Read, &to.bucket)
            && (self.from.bucket == to.bucket
                || may(to, Right::Read, &self.from.bucket) && may(&self.from, Right::Write, &to.bucket))
    }

    /// Delivers the publication to the subscribers on this node, and returns their number.
    pub(super) fn deliver(&self, gateway: &Gateway) -> u64 {
        let (all, mut count) = (gateway.channels.subscriptions.lock(), 0);
        let named = all[self.kind as usize].get(&self.channel).map(|found| (self.kind, None, found));
        let matching = all[Kind::Pattern as usize]
            .iter()
            .filter(|(pattern, _)| self.kind == Kind::Channel && glob::matches(pattern, &self.channel))
            .map(|(pattern, found)| (Kind::Pattern, Some(pattern), found));
        for (kind, pattern, found) in named.into_iter().chain(matching) {
            for (to, mailbox) in found.values() {
                if self.may_reach(gateway, to) {
                    count += 1;
                    let Some(message) = &self.message else { continue };
                    let words = pattern.into_iter().chain([&self.channel, message]).cloned().map(Reply::Bulk);
                    mailbox.push([kind.word(["message", "pmessage", "smessage"])].into_iter().chain(words).collect());
                } else if gateway.allows(&to.principal, (Right::Read, Some(&to.bucket), &self.channel)).is_err() {
                    mailbox.close();
                }
            }
        }
        count
    }
}

/// Sends the message at once. The future only waits for the number of its receivers.
pub(crate) fn publish(caller: &Caller, kind: Kind, args: &[Bytes]) -> BoxFuture<'static, Answer> {
    let sent = Publication::new(caller, kind, args).map(|publication| broadcast::send(&caller.gateway, &publication));
    async move { Ok(Reply::count(sent?.await)) }.boxed()
}

pub(crate) fn publish_within(space: &mut Workspace, kind: Kind, args: &[Bytes]) -> Answer {
    let caller = space.caller()?;
    let publication = Publication::new(&caller, kind, args)?;
    space.hold(publication.bytes())?;
    let counted = broadcast::send(&caller.gateway, &Publication { message: None, ..publication.clone() });
    let count = space.wait(counted)?;
    space.after_commit.push(async move { broadcast::send_unanswered(&caller.gateway, &publication).await }.boxed());
    Ok(Reply::count(count))
}

impl Gateway {
    /// The names that have subscribers at this node, as far as `asker` may read them.
    pub(crate) fn subscribed_names(&self, asker: &Principal, kind: Kind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let mut names: Vec<_> = self.channels.subscriptions.lock()[kind as usize].keys().cloned().collect();
        names
            .retain(|name| pattern.is_none_or(|it| glob::matches(it, name)) && self.subscribers(asker, kind, name) > 0);
        names
    }

    /// The subscribers at this node, in the buckets where `asker` may read that name.
    pub(crate) fn subscribers(&self, asker: &Principal, kind: Kind, name: &Bytes) -> usize {
        let is_shown = |of: &Party| self.allows(asker, (Right::Read, Some(&of.bucket), kind.prefix(name))).is_ok();
        let all = self.channels.subscriptions.lock();
        all[kind as usize].get(name).map_or(0, |found| found.values().filter(|(party, _)| is_shown(party)).count())
    }
}
