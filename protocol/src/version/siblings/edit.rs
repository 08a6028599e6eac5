//! CRDT operations: how a command changes the [fields](super::crdt) of a key, and its delta for the other replicas.
//!
//! **Promise.** An operation replaces in each field what its coordinator had there, and nothing else. So concurrent
//! ones are all kept, and an add wins over a removal that had not seen it. Counts are exact, also while they are reset.
//!
//! **Rules.**
//! - Every operation takes one dot: also a removal, and also an add of a member that is there.
//! - Its *delta* has that dot, and the items and the context of each field that it touched.
//! - A put or delete of the key touches all fields. Its delta is the whole state afterwards.
//! - *Upon removing another node's count (its share of a counter)*: note how much was removed. That node may be adding
//!   to it right now.
//! - Only that node drops such a note, once it has no count in the field. After a crash, the node counts as another
//!   node for this rule.
//! - *Upon a retry that finds an entry of an earlier attempt*: count that entry in the result as that attempt did.
//! - A Paxos write keeps no counts per node. It stores their sum as a value. If it builds on the plain value, it
//!   refuses a key with siblings.
//! - An operation first removes what has expired. Only Paxos does so with entries and counts: a single node may have
//!   missed a later date. A collection without entries has no expiry.

mod entries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::crdt::{Item, Items, Known, Place, Places, Slot, collection, spent_notes};
use super::{Body, Content, Siblings, Version};
use crate::api::collection::{Collection, Command, Counter, End, Kind, Only, score, score_text, span};
use crate::defect::Defect;
use crate::ids::OpId;
use crate::limits::{COMMAND_ENTRIES_MAX, COUNT_MAX, PAGED_COUNTS_BYTES_MAX};
use crate::options::Options;
use crate::pages::Pager;
use crate::paxos::state::{Inapplicable, number};
use crate::version::context::{Actor, Context, Dot};
use crate::version::hlc::Hlc;
use crate::version::sorted::SortedMap;

/// How often a delta is the whole state. A replica that has missed an operation keeps the field contexts of later
/// deltas until it has caught up. To keep these contexts small, every 64th delta is the whole state, and so is each
/// delta whose contexts exceed `AHEAD_BYTES_MAX`. A replica of a paged collection catches up by itself instead.
const WHOLE_EVERY: u64 = 64;
const AHEAD_BYTES_MAX: usize = 4_096;

/// The identity of one operation that writes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Writer {
    /// The operation's dot.
    pub dot: Dot,
    /// The operation's time.
    pub hlc: Hlc,
    /// The operation's id.
    pub op: Option<OpId>,
    /// Whether the operation may have been applied before, at the time `hlc`. A retry therefore replaces nothing newer.
    pub is_retry: bool,
    /// Whether the value that the operation puts is [blind](Version::is_blind).
    pub is_blind: bool,
    /// The protocol options.
    pub options: Options,
}

impl Writer {
    /// Returns the writer for a first attempt.
    #[must_use]
    pub fn new(dot: Dot, hlc: Hlc, op: Option<OpId>) -> Self {
        Self { dot, hlc, op, is_retry: false, is_blind: false, options: Options::default() }
    }

    fn is_paxos(&self) -> bool {
        matches!(self.dot.actor, Actor::Chain(_))
    }
}

/// The result of applying commands to a key.
#[derive(Clone, Debug)]
pub struct Edited {
    /// The key's sibling set after the edit.
    pub after: Siblings,
    /// The result of the last command.
    pub result: Bytes,
    /// The fields that the commands have changed; `None` if all fields may have changed.
    touched: Option<BTreeSet<Place>>,
    /// The items of the changed fields, if the key is in pages.
    stored: Option<BTreeMap<Place, Items>>,
}

