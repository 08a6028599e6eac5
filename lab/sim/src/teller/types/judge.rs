//! Checks that each replica and each read shows the collection that the operations imply.
//!
//! The checker keeps a log of all operations, each with the dots that its coordinator knew. It does not depend on how
//! collections are stored or merged. A replica or read that knows of some operations must show, in each CRDT field, the
//! effects that none of those operations has replaced. A read or a command must know of all operations that its level
//! promises, whatever its context says.

mod expiry;
mod list;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_checker::history::Outcome as Ended;
use quorate_protocol::api::collection::{Collection, Command, Counter, Kind};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::{Known, Place};
use quorate_protocol::{Actor, Dot, Level, Siblings, Tick};

use super::{Asked, Does, Seer, Sighting, TRIES, Typed};
use crate::call::ShortId;
use crate::census::Census;
use crate::driver::MintRecord;
use crate::judge::Violation;
use crate::message::Key;
use crate::teller::text;

/// One application of an operation.
struct Applied<'a> {
    asked: &'a Asked,
    dot: Dot,
    past: &'a Known,
    /// The operation's hybrid logical clock stamp, which is not known for a linearizable operation.
    hlc: Option<Hlc>,
    is_retry: bool,
    /// The record of how the operation was applied, at a level below `linearizable`.
    minted: Option<&'a MintRecord>,
    /// Whether a retry has covered this application, perhaps without covering all that the application had replaced.
    is_superseded: bool,
    /// Whether the operation has changed nothing, and has the dot of an earlier round.
    is_idle: bool,
    /// The result that the operation returned.
    result: Option<&'a Bytes>,
    /// The entries that a trim has to remove.
    trimmed: Vec<Bytes>,
}

/// The effect of an operation on one CRDT field. All values are numbers; the value of a set member is 0.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Puts(i64),
    Removes,
    Adds(i64),
}

/// An operation on one CRDT field, and the operations that have certainly or possibly replaced it in that field.
struct Step<'a> {
    applied: &'a Applied<'a>,
    effect: Effect,
    replaced_by: Vec<(usize, bool)>,
}

fn number(bytes: &[u8]) -> i64 {
    text(bytes).parse().expect("tellers write numbers")
}

/// Returns the entries of a collection. The entries of a list count as fields, named by their values.
fn entries(kind: Kind, words: &[Bytes]) -> impl Iterator<Item = (Place, i64)> {
    let named = if kind == Kind::List { Kind::Hash } else { kind };
    words.chunks(kind.width()).map(move |it| (Place::named(named, it[0].clone()), it.get(1).map_or(0, |it| number(it))))
}

fn shown(held: &Siblings) -> BTreeMap<Place, i64> {
    let Some((_, newest)) = held.visible().pop() else { return BTreeMap::new() };
    match Collection::of(&newest.body) {
        Some(Collection { kind, words }) => entries(kind, &words).collect(),
        None => newest.value().map(|value| (Place::Value, number(value))).into_iter().collect(),
    }
}

