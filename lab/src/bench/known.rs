//! What a worker knows of each key, which is what the worker's next compare-and-set expects.

use bytes::Bytes;
use quorate_client::{Expect, Token};

use crate::answer::Answer;

/// The state of a key as the last answer showed it. The default is an absent key; if that is wrong, the next
/// compare-and-set meets a conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    value: Option<Bytes>,
    token: Option<Token>,
}

impl Known {
    /// Returns the state that a read or a conflict found. Returns `None` for siblings, because a compare-and-set here
    /// expects one value at most.
    pub(super) fn found(answer: &Answer) -> Option<Self> {
        match answer.values.as_slice() {
            _ if answer.values_omitted => None,
            [] => Some(Self { value: None, token: answer.token }),
            [only] => Some(Self { value: Some(only.clone()), token: answer.token }),
            [_, _, ..] => None,
        }
    }

    /// Returns the state of a key after a write of `value`.
    pub(super) fn written(answer: &Answer, value: Bytes) -> Option<Self> {
        Some(Self { value: Some(value), token: answer.token })
    }

    /// The value that is expected; none if the key is expected to be absent.
    pub(super) fn value(&self) -> Option<&Bytes> {
        self.value.as_ref()
    }

    /// Returns the expectation for the next compare-and-set, by token and by value in turn.
    pub(super) fn expect(&self, turn: u64) -> Expect {
        match (&self.value, self.token) {
            (Some(_), Some(token)) if turn.is_multiple_of(2) => Expect::Token(token),
            (Some(value), _) => Expect::Value(value.clone()),
            (None, _) => Expect::Absent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answer::Ending;

    fn answer(values: &[&'static str], values_omitted: bool) -> Answer {
        let values = values.iter().map(|value| Bytes::from_static(value.as_bytes())).collect();
        Answer { values_omitted, token: "1.2.3.4.5".parse().ok(), ..Answer::new(Ending::Ok, values) }
    }

    #[test]
    fn one_value_is_expected_by_token_and_by_value_in_turn() {
        let known = Known::found(&answer(&["a"], false)).expect("one value");
        assert_eq!(known.expect(0), Expect::Token("1.2.3.4.5".parse().expect("a token")));
        assert_eq!(known.expect(1), Expect::value("a"));
        assert_eq!(Known::found(&answer(&[], false)).expect("none").expect(0), Expect::Absent);
    }

    #[test]
    fn nothing_is_known_of_siblings_and_of_what_was_not_told() {
        assert_eq!((Known::found(&answer(&["a", "b"], false)), Known::found(&answer(&[], true))), (None, None));
    }
}