impl Edited {
    /// Whether the commands have changed anything.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.touched.as_ref().is_none_or(|touched| !touched.is_empty())
    }

    /// Returns the delta that the other replicas merge.
    pub(crate) fn delta(&self, Writer { dot, options, .. }: Writer) -> Siblings {
        let is_paged = self.stored.is_some();
        let is_partial = |fields: usize| fields <= COMMAND_ENTRIES_MAX && !dot.n.is_multiple_of(WHOLE_EVERY);
        let Some(touched) = self.touched.as_ref().filter(|touched| is_paged || is_partial(touched.len())) else {
            return self.after.clone();
        };
        let (after, mut delta) = (&*self.after.0, Content::default());
        let spares_untouched = !options.has(Defect::DeltaCoversAllPlaces);
        let separates_fields = !options.has(Defect::DeltaHasOneContext);
        let covers_empty_fields = !options.has(Defect::AheadDroppedEarly);
        delta.known.seen = if spares_untouched { Context::empty() } else { after.known.seen.clone() };
        if after.known.seen.covers(dot) {
            delta.known.seen.insert(dot);
        }
        for place in touched {
            let stored = || self.stored.as_ref()?.get(place).filter(|items| !items.is_empty());
            let items = after.places.0.get(place).or_else(stored);
            if covers_empty_fields || items.is_some() || *place == Place::Value {
                let known = if separates_fields { after.known.at(place) } else { after.known.anywhere() };
                delta.known.ahead.insert(place.clone(), known);
            }
            delta.places.0.extend(items.map(|items| (place.clone(), items.clone())));
        }
        if touched.contains(&Place::Value) {
            delta.live = after.live.clone();
        }
        delta.known.normalize();
        if delta.known.bytes() > AHEAD_BYTES_MAX && !is_paged { self.after.clone() } else { Siblings(Arc::new(delta)) }
    }
}

impl Siblings {
    /// Applies commands to a settled set, all or none, as of `now_ms`.
    ///
    /// # Errors
    /// A command does not apply to what the key holds, or the collection would be too large.
    pub fn edited(
        &self,
        commands: &[Command],
        writer: Writer,
        now_ms: u64,
        pager: &Pager<'_>,
    ) -> Result<Edited, Inapplicable> {
        self.edited_after(&[], commands, writer, now_ms, pager)
    }

    /// Applies commands like `edited`, for an operation whose earlier attempts had the dots `earlier`.
    pub(crate) fn edited_after(
        &self,
        earlier: &[Dot],
        commands: &[Command],
        writer: Writer,
        now_ms: u64,
        pager: &Pager<'_>,
    ) -> Result<Edited, Inapplicable> {
        pager.offer(self.carried());
        let mut editor = Editor { earlier, ..Editor::new(Content::clone(&self.0), writer, pager) };
        let made_before = pager.made_bytes();
        let has_expired = self.has_expired(now_ms);
        if has_expired {
            let is_over = self.0.expired(now_ms);
            let needs_paxos = !writer.options.has(Defect::ExpiredByOneNode);
            let may_remove = writer.is_paxos() || !needs_paxos || commands == [Command::Delete];
            if !may_remove && self.0.shown().any(|(kind, _)| is_over(&Place::expiring_with(kind))) {
                return Err(Inapplicable::Expired);
            }
            editor.expire(now_ms);
        }
        editor.drop_own_gone();
        let result = commands.iter().try_fold(Bytes::new(), |_, command| editor.run(command))?;
        if editor.is_too_large(&self.0, pager.made_bytes() - made_before) {
            return Err(Inapplicable::CollectionFull);
        }
        if !(writer.options.has(Defect::RemovalWithoutDot) && matches!(commands, [Command::Remove { .. }])) {
            editor.content.known.insert(writer.dot);
        }
        // A trim also covers entries that were removed before, whose fields this replica no longer knows.
        let is_trim = matches!(commands, [Command::Trim(..)]) && !writer.is_paxos();
        let touches_all = if is_trim { !writer.options.has(Defect::TrimCoversHeldOnly) } else { editor.touches_all };
        let touched = (!touches_all && !has_expired).then_some(editor.touched);
        let mut after = Self(Arc::new(editor.content));
        after.join_layers(pager);
        Ok(Edited { stored: after.is_paged().then_some(editor.stored), after, result, touched })
    }

