//! The table of all levels. Help, completion, errors, metrics and the console take their lists from it.
//!
//! `tests/tidy/levels.rs` compares this table with the checker, the TypeScript client and the manual.

use std::fmt;

use crate::Level;

/// All levels, the weakest first: each as the manual spells it, and an example.
pub const LEVELS: [(&str, &str); 9] = [
    ("any", "any"),
    ("one", "one"),
    ("within:T", "within:2s"),
    ("local_quorum", "local_quorum"),
    ("rXwY", "r2w1"),
    ("quorum", "quorum"),
    ("each_quorum", "each_quorum"),
    ("all", "all"),
    ("linearizable", "linearizable"),
];

/// The example of each level.
pub fn examples() -> impl Iterator<Item = Level> {
    LEVELS.iter().map(|(_, example)| example.parse().expect("each example is a level"))
}

/// Shows all levels as a list in a sentence.
#[derive(Clone, Copy, Debug)]
pub struct AllLevels;

impl fmt::Display for AllLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [others @ .., last] =
            LEVELS.map(|(name, example)| if name == example { name.to_owned() } else { format!("{name} ({example})") });
        write!(f, "{} or {last}", others.join(", "))
    }
}
