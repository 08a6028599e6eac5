//! Describes a violation of linearizability in one sentence.

use std::fmt;

use super::{Link, Order, Rule, Violation};
use crate::finding::{self, SeenText};
use crate::history::{Action, History, Outcome, ValueId};

impl Violation {
    /// Converts the violation to the shape that all checkers share.
    pub fn told(&self, history: &History) -> finding::Violation {
        let words = Sentence { history, rule: &self.rule }.to_string();
        finding::Violation::new(self.rule.name(), self.key, self.operations(), words)
    }
}

/// Describes a broken rule in one sentence, through `Display`.
pub(super) struct Sentence<'a> {
    pub(super) history: &'a History,
    pub(super) rule: &'a Rule,
}

impl fmt::Display for Sentence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let did = |at| ActionText { history: self.history, at, tense: Tense::Past };
        let who = |at: usize| self.history.operations[at].process;
        match self.rule {
            Rule::NeverWritten { seen_by } => write!(f, "{}, but nobody wrote that", did(*seen_by)),
            Rule::WriteFailed { write, seen_by } => {
                write!(f, "{}, but process {} was told that this was not written", did(*seen_by), who(*write))
            }
            Rule::SeenBeforeWritten { write, seen_by } => {
                write!(f, "{}, and was done before process {} began to write that", did(*seen_by), who(*write))
            }
            Rule::NothingThere { write, seen_by } => {
                let had = ActionText { history: self.history, at: *write, tense: Tense::Perfect };
                write!(f, "{} after {had}, and no delete can have come between", did(*seen_by))
            }
            Rule::CasTwice { source, first, second } => {
                let there = source.map_or("absent", |put| self.put(put));
                write!(
                    f,
                    "{} and {}, but {there} was there only once: one of the two updates is lost",
                    did(*first),
                    did(*second)
                )
            }
            Rule::Siblings { seen_by, .. } => write!(f, "{}, but a register holds only one value", did(*seen_by)),
            Rule::CasRing { cas, .. } => self.ring(cas, f),
            Rule::CasAgainstObservation { cas } => {
                write!(f, "{}, although it found {}", did(*cas), self.observed(*cas))
            }
            Rule::CasFailedInVain { cas } => {
                let found = self.observed(*cas);
                write!(f, "a cas of process {} failed although it found {found}, which is what it expected", who(*cas))
            }
            Rule::Backwards { newer, older, links } => {
                let had = ActionText { history: self.history, at: *newer, tense: Tense::Perfect };
                write!(f, "{} after {had}", did(*older))?;
                self.way(links, f)
            }
            Rule::TwoOrders { stale, other } => self.two_orders(stale, other, f),
            Rule::NoOrder { operations, least: true } => {
                write!(f, "no order of these {} operations explains what they found", operations.len())
            }
            Rule::NoOrder { operations, least: false } => {
                write!(f, "no order of the {} operations up to here explains what they found", operations.len())
            }
        }
    }
}

impl Sentence<'_> {
    fn two_orders(&self, stale: &Order, other: &Order, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let did = |at| ActionText { history: self.history, at, tense: Tense::Past };
        let ended = other.ended.unwrap_or(other.began);
        let had = ActionText { history: self.history, at: ended, tense: Tense::Perfect };
        write!(f, "{} after {had}", did(stale.began))?;
        let is_written = Some(other.began) == other.began_put && other.began_put == other.ended_put;
        match stale.ended {
            None => write!(f, ", and no delete can have come between")?,
            Some(first) if ended == other.began => write!(f, ", although {} before that", did(first))?,
            Some(first) if is_written && Some(first) == stale.ended_put && stale.ended_put == stale.began_put => {
                write!(f, ", which was written later")?;
            }
            Some(first) => write!(f, ", although {} before {}", did(first), did(other.began))?,
        }
        self.way(&stale.links, f)?;
        self.way(&other.links, f)
    }

    /// Writes how one value became another by cas, if it did.
    fn way(&self, links: &Link, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Some(first), Some(last)) = (links.cas.first(), links.cas.last()) else {
            return Ok(());
        };
        let Action::Cas { expect, .. } = &self.history.operations[*first].action else {
            return Ok(());
        };
        let steps = links.cas.len() + links.left_out;
        let from = SeenText { history: self.history, seen: Some(expect) };
        write!(f, "; {} came from {from} by {}", self.put(*last), if steps == 1 { "cas" } else { "several cas" })
    }

    fn ring(&self, cas: &[usize], f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, at) in cas.iter().enumerate() {
            let comma = if position == 0 { "" } else { ", " };
            write!(f, "{comma}{}", ActionText { history: self.history, at: *at, tense: Tense::Past })?;
        }
        write!(f, ": each needs what another put, so none was the first")
    }

    fn text(&self, value: ValueId) -> &str {
        self.history.names.value_text(value)
    }

    /// Returns the text of the value that an operation put.
    fn put(&self, at: usize) -> &str {
        self.history.operations[at].action.written().map_or("absent", |value| self.text(value))
    }

    /// Returns the text of the value that a cas found.
    fn observed(&self, at: usize) -> SeenText<'_> {
        let seen = match &self.history.operations[at].action {
            Action::Cas { observed, .. } => observed.as_ref(),
            _ => None,
        };
        SeenText { history: self.history, seen }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tense {
    /// The past tense, as in "process 1 wrote x".
    Past,
    /// "process 1 had already written x"
    Perfect,
}

struct ActionText<'a> {
    history: &'a History,
    at: usize,
    tense: Tense,
}

impl fmt::Display for ActionText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = &self.history.operations[self.at];
        let text = |value: ValueId| self.history.names.value_text(value);
        let showing = |seen| SeenText { history: self.history, seen };
        let had = if self.tense == Tense::Past { "" } else { "had already " };
        write!(f, "process {} {had}", operation.process)?;
        match &operation.action {
            Action::Read { seen } => write!(f, "read {}", showing(seen.as_ref())),
            Action::Write { value } if self.tense == Tense::Past => write!(f, "wrote {}", text(*value)),
            Action::Write { value } => write!(f, "written {}", text(*value)),
            Action::Delete => write!(f, "deleted the key"),
            Action::Cas { observed, .. } if operation.outcome == Outcome::Fail => {
                write!(f, "found {} by a cas that failed", showing(observed.as_ref()))
            }
            Action::Cas { expect, value, .. } => write!(f, "replaced {} by {}", showing(Some(expect)), text(*value)),
        }?;
        if operation.outcome == Outcome::Unknown { write!(f, " (outcome unknown)") } else { Ok(()) }
    }
}
