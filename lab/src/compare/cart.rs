//! The shopping cart workload: how many changes to carts a level keeps.
//!
//! Clients put items into a few carts, and take some of their own items out again. Each client does so twice: with a
//! cart that is a hash, and with a cart that is a single value. The single value is read and written back, as by a
//! program that knows no siblings: blindly, or at `linearizable` by compare-and-set. Finally the carts are read and the
//! items counted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_client::{Bucket, Command, Error, Kind, Level, Outcome, Read};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::run::{DEFAULT_BUCKET, Setup, on};
use super::trial::Testbed;
use super::{CompareError, Phase, Plan, Progress, WhichCluster};
use crate::arrivals::{Arrivals, Times, Turns};
use crate::level::Levels;
use crate::workload::{KeyNumber, Writer};

/// The number of its own items that a client leaves in a cart before it takes the oldest out.
const ITEMS_KEPT: usize = 2;

/// The outcomes of the changes of carts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Kept {
    /// Changes that were acknowledged.
    pub done: u64,
    /// The number of changes that were refused, or met a conflict.
    pub refused: u64,
    /// The number of changes whose outcome is unknown.
    pub unknown: u64,
    /// The number of items that were put in, and are gone although nobody took them out.
    pub lost: u64,
    /// Items that were seen and taken out, and are there.
    pub back: u64,
    /// The number of items that are still in a cart because their removal had not seen them, or not all attempts that
    /// added them.
    pub missed: u64,
}

/// The results of the cart workload at one level.
#[derive(Clone, Debug, Serialize)]
pub struct Carts {
    /// The level at which the carts were changed.
    pub level: String,
    /// The results for carts that are hashes.
    pub hash: Kept,
    /// The results for carts that are one value.
    pub value: Kept,
    /// The reasons why the run did not go as planned.
    pub flaws: Vec<String>,
}

/// The last state of an item that a client has been told.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    /// The item is in the cart. A retry may have added it twice.
    In {
        was_retried: bool,
    },
    Out {
        was_seen: bool,
    },
}

/// The record of one client's changes to the carts of one form.
#[derive(Default)]
struct Basket {
    kept: Kept,
    /// The states of the items, by key and item number.
    items: BTreeMap<(String, u64), Item>,
}

/// Runs the shopping cart workload at one level.
///
/// # Errors
/// Fails in the same cases as [`run`](super::run()).
pub async fn run(
    plan: &Plan,
    level: Levels,
    place: &WhichCluster,
    progress: &Arc<Progress>,
    stop: &CancellationToken,
) -> Result<Carts, CompareError> {
    let work = async |mut setup: Setup<'_>| {
        let Some((baskets, mut flaws)) = stop.run_until_cancelled(shop(&mut setup, plan, level, progress)).await else {
            return Err(setup.stopped().await);
        };
        progress.enter(Phase::Mending);
        flaws.extend(setup.mend().await);
        progress.enter(Phase::Reading);
        let bucket = setup.observer.bucket(DEFAULT_BUCKET);
        let mut there = BTreeSet::new();
        for key in setup.keys.iter().flat_map(|key| [true, false].map(|is_hash| key_of(key, is_hash))) {
            // The first read brings all replicas to the same state; the second decides the operations that were left
            // open.
            let read = async {
                bucket.get(&key).at_level(Level::All).await.and(bucket.get(&key).at_level(Level::Linearizable).await)
            };
            match read.await {
                Ok(read) => there.extend(items(&read).into_iter().map(|item| (key.clone(), item))),
                Err(error) => flaws.push(error.to_string()),
            }
        }
        let [hash, value] = [0, 1].map(|form| counted(baskets.iter().map(|both| &both[form]), &there));
        Ok(Carts { level: level.to_string(), hash, value, flaws })
    };
    on(plan, level, place, (progress, stop), work).await
}

fn key_of(cart: &str, is_hash: bool) -> String {
    format!("{cart}:{}", if is_hash { "hash" } else { "value" })
}

/// The items of a cart of either form. Of siblings the newest counts.
fn items(read: &Read) -> BTreeSet<u64> {
    let Some(newest) = read.siblings().last() else { return BTreeSet::new() };
    let number = |word: &[u8]| std::str::from_utf8(word).ok()?.parse().ok();
    match newest.collection() {
        Some(hash) => hash.entries().filter_map(|entry| number(&entry[0])).collect(),
        None => newest.value.split(|byte| *byte == b' ').filter_map(number).collect(),
    }
}

