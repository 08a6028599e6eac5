//! The node's [`Observer`] under simulation: turns its events into facts for the checker.

use std::sync::Arc;

use quorate_node::coordinator::operation::Task;
use quorate_node::env::{Event, Observer, Step};
use quorate_node::replica::Terms;
use quorate_protocol::machine::Input;
use quorate_protocol::notes::{Mark, Notes};
use quorate_protocol::paxos::{PaxosReply, PaxosRequest};
use quorate_protocol::replica::record::Role;
use quorate_protocol::replica::{Mint, Minted, Minting, Refusal, ReplicaReply, ReplicaRequest, Seen, apply};
use quorate_protocol::version::siblings::Known;
use quorate_protocol::{Actor, KeyRecord, Siblings};

use super::chain::Basis;
use super::executor::Handle;
use super::{Action, Env, MintRecord, Node};
use crate::census::{ChainPosition, Sight};
use crate::judge::Violation;
use crate::message::Key;
use crate::options::Traffic;

impl Observer for Handle {
    type Trace = Basis;

    fn observe(&self, event: Event<'_, Basis>) {
        self.with(|node, env| match event {
            Event::Mark(mark) => env.actions.push(Action::Mark(mark)),
            Event::Operation(task, step) => node.observe_step(env, task, step),
            Event::Serving(key, request) => {
                let only_reads = matches!(
                    request,
                    ReplicaRequest::Read { .. }
                        | ReplicaRequest::QuorumRead { .. }
                        | ReplicaRequest::SessionRead { .. }
                        | ReplicaRequest::Announce { .. }
                        | ReplicaRequest::Paxos { request: PaxosRequest::Read { .. }, .. }
                );
                env.actions.extend((only_reads && node.is_quarantined()).then(|| Action::ReadRolledBack(Key::of(key))));
                node.process.record_before = (!only_reads).then(|| node.latest(env, Key::of(key)));
            }
            Event::Served(key, request, terms, reply) => node.observe_served(env, Key::of(key), request, terms, reply),
            Event::Minting(key, role) => {
                node.process.record_before = (role == Role::Home).then(|| node.latest(env, Key::of(key)));
            }
            Event::Minted(key, write, minted) => node.observe_minted(env, Key::of(key), write, minted),
            Event::LayoutSwitched(_, layout, _) => node.layout = Arc::clone(layout),
            Event::LayoutApplied(layout) => env.actions.push(Action::Layout(Arc::clone(layout))),
            Event::Taken(from) => env.actions.push(Action::Taken(from)),
            Event::Purged(key, purge, is_gone) => {
                let has_paxos = purge.deleted.each_actor().any(|actor| matches!(actor, Actor::Chain(_)));
                env.actions.extend(is_gone.then_some(Action::Mark(Mark::KeyPurged)));
                env.actions.extend((is_gone && has_paxos).then_some(Action::Mark(Mark::ChainPurged)));
                env.actions.push(Action::Purged(Key::of(key), purge.deleted.clone()));
            }
            _ => {}
        });
    }
}

impl Node {
    fn observe_step(&mut self, env: &mut Env<'_>, task: &mut Task<Basis>, step: Step<'_>) {
        let (key, basis) = (Key::of(task.key.stored()), &mut task.trace);
        match step {
            Step::Input(proposer, input) => {
                if let Input::Reply { from, reply } = input
                    && *from == self.id
                {
                    say(env, key, reply);
                }
                proposer.inspect(|proposer| basis.hear(proposer, input));
            }
            Step::Request(proposer, _, ReplicaRequest::Paxos { request, .. }) => {
                env.actions.extend(basis.proposed(proposer, request).map(|sight| Action::Chain(key, sight)));
            }
            Step::HintDropped(_) => env.actions.push(Action::Mark(Mark::HintRefused)),
            Step::ProposerStarted(proposer, prepared) => *basis = Basis::of(proposer, prepared),
            Step::Submitted(proposer, ticket) => basis.take(proposer, ticket),
            Step::Decided(ticket, _) if basis.has_joined(ticket) => {
                env.actions.push(Action::Chain(key, Sight::AnsweredEarly))
            }
            Step::Waiting(proposer) => basis.rest(proposer),
            Step::Ended => self.process.awaited.retain(|(number, _)| *number != task.id.number),
            Step::Request(..) | Step::Decided(..) | Step::HintWritten | Step::Answering | Step::CutShort => {}
        }
    }

    fn observe_served(
        &mut self,
        env: &mut Env<'_>,
        key: Key,
        request: &ReplicaRequest,
        terms: &Terms,
        reply: &ReplicaReply,
    ) {
        let Some(before) = self.process.record_before.take() else { return };
        let after = self.latest(env, key);
        if let ReplicaRequest::Paxos { request: PaxosRequest::Learn { state: None, .. }, .. } = request
            && *reply == ReplicaReply::Paxos(Box::new(PaxosReply::Learned))
        {
            let mut long = before.clone();
            apply(&mut long, &terms.partition, request, terms.options, &mut Notes::default());
            // A merge that needs pages has no short way.
            let is_short = long.eventual.is_settled() && long.eventual.is_paged() == after.eventual.is_paged();
            assert!(after == long || !is_short, "the short way of a Learn leads where the long one does");
        }
        if let (ReplicaRequest::Offer { offer, .. }, ReplicaReply::Stored) = (request, reply) {
            env.actions.push(Action::OfferStored(key, offer.write.dot));
        }
        if *reply == ReplicaReply::Refused(Refusal::BallotUsedTwice) {
            env.actions.push(Action::Chain(key, Sight::BallotTwice));
        }
        if after != before {
            note_change(env, key, &before, &after);
        }
        if after.eventual != before.eventual {
            self.observe_view(env, key, &after.eventual);
        }
    }