    /// Returns the key's set after a put or delete that has seen everything in this set. The result is also the write's
    /// delta. The set must be inline.
    #[must_use]
    pub fn replaced(&self, body: &Body, writer: Writer) -> Self {
        assert!(!self.is_paged(), "the counts in pages need their notes");
        replaced(self.0.known.clone(), self.0.places.clone(), body, writer)
    }

    /// Returns the delta of a put or delete whose context is `seen`.
    ///
    /// # Errors
    /// The write has seen a count that has grown since. The replica cannot tell how much of the count to replace.
    pub(crate) fn replacing(&self, seen: Context, body: &Body, writer: Writer) -> Result<Self, Inapplicable> {
        let mut places = Places::default();
        for (place, slot @ (dot, _), item) in self.0.places.iter() {
            match item {
                Item::Put { .. } | Item::Added { .. } => {}
                _ if seen.covers(*dot) => places.insert(place, *slot, item.clone()),
                Item::Count { from, .. } if seen.covers(Dot { n: *from, ..*dot }) => return Err(Inapplicable::Counted),
                _ => {}
            }
        }
        Ok(replaced(seen.into(), places, body, writer))
    }

    /// Removes what has expired, as the operation with this dot.
    pub(crate) fn expire_as(&mut self, now_ms: u64, dot: Dot, pager: &Pager<'_>) {
        pager.offer(self.carried());
        let mut editor = Editor::new(Content::clone(&self.0), Writer::new(dot, Hlc(0), None), pager);
        editor.expire(now_ms);
        self.0 = Arc::new(editor.content);
    }
}

fn replaced(known: Known, places: Places, body: &Body, writer: Writer) -> Siblings {
    let Writer { dot, hlc, op, is_blind, options, .. } = writer;
    if places.is_empty() && !known.is_ahead() && body.media_type().is_none() {
        return Siblings::delta(known.seen, dot, Version { body: body.clone(), hlc, op, is_blind });
    }
    let notes_counts = !options.has(Defect::DeleteDropsGone);
    let places = if notes_counts { places } else { Places::default() };
    let pager = Pager::none();
    let mut editor = Editor::new(Content { known, places, ..Content::default() }, writer, &pager);
    editor.erase_all(|_| true);
    editor.drop_own_gone();
    // A collection leaves a tombstone beside its entries, by which a retry finds its first attempt.
    let whole = Collection::of(body).inspect(|whole| editor.fill(whole, body.expires_ms()));
    let body = if whole.is_some() { Body::Tombstone } else { body.clone() };
    editor.content.live = SortedMap::of(dot, Version { body, hlc, op, is_blind });
    editor.content.known.insert(dot);
    Siblings(Arc::new(editor.content))
}

type EditResult = Result<Bytes, Inapplicable>;

fn decimal(number: impl ToString) -> Bytes {
    number.to_string().into()
}

struct Editor<'a> {
    content: Content,
    writer: Writer,
    /// The dots of the operation's earlier attempts.
    earlier: &'a [Dot],
    touched: BTreeSet<Place>,
    /// Whether the editor has removed paged entries without reading them.
    touches_all: bool,
    pager: &'a Pager<'a>,
    /// The paged fields that this command works on, as they were before the command.
    loaded: BTreeMap<Place, Items>,
    /// The paged fields that commands have worked on, as they are now.
    stored: BTreeMap<Place, Items>,
}

impl<'a> Editor<'a> {
    fn new(content: Content, writer: Writer, pager: &'a Pager<'a>) -> Self {
        let (touched, loaded, stored) = Default::default();
        Self { content, writer, earlier: &[], touched, touches_all: false, pager, loaded, stored }
    }

    fn has(&self, defect: Defect) -> bool {
        self.writer.options.has(defect)
    }

    /// Whether a command would build on one of several plain values, and drop the others.
    fn would_drop_siblings(&self, command: &Command) -> bool {
        let has_several = || self.content.kind() == Some(None) && self.content.values().nth(1).is_some();
        matches!(command, Command::Add(Counter::Value, _) | Command::Expire(_) | Command::Take)
            && self.writer.is_paxos()
            && self.pager.version().has_plain_values()
            && (self.content.is_hidden() || has_several())
    }

