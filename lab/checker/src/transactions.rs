//! Checks that transactions are strictly serializable: that there is one order of the transactions, which agrees with
//! real time, in which each transaction reads what the earlier ones have written.
//!
//! Reads and writes name the *version* of their key, and versions grow. So the order of the writes of a key is known,
//! and no search is needed. Transaction A must come before transaction B if A ended before B began, A wrote what B
//! reads or replaces, or A read what B replaces. There is an order exactly if these demands have no cycle, and each
//! read shows the value of its version.
//!
//! A history has one transaction on each line:
//!
//! ```text
//! {"process":1,"call":10,"return":30,"outcome":"ok","reads":[{"key":"a","version":"7.1","value":"5"}],
//!  "writes":[{"key":"a","version":"7.2","value":"4"}]}
//! ```
//!
//! A version is a sequence of numbers separated by dots. A read without a version has found a key that was never
//! written, and a read without a value has found no value. A transaction of unknown outcome counts as committed if one
//! of its writes has a version. A write without a version may have happened at any time, with any value.
//!
//! Sources: Adya, *Weak Consistency* (1999), the serialization graph; Kingsbury and Alvaro, *Elle* (VLDB'20).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history::{Nanos, Outcome};
use crate::timeline::{Row, Rows};

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transaction {
    /// The process that ran the transaction.
    pub process: u64,
    /// The time at which the transaction began.
    pub call: Nanos,
    /// The time at which the transaction was answered.
    #[serde(rename = "return", default, skip_serializing_if = "Option::is_none")]
    pub end: Option<Nanos>,
    /// Whether the transaction was committed.
    pub outcome: Outcome,
    /// The states of keys that the transaction found, before its own writes.
    pub reads: Vec<Access>,
    /// The states of keys that the transaction wrote.
    pub writes: Vec<Access>,
}

/// The state of a key, as a transaction read or wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Access {
    /// The key that was read or written.
    pub key: String,
    /// The key's version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The key's value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// Numbers that are compared from the left.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version(Vec<u64>);

impl TryFrom<String> for Version {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.split('.').map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

impl From<Version> for String {
    fn from(Version(numbers): Version) -> Self {
        numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(".")
    }
}

impl Transaction {
    /// Returns whether the transaction is known to be committed.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        let has_written = || self.writes.iter().any(|write| write.version.is_some());
        self.outcome == Outcome::Ok || (self.outcome == Outcome::Unknown && has_written())
    }

    fn known_end(&self) -> Option<Nanos> {
        self.end.filter(|_| self.outcome == Outcome::Ok)
    }
}

/// The proof that a history of transactions has no strictly serializable order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The kind of violation, in words joined by hyphens.
    pub kind: &'static str,
    /// The transactions that prove the violation, as positions in the history.
    pub transactions: Vec<usize>,
    /// A description of the violation.
    pub words: String,
    /// A drawing of the violation over time.
    pub drawing: String,
}

