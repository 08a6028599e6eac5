//! Works out the history's field `covers`, the values that a put replaced, from the put's context.
//!
//! A put's context has the dots of the versions that the put had seen. The answers to reads and puts say which value
//! has which dot. Only the smallest sufficient set is listed: the values that none of the others had replaced already.
//!
//! A retried put may have become two versions. Its value counts as replaced once all its versions that anybody saw are
//! replaced. A history cannot say that only some versions are replaced, so nothing is recorded for a put that replaced
//! only some. A blind put may replace an attempt that nobody has read, so all [`attempts`] count as versions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{Context, Dot};

/// Returns the dots of all attempts of a put with a context. The context of the put's answer has them, beside what the
/// put has `read`.
pub(super) fn attempts(answer: &Context, read: &Context) -> Vec<Dot> {
    let dots = answer.spans().flat_map(|(first, last)| (first.n..=last).map(move |n| Dot { n, ..first }));
    dots.filter(|dot| !read.covers(*dot)).collect()
}

/// The known versions and contexts of the puts of one key.
#[derive(Debug, Default)]
pub(super) struct Versions<'a> {
    /// The versions that anybody saw, by their values.
    dots: BTreeMap<&'a str, BTreeSet<Dot>>,
    /// The context that the put of each value had seen.
    seen: BTreeMap<&'a str, &'a Context>,
}

impl<'a> Versions<'a> {
    /// Somebody saw a value as this version.
    pub(super) fn is(&mut self, value: &'a str, dot: Dot) {
        self.dots.entry(value).or_default().insert(dot);
    }

    /// The put of a value had seen this.
    pub(super) fn had_seen(&mut self, value: &'a str, context: &'a Context) {
        self.seen.insert(value, context);
    }

    /// The values that the put of `value` replaced; `None` if that is not known, or cannot be said.
    pub(super) fn covers(&self, value: &str) -> Option<Vec<&'a str>> {
        let seen = self.seen.get(value)?;
        let is_seen = |dots: &BTreeSet<Dot>| dots.iter().any(|dot| seen.covers(*dot));
        if self.dots.iter().any(|(other, dots)| *other != value && is_seen(dots) && !self.is_covered(seen, other)) {
            return None;
        }
        let mut maximal: Vec<&'a str> = Vec::new();
        for older in self.dots.keys().copied().filter(|other| *other != value && self.is_covered(seen, other)) {
            if maximal.iter().any(|newer| self.replaced(newer, older)) {
                continue;
            }
            maximal.retain(|kept| !self.replaced(older, kept));
            maximal.push(older);
        }
        Some(maximal)
    }

    fn replaced(&self, newer: &str, older: &str) -> bool {
        self.seen.get(newer).is_some_and(|seen| self.is_covered(seen, older))
    }

    fn is_covered(&self, seen: &Context, value: &str) -> bool {
        self.dots.get(value).is_some_and(|dots| dots.iter().all(|dot| seen.covers(*dot)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{Actor, KeyEpoch};
    use quorate_ring::NodeId;

    use super::*;

    fn dot(node: u64, n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n }
    }

    fn seen(dots: &[Dot]) -> Context {
        dots.iter().fold(Context::empty(), |context, dot| context.with(*dot))
    }

    #[test]
    fn only_values_that_nothing_else_replaced_already_are_listed() {
        let [a, b, c, other, late] = [dot(1, 1), dot(1, 2), dot(2, 1), dot(3, 1), dot(3, 2)];
        // The writer of `c` got no answer; a read showed the value.
        let contexts = [seen(&[a]), seen(&[a, b]), seen(&[a, b]), seen(&[other]), seen(&[a, b, c, other, late])];
        let mut versions = Versions::default();
        for ((value, dot), context) in
            [("a", a), ("b", b), ("c", c), ("other", other), ("late", late)].into_iter().zip(&contexts)
        {
            versions.is(value, dot);
            versions.had_seen(value, context);
        }
        let covers = |value| versions.covers(value).expect("it is known what it had seen");
        assert_eq!(covers("a"), Vec::<&str>::new(), "a put does not replace itself");
        assert_eq!(covers("b"), ["a"]);
        assert_eq!(covers("c"), ["b"], "a was replaced by b");
        assert_eq!(covers("late"), ["c", "other"]);
        assert_eq!(versions.covers("unknown"), None);
    }

    /// The retry found its first attempt replaced, wrote nothing, and answered with a dot of its own. The history said
    /// that the blind put had not replaced the value, so the next read seemed to miss an acknowledged write.
    #[test]
    fn a_blind_put_may_have_replaced_an_attempt_that_nobody_has_read() {
        let [old, first, retry, blind] = [dot(1, 1), dot(1, 2), dot(1, 3), dot(2, 1)];
        let (read, answer) = (seen(&[old]), seen(&[old, first, retry]));
        assert_eq!(attempts(&answer, &read), [first, retry]);
        for (context, covered) in [(seen(&[old, first, blind]), None), (seen(&[old, blind]), Some(vec!["old"]))] {
            let mut versions = Versions::default();
            versions.is("old", old);
            attempts(&answer, &read).into_iter().for_each(|dot| versions.is("update", dot));
            versions.had_seen("update", &read);
            versions.had_seen("blind", &context);
            assert_eq!(versions.covers("blind"), covered);
        }
    }

    #[test]
    fn a_value_that_was_written_twice_is_replaced_when_both_are() {
        let [first, again, next] = [dot(1, 1), dot(2, 1), dot(3, 1)];
        for (context, covered) in [(seen(&[first, next]), None), (seen(&[first, again, next]), Some(vec!["a"]))] {
            let mut versions = Versions::default();
            versions.is("a", first);
            versions.is("a", again);
            versions.is("next", next);
            versions.had_seen("next", &context);
            assert_eq!(versions.covers("next"), covered);
        }
    }
}