    fn run(&mut self, command: &Command) -> EditResult {
        if self.would_drop_siblings(command) {
            return Err(Inapplicable::Siblings);
        }
        if self.content.is_hidden() {
            self.erase_hidden(command);
        }
        let found = self.content.kind();
        let is_expected = |kind: Option<Kind>| match command {
            // A renewal puts the sum of the counts, which only Paxos knows.
            Command::Expire(_) => {
                kind.is_some() || self.writer.is_paxos() || !self.content.places.0.contains_key(&Place::Value)
            }
            Command::Delete => true,
            _ => kind == command.kind(),
        };
        if !found.is_none_or(is_expected) || self.would_damage_stream(command) {
            return Err(Inapplicable::WrongType);
        }
        self.drop_lone_expiry();
        let result = match command {
            Command::Put { kind, words, only, counts_changed } => self.put_all(*kind, words, *only, *counts_changed),
            Command::Remove { kind: Kind::List, names } => decimal(self.remove_at(names)),
            Command::Remove { kind, names } => {
                decimal(names.iter().filter(|name| self.remove(&Place::named(*kind, (*name).clone()))).count())
            }
            Command::Add(counter, by) => self.add(counter, *by)?,
            Command::AddScore { member, by, only } => self.add_score(member, score(by).unwrap_or_default(), *only)?,
            Command::Push(end, values) => self.push(*end, values),
            Command::Pop { kind, end, count, seed } => self.pop(*kind, *end, *count, *seed)?,
            Command::Trim(first, last) => {
                self.trim(span(*first, *last, self.len(Kind::List)));
                Bytes::new()
            }
            Command::Set(index, value) => {
                let len = Some(self.len(Kind::List)).filter(|len| *len > 0).ok_or(Inapplicable::NoSuchKey)?;
                let found = self.range(Kind::List, span(*index, *index, len), End::Front).pop();
                self.put(&found.ok_or(Inapplicable::NoSuchIndex)?.0, value.clone());
                Bytes::new()
            }
            Command::Expire(at_ms) => {
                match (found, self.text(&Place::Value)) {
                    (Some(None), Some(value)) => self.renew(value, *at_ms),
                    (Some(_), _) => self.put(&Place::Expiry, at_ms.map(decimal).unwrap_or_default()),
                    (None, _) => {}
                }
                decimal(u8::from(found.is_some()))
            }
            Command::Delete | Command::Take => {
                let taken = Collection { kind: Kind::List, words: Vec::from_iter(self.text(&Place::Value)) };
                if found.is_some() {
                    self.erase_all(|_| true);
                    self.put_value(&Body::Tombstone);
                }
                if *command == Command::Take { taken.value() } else { decimal(u8::from(found.is_some())) }
            }
        };
        self.store();
        self.drop_lone_expiry();
        Ok(result)
    }

    fn text(&mut self, place: &Place) -> Option<Bytes> {
        self.load(place);
        self.content.places.text(place, (*place == Place::Value).then(|| self.newest().value()).flatten())
    }

    /// Puts a whole collection into a key that has no entries.
    fn fill(&mut self, whole: &Collection, expires_ms: Option<u64>) {
        match whole.kind {
            Kind::List => self.push(End::Back, &whole.words),
            kind => self.put_all(kind, &whole.words, Only::default(), false),
        };
        expires_ms.inspect(|at_ms| self.put(&Place::Expiry, decimal(at_ms)));
        self.drop_lone_expiry();
    }

