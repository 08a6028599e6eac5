//! `[[bucket]]`: the buckets that a cluster begins with. What the keys mean: [`BucketProperties`].
//!
//! There is always a bucket `default`; declaring it changes its properties. A bucket's id is a hash of its name, so two
//! declared names that hash to the same id are refused.

use std::collections::BTreeMap;

use quorate_protocol::api::bucket::{BucketName, BucketProperties, InvalidBucket};
use quorate_protocol::membership::layout::COPIES_DEFAULT;
use quorate_protocol::membership::layout::Scope;
use quorate_protocol::membership::layout::{BucketSpec, Regions};
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{BucketId, limits};

use crate::cluster::Cluster;
use crate::error::Problem;
use crate::layer::{Entry, Item, Shape, Table};
use crate::origin::Origin;
use crate::reader::{Decoder, Subtable};
use crate::replicas;

/// Reads the declared buckets, adds the bucket `default` if it is not declared, and puts `default` first. The buckets'
/// copies and scopes go into `regions`, which has the nodes. The copies that the buckets want go into `wanted`.
pub(crate) fn read_all(
    decoder: &mut Decoder,
    mut subtables: Vec<Subtable>,
    cluster: &Cluster,
    (regions, wanted): (&mut Regions, &mut BTreeMap<BucketId, u8>),
) -> Vec<BucketProperties> {
    if !subtables.iter().any(|subtable| names_default(&subtable.table)) {
        subtables.push(undeclared_default()); // last, so that the others keep their index in errors
    }
    let mut buckets: Vec<BucketProperties> = Vec::new();
    for (index, subtable) in subtables.into_iter().enumerate() {
        let bucket = read(decoder, index, subtable, cluster);
        replicas::check(decoder, &path(index, "replicas"), bucket.copies.as_ref(), &regions.nodes);
        check_name(&bucket.properties, decoder, index, &buckets);
        regions.set(&bucket);
        let is_named =
            [&path(index, "replicas"), "cluster.replicas"].iter().any(|it| decoder.origin(it) != Origin::Default);
        wanted.insert(bucket.properties.id, if is_named { bucket.properties.replicas } else { COPIES_DEFAULT });
        buckets.push(bucket.properties);
    }
    buckets.sort_by_key(|bucket| bucket.id != BucketId(0));
    buckets
}

fn read(decoder: &mut Decoder, index: usize, subtable: Subtable, cluster: &Cluster) -> BucketSpec {
    let mut table = decoder.table(&format!("bucket[{index}]"), "[[bucket]]", subtable);
    let name = table.key("name").required(BucketName::default_bucket());
    let (replicas, copies) = replicas::read(&mut table, (cluster.replicas, cluster.copies.as_ref()));
    let write_mode = table.key("write_mode").or(WriteMode::default());
    let default = BucketProperties::new(name, replicas, write_mode);
    let level = table.key("level").or(default.level);
    let bucket = BucketProperties {
        level: level.base(),
        siblings_max: table.key("siblings_max").within(1, limits::SIBLINGS_MAX).or(default.siblings_max),
        blind_writes: table.key("blind_writes").or(default.blind_writes),
        fsync_before_ack: table.key("fsync_before_ack").or(default.fsync_before_ack),
        show_newest: table.key("show_newest").or(default.show_newest),
        counts: table.key("counts").or(default.counts),
        ..default
    };
    table.finish();
    if copies.is_none() {
        check_replicas(&bucket, decoder, index, cluster);
    }
    check(&bucket, decoder, index);
    BucketSpec { properties: bucket, copies, scope: Scope::of(level) }
}

fn check_replicas(bucket: &BucketProperties, decoder: &mut Decoder, index: usize, cluster: &Cluster) {
    let path = path(index, "replicas");
    let (nodes, origin) = (cluster.nodes.len(), decoder.origin(&path));
    let inherited = origin == Origin::Default; // then cluster.replicas is checked already
    let checkable = !inherited && nodes > 0 && decoder.sound(&[&path, "cluster.node"]);
    if checkable && usize::from(bucket.replicas) > nodes {
        let problem = Problem::TooManyReplicas { key: path, replicas: bucket.replicas, nodes };
        decoder.refuse(origin, problem);
    }
}

fn check(bucket: &BucketProperties, decoder: &mut Decoder, index: usize) {
    let [level, replicas, name, write_mode] = ["level", "replicas", "name", "write_mode"].map(|key| path(index, key));
    let Err(problem) = bucket.check() else { return };
    let other = match problem {
        InvalidBucket::EventualLevelInLinOnly { .. } => &write_mode,
        InvalidBucket::ImpossibleLevel { .. } | InvalidBucket::SiblingsMax { .. } => &replicas,
    };
    if decoder.sound(&[&level, &replicas, &name, "cluster.replicas", other]) {
        decoder.refuse(decoder.latest_origin(&[other, &level]), Problem::InvalidBucket(problem));
    }
}

fn check_name(bucket: &BucketProperties, decoder: &mut Decoder, index: usize, earlier: &[BucketProperties]) {
    let name = path(index, "name");
    let twin = earlier.iter().position(|other| other.id == bucket.id);
    let Some((first, other)) = twin.map(|first| (first, &earlier[first])) else {
        return;
    };
    if !decoder.sound(&[&name, &path(first, "name")]) {
        return;
    }
    let problem = if other.name == bucket.name {
        Problem::DuplicateBucket { name: bucket.name.clone(), first: decoder.origin(&path(first, "name")) }
    } else {
        Problem::BucketCollision { name: bucket.name.clone(), other: other.name.clone(), id: bucket.id }
    };
    decoder.refuse(decoder.origin(&name), problem);
}

fn path(index: usize, key: &str) -> String {
    format!("bucket[{index}].{key}")
}

fn names_default(table: &Table) -> bool {
    table.get("name").and_then(|entry| entry.item.text()) == Some(BucketName::DEFAULT)
}

fn undeclared_default() -> Subtable {
    let name =
        Item { origin: Origin::Default, written: String::new(), shape: Shape::Text(BucketName::DEFAULT.to_owned()) };
    let entry = Entry { key: Origin::Default, item: name };
    Subtable { origin: Origin::Default, table: Table::from([("name".to_owned(), entry)]) }
}