/// The writers and readers of one version of a key.
#[derive(Default)]
struct Uses<'a> {
    writers: Vec<(usize, &'a Access)>,
    readers: Vec<(usize, &'a Access)>,
}

type Versions<'a> = BTreeMap<Option<&'a Version>, Uses<'a>>;

/// Why one point of the graph comes before another.
#[derive(Clone, Copy)]
enum Because<'a> {
    /// The earlier transaction ended before the later one began.
    Time,
    /// The earlier transaction wrote the version that the later one reads.
    Read(&'a Access),
    /// The earlier transaction read the version that the later one replaces.
    Missed(&'a Access),
    /// The earlier transaction wrote the version that the later one replaces.
    Replaced(&'a str),
}

/// The first points are the transactions. The others are moments, and writes that are not in the history.
struct Graph<'a>(Vec<Vec<(usize, Because<'a>)>>);

/// Checks that a history of transactions is strictly serializable.
///
/// # Errors
/// The history is not strictly serializable.
pub fn check(history: &[Transaction]) -> Result<(), Counterexample> {
    let (mut keys, mut uncertain) = (BTreeMap::<&str, Versions<'_>>::new(), BTreeSet::new());
    for (at, transaction) in history.iter().enumerate().filter(|(_, it)| it.outcome != Outcome::Fail) {
        for write in &transaction.writes {
            match &write.version {
                None => _ = uncertain.insert(write.key.as_str()),
                version => {
                    keys.entry(&write.key).or_default().entry(version.as_ref()).or_default().writers.push((at, write))
                }
            }
        }
        for read in transaction.reads.iter().filter(|_| transaction.is_committed()) {
            keys.entry(&read.key).or_default().entry(read.version.as_ref()).or_default().readers.push((at, read));
        }
    }
    let mut graph = Graph(vec![Vec::new(); history.len()]);
    for (key, versions) in &keys {
        check_values(history, versions, uncertain.contains(key))?;
        graph.add_key(key, versions);
    }
    graph.add_time(history);
    graph.cycle().map_or(Ok(()), |cycle| Err(explain(history, &cycle)))
}

/// Checks that each version has one value, and that the value differs from that of the previous version only if some
/// transaction may have written it.
fn check_values(history: &[Transaction], versions: &Versions<'_>, is_uncertain: bool) -> Result<(), Counterexample> {
    let mut before: Option<(usize, &Access)> = None;
    for Uses { writers, readers } in versions.values() {
        if let [(one, write), (other, _), ..] = writers[..] {
            let words = format!("#{one} and #{other} have both written {write}, so one has not seen the other");
            return Err(told(history, "version-written-twice", &[one, other], &[&write.key], words));
        }
        let first = *writers.first().or(readers.first()).expect("somebody has used the version");
        let is_new = !writers.is_empty() || (is_uncertain && first.1.version.is_some());
        let source = if is_new { Some(first) } else { before };
        let value = source.and_then(|(_, access)| access.value.as_ref());
        if let Some(&(at, read)) = readers.iter().find(|(_, read)| read.value.as_ref() != value) {
            let known = source.map_or("nobody had written it".to_owned(), |(by, access)| format!("#{by} has {access}"));
            let words = format!("#{at} has read {read}, which no committed transaction has written: {known}");
            let proof: Vec<usize> = source.iter().map(|(by, _)| *by).chain([at]).collect();
            return Err(told(history, "value-not-written", &proof, &[&read.key], words));
        }
        before = Some(first);
    }
    Ok(())
}

impl<'a> Graph<'a> {
    fn point(&mut self) -> usize {
        self.0.push(Vec::new());
        self.0.len() - 1
    }

    fn edge(&mut self, from: usize, to: usize, because: Because<'a>) {
        if from != to {
            self.0[from].push((to, because));
        }
    }

    fn add_key(&mut self, key: &'a str, versions: &Versions<'a>) {
        let mut before: Option<(usize, &Uses<'a>)> = None;
        for uses in versions.values() {
            let writer = uses.writers.first().map_or_else(|| self.point(), |(at, _)| *at);
            if let Some((earlier, Uses { readers, .. })) = before {
                self.edge(earlier, writer, Because::Replaced(key));
                readers.iter().for_each(|(at, read)| self.edge(*at, writer, Because::Missed(read)));
            }
            for (at, read) in &uses.readers {
                // A transaction that reads what it writes has a cycle of its own.
                self.0[writer].push((*at, Because::Read(read)));
            }
            before = Some((writer, uses));
        }
    }

    /// A row of moments stands for all pairs of an end and a later call.
    fn add_time(&mut self, history: &[Transaction]) {
        let mut ends: Vec<_> = history.iter().enumerate().filter_map(|(at, it)| Some((it.known_end()?, at))).collect();
        ends.sort_unstable();
        let first = self.0.len();
        for (_, at) in &ends {
            let moment = self.point();
            self.edge(*at, moment, Because::Time);
            self.edge(first.max(moment - 1), moment, Because::Time);
        }
        for (at, transaction) in history.iter().enumerate().filter(|(_, it)| it.is_committed()) {
            if let Some(last) = ends.partition_point(|(end, _)| *end < transaction.call).checked_sub(1) {
                self.edge(first + last, at, Because::Time);
            }
        }
    }

    /// A short cycle: each point, and why it comes before the next.
    fn cycle(&self) -> Option<Vec<(usize, Because<'a>)>> {
        let start = self.point_on_a_cycle()?;
        let (mut reached, mut next) = (BTreeMap::new(), VecDeque::from([start]));
        while !reached.contains_key(&start) {
            let from = next.pop_front().expect("the cycle leads back");
            for (to, because) in &self.0[from] {
                if !reached.contains_key(to) {
                    reached.insert(*to, (from, *because));
                    // Moments are no steps of the proof.
                    if matches!(because, Because::Time) { next.push_front(*to) } else { next.push_back(*to) }
                }
            }
        }
        let mut cycle = vec![reached[&start]];
        while cycle[cycle.len() - 1].0 != start {
            cycle.push(reached[&cycle[cycle.len() - 1].0]);
        }
        cycle.reverse();
        Some(cycle)
    }

    fn point_on_a_cycle(&self) -> Option<usize> {
        // For each point: `None` before the point is visited, and then whether the point is on the path.
        let mut on_path = vec![None; self.0.len()];
        for root in 0..self.0.len() {
            let mut path: Vec<_> = on_path[root].is_none().then(|| (root, self.0[root].iter())).into_iter().collect();
            while let Some((point, edges)) = path.last_mut() {
                on_path[*point] = Some(true);
                match edges.next() {
                    Some((to, _)) if on_path[*to] == Some(true) => return Some(*to),
                    Some((to, _)) if on_path[*to].is_none() => path.push((*to, self.0[*to].iter())),
                    Some(_) => {}
                    None => {
                        on_path[*point] = Some(false);
                        path.pop();
                    }
                }
            }
        }
        None
    }
}

fn explain(history: &[Transaction], cycle: &[(usize, Because<'_>)]) -> Counterexample {
    let steps: Vec<_> = cycle.iter().filter(|(point, _)| *point < history.len()).collect();
    let (mut sentences, mut keys) = (Vec::new(), Vec::new());
    for (place, (at, because)) in steps.iter().enumerate() {
        let next = steps[(place + 1) % steps.len()].0;
        let (key, why) = match because {
            Because::Time => (None, "it ended before that began".to_owned()),
            Because::Read(read) => (Some(read.key.as_str()), format!("that has read its {read}")),
            Because::Missed(read) => (Some(read.key.as_str()), format!("it has read {read}, which is older")),
            Because::Replaced(key) => (Some(*key), format!("its write of {key} is the older one")),
        };
        keys.extend(key);
        sentences.push(format!("#{at} comes before #{next}: {why}"));
    }
    let transactions: Vec<usize> = steps.iter().map(|(at, _)| *at).collect();
    told(
        history,
        "not-serializable",
        &transactions,
        &keys,
        format!("{}. No order has all of that", sentences.join(". ")),
    )
}

fn told(history: &[Transaction], kind: &'static str, proof: &[usize], keys: &[&str], words: String) -> Counterexample {
    let row = |at: &usize| {
        let transaction = &history[*at];
        let shown = |verb: &str, accesses: &[Access]| {
            let about = accesses.iter().filter(|access| keys.contains(&access.key.as_str()));
            about.map(|access| format!("{verb} {}={}", access.key, access.shown())).collect::<Vec<_>>()
        };
        let label = [shown("read", &transaction.reads), shown("write", &transaction.writes)].concat().join(", ");
        let name = format!("#{at} of process {}", transaction.process);
        Row { name, call: transaction.call, end: transaction.known_end(), label }
    };
    let mut rows: Vec<Row> = proof.iter().collect::<BTreeSet<_>>().into_iter().map(row).collect();
    rows.sort_by_key(|row| row.call);
    Counterexample { kind, transactions: proof.to_vec(), words, drawing: Rows(rows).to_string() }
}

impl Access {
    fn shown(&self) -> String {
        self.value.as_ref().map_or("absent".to_owned(), |value| value.escape_debug().take(24).collect())
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key.escape_debug(), self.shown())?;
        self.version.iter().try_for_each(|version| write!(f, " (version {})", String::from(version.clone())))
    }
}

#[cfg(test)]
mod tests;
