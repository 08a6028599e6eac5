//! Lua patterns, by backtracking: `string.find` and `string.match`. `gmatch` and `gsub` are built on the first.
//!
//! These functions replace Lua's own, which can take exponential time without a hook, and recurse without a limit.
//!
//! Source: the Lua 5.1 manual, §5.4.1.

use mlua::{Error, Lua, MultiValue, Result, Value};

use crate::DEPTH_MAX;
use crate::args::{Args, Library};
use crate::run::{Meter, error};

const CAPTURES_MAX: usize = 32;

pub(crate) fn open(lua: &Lua) -> Result<()> {
    let string = Library::open(lua, "string")?;
    string.add("find", |args| search(args, true))?;
    string.add("match", |args| search(args, false))
}

fn search(args: &Args, is_find: bool) -> Result<MultiValue> {
    let (lua, subject, pattern) = (args.lua, args.string(0)?, args.string(1)?);
    let (subject, pattern) = (&subject.as_bytes()[..], &pattern.as_bytes()[..]);
    let (from, length) = (args.integer_or(2, 1)?, subject.len() as i64);
    let from = if from < 0 { length + from } else { from - 1 }.clamp(0, length) as usize;
    let mut matcher = Matcher { meter: Meter::new(lua), subject, captures: Vec::new() };
    let found = if is_find && (args.is_true(3) || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte))) {
        memchr::memmem::find(&subject[from..], pattern).map(|at| (from + at, from + at + pattern.len()))
    } else {
        matcher.first(from, pattern)?
    };
    let Some((start, end)) = found else { return Ok(vec![Value::Nil].into()) };
    if !is_find && matcher.captures.is_empty() {
        matcher.captures.push(Capture::Closed(&subject[start..end]));
    }
    let range = [start + 1, end].map(Capture::Position).into_iter().filter(|_| is_find);
    let value = |capture| match capture {
        Capture::Position(at) => Ok(Value::Number(at as f64)),
        Capture::Closed(bytes) => lua.create_string(bytes).map(Value::String),
        Capture::Open(_) => Err(error(lua, "unfinished capture")),
    };
    range.chain(matcher.captures).map(value).collect()
}

#[derive(Clone, Copy)]
enum Capture<'a> {
    Open(usize),
    Closed(&'a [u8]),
    /// A position capture, counted from 1.
    Position(usize),
}

struct Matcher<'a> {
    meter: Meter<'a>,
    subject: &'a [u8],
    captures: Vec<Capture<'a>>,
}

/// Where a match ends, if there is one.
type Matched = Result<Option<usize>>;

impl<'a> Matcher<'a> {
    fn first(&mut self, from: usize, pattern: &[u8]) -> Result<Option<(usize, usize)>> {
        let (pattern, last) = pattern.strip_prefix(b"^").map_or((pattern, self.subject.len()), |rest| (rest, from));
        for start in from..=last {
            if let Some(end) = self.matches(start, pattern, 0)? {
                return Ok(Some((start, end)));
            }
        }
        Ok(None)
    }

