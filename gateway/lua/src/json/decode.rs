//! `cjson.decode`, by recursive descent. As in Redis, a number may also be hexadecimal, `inf` or `nan`.

use mlua::{Error, Lua, Result, Value};

use crate::DEPTH_MAX;
use crate::run::{Meter, Run, error};

pub(super) fn decode(lua: &Lua, text: &[u8]) -> Result<Value> {
    let depth_max = Run::of(lua).json.decode_depth.min(DEPTH_MAX);
    let mut decoder = Decoder { meter: Meter::new(lua), text, at: 0, token_at: 0, depth_max };
    let value = decoder.token().and_then(|first| decoder.value(first, 0))?;
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

enum Token {
    Mark(u8),
    Scalar(Value),
    Invalid(&'static str),
    End,
}

struct Decoder<'a> {
    meter: Meter<'a>,
    text: &'a [u8],
    at: usize,
    token_at: usize,
    depth_max: usize,
}

impl Decoder<'_> {
    fn value(&mut self, first: Token, depth: usize) -> Result<Value> {
        match first {
            Token::Scalar(value) => Ok(value),
            Token::Mark(b'[' | b'{') if depth == self.depth_max => Err(error(
                self.meter.lua,
                format_args!("Found too many nested data structures ({}) at character {}", depth + 1, self.at),
            )),
            Token::Mark(b'[') => self.table(b']', depth + 1),
            Token::Mark(b'{') => self.table(b'}', depth + 1),
            other => Err(self.expected("value", &other)),
        }
    }

    fn table(&mut self, end: u8, depth: usize) -> Result<Value> {
        let table = self.meter.lua.create_table()?;
        for index in 1.. {
            let first = match self.token()? {
                Token::Mark(mark) if mark == end => break,
                first if index == 1 => first,
                Token::Mark(b',') => self.token()?,
                other if end == b']' => return Err(self.expected("comma or array end", &other)),
                other => return Err(self.expected("comma or object end", &other)),
            };
            let (key, first) =
                if end == b']' { (Value::Integer(index), first) } else { (self.key(first)?, self.token()?) };
            table.raw_set(key, self.value(first, depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn key(&mut self, token: Token) -> Result<Value> {
        let Token::Scalar(key @ Value::String(_)) = token else {
            return Err(self.expected("object key string", &token));
        };
        match self.token()? {
            Token::Mark(b':') => Ok(key),
            other => Err(self.expected("colon", &other)),
        }
    }

    fn token(&mut self) -> Result<Token> {
        self.meter.count(1, 0)?;
        self.skip(|byte| b" \t\r\n".contains(byte));
        self.token_at = self.at;
        Ok(match self.text.get(self.at) {
            None | Some(0) => Token::End,
            Some(&mark @ (b'[' | b']' | b'{' | b'}' | b',' | b':')) => {
                self.at += 1;
                Token::Mark(mark)
            }
            _ if self.eat("\"") => match self.string() {
                Ok(bytes) => Token::Scalar(Value::String(self.meter.lua.create_string(bytes)?)),
                Err((at, why)) => {
                    self.token_at = at;
                    Token::Invalid(why)
                }
            },
            _ if self.eat("true") => Token::Scalar(Value::Boolean(true)),
            _ if self.eat("false") => Token::Scalar(Value::Boolean(false)),
            _ if self.eat("null") => Token::Scalar(Value::NULL),
            Some(b'0'..=b'9' | b'-' | b'+') => self.number().unwrap_or(Token::Invalid("invalid number")),
            Some(first) => self.number().filter(|_| *first != b'.').unwrap_or(Token::Invalid("invalid token")),
        })
    }

    fn number(&mut self) -> Option<Token> {
        self.skip(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte));
        let word = str::from_utf8(&self.text[self.token_at..self.at]).ok()?;
        let hexadecimal = || Some(u64::from_str_radix(word.strip_prefix("0x")?, 16).ok()? as f64);
        word.parse().ok().or_else(hexadecimal).map(Value::Number).map(Token::Scalar)
    }

    /// Fails with a position and a reason.
    fn string(&mut self) -> std::result::Result<Vec<u8>, (usize, &'static str)> {
        let mut bytes = Vec::new();
        loop {
            bytes.extend_from_slice(self.skip(|byte| !matches!(byte, b'"' | b'\\' | 0)));
            let at = self.at;
            if self.eat("\"") {
                return Ok(bytes);
            } else if self.eat("\\u") {
                let character = self.character().ok_or((at, "invalid unicode escape code"))?;
                bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
            } else if self.eat("\\") {
                let known = br#""\/btnfr"#.iter().position(|mark| Some(mark) == self.text.get(self.at));
                bytes.push(b"\"\\/\x08\t\n\x0c\r"[known.ok_or((at, "invalid escape code"))?]);
                self.at += 1;
            } else {
                return Err((at, "unexpected end of string"));
            }
        }
    }

    fn character(&mut self) -> Option<char> {
        let first = self.code_unit()?;
        let second = if (0xD800..0xDC00).contains(&first) && self.eat("\\u") { self.code_unit()? } else { 0 };
        char::decode_utf16([first, second]).next()?.ok()
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.at..self.at + 4)?;
        self.at += 4;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    }

    fn eat(&mut self, word: &str) -> bool {
        let is_next = self.text[self.at..].starts_with(word.as_bytes());
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    fn skip(&mut self, is_skipped: impl Fn(&u8) -> bool) -> &[u8] {
        let from = self.at;
        self.at += self.text[from..].iter().take_while(|byte| is_skipped(byte)).count();
        &self.text[from..self.at]
    }

    fn expected(&self, what: &str, found: &Token) -> Error {
        let found = match found {
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b',') => "T_COMMA",
            Token::Mark(_) => "T_COLON",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Invalid(why) => why,
            Token::End => "T_END",
        };
        error(self.meter.lua, format_args!("Expected {what} but found {found} at character {}", self.token_at + 1))
    }
}
