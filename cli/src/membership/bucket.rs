//! `quorate bucket`: lists, creates, changes, clears and removes buckets while the cluster runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::Client;
use quorate_protocol::Level;
use quorate_protocol::api::bucket::{BucketName, BucketProperties, Counts};
use quorate_protocol::membership::layout::Scope;
use quorate_protocol::membership::layout::{
    BucketRefusal, BucketSpec, Clear, ClearRefusal, Feed, FeedChange, Layout, LayoutChange, LayoutRefusal,
};
use quorate_protocol::replica::record::WriteMode;
use quorate_ring::{Copies, InvalidCopies, NodeId};
use serde::Serialize;
use tokio::time::timeout;

use crate::args::globals::{Globals, Output, connect, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout;
use crate::membership::layout::{LayoutError, Secret, newest};
use crate::membership::node::confirm;
use crate::output::{self, Columns, Count};

/// A clear does not count more keys than this, or for longer.
const COUNTED_MAX: u64 = 100_000;
const COUNT_WITHIN: Duration = Duration::from_secs(5);

/// Create, change and remove buckets.
///
/// All nodes agree on a change. When the command returns, all that are up know it; others learn it as soon as they are
/// back.
#[derive(Clone, Debug, Args)]
pub(crate) struct BucketCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Shows all buckets.
    List,
    /// Makes a bucket.
    Create(Wanted),
    /// Changes a bucket. Settings that you omit do not change; the write mode cannot change.
    ///
    /// After a change of --replicas, copies are made or dropped in the background, and reads and writes go on
    /// meanwhile.
    Set {
        #[command(flatten)]
        wanted: Wanted,
        /// Say what would be lost, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Deletes all keys of a bucket at once, however many there are. It asks first.
    ///
    /// The bucket keeps its properties and its quota. Nodes free the space in the background.
    Clear(Target),
    /// Removes a bucket with all its keys and its quota. It asks first.
    ///
    /// A bucket that is created under the name later begins empty. Users keep their rights to the name.
    Remove(Target),
}

#[derive(Clone, Debug, Args)]
struct Target {
    /// Its name.
    name: BucketName,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// Say what would be lost, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    secret: Secret,
}

#[derive(Serialize)]
struct ClearedFields<'a> {
    outcome: &'static str,
    epoch: u64,
    bucket: &'a str,
    removed: bool,
}

#[derive(Clone, Debug, Args)]
struct Wanted {
    /// Its name: 1 to 64 of a-z 0-9 _ -
    name: BucketName,
    /// Nodes that keep a copy of each key: a number, or one for each region as in eu=3,us=3. A new bucket has those of
    /// the bucket default: three, unless a number was named, or as many as there are nodes so far.
    #[arg(long, value_name = "COUNT", value_parser = replicas)]
    replicas: Option<Replicas>,
    /// Which writes the bucket takes: all, or linearizable ones only.
    #[arg(long, value_name = "MODE")]
    write_mode: Option<WriteMode>,
    /// The level of requests that name none. With `local_quorum`, a client without a region gets `each_quorum`.
    #[arg(long)]
    level: Option<Level>,
    /// Concurrent values that one key may hold.
    #[arg(long, value_name = "COUNT")]
    siblings_max: Option<usize>,
    /// Whether a write may replace what its client has not read.
    #[arg(long, value_name = "BOOL")]
    blind_writes: Option<bool>,
    /// Whether replicas sync writes below quorum before they acknowledge them.
    #[arg(long, value_name = "BOOL")]
    fsync_before_ack: Option<bool>,
    /// Whether Redis clients are shown the newest of several siblings, and no error.
    #[arg(long, value_name = "BOOL")]
    show_newest: Option<bool>,
    /// How INCRBY, HINCRBY and ZINCRBY count below linearizable: linearizable, or merge.
    #[arg(long, value_name = "HOW")]
    counts: Option<Counts>,

    /// Keep a change feed for so long, such as 24h; or off. `quorate feed` and local reads at within:T need it.
    #[arg(long, value_name = "TIME", value_parser = retention)]
    feed: Option<Duration>,
    #[command(flatten)]
    secret: Secret,
}

/// The number of copies, and their regions if they have any.
#[derive(Clone, Debug)]
struct Replicas(u8, Option<Copies>);

