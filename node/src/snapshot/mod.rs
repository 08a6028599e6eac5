//! Cluster snapshots: all keys as of one instant, for backups.
//!
//! **Promise.** A snapshot has every write that a majority had stored at its instant, and none that began after it.
//! Each transaction is in it whole or not at all. No clock is involved.
//!
//! ```text
//!   coordinator   --Freeze-->         <--Frozen--    | the instant |   --Thaw-->          <--Thawed--
//!   each replica     holds its commits, takes a snapshot of its disk      commits again
//! ```
//!
//! **Rules.**
//! - *Upon a frozen majority of each partition*: thaw those nodes, and release the others. Their disks are now what a
//!   power failure of the whole cluster would have left.
//! - *Upon a node that has not held its commits until the thaw*: fail.
//! - *Upon a read*: ask the same majority each time, and merge its records as `recovery` says.
//! - *Upon a failure of one of those nodes*: fail. Another majority might resolve an undecided key differently.
//!
//! [`participant`] is the replica's side. `docs/internals/design/backups.md` has the reasons.

mod collections;
pub mod message;
pub mod participant;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures::StreamExt;
use futures::future::{join, join_all, try_join_all};
use futures::stream::FuturesUnordered;
use quorate_protocol::api::failure::{Failure, Reason, ReplicaStatus};
use quorate_protocol::api::snapshot::{
    HOLD_MICROS_MAX, KeyPage, Query, Selection, SnapshotId, SnapshotKey, SnapshotReply, SnapshotRequest, Sums,
};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::membership::register;
use quorate_protocol::quorum::tally::{Needed, shown_count};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StoredPart;
use quorate_protocol::transaction::votes::Transaction;
use quorate_protocol::{Body, BucketId, Defect, Level, OpId, Tick};
use quorate_ring::{NodeId, PreferenceList};

use self::collections::Reader;
use self::message::{Frozen, FrozenAt, Request, Response};
use self::participant::{LEASE_MICROS, Local, SNAPSHOTS_MAX};
use self::recovery::Recovered;
use crate::membership::placement::former_missing;
use crate::message::{NoAnswer, TaskRequest, TaskResponse};
use crate::task::{Signal, lock, wait};
use crate::transaction::commit::is_long;
use crate::{Env, Node};

/// The snapshots of one process.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The snapshots that this process coordinates, each with the tick at which the process last renewed the leases.
    coordinated: Mutex<BTreeMap<SnapshotId, (Tick, Arc<Cut>)>>,
    /// The snapshots of this node's own disk.
    local: Mutex<BTreeMap<SnapshotId, Local>>,
    has_new_deadline: Signal,
}

/// A consistent cut: which nodes' snapshots stand for the cluster.
#[derive(Debug)]
struct Cut {
    id: SnapshotId,
    /// The nodes, each with the tick at which it froze.
    nodes: BTreeMap<NodeId, FrozenAt>,
    /// The replicas from which each part is read.
    readers: BTreeMap<StoredPart, Vec<NodeId>>,
    /// The time by which values count as expired.
    at_ms: u64,
    /// Whether each long transaction that holds keys in the snapshot is committed. Without this cache, each key of a
    /// transaction would read all its other keys.
    outcomes: Mutex<BTreeMap<OpId, bool>>,
}

/// Serves a client's call.
///
/// # Errors
/// Too few replicas have frozen in time, or one has lost its snapshot since.
pub async fn serve(node: &Node<impl Env>, id: SnapshotId, request: SnapshotRequest) -> Result<SnapshotReply, Failure> {
    node.serves()?;
    match request {
        SnapshotRequest::Begin { level, hold_micros } => begin(node, id, (level, hold_micros), &[]).await,
        SnapshotRequest::BeginWithout { level, hold_micros, buckets } => {
            begin(node, id, (level, hold_micros), &buckets).await
        }
        SnapshotRequest::Read(part, Query::Sums(known)) => {
            renewed(node, id).await?.sums(node, part, known).await.map(SnapshotReply::Sums)
        }
        SnapshotRequest::Read(part, Query::Page(selection)) => {
            renewed(node, id).await?.values(node, part, selection).await.map(SnapshotReply::Page)
        }
        SnapshotRequest::Read(_, Query::Pages(..)) => Err(Refusal::Malformed.into()),
        SnapshotRequest::End => {
            let ended = lock(&node.snapshots.coordinated).remove(&id);
            let nodes = ended.map(|(_, cut)| cut.nodes.keys().copied().collect());
            notify(node, id, nodes.unwrap_or_default(), Request::Release).await;
            Ok(SnapshotReply::Ended)
        }
    }
}

