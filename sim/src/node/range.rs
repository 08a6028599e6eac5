//! Pages of scans that this node coordinates, and what it shows of its own keys to others that do.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_node::range::{Found, HeldKey, HeldPage, PATIENCE, Range, Scan, ScanEffect, ScanInput, ScanPlan, may_list};
use quorate_node::{Good, Request, What};
use quorate_protocol::outcome::{Failure, Reason, ReplicaStatus};
use quorate_protocol::replica::Refusal;
use quorate_protocol::{BootId, Context, Level, Tick};
use quorate_ring::{NodeId, PartitionId, RingEpoch};

use super::coordinator::Caller;
use super::{Action, Alarm, Env, Node};
use crate::message::{Address, Key, Payload};
use crate::scan::{Page, PageCall};

/// What nodes say to each other about ranges, and to whoever scans.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Ranging {
    /// A page is wanted.
    Call(PageCall),
    /// This is it.
    Answer((usize, u64), Result<Page, Failure>),
    /// Which keys do you hold?
    Ask(Question, Asked),
    /// These.
    Told(Question, Result<HeldPage, Refusal>),
}

/// Which question it is, as its issuer counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    boot: BootId,
    scan: u64,
    number: usize,
}

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    epoch: RingEpoch,
    partitions: Vec<PartitionId>,
    range: Range,
    with_values: bool,
    keys_max: u32,
}

impl fmt::Display for Ranging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = |after: Option<&Bytes>| after.map_or("the start".to_owned(), |after| Key::named(after).to_string());
        match self {
            Self::Call(call) => write!(f, "scan from {} at {}", key(call.range.after.as_ref()), call.level),
            Self::Answer(_, Ok(page)) => page.fmt(f),
            Self::Answer(_, Err(failure)) => write!(f, "no page: {failure}"),
            Self::Ask(question, asked) => {
                let partitions = asked.partitions.iter().map(|partition| format!(" k{}", partition.0));
                write!(f, "range{} from {}", partitions.collect::<String>(), key(asked.range.after.as_ref()))?;
                write!(f, " scan={}.{}", question.scan, question.number)
            }
            Self::Told(question, Ok(page)) => {
                f.write_str("holds")?;
                page.keys
                    .iter()
                    .try_for_each(|held| write!(f, " {} {}", Key::named(&held.key), held.siblings.context()))?;
                page.refused.iter().try_for_each(|(partition, why)| write!(f, ", k{} {why}", partition.0))?;
                let end = page.until.as_ref().map_or("the end".to_owned(), |until| Key::named(until).to_string());
                write!(f, " up to {end} scan={}.{}", question.scan, question.number)
            }
            Self::Told(question, Err(refusal)) => write!(f, "{refusal} scan={}.{}", question.scan, question.number),
        }
    }
}

/// Pages under way.
#[derive(Debug, Default)]
pub(super) struct Scans {
    scans: BTreeMap<u64, Coordinated>,
    last: u64,
    /// What reads of keys have found.
    pub(super) read: Vec<(u64, Key, Result<Good, Failure>)>,
}

#[derive(Debug)]
struct Coordinated {
    scan: Scan,
    call: PageCall,
    epoch: RingEpoch,
    deadline: Tick,
}

impl Node {
    pub(super) fn hear_of_range(&mut self, env: &mut Env<'_>, from: Address, said: Ranging) {
        match said {
            Ranging::Call(call) => self.begin_page(env, call),
            Ranging::Answer(..) => {}
            Ranging::Ask(question, asked) => {
                let held = self.refusal().map_or_else(|| Ok(self.held(env, &asked)), Err);
                self.send(env, from, Payload::Range(Box::new(Ranging::Told(question, held))));
            }
            Ranging::Told(Question { boot, scan, number }, held) if boot == self.identity().boot => {
                let held = held.map_err(ReplicaStatus::Refused);
                self.scan_on(env, scan, ScanInput::Held(number, held));
            }
            Ranging::Told(..) => {}
        }
    }