fn replicas(text: &str) -> Result<Replicas, InvalidCopies> {
    match text.parse() {
        Ok(count) => Ok(Replicas(count, None)),
        Err(_) => text.parse().map(|copies: Copies| Replicas(copies.total(), Some(copies))),
    }
}

fn retention(text: &str) -> Result<Duration, String> {
    if text == "off" {
        return Ok(Duration::ZERO);
    }
    let time = humantime::parse_duration(text).map_err(|error| format!("{error}; write a time such as 24h, or off"))?;
    let is_allowed = u64::try_from(time.as_millis()).is_ok_and(|ms| Feed::KEEP_MS.contains(&ms));
    is_allowed.then_some(time).ok_or_else(|| LayoutRefusal::FeedRetention.to_string())
}

/// Returns the layout change that keeps a bucket's feed for `keep_ms` milliseconds.
pub(crate) fn feed_change(bucket: &BucketName, keep_ms: u64) -> LayoutChange {
    LayoutChange::Feed(FeedChange { bucket: bucket.clone(), keep_ms, nonce: rand::random() })
}

#[derive(Serialize)]
struct ListFields {
    outcome: &'static str,
    epoch: u64,
    buckets: Vec<BucketFields>,
}

#[derive(Serialize)]
struct BucketFields {
    name: String,
    replicas: u8,
    /// The copies that the bucket makes when more nodes join.
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas_wanted: Option<u8>,
    write_mode: WriteMode,
    level: Level,
    siblings_max: usize,
    blind_writes: bool,
    fsync_before_ack: bool,
    show_newest: bool,
    counts: Counts,
    #[serde(skip_serializing_if = "Option::is_none")]
    regions: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    feed_ms: Option<u64>,
}

impl Wanted {
    /// Overrides a bucket's properties with those that were given.
    fn over(&self, BucketSpec { properties: bucket, copies, scope }: BucketSpec) -> BucketSpec {
        let properties = BucketProperties {
            replicas: self.replicas.as_ref().map_or(bucket.replicas, |it| it.0),
            write_mode: self.write_mode.unwrap_or(bucket.write_mode),
            level: self.level.map_or(bucket.level, Level::base),
            siblings_max: self.siblings_max.unwrap_or(bucket.siblings_max),
            blind_writes: self.blind_writes.unwrap_or(bucket.blind_writes),
            fsync_before_ack: self.fsync_before_ack.unwrap_or(bucket.fsync_before_ack),
            show_newest: self.show_newest.unwrap_or(bucket.show_newest),
            counts: self.counts.unwrap_or(bucket.counts),
            ..bucket
        };
        let copies = self.replicas.as_ref().map_or(copies, |it| it.1.clone());
        BucketSpec { properties, copies, scope: self.level.map_or(scope, Scope::of) }
    }

    fn created(&self, layout: &Layout) -> LayoutChange {
        self.over(BucketSpec::new(layout, self.name.clone(), self.write_mode.unwrap_or_default())).change(layout, true)
    }

    fn loss(&self, layout: &Layout) -> Result<Option<String>, LayoutRefusal> {
        let next = layout.changed(&self.set(layout)?)?;
        let drops_feed = self.feed == Some(Duration::ZERO) && layout.feed(self.name.id()).is_some();
        let feed =
            drops_feed.then(|| format!("this drops the change feed of bucket {}: its consumers stop", self.name));
        Ok(dropped_copies(layout, &next, &self.name).into_iter().chain(feed).reduce(|one, other| one + "\n" + &other))
    }

    /// Changes the bucket's properties, and then its feed. Changes neither if the feed would be refused.
    async fn apply(
        &self,
        client: &Client,
        change: impl Fn(&Layout) -> Result<LayoutChange, LayoutRefusal>,
    ) -> Result<Arc<Layout>, CliError> {
        let (key, feed) = (self.secret.key()?, self.feed.map(|time| feed_change(&self.name, time.as_millis() as u64)));
        let checked = |now: &Layout| {
            let change = change(now)?;
            feed.iter().try_for_each(|feed| now.changed(&change)?.changed(feed).map(drop))?;
            Ok(change)
        };
        let mut next = layout::change(client, key.as_ref(), checked).await?;
        let named =
            self.replicas.as_ref().map(|it| LayoutChange::WantCopies { bucket: self.name.clone(), copies: it.0 });
        for change in named.into_iter().chain(feed) {
            next = layout::change_if_needed(client, key.as_ref(), next, change).await?;
        }
        Ok(next)
    }