async fn begin(
    node: &Node<impl Env>,
    id: SnapshotId,
    (level, hold_micros): (Level, u64),
    left_out: &[BucketId],
) -> Result<SnapshotReply, Failure> {
    // The freeze and the thaw each take a round trip.
    let hold_micros = hold_micros.saturating_add(2 * node.peers.round_trip_micros());
    let (layout, hold_micros) = (node.layout(), hold_micros.min(HOLD_MICROS_MAX));
    let mut quorums = Quorums::new(&layout, level, !node.options().has(Defect::BackupOfMinority));
    let left_out = BTreeSet::from_iter(left_out.iter().filter_map(|bucket| layout.keyspace(*bucket)));
    quorums.open.retain(|part, _| !left_out.contains(&part.0));
    for part in quorums.open.keys().filter(|_| level == Level::All) {
        check_handed_over(&layout, *part, |former| node.is_up(former))?;
    }
    let asked = quorums.reachable(|replica| node.is_up(replica))?;
    let freeze = |to| {
        let response = ask(node, to, id, Request::Freeze { epoch: layout.epoch(), hold_micros }, hold_micros);
        async move { (to, response.await) }
    };
    let mut responses: FuturesUnordered<_> = asked.iter().copied().map(freeze).collect();
    let (mut nodes, mut directories) = (BTreeMap::new(), Vec::new());
    let collect = async {
        while !quorums.open.is_empty()
            && let Some((from, response)) = responses.next().await
        {
            if let Ok(Response::Frozen(Frozen { at, directory, parts })) = response {
                quorums.add(from, parts);
                nodes.insert(from, at);
                directories.push(directory);
            }
        }
    };
    wait(node, collect, node.now().after(hold_micros)).await;
    let at_ms = node.earliest_ms();
    let thaw = async {
        let readers = quorums.met()?;
        let thaws: Vec<_> = nodes.iter().map(|(to, at)| ask(node, *to, id, Request::Thaw(*at), hold_micros)).collect();
        try_join_all(thaws).await.map(|_thawed| readers)
    };
    let late = asked.iter().copied().filter(|it| !nodes.contains_key(it)).collect();
    let thaw_or_release = async {
        let thawed = thaw.await;
        if thawed.is_err() {
            notify(node, id, nodes.keys().copied().collect(), Request::Release).await;
        }
        thawed
    };
    let readers = join(thaw_or_release, notify(node, id, late, Request::Release)).await.0?;
    let mut coordinated = lock(&node.snapshots.coordinated);
    let idlest = coordinated.iter().min_by_key(|(_, (renewed, _))| *renewed).map(|(id, _)| *id);
    if let Some(idlest) = idlest.filter(|_| coordinated.len() >= SNAPSHOTS_MAX) {
        coordinated.remove(&idlest);
    }
    coordinated
        .entry(id)
        .or_insert((node.now(), Arc::new(Cut { id, nodes, readers, at_ms, outcomes: Mutex::default() })));
    Ok(SnapshotReply::Begun { layout: Arc::clone(&layout), directories })
}

/// Refuses a snapshot at `all` of a part that a former replica has yet to hand over. That replica may hold the only
/// copy of a write at `one`.
fn check_handed_over(layout: &Layout, part: StoredPart, is_up: impl Fn(NodeId) -> bool) -> Result<(), Failure> {
    let Some(placed) = layout.of_part(part) else { return Ok(()) };
    let Some(&former) = placed.leaving.iter().find(|former| !layout.is_given_up(**former)) else { return Ok(()) };
    Err(former_missing(placed, former, if is_up(former) { ReplicaStatus::Waiting } else { ReplicaStatus::Down }))
}

/// Counts the frozen replicas of each part.
struct Quorums<'a> {
    /// The parts that lack replicas.
    open: BTreeMap<StoredPart, (Needed, &'a PreferenceList)>,
    readers: BTreeMap<StoredPart, Vec<NodeId>>,
    needs_quorum: bool,
}