    fn put_all(&mut self, kind: Kind, words: &[Bytes], only: Only, counts_changed: bool) -> Bytes {
        let (Writer { dot, hlc, .. }, counted_before) = (self.writer, self.counted_before(kind, words));
        let mut count = 0;
        for entry in words.chunks(kind.width()) {
            let (place, text) = (Place::named(kind, entry[0].clone()), entry.get(1).cloned().unwrap_or_default());
            let text = if kind == Kind::SortedSet { score_text(score(&text).unwrap_or_default()) } else { text };
            let old = self.text(&place);
            let is_skipped = self.has(Defect::PresentMemberSkipped) && old.as_ref() == Some(&text);
            if only.allows(old.as_ref(), &text) && !is_skipped {
                // A command may name an entry twice.
                let so_far = self.counted(&place, &[dot]).unwrap_or(0);
                let is_counted = old.is_none_or(|old| counts_changed && old != text);
                let times = counted_before.get(&place).copied().unwrap_or(so_far + u32::from(is_counted));
                count += times - so_far;
                let is_added = times > 0 && dot.is_announced();
                self.put_item(
                    &place,
                    if is_added { Item::Added { text, hlc, times } } else { Item::Put { text, hlc } },
                );
            }
        }
        decimal(count)
    }

    /// How often an earlier attempt has counted each of these entries, where its item is still there.
    fn counted_before(&mut self, kind: Kind, words: &[Bytes]) -> BTreeMap<Place, u32> {
        if self.earlier.is_empty() || self.has(Defect::RetryCountsAnew) {
            return BTreeMap::new();
        }
        let places = words.chunks(kind.width()).map(|entry| Place::named(kind, entry[0].clone()));
        places.filter_map(|place| self.counted(&place, self.earlier).map(|times| (place, times))).collect()
    }

    /// Returns how often an attempt with one of these dots has counted an entry, or `None` if the dots have no item in
    /// that field.
    fn counted(&mut self, place: &Place, dots: &[Dot]) -> Option<u32> {
        self.load(place);
        let items = self.content.places.0.get(place)?;
        let own = dots.iter().filter_map(|dot| items.get(&(*dot, None)));
        own.map(|item| if let Item::Added { times, .. } = item { *times } else { 0 }).max()
    }

    fn add(&mut self, counter: &Counter, by: i64) -> EditResult {
        let is_paxos = self.writer.is_paxos();
        let place = match counter {
            Counter::Value => Place::Value,
            Counter::Field(field) => Place::Field(field.clone()),
            Counter::Score(member) if is_paxos => return self.add_score(member, by as f64, Only::default()),
            Counter::Score(member) => Place::Scored(member.clone()),
        };
        if !matches!(counter, Counter::Score(_)) {
            let old = self.text(&place).map_or(Ok(0), |text| number(&text))?;
            let sum = decimal(old.checked_add(by).ok_or(Inapplicable::Overflow)?);
            if is_paxos {
                match place {
                    Place::Value => self.put_value(&self.newest().holding(sum.clone())),
                    _ => self.put(&place, sum.clone()),
                }
                return Ok(sum);
            }
        }
        self.count(&place, by)?;
        Ok(self.text(&place).unwrap_or_default())
    }

    /// The newest plain version.
    fn newest(&self) -> &Body {
        self.content.versions().pop().map_or(&Body::Tombstone, |(_, version)| &version.body)
    }

    /// Replaces all versions and their counts by one version.
    fn put_value(&mut self, body: &Body) {
        let Writer { dot, hlc, op, is_blind, .. } = self.writer;
        self.erase(&Place::Value);
        self.content.live = SortedMap::of(dot, Version { body: body.clone(), hlc, op, is_blind });
    }

    fn add_score(&mut self, member: &Bytes, by: f64, only: Only) -> EditResult {
        let place = Place::Scored(member.clone());
        let old = self.text(&place);
        if only.if_present.is_some_and(|is_present| is_present != old.is_some()) {
            return Ok(Bytes::new());
        }
        let sum = old.as_deref().and_then(score).unwrap_or_default() + by;
        let text = Some(sum).filter(|sum| !sum.is_nan()).map(score_text).ok_or(Inapplicable::NoScore)?;
        if !only.allows(old.as_ref(), &text) {
            return Ok(Bytes::new());
        }
        self.put(&place, text.clone());
        Ok(text)
    }

