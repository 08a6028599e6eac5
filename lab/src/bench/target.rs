//! What is measured: something that reads, writes, and compares and sets one key.

use std::future::Future;

use bytes::Bytes;
use quorate_client::{Bucket, Expect, Session};

use crate::answer::Answer;
use crate::level::Levels;

/// One worker's access to a store. The worker has one operation at a time.
pub trait Target: Send + 'static {
    /// Reads a key.
    fn get(&mut self, key: Bytes) -> impl Future<Output = Answer> + Send;
    /// Writes a key without having read it.
    fn put(&mut self, key: Bytes, value: Bytes) -> impl Future<Output = Answer> + Send;
    /// Writes a key if it is as expected.
    fn cas(&mut self, key: Bytes, expect: Expect, value: Bytes) -> impl Future<Output = Answer> + Send;
}

/// One worker's access through the Rust client, which it may share with other workers.
#[derive(Clone, Debug)]
pub struct ClientTarget {
    bucket: Bucket,
    level: Levels,
}

impl ClientTarget {
    /// A worker at a level. If the level has sessions, the worker gets its own.
    pub fn new(bucket: Bucket, level: Levels) -> Self {
        let bucket = if level.session { bucket.session(&Session::new()) } else { bucket };
        Self { bucket, level }
    }
}

impl Target for ClientTarget {
    async fn get(&mut self, key: Bytes) -> Answer {
        Answer::of(&self.bucket.get(key).level(self.level.read.base()).scope(self.level.read.scope()).await)
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Answer {
        Answer::of(&self.bucket.put(key, value).level(self.level.write.base()).scope(self.level.write.scope()).await)
    }

    async fn cas(&mut self, key: Bytes, expect: Expect, value: Bytes) -> Answer {
        Answer::of(&self.bucket.cas(key).expect(expect).set(value).in_full().await)
    }
}
