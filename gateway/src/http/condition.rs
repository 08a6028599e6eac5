//! Conditional requests, as RFC 9110 has them: `If-Match` and `If-None-Match`, each with `*` or a list of tags.
//!
//! A tag is a key's token, which only a linearizable operation has. So a request with a condition is linearizable.

use std::str::FromStr;

use axum::http::StatusCode;
use quorate_client::{Expect, Read, Token};

use super::problem::Problem;
use super::request::Head;

/// The conditions of a request, of which it has at least one.
pub(super) struct Condition {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

enum Tags {
    /// Any value.
    Any,
    /// Tokens, each with whether its tag is weak.
    Listed(Vec<(Token, bool)>),
}

impl FromStr for Tags {
    type Err = <Token as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "*" {
            return Ok(Self::Any);
        }
        let tag = |tag: &str| Ok((tag.trim_start_matches("W/").trim_matches('"').parse()?, tag.starts_with("W/")));
        text.split(',').map(str::trim).map(tag).collect::<Result<_, _>>().map(Self::Listed)
    }
}

impl Condition {
    pub(super) fn of(head: &Head) -> Result<Option<Self>, Problem> {
        let (if_match, if_none_match) = (head.header("if-match")?, head.header("if-none-match")?);
        Ok((if_match.is_some() || if_none_match.is_some()).then_some(Self { if_match, if_none_match }))
    }

    /// Returns the condition as the expectation of a compare-and-set, or `None` if judging it needs a read.
    pub(super) fn expect(&self) -> Option<Expect> {
        match (&self.if_match, &self.if_none_match) {
            (Some(Tags::Listed(tags)), None) if let [(token, false)] = tags[..] => Some(Expect::Token(token)),
            (None, Some(Tags::Any)) => Some(Expect::Absent),
            _ => None,
        }
    }

    /// Returns the status for a read of a key that does not meet the condition.
    pub(super) fn unmet(&self, read: &Read) -> Option<StatusCode> {
        let matches = |tags: &Tags, takes_weak: bool| match tags {
            Tags::Any => !read.siblings().is_empty(),
            Tags::Listed(tags) => {
                tags.iter().any(|(it, is_weak)| Some(*it) == read.token() && (takes_weak || !is_weak))
            }
        };
        if self.if_match.as_ref().is_some_and(|tags| !matches(tags, false)) {
            return Some(StatusCode::PRECONDITION_FAILED);
        }
        self.if_none_match.as_ref().is_some_and(|tags| matches(tags, true)).then_some(StatusCode::NOT_MODIFIED)
    }
}