    fn set(&self, layout: &Layout) -> Result<LayoutChange, LayoutRefusal> {
        let known = layout.buckets().get(&self.name.id()).filter(|known| known.name == self.name);
        let known = known.ok_or_else(|| BucketRefusal::NoBucket { bucket: self.name.clone() })?;
        Ok(self.over(layout.regions().spec(known)).change(layout, false))
    }
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a refused change, 6 if no node answers; [`CliError::Stdout`].
pub(crate) async fn run(command: &BucketCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let (layout, only) = match &command.action {
        Action::List => (newest(&client).await?.1, None),
        Action::Clear(target) => return clear(&client, target, false, globals).await,
        Action::Remove(target) => return clear(&client, target, true, globals).await,
        Action::Create(wanted) => {
            let change = |layout: &Layout| Ok(wanted.created(layout));
            (wanted.apply(&client, change).await?, Some(&wanted.name))
        }
        Action::Set { wanted, dry_run } => {
            let loss = wanted.loss(&newest(&client).await?.1).map_err(LayoutError::from)?;
            if *dry_run {
                return output::dry_run(loss.as_deref().unwrap_or("this drops no copy"), globals.output);
            }
            loss.into_iter().for_each(output::note);
            let change = |layout: &Layout| wanted.set(layout);
            (wanted.apply(&client, change).await?, Some(&wanted.name))
        }
    };
    let shown = layout.buckets().values().filter(|bucket| only.is_none_or(|only| bucket.name == *only));
    for bucket in shown.clone() {
        let (level, name) = (layout.regions().level(bucket), &bucket.name);
        crate::args::globals::note_empty_region(&client, level.region());
        if level.bound().is_some() && layout.feed(bucket.id).is_none() {
            output::note(format_args!("warning: reads run at quorum until `quorate bucket set {name} --feed 1h`"));
        }
    }
    print_list(&layout, shown, globals.output)?;
    Ok(Exit::Ok)
}

/// The copies of a bucket that the next layout drops, in words, if it drops any.
pub(super) fn dropped_copies(layout: &Layout, next: &Layout, name: &BucketName) -> Option<String> {
    let [old, new] = [layout, next].map(|it| it.regions().spec(&it.buckets()[&name.id()]));
    let kept_in = |region| new.copies.as_ref().map_or(0, |copies| copies.of(region));
    let drops = new.properties.replicas < old.properties.replicas
        || old.copies.iter().flat_map(Copies::iter).any(|(region, count)| kept_in(region) < count);
    let risk = match new.properties.replicas {
        1 => ". One lost disk then loses keys for good",
        2 => ". One node that is down then stops quorum and linearizable",
        _ => "",
    };
    let [old, new] = [old, new].map(|it| it.copies.map_or(it.properties.replicas.to_string(), |it| it.to_string()));
    drops.then(|| format!("this drops copies of bucket {name}: from {old} of each key to {new}{risk}"))
}

/// Deletes all keys of a bucket, and the bucket too if `removes` is set.
async fn clear(client: &Client, target: &Target, removes: bool, globals: &Globals) -> Result<Exit, CliError> {
    let (name, key, (_, before)) = (&target.name, target.secret.key()?, newest(client).await?);
    let no_bucket = || LayoutError::from(LayoutRefusal::from(BucketRefusal::NoBucket { bucket: name.clone() }));
    let asked = Clear { bucket: name.clone(), keyspace: before.keyspace(name.id()).ok_or_else(no_bucket)?, removes };
    let change = |keyspace| LayoutChange::Clear(Clear { keyspace, ..asked.clone() });
    before.changed(&change(asked.keyspace)).map_err(LayoutError::from)?;
    let (replicas, down) = (before.replica_nodes(), layout::not_serving(client, &before).await);
    let plan = plan_of_clear(&(&replicas & &down), (target, removes), globals).await;
    if target.dry_run {
        let refused = |node| LayoutError::from(LayoutRefusal::from(ClearRefusal::NotBegun { node }));
        before.plan_clear(&asked, &(&replicas - &down)).map_err(refused)?;
        return output::dry_run(&plan, globals.output);
    }
    output::note(plan);
    if !target.yes {
        confirm()?;
    }
    // Another operator may have cleared the bucket while this operator was asked to confirm.
    let first = newest(client).await?.1.keyspace(name.id()).ok_or_else(no_bucket)?;
    // A removal is not done while the bucket exists.
    let wanted = |now: &Layout| Ok(change(now.keyspace(name.id()).filter(|_| removes).unwrap_or(first)));
    let epoch = layout::change(client, key.as_ref(), wanted).await?.epoch().0;
    if globals.output == Output::Json {
        output::print_json(&ClearedFields { outcome: "ok", epoch, bucket: name.as_str(), removed: removes })?;
    } else {
        output::print(format_args!("bucket {name} is {}", if removes { "removed" } else { "cleared" }))?;
    }
    Ok(Exit::Ok)
}

async fn plan_of_clear(down: &BTreeSet<NodeId>, (target, removes): (&Target, bool), globals: &Globals) -> String {
    let (name, is_read) = (&target.name, target.dry_run || !target.yes);
    let count =
        async { connect(globals, None).await.ok()?.bucket(name.as_str()).keys().limit(COUNTED_MAX).count().await.ok() };
    let keys = match if is_read { timeout(COUNT_WITHIN, count).await.ok().flatten() } else { None } {
        Some(COUNTED_MAX) => format!("{COUNTED_MAX} keys or more"),
        Some(keys) => Count(keys, "key").to_string(),
        _ => "all keys".to_owned(),
    };
    let what =
        if removes { format!("removes bucket {name} with {keys}") } else { format!("deletes {keys} of bucket {name}") };
    let warning = |node| format!("\n{node} does not answer. If it runs, what it alone takes meanwhile is lost too");
    let warnings = String::from_iter(down.iter().map(warning));
    format!("this {what}, on all nodes. Only a backup brings them back{warnings}")
}

fn print_list<'a>(
    layout: &Layout,
    buckets: impl Iterator<Item = &'a BucketProperties>,
    output: Output,
) -> Result<(), CliError> {
    let fields = |bucket: &BucketProperties| BucketFields {
        name: bucket.name.to_string(),
        replicas: bucket.replicas,
        replicas_wanted: Some(layout.wanted_copies(bucket)).filter(|wanted| *wanted != bucket.replicas),
        write_mode: bucket.write_mode,
        level: layout.regions().level(bucket),
        siblings_max: bucket.siblings_max,
        blind_writes: bucket.blind_writes,
        fsync_before_ack: bucket.fsync_before_ack,
        show_newest: bucket.show_newest,
        counts: bucket.counts,
        feed_ms: layout.feed(bucket.id).map(|feed| feed.keep_ms),
        regions: layout.regions().copies.get(&bucket.id).map(Copies::to_string),
    };
    let mut buckets: Vec<BucketFields> = buckets.map(fields).collect();
    buckets.sort_by(|a, b| a.name.cmp(&b.name));
    if output == Output::Json {
        return output::print_json(&ListFields { outcome: "ok", epoch: layout.epoch().0, buckets });
    }
    let mut table = Columns::new(&[
        "bucket",
        "replicas",
        "write mode",
        "level",
        "siblings max",
        "blind writes",
        "fsync before ack",
        "show newest",
        "counts",
        "feed",
    ]);
    for bucket in buckets {
        table.row([
            bucket.name,
            bucket.regions.unwrap_or_else(|| match bucket.replicas_wanted {
                Some(wanted) => format!("{} of {wanted}", bucket.replicas),
                None => bucket.replicas.to_string(),
            }),
            bucket.write_mode.to_string(),
            bucket.level.to_string(),
            bucket.siblings_max.to_string(),
            bucket.blind_writes.to_string(),
            bucket.fsync_before_ack.to_string(),
            bucket.show_newest.to_string(),
            bucket.counts.to_string(),
            bucket
                .feed_ms
                .map_or("off".to_owned(), |ms| humantime::format_duration(Duration::from_millis(ms)).to_string()),
        ]);
    }
    output::print(table)?;
    layout::note_left(layout);
    Ok(())
}