    fn push(&mut self, end: End, values: &[Bytes]) -> Bytes {
        let (len, step) = (self.len(Kind::List), if end == End::Front { -1 } else { 1 });
        let last = self.end_of_list(end).filter(|_| !self.has(Defect::PushRankedByLength));
        let mut rank = if let Some(Place::Entry(rank, _)) = last { rank } else { step * len as i64 };
        // The name is the same for every attempt of an operation.
        let name = postcard::to_vec(&self.writer.op.ok_or(self.writer.dot)).expect("numbers can be encoded");
        let id = u64::from_le_bytes(*blake3::hash(&name).as_bytes().first_chunk().expect("a digest has 32 bytes"));
        for value in values {
            rank = rank.saturating_add(step);
            self.put(&Place::Entry(rank, id), value.clone());
        }
        decimal(len + values.len())
    }

    fn pop(&mut self, kind: Kind, end: End, count: u64, seed: u64) -> EditResult {
        let end = if self.pager.options().has(Defect::PopIgnoresEnd) { End::Front } else { end };
        let count = self.len(kind).min(usize::try_from(count).unwrap_or(usize::MAX));
        let entries = if kind == Kind::Set { self.draw(count, end, seed) } else { self.range(kind, 0..count, end) };
        if entries.len() < count {
            return Err(Inapplicable::TooLong);
        }
        entries.iter().for_each(|(place, _)| self.erase(place));
        Ok(collection(kind, entries.iter().map(|(place, text)| (place, text.clone())).collect()).value())
    }

    /// Whether there was something to remove.
    fn remove(&mut self, place: &Place) -> bool {
        let is_there = self.text(place).is_some();
        // Other replicas may have missed the earlier removal. Paxos sends them the whole state in any case.
        let repeats_removal = !self.writer.is_paxos() && !self.has(Defect::DeltaCoversReplacedOnly);
        if is_there || repeats_removal {
            self.erase(place);
        }
        is_there
    }

    fn put(&mut self, place: &Place, text: Bytes) {
        self.put_item(place, Item::Put { text, hlc: self.writer.hlc });
    }

    fn put_item(&mut self, place: &Place, item: Item) {
        self.erase(place);
        self.content.places.insert(place, (self.writer.dot, None), item);
    }

    /// Removes what is in a field.
    fn erase(&mut self, place: &Place) {
        self.load(place);
        self.touched.insert(place.clone());
        let Writer { dot, hlc, is_retry, options, .. } = self.writer;
        let spares_newer = is_retry && !options.has(Defect::RetryReplacesField);
        let notes_last_dot = !options.has(Defect::GreatestGoneWins);
        let goes = |item: &Item| item.hlc().is_some_and(|written| written < hlc || !spares_newer);
        let places = &mut self.content.places;
        let items = places.0.get(place).into_iter().flat_map(Items::iter).filter(|(_, item)| goes(item));
        let counts = items.filter_map(|((last, _), item)| match *item {
            Item::Count { from, total, .. } => Some((last.actor, if notes_last_dot { last.n } else { from }, total)),
            _ => None,
        });
        let counts: Vec<_> = counts.collect();
        let is_outdated = |(_, of): &Slot| counts.iter().any(|(owner, ..)| Some(*owner) == *of);
        places.retain_at(place, |slot, item| !goes(item) && !is_outdated(slot));
        for (owner, n, total) in counts {
            if owner != dot.actor && !options.has(Defect::GoneNotLeft) {
                places.insert(place, (dot, Some(owner)), Item::Gone { n, total });
            }
        }
    }

    fn erase_all(&mut self, goes: impl Fn(&Place) -> bool) {
        if goes(&Place::Expiry) && !self.pager.options().has(Defect::ExpiredPagesKept) {
            self.drop_pages();
        }
        let places: Vec<Place> = self.content.places.0.keys().filter(|place| goes(place)).cloned().collect();
        places.iter().for_each(|place| self.erase(place));
    }

