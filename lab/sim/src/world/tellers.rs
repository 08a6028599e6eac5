//! Runs the transaction clients ([tellers](crate::teller)), and checks what they have seen.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::task::{Context, Waker};

use futures::future::LocalBoxFuture;
use quorate_protocol::Tick;
use quorate_protocol::api::failure::Failure;
use quorate_ring::NodeId;

use super::{Event, World};
use crate::call::{Caller, Reply, Request, ShortId};
use crate::driver::HEARTBEAT_MICROS;
use crate::fault::FaultKind;
use crate::judge::Violation;
use crate::message::Key;
use crate::options::Traffic;
use crate::teller::{Books, Scripted, Teller, Wish};

/// Time after the heal within which no key is held any more, in microseconds.
const RELEASE_MICROS: u64 = 20_000_000;

/// All transaction clients of a run.
#[derive(Default)]
pub(crate) struct Tellers {
    /// Each client, its task (`None` once finished), and the id of the request that it awaits.
    at_work: Vec<(Teller, Option<LocalBoxFuture<'static, ()>>, u64)>,
    pub(super) books: Rc<RefCell<Books>>,
}

impl fmt::Debug for Tellers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.books.fmt(f)
    }
}

impl World {
    /// Starts the transaction clients. Together they begin at most `operations` before `end`.
    pub(crate) fn open_desks(&mut self, operations: u32, end: Tick) {
        self.tellers.books.borrow_mut().left = operations;
        (0..self.options.clients).for_each(|_| self.hire(|teller| teller.work(end)));
    }

    /// Makes a transaction client change a counter or a set through the node `via`, for scripts.
    pub(crate) fn edit(&mut self, key: Key, edit: Scripted, via: NodeId) {
        self.hire(|teller| {
            teller.desk.borrow_mut().via = Some(via);
            teller.perform(key, edit)
        });
        self.until_tellers_rest();
    }

    /// Checks that the replicas have shown the counts that were made, for scripts.
    pub(crate) fn judge_counts(&self) -> Vec<Violation> {
        self.tellers.books.borrow().types.judge(&self.census, false, false)
    }

    fn hire(&mut self, work: impl FnOnce(Teller) -> LocalBoxFuture<'static, ()>) {
        let number = u8::try_from(self.tellers.at_work.len() + 1).expect("few tellers");
        let teller = Teller::new(number, &Rc::new(self.options.clone()), &self.tellers.books);
        self.tellers.at_work.push((teller.clone(), Some(work(teller)), 0));
        self.poll_teller(number);
    }

    /// Resumes a transaction client whose answer has come, or whose time is up.
    pub(super) fn tell(&mut self, (number, wish): (u8, u64), heard: Option<Result<Reply, Failure>>) {
        let (teller, _, waits_for) = &self.tellers.at_work[usize::from(number) - 1];
        if *waits_for == wish {
            teller.desk.borrow_mut().heard = Some(heard);
            self.poll_teller(number);
        }
    }

    fn poll_teller(&mut self, number: u8) {
        let up: Vec<NodeId> = self.up().collect();
        let (teller, work, waits_for) = &mut self.tellers.at_work[usize::from(number) - 1];
        teller.desk.borrow_mut().now = self.now;
        work.take_if(|work| work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
        *waits_for += 1;
        let (call, desk) = ((number, *waits_for), Rc::clone(&teller.desk));
        let mut desk = desk.borrow_mut();
        let micros_left = self.options.client.deadline_micros;
        let wait = match desk.wish.take() {
            None => return,
            Some(Wish::Pause(micros)) => micros,
            Some(Wish::Answer(request)) => {
                let homes = request.key().map_or(&[][..], |key| self.homes[usize::from(key.0)].as_slice());
                let is_first = !homes.is_empty() && !desk.random.chance(self.options.client.wander_permille);
                let nodes = match self.options.traffic {
                    // Changes merge only if different nodes make them.
                    Traffic::Types if desk.random.chance(850) => homes,
                    _ if is_first && up.contains(&homes[0]) => &homes[..1],
                    _ => &up,
                };
                // A backup fetches each level of a tree of tiny pages by itself, and has no deadline.
                let micros_left = if matches!(request, Request::Snapshot(..)) { 8 * micros_left } else { micros_left };
                let drawn = if nodes.is_empty() { NodeId(1) } else { desk.random.pick(nodes) };
                self.ask((number, Caller::Teller), call.1, desk.via.unwrap_or(drawn), request);
                // The last one, who looks at everything, is patient.
                let is_impatient = number <= self.options.clients && desk.random.chance(300);
                if is_impatient { self.options.client.silence_micros } else { micros_left + micros_left / 8 }
            }
        };
        self.schedule(self.now.after(wait), Event::Teller(call));
    }

    pub(crate) fn until_tellers_rest(&mut self) {
        while self.tellers.at_work.iter().any(|(_, work, _)| work.is_some()) {
            self.run_until(self.now.after(HEARTBEAT_MICROS));
        }
    }

    fn until_released(&mut self) -> Option<Violation> {
        let end = self.now.after(RELEASE_MICROS);
        while self.held().is_some() && self.now < end {
            self.run_until(self.now.after(HEARTBEAT_MICROS));
        }
        self.held()
    }

    /// A transaction that some replica takes for the holder of a key.
    fn held(&self) -> Option<Violation> {
        let away = self.away();
        Key::of_clients(&self.options).find_map(|key| {
            let homes = self.placed(key).homes.iter().filter(|home| !away.contains(home));
            let mut states =
                homes.filter_map(|home| Some((home, self.nodes[&home].view(key).paxos.accepted?.state.clone())));
            let (home, id) =
                states.find_map(|(home, it)| Some((home, it.votes.iter().find(|it| it.holds())?.transaction.id)))?;
            let words =
                format!("{} holds {key} at {home} {} s after the last teller", ShortId(id), RELEASE_MICROS / 1_000_000);
            Some(Violation::new("key-held", words))
        })
    }

    /// Checks, once all faults are healed, that keys are released by themselves, and that all observations of the
    /// transaction clients fit together. `is_whole` says that every key has a majority of its replicas.
    pub(crate) fn judge_tellers(&mut self, is_whole: bool) -> Vec<Violation> {
        self.until_tellers_rest();
        self.run_until(self.now.after(self.options.client.deadline_micros));
        let held = is_whole.then(|| self.until_released()).flatten();
        self.hire(Teller::audit);
        self.until_tellers_rest();
        // The last one is answered before its keys have the outcome.
        let held = held.or(is_whole.then(|| self.until_released()).flatten());
        let Books { accounts, backups, fences, log, types, .. } = &*self.tellers.books.borrow();
        for ended in accounts.endings().chain(log.endings()).chain(types.endings()).chain(backups.endings()) {
            *self.tally.operations.entry(ended).or_default() += 1;
        }
        let found = match self.options.traffic {
            _ if self.options.has_backups() => [backups.judge(is_whole), log.judge(false)].concat(),
            Traffic::Log => log.judge(is_whole),
            Traffic::Types => {
                let may_lose = [FaultKind::FlippedBits, FaultKind::DiskLoss, FaultKind::OldCopy];
                let keeps_all = !self.options.has_moves && may_lose.iter().all(|it| !self.options.faults.contains(it));
                types.judge(&self.census, is_whole, keeps_all)
            }
            _ => [accounts.judge(&self.census, is_whole), fences.judge(&self.census)].concat(),
        };
        found.into_iter().chain(held).collect()
    }
}