    fn begin_page(&mut self, env: &mut Env<'_>, call: PageCall) {
        if let Some(refusal) = self.refusal() {
            return self.answer_page(env, &call, Err(Failure::refused(Reason::Refused { refusal })));
        }
        let (level, keys_max) = (call.level, call.keys_max);
        let homes: BTreeMap<_, _> =
            Key::of_clients(env.options).map(|key| (key.partition(), self.placed(key).homes.clone())).collect();
        let mut preferred: Vec<NodeId> = (1..=env.options.nodes).map(|number| NodeId(number.into())).collect();
        env.random.shuffle(&mut preferred);
        preferred.sort_by_key(|node| (!self.is_up(*node), *node != self.id));
        let plan = ScanPlan {
            me: self.id,
            level,
            epoch: self.epoch(),
            homes,
            down: preferred.iter().copied().filter(|node| !self.is_up(*node)).collect(),
            preferred,
            keys_max,
            hedge_after: env.options.node.hedge_after_micros * PATIENCE,
            deadline: env.now.after(call.micros_left),
            options: env.options.core,
        };
        let (epoch, deadline) = (plan.epoch, plan.deadline);
        let scan = Scan::new(plan, env.now).expect("keys are scanned at levels for reads");
        let scans = &mut self.process.scans;
        scans.last += 1;
        let number = scans.last;
        scans.scans.insert(number, Coordinated { scan, call, epoch, deadline });
        self.scan_on(env, number, ScanInput::Start);
    }

    /// Tells a page something, and does what it wants done.
    pub(super) fn scan_on(&mut self, env: &mut Env<'_>, number: u64, input: ScanInput) {
        let Some(Coordinated { scan, call, epoch, deadline }) = self.process.scans.scans.get_mut(&number) else {
            return;
        };
        let (call, epoch, deadline, mut effects) = (call.clone(), *epoch, *deadline, Vec::new());
        scan.step(env.now, input, &mut effects);
        for effect in effects {
            match effect {
                ScanEffect::Ask { question, to, partitions } => {
                    let (range, with_values, keys_max) = (call.range.clone(), call.with_values, call.keys_max);
                    let asked = Asked { epoch, partitions, range, with_values, keys_max };
                    if to == self.id {
                        let held = self.held(env, &asked);
                        self.scan_on(env, number, ScanInput::Held(question, Ok(held)));
                    } else {
                        let question = Question { boot: self.identity().boot, scan: number, number: question };
                        let ask = Ranging::Ask(question, asked);
                        self.send(env, Address::Node(to), Payload::Range(Box::new(ask)));
                    }
                }
                ScanEffect::Read(key) => self.read_for(env, number, &key, call.level, deadline),
                ScanEffect::SetTimer(timer, at) => {
                    env.actions.push(Action::Alarm(at, Alarm::Scan { number, timer }));
                }
                ScanEffect::Finish(answer) => {
                    self.process.scans.scans.remove(&number);
                    self.answer_page(env, &call, answer.map(Page::of));
                }
            }
        }
    }

    fn answer_page(&self, env: &mut Env<'_>, call: &PageCall, answer: Result<Page, Failure>) {
        let answer = Ranging::Answer(call.number, answer);
        self.send(env, Address::Client(call.client), Payload::Range(Box::new(answer)));
    }

    fn read_for(&mut self, env: &mut Env<'_>, scan: u64, key: &Bytes, level: Level, deadline: Tick) {
        let key = Key::named(key);
        let request = Request { key, level, deadline, what: What::Read { seen: Context::empty() } };
        self.coordinate(env, |coordinator, hands| {
            coordinator.begin(hands, request, Caller::Scan(scan, key), false);
        });
    }

    /// Tells pages what reads of keys have found.
    pub(super) fn hear_reads(&mut self, env: &mut Env<'_>) {
        for (scan, key, found) in std::mem::take(&mut self.process.scans.read) {
            let key = Bytes::copy_from_slice(key.stored().key());
            self.scan_on(env, scan, ScanInput::Read(key, found.map(Found::by)));
        }
    }

    /// What this node holds of a range. Durable records only, as everything that is shown.
    fn held(&self, env: &Env<'_>, asked: &Asked) -> HeldPage {
        let (mut page, mut bytes, now_ms) = (HeldPage::default(), 0, self.earliest_ms(env));
        let mut keys = Vec::new();
        let (first, _) = asked.range.bounds();
        for key in Key::of_clients(env.options).filter(|key| asked.partitions.contains(&key.partition())) {
            match may_list(&self.partition(env, key), asked.epoch) {
                Ok(()) => keys.push(key),
                Err(refusal) => page.refused.push((key.partition(), refusal)),
            }
        }
        let records = &self.disk.durable().records;
        let is_wanted = |key: &Key| records.contains_key(key) && key.stored().key() >= &first[..];
        let mut keys = keys.into_iter().filter(is_wanted).peekable();
        while let Some(key) = keys.next() {
            let name = Bytes::copy_from_slice(key.stored().key());
            let held = HeldKey::new(key.partition(), name, records[&key].clone(), asked.with_values, now_ms);
            if !page.push(held, &mut bytes, asked.keys_max) && keys.peek().is_some() {
                page.cut();
                break;
            }
        }
        page
    }
}
