//! Layout polling: a node periodically checks the Paxos register that holds the cluster layout. The node asks a
//! majority only for their ballots, and reads the layout if those have changed.
//!
//! **Promise.** A node skips the read only if the register has chosen no state since the node's last read.
//!
//! A state that is chosen later has a higher ballot, and every majority has a replica that has accepted that ballot or
//! a higher one.

use futures::future::join_all;
use quorate_protocol::membership::layout::Group;
use quorate_protocol::membership::register;
use quorate_protocol::paxos::message::View;
use quorate_protocol::paxos::{Ballot, PaxosReply, PaxosRequest};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_ring::{NodeId, RingEpoch};

use super::layout::{AgreeError, agree};
use crate::message::{Calls, ReplicaCall, TaskRequest, TaskResponse};
use crate::replica::disk_latency::preferred;
use crate::replica::loading::load;
use crate::replica::serve;
use crate::task::{note_within, wait};
use crate::{Env, Node};

/// The ballot of a state that was chosen before the node's last read, and the ring epoch that the node had then.
#[derive(Default)]
pub(super) struct Glance(Option<(Ballot, RingEpoch)>);

impl Glance {
    /// Reads the register and applies its layout, unless the register is known to be unchanged.
    pub(super) async fn read_if_changed(&mut self, node: &Node<impl Env>) -> Result<(), AgreeError> {
        let asked = node.moment();
        let (epoch, views) = (node.epoch(), views_of_majority(node).await.unwrap_or_default());
        let highest = views.iter().map(|view| view.accepted).max();
        let is_same = |(ballot, at)| at == epoch && highest == Some(ballot);
        if self.0.is_some_and(is_same) {
            node.renew_trust(asked);
            return Ok(());
        }
        self.0 = None;
        agree(node, None).await?;
        let is_chosen = |ballot: &Ballot| ballot.is_zero() || views.iter().any(|view| view.decided == *ballot);
        self.0 = highest.filter(is_chosen).map(|ballot| (ballot, epoch));
        Ok(())
    }
}

/// Asks the nearest majority of the register's replicas for their ballots. None unless all of those answer.
async fn views_of_majority(node: &Node<impl Env>) -> Option<Vec<View>> {
    let (epoch, homes) = (node.epoch(), node.layout().of(Group::OF_LAYOUT).homes.clone());
    let up = preferred(node, homes.iter().filter(|it| node.is_up(*it)), node.now());
    let is_majority = |count: &usize| Needed::majority(&homes).is_met(&homes, |it| up[..*count].contains(&it));
    let asked = &up[..(1..=up.len()).find(is_majority)?];
    join_all(asked.iter().map(|replica| view_of(node, *replica, epoch))).await.into_iter().collect()
}

async fn view_of(node: &Node<impl Env>, replica: NodeId, epoch: RingEpoch) -> Option<View> {
    let request = ReplicaRequest::Paxos { epoch, request: PaxosRequest::Read { full: false } };
    let micros_left = note_within(node, replica);
    let reply = if replica == node.me() {
        let key = node.locate(register::BUCKET, register::KEY);
        wait(node, load(node, &key), node.now().after(micros_left)).await.then_some(())?;
        serve(node, &key, &request, true).reply
    } else {
        let call = ReplicaCall { bucket: register::BUCKET, key: register::KEY.into(), micros_left, request };
        let response = node.env.ask(replica, TaskRequest::Replica(Calls(vec![call])), micros_left).await;
        let Ok(TaskResponse::Replica(mut replies)) = response else { return None };
        replies.pop()?
    };
    let ReplicaReply::Paxos(reply) = reply else { return None };
    if let PaxosReply::View(view) = *reply { Some(view) } else { None }
}