impl<'a> Quorums<'a> {
    fn new(layout: &'a Layout, level: Level, needs_quorum: bool) -> Self {
        let needed = if level == Level::All { Needed::all } else { Needed::majority };
        let quorum = |part| layout.of_part(part).map(|placed| (part, (needed(&placed.homes), &placed.homes)));
        let open = layout.parts().into_iter().filter(|part| part.0 != register::BUCKET).filter_map(quorum).collect();
        Self { open, readers: BTreeMap::new(), needs_quorum }
    }

    /// Returns the replicas that are up, or fails if they are too few. So no node holds its commits for a snapshot that
    /// cannot succeed.
    fn reachable(&self, is_up: impl Fn(NodeId) -> bool) -> Result<BTreeSet<NodeId>, Reason> {
        if let Some((needed, homes)) = self.open.values().find(|(needed, homes)| !needed.is_met(homes, &is_up)) {
            let alive = u8::try_from(shown_count(homes, &is_up)).unwrap_or(u8::MAX);
            return Err(Reason::Unreachable { needed: needed.count(), alive });
        }
        Ok(self.open.values().flat_map(|(_, homes)| homes.iter()).filter(|replica| is_up(*replica)).collect())
    }

    fn add(&mut self, replica: NodeId, parts: Vec<StoredPart>) {
        for part in parts {
            let Some((needed, homes)) = self.open.get(&part) else { continue };
            let readers = self.readers.entry(part).or_default();
            readers.push(replica);
            if !self.needs_quorum || needed.is_met(homes, |home| readers.contains(&home)) {
                self.open.remove(&part);
            }
        }
    }

    fn met(self) -> Result<BTreeMap<StoredPart, Vec<NodeId>>, Failure> {
        let Some((part, (needed, _))) = self.open.first_key_value() else { return Ok(self.readers) };
        let answered = u8::try_from(self.readers.get(part).map_or(0, Vec::len)).unwrap_or(u8::MAX);
        Err(Reason::Unavailable { needed: needed.count(), answered }.into())
    }
}

/// Finds the cut of a snapshot. Now and then renews the leases of all the cut's nodes, since hours may pass between two
/// reads from one node.
async fn renewed(node: &Node<impl Env>, id: SnapshotId) -> Result<Arc<Cut>, Failure> {
    let (cut, is_due) = {
        let mut coordinated = lock(&node.snapshots.coordinated);
        let (renewed, cut) = coordinated.get_mut(&id).ok_or(Refusal::Expired)?;
        let is_due = node.now().since(*renewed) >= LEASE_MICROS / 8;
        *renewed = if is_due { node.now() } else { *renewed };
        (Arc::clone(cut), is_due)
    };
    if is_due {
        notify(node, id, cut.nodes.keys().copied().collect(), Request::Renew).await;
    }
    Ok(cut)
}

impl Cut {
    async fn read(&self, node: &Node<impl Env>, part: StoredPart, query: Query) -> Result<Vec<Response>, Failure> {
        let (readers, within) =
            (self.readers.get(&part).ok_or(Refusal::Malformed)?, node.settings.timing.answer_within);
        let read = |to| ask(node, to, self.id, Request::Read(self.nodes[&to], part, query.clone()), within);
        try_join_all(readers.iter().copied().map(read).collect::<Vec<_>>()).await
    }

    async fn sums(&self, node: &Node<impl Env>, part: StoredPart, known: Option<u64>) -> Result<Sums, Failure> {
        let mut responses = self.read(node, part, Query::Sums(known)).await?;
        match responses.iter().filter(|it| **it == Response::Sums(Sums::Unchanged)).count() {
            0 => {}
            all if all == responses.len() => return Ok(Sums::Unchanged),
            _ => responses = self.read(node, part, Query::Sums(None)).await?,
        }
        let leaves = |response| if let Response::Sums(Sums::Leaves(leaves)) = response { Some(leaves) } else { None };
        Ok(responses.into_iter().map(leaves).collect::<Option<_>>().map_or(Sums::Unknown, recovery::agreed_sums))
    }

    async fn page(
        &self,
        node: &Node<impl Env>,
        part: StoredPart,
        selection: Selection,
    ) -> Result<KeyPage<Recovered>, Failure> {
        let is_by_leaf = matches!(selection, Selection::Leaves { .. });
        let responses = self.read(node, part, Query::Page(selection)).await?;
        let page = |response| if let Response::Page(page) = response { Ok(page) } else { Err(Refusal::Malformed) };
        Ok(recovery::merge(responses.into_iter().map(page).collect::<Result<_, _>>()?, is_by_leaf))
    }

