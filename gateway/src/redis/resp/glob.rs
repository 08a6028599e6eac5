//! Glob patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-c]`, `[^a]`, and `\` before a byte that means itself.

/// Takes at most as many steps as the product of both lengths.
#[must_use]
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // The pattern after the last star, and where in the text that was tried.
    let mut star = None;
    while let [byte, rest @ ..] = text {
        if let [b'*', behind @ ..] = pattern {
            if behind.is_empty() {
                return true;
            }
            (pattern, star) = (behind, Some((behind, text)));
        } else if let Some(behind) = one(pattern, *byte) {
            (pattern, text) = (behind, rest);
        } else if let Some((behind, tried)) = star {
            (pattern, text) = (behind, &tried[1..]);
            star = Some((pattern, text));
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The prefix that all matches have.
pub(crate) fn prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// The rest of the pattern, if its beginning matches the byte.
fn one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (wanted, mut class) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', class @ ..] => (false, class),
        [b'[', class @ ..] => (true, class),
        [b'\\', plain, rest @ ..] | [plain, rest @ ..] => return (*plain == byte).then_some(rest),
    };
    let mut is_in = false;
    loop {
        let (from, to, rest) = match class {
            rest @ [] | [b']', rest @ ..] => return (is_in == wanted).then_some(rest),
            [b'\\', plain, rest @ ..] => (plain, plain, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [plain, rest @ ..] => (plain, plain, rest),
        };
        is_in |= (*from..=*to).contains(&byte);
        class = rest;
    }
}
