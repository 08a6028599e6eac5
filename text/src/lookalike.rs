//! Confusable characters: what web pages, word processors and other keyboards put in place of ASCII.

/// A character that looks like syntax, or like nothing, and is neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} (U+{:04X})", u32::from(*character))]
pub struct Lookalike {
    /// The character.
    pub character: char,
    name: &'static str,
}

impl Lookalike {
    /// Returns the lookalike for `character`, if the character is confusable with ASCII.
    pub fn of(character: char) -> Option<Self> {
        let name = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
            '\u{2000}'..='\u{200a}' | '\u{3000}' => "a typographic space",
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}' => "an invisible character",
            '\u{feff}' => "a byte-order mark",
            '\u{2018}'..='\u{201f}' | '«' | '»' => "a typographic quote",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
            '\u{ff01}'..='\u{ff5e}' => "a full-width character",
            _ => return None,
        };
        Some(Self { character, name })
    }

    /// Returns the first confusable character in a line of TOML or JSON that is neither in quotes nor in a comment,
    /// with its byte offset.
    pub fn find(line: &str) -> Option<(usize, Self)> {
        let (mut quote, mut is_escaped, mut quoted) = (None, false, None);
        for (at, character) in line.char_indices() {
            let found = Self::of(character).map(|found| (at, found));
            match (quote, character) {
                _ if is_escaped => is_escaped = false,
                (Some('"'), '\\') => is_escaped = true,
                (Some(open), _) if open == character => (quote, quoted) = (None, None),
                (Some(_), _) => quoted = found.or(quoted),
                (None, '"' | '\'') => quote = Some(character),
                (None, '#') => break,
                (None, _) if found.is_some() => return found,
                (None, _) => {}
            }
        }
        // A quote that stays open may have been closed by a typographic one.
        quoted.filter(|(_, found)| found.is_quote())
    }

    /// Whether the character looks like `"` or `'`.
    pub fn is_quote(self) -> bool {
        self.name.ends_with("quote")
    }
}
