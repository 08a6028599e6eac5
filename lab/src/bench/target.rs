//! The target of a benchmark: a store that can read, write, and compare-and-set one key.

use std::future::Future;

use bytes::Bytes;
use quorate_client::{Bucket, Expect, Session};

use crate::answer::Answer;
use crate::level::Levels;

/// One worker's access to a store. The worker has one operation at a time.
pub trait Target: Send + 'static {
    /// Reads a key.
    fn get(&mut self, key: Bytes) -> impl Future<Output = Answer> + Send;
    /// Writes a key blindly, without having read the key.
    fn put(&mut self, key: Bytes, value: Bytes) -> impl Future<Output = Answer> + Send;
    /// Writes a key if the key matches `expect`.
    fn cas(&mut self, key: Bytes, expect: Expect, value: Bytes) -> impl Future<Output = Answer> + Send;
}

/// One worker's access to the store through the Rust client. Several workers may share the client.
#[derive(Clone, Debug)]
pub struct ClientTarget {
    bucket: Bucket,
    level: Levels,
}

impl ClientTarget {
    /// Creates a worker's target at a level. If the level has sessions, the worker gets its own session.
    pub fn new(bucket: Bucket, level: Levels) -> Self {
        let bucket = if level.session { bucket.session(&Session::new()) } else { bucket };
        Self { bucket, level }
    }
}

impl Target for ClientTarget {
    async fn get(&mut self, key: Bytes) -> Answer {
        Answer::of(&self.bucket.get(key).at_level(self.level.read).await)
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Answer {
        Answer::of(&self.bucket.put(key, value).at_level(self.level.write).await)
    }

    async fn cas(&mut self, key: Bytes, expect: Expect, value: Bytes) -> Answer {
        Answer::of(&self.bucket.cas(key).expect(expect).set(value).in_full().await)
    }
}
