//! Bucket specifications: a bucket as an operator describes it, with its properties and its settings in the layout's
//! [`Regions`].

use quorate_ring::{Copies, Region};
use serde::{Deserialize, Serialize};

use super::{Layout, LayoutChange, RegionChange, Regions};
use crate::api::staleness::StalenessBound;
use crate::replica::record::WriteMode;
use crate::{BucketId, BucketName, BucketProperties, Level};

/// The stored form of what a bucket's default level adds to its [base](Level::base). Layouts and backups keep the base
/// in the bucket's properties, and the scope beside them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// The level is its base.
    #[default]
    Cluster,
    /// The level is `local_quorum`.
    Local,
    /// The level is `local_quorum@REGION`.
    Region(Region),
    /// The level is `each_quorum`.
    Each,
    /// The level is `within:T`.
    Within(StalenessBound),
}

impl Scope {
    /// Returns the scope of a level.
    #[must_use]
    pub fn of(level: Level) -> Self {
        match level {
            Level::LocalQuorum => Self::Local,
            Level::LocalQuorumIn(region) => Self::Region(region),
            Level::EachQuorum => Self::Each,
            Level::Within(bound) => Self::Within(bound),
            _ => Self::Cluster,
        }
    }

    /// Returns the level that has this scope and this base.
    pub(super) fn level(self, base: Level) -> Level {
        base.refined(match self {
            Self::Cluster => Level::Quorum,
            Self::Local => Level::LocalQuorum,
            Self::Region(region) => Level::LocalQuorumIn(region),
            Self::Each => Level::EachQuorum,
            Self::Within(bound) => Level::Within(bound),
        })
    }
}

/// All settings of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BucketSpec {
    /// The settings that do not depend on regions.
    pub properties: BucketProperties,
    /// The number of copies in each region, which overrules the bucket's replica count. With `None`, the copies may be
    /// anywhere.
    pub copies: Option<Copies>,
    /// The scope of the bucket's default level.
    pub scope: Scope,
}

impl BucketSpec {
    /// Returns the default settings of a new bucket. The new bucket keeps the same copies as the bucket `default`.
    #[must_use]
    pub fn new(layout: &Layout, name: BucketName, write_mode: WriteMode) -> Self {
        let replicas = layout.buckets.get(&BucketId(0)).map_or(1, |default| default.replicas);
        let copies = layout.regions.copies.get(&BucketId(0)).cloned();
        Self { properties: BucketProperties::new(name, replicas, write_mode), copies, scope: Scope::Cluster }
    }

    /// Returns the bucket's default level.
    #[must_use]
    pub fn level(&self) -> Level {
        self.scope.level(self.properties.level)
    }

    /// Sets the bucket's default level.
    pub fn set_level(&mut self, level: Level) {
        (self.properties.level, self.scope) = (level.base(), Scope::of(level));
    }

    /// Returns the options of `quorate bucket` that create a bucket with these settings.
    #[must_use]
    pub fn options(&self) -> Vec<String> {
        let [count, write_mode, _level, others @ ..] = self.properties.options();
        let replicas = self.copies.as_ref().map_or(count, |copies| format!("--replicas {copies}"));
        [replicas, write_mode, format!("--level {}", self.level())].into_iter().chain(others).collect()
    }

    /// Returns the layout change that creates the bucket, or sets its properties.
    #[must_use]
    pub fn change(self, layout: &Layout, is_new: bool) -> LayoutChange {
        match (layout.regions.spec(&self.properties) == self, is_new) {
            (true, true) => LayoutChange::CreateBucket(self.properties),
            (true, false) => LayoutChange::SetBucket(self.properties),
            (false, _) => LayoutChange::Region(RegionChange::Place { bucket: self, is_new }),
        }
    }
}

impl Regions {
    /// Returns all settings of a bucket.
    pub fn spec(&self, bucket: &BucketProperties) -> BucketSpec {
        let (copies, scope) = (self.copies.get(&bucket.id).cloned(), Scope::of(self.level(bucket)));
        BucketSpec { properties: bucket.clone(), copies, scope }
    }

    /// Replaces the copies and the scope of a bucket.
    pub fn set(&mut self, bucket: &BucketSpec) {
        let (id, scope) = (bucket.properties.name.id(), Scope::of(bucket.level()));
        self.copies.remove(&id);
        self.copies.extend(bucket.copies.clone().map(|copies| (id, copies)));
        self.scopes.remove(&id);
        self.scopes.extend((scope != Scope::Cluster).then_some((id, scope)));
    }
}
