//! Queries of collections. All pages of an answer must agree with the version that the first has read.

use std::ops::Bound;

use bytes::Bytes;
use quorate_protocol::api::collection::query::{Answer, Found, Query, Select, Step};
use quorate_protocol::api::collection::{Collection, End, Kind};
use quorate_protocol::api::message::{Paging, QueryReply, QueryRequest, ReadRequest};
use quorate_protocol::{Context, Level, Tick};

use super::{NAMES, Seer, Sighting, Typed, latest_ms, name};
use crate::call::{Reply, Request, opened};
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::random::Random;
use crate::teller::Teller;

/// A query with its whole answer.
#[derive(Debug)]
pub(super) struct Queried {
    key: Key,
    query: Query,
    context: Context,
    found: Found,
    at: Tick,
}

impl Teller {
    pub(super) async fn query(&self, key: Key, kind: Kind, level: Level) {
        let queried = self.all_pages(key, level, self.draw(|random| drawn(random, kind))).await;
        self.desk.borrow_mut().via = None;
        self.books.borrow_mut().types.queried.extend(queried);
    }

    async fn all_pages(&self, key: Key, level: Level, query: Query) -> Option<Queried> {
        let (first, mut found) = self.page(key, level, &query, Paging::First).await?;
        // Some clients give up, and leave their pin behind.
        self.draw(|random| random.chance(850)).then_some(())?;
        self.desk.borrow_mut().via = Some(first.read.receipt.coordinator);
        while let Some((skip, count)) = found.rest {
            let paging = Paging::Next(first.pin.expect("an answer that is cut has a pin"));
            let (_, next) = self.page(key, level, &Query { skip, count, ..query.clone() }, paging).await?;
            found = Found { words: [found.words, next.words].concat(), ..next };
        }
        Some(Queried { key, query, context: opened(&first.read.context), found, at: self.now() })
    }

    async fn page(&self, key: Key, level: Level, query: &Query, paging: Paging) -> Option<(QueryReply, Found)> {
        let micros_left = self.options.client.deadline_micros;
        let read = ReadRequest {
            bucket: BUCKET,
            key: key.name(),
            level: Some(level),
            seen: None,
            micros_left,
            shows_newest: false,
        };
        let request = Request::Query(QueryRequest { read, steps: vec![Step::Query(query.clone())], paging });
        let Reply::Query(mut reply) = self.send(None, |_| request.clone()).await.ok()? else {
            unreachable!("it was a query")
        };
        let Some(Ok(Answer::Found(found))) = reply.answers.pop() else { unreachable!("a key keeps its type") };
        assert!(found.rest != Some((query.skip, query.count)), "each page of an answer has an entry");
        Some((reply, found))
    }
}

impl Typed {
    /// Compares each query's answer with the versions that replicas have held under the answer's context.
    pub(super) fn judge_queries(&self) -> Option<Violation> {
        self.queried.iter().find_map(|Queried { key, query, context, found, at }| {
            let is_same =
                |it: &&Sighting| it.key == *key && matches!(it.by, Seer::Replica(_)) && it.held.context() == context;
            let mut expected = Vec::new();
            for Sighting { held, .. } in self.sightings.iter().filter(is_same) {
                let empty = Collection { kind: query.kind, words: Vec::new() };
                let whole = held.visible().pop().and_then(|(_, newest)| Collection::of(&newest.body));
                expected.push(query.of(whole.as_ref().unwrap_or(&empty)));
                expected.extend(held.has_expired(latest_ms(*at)).then(|| query.of(&empty)));
            }
            let right = expected.first().filter(|_| !expected.contains(found))?;
            Some(Violation::new("query-wrong", format!("{query:?} of {key} {context} finds {found:?}, not {right:?}")))
        })
    }
}

fn drawn(random: &mut Random, kind: Kind) -> Query {
    let score = Bytes::from((random.below(1_200) * 1_000_000).to_string());
    let select = match (kind, random.below(8)) {
        (_, 0..3) => Select::Ranks(0, -1),
        (Kind::List, _) | (_, 3) => Select::Ranks(random.pick(&[1, 3, -5]), random.pick(&[4, 9, -2])),
        (Kind::SortedSet, 4) => Select::Scores(Bound::Excluded(score), Bound::Unbounded),
        (Kind::SortedSet, 5) => Select::Member(name(random, NAMES)),
        (_, 6) => Select::Names(Bound::Unbounded, Bound::Included(name(random, NAMES))),
        _ => Select::Named((0..6).map(|_| name(random, NAMES)).collect()),
    };
    let (from, skip) = (random.pick(&[End::Front, End::Back]), random.pick(&[0, 0, 2]));
    Query { kind, select, from, skip, count: random.pick(&[5, 12, u64::MAX]) }
}