    async fn values(
        &self,
        node: &Node<impl Env>,
        part: StoredPart,
        selection: Selection,
    ) -> Result<KeyPage<Vec<Body>>, Failure> {
        let (selection, pieces) = match selection {
            Selection::Pieces { key, kind, after } => (Selection::Keys(vec![key]), Some((kind, after))),
            keys => (keys, None),
        };
        let page = self.page(node, part, selection).await?;
        let mut keys = Vec::with_capacity(page.keys.len());
        for SnapshotKey { key, leaf, mut print, content: mut recovered } in page.keys {
            let polls = !node.options().has(Defect::BackupIgnoresVotes);
            if let Some(transaction) = recovered.writer().filter(|_| polls) {
                // The values depend on other keys, so the next snapshot may have other values for the same record.
                print = None;
                if self.is_committed(node, &transaction).await? {
                    let mut reader = Reader::new(node, self, part, &key);
                    recovered =
                        reader.run(|pager| recovered.clone().committed(pager)).await?.ok_or(Refusal::TooLarge)?;
                }
            }
            let (reader, versions) = (Reader::new(node, self, part, &key), recovered.versions());
            let content = match pieces {
                Some((kind, after)) => return reader.pieces(&versions, kind, after).await,
                None => reader.values(versions).await?,
            };
            keys.push(SnapshotKey { key, leaf, print, content });
        }
        Ok(KeyPage { keys, more: page.more })
    }

    async fn is_committed(&self, node: &Node<impl Env>, transaction: &Transaction) -> Result<bool, Failure> {
        if let Some(known) = lock(&self.outcomes).get(&transaction.id) {
            return Ok(*known);
        }
        let is_committed = self.have_all_voted(node, transaction).await?;
        lock(&self.outcomes).extend(is_long(transaction).then_some((transaction.id, is_committed)));
        Ok(is_committed)
    }

    /// Whether all keys of a transaction have voted yes in this snapshot. No key drops its yes vote while another key
    /// is held. For a bulk transaction, only the commit at its primary key counts.
    async fn have_all_voted(&self, node: &Node<impl Env>, transaction: &Transaction) -> Result<bool, Failure> {
        let mut all_yes = !transaction.is_bulk();
        for name in transaction.keys.primary().map_or_else(|| transaction.keys.to_vec(), |primary| vec![primary]) {
            let part = node.locate(name.bucket, &name.key).part();
            let page = if self.readers.contains_key(&part) {
                self.page(node, part, Selection::Keys(vec![name.key.clone()])).await?
            } else {
                KeyPage::default()
            };
            match page.keys.first().and_then(|key| key.content.vote(transaction)) {
                Some(vote) if !vote.holds() => return Ok(true),
                vote => all_yes &= vote.is_some(),
            }
        }
        Ok(all_yes)
    }
}

/// Sends a snapshot request to a node, which may be this node, and returns the response.
async fn ask(
    node: &Node<impl Env>,
    to: NodeId,
    id: SnapshotId,
    request: Request,
    micros: u64,
) -> Result<Response, Failure> {
    if to == node.me() {
        return Ok(participant::answer(node, id, request).await?);
    }
    match node.env.ask(to, TaskRequest::Snapshot(id, request), micros).await {
        Ok(TaskResponse::Snapshot(response)) => Ok(response),
        Ok(TaskResponse::Refused(refusal)) => Err(refusal.into()),
        Ok(_) => Err(Refusal::Malformed.into()),
        Err(NoAnswer::Overloaded) => Err(Reason::Overloaded.into()),
        Err(NoAnswer::TimedOut) => Err(Reason::TimedOut { needed: 1, answered: 0 }.into()),
        Err(NoAnswer::Unreachable | NoAnswer::Broken) => Err(Reason::Unreachable { needed: 1, alive: 0 }.into()),
    }
}

/// Sends a snapshot request to several nodes, and ignores their responses. Delivery is best effort.
async fn notify(node: &Node<impl Env>, id: SnapshotId, nodes: Vec<NodeId>, request: Request) {
    join_all(nodes.into_iter().map(|to| ask(node, to, id, request.clone(), crate::task::note_within(node, to)))).await;
}