    /// Adds to this node's own count.
    fn count(&mut self, place: &Place, by: i64) -> Result<(), Inapplicable> {
        self.load(place);
        let Writer { dot, hlc, .. } = self.writer;
        let is_own = |actor| actor == dot.actor || (self.has(Defect::CountGoesOnAfterCrash) && self.is_my_node(actor));
        let own =
            self.content.places.0.get(place).into_iter().flat_map(Items::iter).find_map(|(slot, item)| match *item {
                Item::Count { from, total, .. } if is_own(slot.0.actor) => Some((Some(*slot), from, total)),
                _ => None,
            });
        if own.is_none() && self.content.forest().is_some_and(|it| it.counts_bytes() >= PAGED_COUNTS_BYTES_MAX) {
            // Upon this answer every client sends the command at `linearizable`, where it leaves no count.
            return Err(Inapplicable::Expired);
        }
        let notes_start = !self.has(Defect::GoneCountsAgainstNewCount);
        let (last, from, total) = own.unwrap_or((None, if notes_start { dot.n } else { 1 }, 0));
        let total = total.checked_add(by).filter(|total| total.unsigned_abs() <= COUNT_MAX);
        let count = Item::Count { from, total: total.ok_or(Inapplicable::Overflow)?, hlc };
        self.touched.insert(place.clone());
        self.content.places.retain_at(place, |slot, _| Some(*slot) != last);
        self.content.places.insert(place, (dot, None), count);
        Ok(())
    }

    fn is_my_node(&self, actor: Actor) -> bool {
        matches!((actor, self.writer.dot.actor), (Actor::Node { node, .. }, Actor::Node { node: me, .. }) if node == me)
    }

    fn owns_notes_of(&self, owner: Actor) -> bool {
        owner == self.writer.dot.actor
            || self.has(Defect::GoneDroppedByAnybody)
            || (self.has(Defect::GoneDroppedAfterCrash) && self.is_my_node(owner))
    }

    /// Drops the notes about this node's counts in the fields where the node has no count any more. Only this node
    /// knows that none of its counts is still under way.
    fn drop_own_gone(&mut self) {
        let paged = self.content.forest().map(|forest| forest.spent(|owner| self.owns_notes_of(owner), self.pager));
        paged.iter().flatten().for_each(|place| self.load(place));
        let mut spent = Vec::new();
        for (place, items) in self.content.places.0.iter() {
            let own = spent_notes(items).filter(|(_, owner)| self.owns_notes_of(*owner));
            spent.extend(own.map(|(slot, _)| (place.clone(), slot)));
        }
        for (place, spent) in spent {
            self.content.places.retain_at(&place, |slot, _| *slot != spent);
            self.touched.insert(place);
        }
        self.store();
    }

    fn drop_lone_expiry(&mut self) {
        if self.content.places.0.contains_key(&Place::Expiry) && self.content.shown().all(|(kind, _)| kind.is_none()) {
            self.erase(&Place::Expiry);
        }
    }

    fn expire(&mut self, now_ms: u64) {
        let newest = self.content.newest_value();
        self.erase_all(self.content.expired(now_ms));
        self.content.drop_expired_values(now_ms);
        newest.inspect(|(_, stamp)| self.content.keep_hidden(*stamp, self.writer.dot));
    }

    /// Removes the [hidden](super::hidden) values that a command would otherwise build on.
    fn erase_hidden(&mut self, command: &Command) {
        let is_plain = command.kind().is_none();
        self.erase_all(|place| is_plain || *place != Place::Value);
        if is_plain {
            self.put_value(&Body::Tombstone);
        }
    }

    /// Changes the expiry of the plain value. The value keeps its stamp and stays blind, so that a concurrent put
    /// still overwrites it.
    fn renew(&mut self, value: Bytes, at_ms: Option<u64>) {
        let (writer, stamp) = (self.writer, self.content.newest_value());
        self.writer.hlc = stamp.map_or(writer.hlc, |(_, (hlc, _))| hlc);
        self.writer.is_blind = matches!(self.content.versions()[..], [(_, Version { is_blind: true, .. })]);
        self.put_value(&self.newest().holding(value).expiring(at_ms));
        self.writer = writer;
    }
}

#[cfg(test)]
mod tests;