impl Applied<'_> {
    /// Returns the operation's effects on the CRDT fields that it names.
    fn effects(&self) -> Vec<(Place, Effect)> {
        let puts = |kind, words| entries(kind, words).map(|(place, it)| (place, Effect::Puts(it))).collect();
        let command = match &self.asked.does {
            Does::Write(body) => {
                return Vec::from_iter(body.value().map(|it| (Place::Value, Effect::Puts(number(it)))));
            }
            Does::Command(command) => command,
        };
        match command {
            Command::Put { kind, words, .. } => puts(*kind, words),
            Command::Push(_, values) => puts(Kind::List, values),
            Command::Trim(..) | Command::Remove { kind: Kind::List, .. } => {
                entries(Kind::List, &self.trimmed).map(|(place, _)| (place, Effect::Removes)).collect()
            }
            Command::Remove { kind, names } => {
                names.iter().map(|name| (Place::named(*kind, name.clone()), Effect::Removes)).collect()
            }
            Command::Pop { kind, .. } => {
                let taken =
                    self.result.and_then(|taken| Collection::read(*kind, taken)).expect("a pop tells what it took");
                entries(*kind, &taken.words).map(|(place, _)| (place, Effect::Removes)).collect()
            }
            Command::Add(counter, by) => {
                let place = match counter {
                    Counter::Value => Place::Value,
                    Counter::Field(name) => Place::Field(name.clone()),
                    Counter::Score(name) => Place::Scored(name.clone()),
                };
                let sum = self.result.filter(|_| self.hlc.is_none());
                vec![(place, sum.map_or(Effect::Adds(*by), |sum| Effect::Puts(number(sum))))]
            }
            Command::Expire(_) => Vec::new(),
            other => unreachable!("no teller asks for {other:?}"),
        }
    }

    /// Returns whether an operation that begins at `begun`, at `level`, must see this application.
    fn is_promised(&self, level: Level, begun: Tick) -> bool {
        let Asked { level: own, time, may_be_old, .. } = *self.asked;
        let may_miss = may_be_old && own == Level::Linearizable && level != own;
        let is_met = own.is_strict() && level.is_strict() && !may_miss;
        is_met && self.is_acknowledged() && time.1 < begun
    }

    /// Returns whether a state has this application's effect on a field. An idle operation may have seen eventual
    /// writes that cancel each other, and its dot does not stand for those.
    fn is_in(&self, known: &Known, place: &Place) -> bool {
        known.covers(place, self.dot) && (!self.is_idle || known.includes(self.past))
    }

    fn is_acknowledged(&self) -> bool {
        self.asked.ended == Ended::Ok && self.asked.dot.is_none_or(|dot| dot == self.dot)
    }

    /// Returns whether this operation replaces an earlier one in a field: `Some(true)` if it certainly does, and
    /// `Some(false)` if it only may.
    fn replaces(&self, earlier: &Self, place: &Place) -> Option<bool> {
        if self.minted.is_some_and(|it| it.supersedes.contains(&earlier.dot)) {
            // A retried command spares every newer entry that it has found, including its own earlier attempt.
            let is_spared = self.is_retry && self.past.covers(place, earlier.dot) && earlier.hlc >= self.hlc;
            return (!is_spared).then_some(true);
        }
        // Announced dots are not applied in the order of their numbers.
        let is_later = earlier.dot == self.dot
            || (earlier.dot.actor == self.dot.actor && earlier.dot.n > self.dot.n && !self.dot.is_announced());
        let looks = matches!(self.asked.does, Does::Command(_))
            || self.asked.level == Level::Linearizable
            || self.minted.is_some_and(|it| it.is_blind);
        let has_seen = (self.past.covers(place, earlier.dot) && !is_later)
            || (looks && earlier.is_promised(self.asked.level, self.asked.time.0));
        match earlier.hlc.zip(self.hlc) {
            _ if !has_seen || !self.is_retry => has_seen.then_some(!self.is_superseded),
            Some((earlier, own)) => (earlier < own).then_some(!self.is_superseded),
            None => Some(false),
        }
    }
}