async fn shop(
    setup: &mut Setup<'_>,
    plan: &Plan,
    level: Levels,
    progress: &Arc<Progress>,
) -> (Vec<[Basket; 2]>, Vec<String>) {
    let begin = Instant::now();
    progress.enter(Phase::Running(begin));
    let arrivals = Arrivals::start(begin, Times::draw(plan.window, plan.rate, plan.seed), plan.clients);
    let mut clients = JoinSet::new();
    for (client, turns) in (0..plan.clients).zip(arrivals.turns()) {
        let bucket = setup.beside[usize::from(client) % setup.beside.len()].bucket(DEFAULT_BUCKET);
        let keys = Arc::clone(&setup.keys);
        let carts =
            plan.workload().operations(Writer(client)).map(move |(_, KeyNumber(key))| keys[key as usize].clone());
        let shopper = Shopper { bucket, level, client, until: begin + plan.window };
        clients.spawn(shopper.work(turns, carts, Arc::clone(progress)));
    }
    let (made, baskets) = tokio::join!(setup.stage.play(&plan.schedule, begin, &setup.sides), clients.join_all());
    (baskets, made.into_iter().filter_map(|made| Some(made.trouble?.to_string())).collect())
}

fn counted<'a>(baskets: impl Iterator<Item = &'a Basket>, there: &BTreeSet<(String, u64)>) -> Kept {
    let mut all = Kept::default();
    for Basket { kept, items } in baskets {
        (all.done, all.refused) = (all.done + kept.done, all.refused + kept.refused);
        all.unknown += kept.unknown;
        for (name, item) in items {
            match (item, there.contains(name)) {
                (Item::In { .. }, false) => all.lost += 1,
                (Item::Out { was_seen: true }, true) => all.back += 1,
                (Item::Out { was_seen: false }, true) => all.missed += 1,
                _ => {}
            }
        }
    }
    all
}

struct Shopper {
    bucket: Bucket,
    level: Levels,
    client: u16,
    until: Instant,
}

impl Shopper {
    async fn work(
        self,
        mut turns: Turns,
        mut carts: impl Iterator<Item = String>,
        progress: Arc<Progress>,
    ) -> [Basket; 2] {
        let ([mut hash, mut value], mut next) = (<[Basket; 2]>::default(), u64::from(self.client) * 1_000_000_000);
        while turns.next().await.is_some() && Instant::now() < self.until {
            let cart = carts.next().expect("operations are endless");
            next += 1;
            tokio::join!(self.change(&mut hash, &cart, true, next), self.change(&mut value, &cart, false, next));
            progress.count();
        }
        [hash, value]
    }

    /// Takes the oldest item out if there are enough, and puts a new one in otherwise.
    async fn change(&self, basket: &mut Basket, cart: &str, is_hash: bool, new: u64) {
        let key = key_of(cart, is_hash);
        let own = basket.items.range((key.clone(), 0)..=(key.clone(), u64::MAX));
        let own: Vec<_> =
            own.filter(|(_, item)| matches!(item, Item::In { .. })).map(|((_, n), item)| (*n, *item)).collect();
        let old = own.first().copied().filter(|_| own.len() >= ITEMS_KEPT);
        let (number, adds) = (old.map_or(new, |(number, _)| number), old.is_none());
        let told =
            if is_hash { self.in_hash(&key, number, adds).await } else { self.in_value(&key, number, adds).await };
        match told {
            Ok(Some(item)) => {
                basket.kept.done += 1;
                let may_be_twice = old.is_some_and(|(_, item)| item == Item::In { was_retried: true });
                basket.items.insert((key, number), if may_be_twice { Item::Out { was_seen: false } } else { item });
            }
            Err(error) if error.outcome() == Outcome::Unknown => {
                basket.kept.unknown += 1;
                basket.items.remove(&(key, number));
            }
            Ok(None) | Err(_) => basket.kept.refused += 1,
        }
    }

    async fn in_hash(&self, key: &str, number: u64, adds: bool) -> Result<Option<Item>, Error> {
        let (kind, field) = (Kind::Hash, Bytes::from(number.to_string()));
        let command = if adds {
            Command::put(kind, vec![field, "1".into()])
        } else {
            Command::Remove { kind, names: vec![field] }
        };
        let written = self.bucket.edit(key, command).at_level(self.level.write).await?;
        Ok(Some(match adds {
            true => Item::In { was_retried: written.sendings() > 1 },
            false => Item::Out { was_seen: written.result().is_some_and(|removed| removed == "1") },
        }))
    }

    /// Adds or removes an item in a cart that is one value. Returns `None` upon a conflict.
    async fn in_value(&self, key: &str, number: u64, adds: bool) -> Result<Option<Item>, Error> {
        let read = self.bucket.get(key).at_level(self.level.read).await?;
        let mut items = items(&read);
        let was_seen = items.remove(&number);
        items.extend(adds.then_some(number));
        let value = items.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
        let is_done = match read.token().filter(|_| self.level.write == Level::Linearizable) {
            Some(token) => self.bucket.cas(key).expect(token).set(value).await?.is_applied(),
            None => self.bucket.put(key, value).at_level(self.level.write).await.map(|_| true)?,
        };
        Ok(is_done.then_some(if adds { Item::In { was_retried: false } } else { Item::Out { was_seen } }))
    }
}