    /// Matches `pattern` at the position `at`, and returns the end of the match. Without a match, the captures stay as
    /// they were.
    fn matches(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Matched {
        if depth > DEPTH_MAX {
            return Err(self.error("pattern too complex"));
        }
        loop {
            self.meter.count(1, 0)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at + 1), at, rest, depth + 1),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth + 1),
                [b')', rest @ ..] => return self.close(at, rest, depth + 1),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, [*open, *close])?, rest),
                [b'%', b'b', ..] => return Err(self.error("unbalanced pattern")),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = self.class(&pattern[2..])?;
                    let has = |at: usize| is_in(set, self.subject.get(at).copied().unwrap_or(0));
                    ((has(at) && !has(at.wrapping_sub(1))).then_some(at), rest)
                }
                [b'%', b'f', ..] => return Err(self.error("missing '[' after '%f' in pattern")),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match self.class(pattern)? {
                    (class, rest @ [b'?' | b'*' | b'+' | b'-', ..]) => return self.repeat(class, at, rest, depth + 1),
                    (class, rest) => (self.has(class, at)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    /// The pattern begins with the quantifier.
    fn repeat(&mut self, class: &[u8], at: usize, pattern: &[u8], depth: usize) -> Matched {
        let (quantifier, rest, mut end) = (pattern[0], &pattern[1..], at);
        if quantifier == b'-' {
            loop {
                match self.matches(end, rest, depth)? {
                    None if self.has(class, end)? => end += 1,
                    found => return Ok(found),
                }
            }
        }
        while (quantifier != b'?' || end == at) && self.has(class, end)? {
            end += 1;
        }
        let least = at + usize::from(quantifier == b'+');
        (least..=end).rev().find_map(|end| self.matches(end, rest, depth).transpose()).transpose()
    }

    fn open(&mut self, capture: Capture<'a>, at: usize, rest: &[u8], depth: usize) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return Err(self.error("too many captures"));
        }
        self.captures.push(capture);
        let found = self.matches(at, rest, depth)?;
        self.captures.pop_if(|_| found.is_none());
        Ok(found)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Matched {
        let last_open = self.captures.iter().enumerate().rfind(|(_, it)| matches!(it, Capture::Open(_)));
        let Some((index, &Capture::Open(start))) = last_open else { return Err(self.error("invalid pattern capture")) };
        self.captures[index] = Capture::Closed(&self.subject[start..at]);
        let found = self.matches(at, rest, depth)?;
        if found.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(found)
    }

    fn balanced(&mut self, at: usize, [open, close]: [u8; 2]) -> Matched {
        let mut level = 0;
        for (index, &byte) in self.subject[at..].iter().enumerate() {
            self.meter.count(1, 0)?;
            level += if index > 0 && byte == close { -1 } else { i32::from(byte == open) };
            if level == 0 {
                return Ok((index > 0).then_some(at + index + 1));
            }
        }
        Ok(None)
    }

    fn back_reference(&mut self, at: usize, digit: u8) -> Matched {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Closed(bytes)) => {
                self.meter.count(bytes.len(), 0)?;
                Ok(self.subject[at..].starts_with(bytes).then_some(at + bytes.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(self.error("invalid capture index")),
        }
    }

    /// Splits off the character class that a pattern begins with.
    fn class<'p>(&mut self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let mut end = match pattern {
            [b'%'] => return Err(self.error("malformed pattern (ends with '%')")),
            [b'%', ..] => return Ok(pattern.split_at(2)),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return Ok(pattern.split_at(1)),
        };
        while let Some(&byte) = pattern.get(end) {
            end += 1 + usize::from(byte == b'%');
            if pattern.get(end) == Some(&b']') {
                return self.meter.count(end, 0).map(|()| pattern.split_at(end + 1));
            }
        }
        Err(self.error("malformed pattern (missing ']')"))
    }

    fn has(&mut self, class: &[u8], at: usize) -> Result<bool> {
        self.meter.count(class.len(), 0)?;
        Ok(self.subject.get(at).is_some_and(|byte| is_in(class, *byte)))
    }

    fn error(&self, message: &str) -> Error {
        error(self.meter.lua, message)
    }
}

fn is_in(class: &[u8], byte: u8) -> bool {
    match class {
        [b'%', letter] => is_in_named(*letter, byte),
        [b'[', b'^', set @ .., _] => !is_in_set(set, byte),
        [b'[', set @ .., _] => is_in_set(set, byte),
        _ => class == b"." || class == [byte],
    }
}

fn is_in_set(mut set: &[u8], byte: u8) -> bool {
    let mut is_found = false;
    while !is_found {
        (is_found, set) = match set {
            [] => break,
            [b'%', letter, rest @ ..] => (is_in_named(*letter, byte), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [only, rest @ ..] => (*only == byte, rest),
        };
    }
    is_found
}

fn is_in_named(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}