/// Returns the operations on each CRDT field of a key.
fn steps<'a>(all: &'a [Applied<'a>]) -> BTreeMap<Place, Vec<Step<'a>>> {
    let effects: Vec<_> = all.iter().map(Applied::effects).collect();
    let places: BTreeSet<Place> = effects.iter().flatten().map(|(place, _)| place.clone()).collect();
    let at = |place: Place| {
        let here = all.iter().zip(&effects).filter_map(|(applied, effects)| {
            let named = effects.iter().find(|(named, _)| *named == place).map(|(_, effect)| *effect);
            Some((applied, named.or(matches!(applied.asked.does, Does::Write(_)).then_some(Effect::Removes))?))
        });
        let here: Vec<_> = here.collect();
        let step = |&(applied, effect): &(&'a Applied<'a>, Effect)| {
            let others = here.iter().enumerate().filter(|(_, (_, effect))| !matches!(effect, Effect::Adds(_)));
            let replaced_by = others.filter_map(|(at, (other, _))| Some((at, other.replaces(applied, &place)?)));
            Step { applied, effect, replaced_by: replaced_by.collect() }
        };
        let steps = here.iter().map(step).collect();
        (place, steps)
    };
    places.into_iter().map(at).collect()
}

/// Returns the values that an observer who knows of these steps may show in a field.
fn allowed(steps: &[Step<'_>], knows: &[bool]) -> Vec<Option<i64>> {
    let (mut puts, mut is_there) = (Vec::<(_, _, i64)>::new(), false);
    for step in steps.iter().zip(knows).filter_map(|(step, knows)| knows.then_some(step)) {
        let is_replaced = step.replaced_by.iter().filter(|(by, _)| knows[*by]).map(|(_, is_sure)| *is_sure).max();
        match step.effect {
            _ if is_replaced == Some(true) => {}
            Effect::Puts(value) => {
                is_there |= is_replaced.is_none();
                // A put of the key that was applied twice is shown at the time of either.
                let is_twice = matches!(step.applied.asked.does, Does::Write(_)) && puts.iter().any(|it| it.2 == value);
                puts.push((step.applied.hlc.filter(|_| !is_twice && is_replaced.is_none()), step.applied.dot, value));
            }
            Effect::Adds(_) | Effect::Removes => {}
        }
    }
    if puts.iter().all(|(hlc, ..)| hlc.is_some()) {
        puts = Vec::from_iter(puts.into_iter().max());
    }
    let shown_with = |counted: Option<i64>| {
        let sums = puts.iter().map(move |(.., value)| Some(value + counted.unwrap_or(0)));
        sums.chain((!is_there).then_some(counted))
    };
    allowed_counts(steps, knows).into_iter().flat_map(shown_with).collect()
}

/// Returns the sums of the counts that such an observer may still hold; `None` stands for no count. An operation that
/// only may have replaced counts has replaced all of them or none.
fn allowed_counts(steps: &[Step<'_>], knows: &[bool]) -> BTreeSet<Option<i64>> {
    let known = || (0..steps.len()).filter(|at| knows[*at]);
    let added = |at: usize| if let Effect::Adds(by) = steps[at].effect { Some(by) } else { None };
    let is_replaced = |at: usize| steps[at].replaced_by.iter().any(|(by, is_sure)| knows[*by] && *is_sure);
    let counts = Vec::from_iter(known().filter(|at| added(*at).is_some() && !is_replaced(*at)));
    let mut remainders = BTreeSet::from([counts]);
    for by in known() {
        let is_spared = |at: &usize| !steps[*at].replaced_by.contains(&(by, false));
        let smaller = Vec::from_iter(remainders.iter().map(|it| it.iter().copied().filter(is_spared).collect()));
        remainders.extend(smaller);
    }
    remainders.into_iter().map(|it| it.into_iter().filter_map(added).reduce(|sum, by| sum + by)).collect()
}

/// Finds a miscounted retry. A retry that finds its entries as an earlier attempt left them must answer as that attempt
/// did.
fn miscounted(
    all: &[Applied<'_>],
    steps: &BTreeMap<Place, Vec<Step<'_>>>,
    is_purged: impl Fn(Dot) -> bool,
) -> Option<String> {
    all.iter().filter(|retry| retry.is_retry).find_map(|retry| {
        let (earlier, effects) = (&retry.minted?.supersedes, retry.effects());
        let is_as_left = |first: &Applied<'_>, place: &Place| {
            let dots = steps[place].iter().map(|step| step.applied.dot);
            dots.filter(|dot| retry.past.covers(place, *dot) && !first.past.covers(place, *dot)).eq([first.dot])
        };
        let mut attempts = all.iter().filter(|it| earlier.contains(&it.dot) && !is_purged(it.dot));
        let first = attempts.find(|first| effects.iter().all(|(place, _)| is_as_left(first, place)))?;
        let (op, was, is) = (ShortId(retry.asked.op), text(first.result?), text(retry.result?));
        (was != is).then(|| format!("{op} counts {was} as {}, and {is} as its retry {}", first.dot, retry.dot))
    })
}

impl Typed {
    /// Checks the collections and counters of the run. `is_whole` says that every key still has a majority of its
    /// replicas. `keeps_all` says that no replica has lost or left anything.
    pub(crate) fn judge(&self, census: &Census, is_whole: bool, keeps_all: bool) -> Vec<Violation> {
        let mut violations = Vec::new();
        for key in self.asked.iter().map(|asked| asked.key).collect::<BTreeSet<Key>>() {
            let (expiry, mut all) = (self.expiry(key), Vec::new());
            for asked in self.asked.iter().filter(|asked| asked.key == key) {
                let applied = self.applied(asked, census);
                let is_once = matches!(&asked.does, Does::Command(command) if !command.is_repeatable());
                if (asked.ended == Ended::Fail && !applied.is_empty()) || (is_once && applied.len() > 1) {
                    let words = format!("{} {:?} was applied {} times", ShortId(asked.op), asked.ended, applied.len());
                    violations.push(Violation::new("command-not-once", words));
                }
                all.extend(applied);
            }
            let sightings = Vec::from_iter(self.sightings.iter().filter(|seen| seen.key == key));
            expiry::add_deletes(&mut all, &expiry, census, &sightings);
            let out_of_order = list::judge(&mut all, &sightings, |dot, at| self.is_purged(dot, at));

            let steps = steps(&all);
            let wrong = sightings.iter().find_map(|sighting| self.wrong(sighting, (&all, &steps), keeps_all));
            violations.extend(wrong.map(|words| Violation::new("collection-wrong", words)));
            let miscounted = miscounted(&all, &steps, |dot| self.is_purged(dot, Tick(u64::MAX)));
            violations.extend(miscounted.map(|words| Violation::new("collection-wrong", words)));
            violations.extend(out_of_order.map(|words| Violation::new("list-out-of-order", words)));
            let wrong = sightings
                .iter()
                .find_map(|sighting| expiry::wrong_date(&all, sighting, |dot| self.is_purged(dot, sighting.at)));
            violations.extend(wrong.map(|words| Violation::new("expiry-wrong", words)));
        }
        violations.extend(self.judge_queries());
        violations.extend(self.purged_with_date().map(|words| Violation::new("expiry-wrong", words)));
        for key in self.unread.iter().filter(|_| is_whole) {
            let words = format!("{key} could not be read in {TRIES} tries although nothing is wrong any more");
            violations.push(Violation::new("liveness", words));
        }
        violations
    }

    /// Returns whether, by the time `at`, a replica has purged the operation `dot` together with the operation that
    /// replaced it.
    fn is_purged(&self, dot: Dot, at: Tick) -> bool {
        self.purged.iter().any(|(when, deleted)| *when <= at && deleted.covers(dot))
    }

    fn applied<'a>(&'a self, asked: &'a Asked, census: &'a Census) -> Vec<Applied<'a>> {
        let minted = self.minted.iter().filter(|minted| minted.op == Some(asked.op));
        let minted = minted.map(|it| Applied {
            asked,
            dot: it.dot,
            past: &it.past,
            hlc: Some(it.hlc),
            is_retry: it.is_retry,
            minted: Some(it),
            is_superseded: self.minted.iter().any(|retry| retry.op == it.op && retry.supersedes.contains(&it.dot)),
            is_idle: false,
            result: it.result.as_ref(),
            trimmed: Vec::new(),
        });
        let chosen = census.contained(asked.key, &asked.op).zip(census.state_with(asked.key, &asked.op));
        // An operation that has changed nothing has the version of the operation before it, if there is one.
        let chosen = chosen.filter(|(applied, _)| applied.token.seq > 0).map(|(applied, state)| {
            let dot = Dot { actor: Actor::Chain(applied.token.inc), n: applied.token.seq };
            Applied {
                asked,
                dot,
                past: state.siblings.known(),
                hlc: None,
                is_retry: false,
                minted: None,
                is_superseded: false,
                is_idle: census.version_before(asked.key, &asked.op) == Some(applied.token),
                result: applied.result.as_ref(),
                trimmed: Vec::new(),
            }
        });
        minted.chain(chosen).collect()
    }

    /// Checks an observed state of a key, and describes the error if the state is wrong.
    fn wrong(
        &self,
        sighting: &Sighting,
        (all, steps): (&[Applied<'_>], &BTreeMap<Place, Vec<Step<'_>>>),
        keeps_all: bool,
    ) -> Option<String> {
        let Sighting { key, by, at, held } = sighting;
        let purged = || self.purged.iter().filter(|(when, _)| when <= at).map(|(_, deleted)| deleted);
        if matches!(by, Seer::Audit) && held.value_dots().any(|dot| purged().any(|deleted| deleted.covers(dot))) {
            return Some(format!("{key} holds at last what was deleted and purged"));
        }
        // An observer that knows of a purged operation need not know of the operation that replaced it.
        let purged: BTreeSet<Actor> = purged().flat_map(|deleted| deleted.each_actor()).collect();
        if held.known().anywhere().each_actor().any(|actor| purged.contains(&actor)) {
            return None;
        }
        let is_promised = |applied: &Applied<'_>| match *by {
            _ if purged.contains(&applied.dot.actor) => false,
            Seer::Replica(_) => false,
            Seer::Read(level, begun) => applied.is_promised(level, begun),
            Seer::Audit if keeps_all => applied.is_acknowledged() && applied.asked.level != Level::Any,
            Seer::Audit => applied.is_promised(Level::Linearizable, *at),
        };
        let mut shown = shown(held);
        let hides_expired = matches!(by, Seer::Read(level, _) if *level != Level::Linearizable);
        if hides_expired
            && shown.is_empty()
            && expiry::may_be_over(all, |dot| held.known().covers(&Place::Expiry, dot), *at)
        {
            return None;
        }
        let who = match by {
            Seer::Replica(node) => node.to_string(),
            Seer::Read(level, _) => format!("a read at {level}"),
            Seer::Audit => "the last read".to_owned(),
        };
        for (place, steps) in steps {
            let knows = |step: &Step<'_>| step.applied.is_in(held.known(), place) || is_promised(step.applied);
            let (allowed, shown) = (allowed(steps, &Vec::from_iter(steps.iter().map(knows))), shown.remove(place));
            if !allowed.contains(&shown) {
                let (ms, context) = (at.0 / 1_000, held.context());
                return Some(format!(
                    "at {ms} ms {who} shows {shown:?} at {place:?} of {key} {context}, not {allowed:?}"
                ));
            }
        }
        shown.pop_first().map(|(place, _)| format!("{who} shows {place:?} of {key}, where nobody has written"))
    }
}