    fn observe_view(&self, env: &mut Env<'_>, key: Key, view: &Siblings) {
        if env.options.traffic == Traffic::Types && key != Key::REGISTER {
            let held = self.disk.current().with_pages(key, env.options.core, |pager| view.inline(pager));
            env.actions.extend(held.map(|held| Action::Holds(key, held)));
        }
    }

    fn observe_minted(&mut self, env: &mut Env<'_>, key: Key, write: &Mint, minted: &Minted) {
        let before = self.process.record_before.take();
        let held = before.map(|record| write.basis.found.iter().fold(record.eventual, Siblings::merged));
        let (is_stored, retry) = (held.is_some(), write.basis.retry.as_ref());
        let supersedes = retry.map_or(Vec::new(), |retry| retry.earlier.clone());
        env.actions.extend(write.op.filter(|_| retry.is_some_and(|it| !it.is_complete)).map(Action::RetriedUnsure));
        let known = held.as_ref().map(|it| it.context().clone()).unwrap_or_default();
        let sends_all = retry.is_some() || matches!(write.seen, Seen::Partial(_));
        if let Minting::Accepted(_) = write.basis.minting {
            // The draft was recorded.
        } else if let Minted { dot, hlc: Some(hlc), is_retry, .. } = *minted {
            let is_dated_back =
                is_retry || write.basis.was_blind || retry.is_some_and(|_| !minted.context.includes(&known));
            if !is_dated_back && held.iter().filter(|it| it.is_settled()).flat_map(Siblings::stamps).any(|it| it >= hlc)
            {
                let words = format!("{dot} of {key} is not stamped after the versions that its coordinator knew");
                env.actions.push(Action::Broken(Violation::new("stamp-wrong", words)));
            }
            let action = if write.basis.minting == Minting::Draft { Action::Drafted } else { Action::Minted };
            env.actions.push(action(MintRecord {
                key,
                dot,
                op: write.op,
                body: write.body.clone(),
                covers: if sends_all { &minted.context } else { minted.delta.context() }.clone(),
                past: past(held, write, minted),
                supersedes,
                is_blind: write.seen == Seen::Blind && retry.is_none(),
                hlc,
                is_retry,
                result: minted.result.clone(),
            }));
        } else {
            env.actions.extend(write.op.map(|op| Action::WroteBack(key, op, supersedes)));
        }
        if is_stored {
            let view = self.latest(env, key).eventual;
            self.observe_view(env, key, &view);
        }
    }
}

/// Returns the dots that a write knew, for each CRDT field. `held` are the versions that the write's coordinator held
/// or had found.
fn past(held: Option<Siblings>, write: &Mint, minted: &Minted) -> Known {
    match (held, &write.seen) {
        (Some(held), Seen::Blind)
            if write.edit.is_some() || write.basis.retry.is_none() || minted.context.includes(held.context()) =>
        {
            held.known().clone()
        }
        // The write's delta is the coordinator's whole state.
        (Some(_), Seen::Blind) | (_, Seen::Partial(_)) => minted.context.clone().into(),
        _ => minted.delta.known().clone(),
    }
}

/// Records the promise or acceptance in a replica's Paxos reply, at the moment of the reply.
pub(super) fn say(env: &mut Env<'_>, key: Key, reply: &ReplicaReply) {
    let ReplicaReply::Paxos(reply) = reply else { return };
    let sight = match &**reply {
        PaxosReply::Accepted { ballot } => Sight::Voted(*ballot),
        PaxosReply::Promised { ballot, .. } | PaxosReply::PromisedOwn { ballot, .. } => Sight::Promised(*ballot),
        PaxosReply::View(_) | PaxosReply::Rejected(_) | PaxosReply::Dirty { .. } | PaxosReply::Learned => return,
    };
    env.actions.push(Action::Chain(key, sight));
}

/// Reports how the Paxos state of a record has changed.
fn note_change(env: &mut Env<'_>, key: Key, before: &KeyRecord, after: &KeyRecord) {
    let (from, to) = (ChainPosition::of(&before.paxos), ChainPosition::of(&after.paxos));
    if from != to {
        env.actions.push(Action::Chain(key, Sight::Moved { before: from, after: to }));
    }
    let known: Vec<_> = before.eventual.live().map(|(dot, _)| dot).collect();
    let is_new = |dot| matches!(dot, quorate_protocol::Dot { actor: Actor::Chain(_), .. }) && !known.contains(&dot);
    let shown: Vec<_> =
        after.eventual.live().filter(|(dot, _)| is_new(*dot)).map(|(dot, version)| (dot, version.clone())).collect();
    if !shown.is_empty() {
        env.actions.push(Action::Chain(key, Sight::Shown(shown)));
    }
}
