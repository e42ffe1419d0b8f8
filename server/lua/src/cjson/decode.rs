//! JSON as values of Lua.
//!
//! A zero byte ends the text, as it does for the library in C. Numbers that JSON does not have are read unless the settings
//! refuse them. The place of an error counts from 1.

use std::borrow::Cow;
use std::ffi::c_int;

use mlua::{Error, Lua, MultiValue};

use super::{ARRAY_MARK, DEPTH_MAX, Settings, number};
use crate::arguments::located;
use crate::machine::protector;
use crate::stack::{Builder, Step};

/// A piece of the text.
#[derive(Debug, PartialEq)]
enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    /// What is wrong.
    Error(&'static str),
}

impl Token<'_> {
    /// What it is called in errors.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::String(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Error(what) => what,
        }
    }
}

/// A table that is being filled.
enum Open {
    /// With the position of its next element.
    Array(c_int),
    Object,
}

/// Why a text is not decoded.
enum Undecodable {
    /// The message gets the place in the script.
    Invalid(String),
    /// The interpreter refused a value.
    Refused(Error),
}

impl From<Error> for Undecodable {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

struct Decoder<'a> {
    settings: &'a Settings,
    text: &'a [u8],
    at: usize,
    /// Where the last token began, or what was wrong with it.
    place: usize,
    open: Vec<Open>,
}

/// The value that a text says.
pub(super) fn decode(lua: &Lua, settings: &Settings, text: &[u8]) -> mlua::Result<MultiValue> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(located(lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut array_mark = None;
    if settings.mark_arrays.get() {
        array_mark = Some(protector(lua)?.call(lua.create_table_from([(ARRAY_MARK, true)])?)?);
    }
    let mut decoder = Decoder { settings, text, at: 0, place: 0, open: Vec::new() };
    let value = Builder::build(lua, array_mark, |builder| {
        decoder.whole(builder)?;
        let rest = decoder.token();
        if rest == Token::End { Ok(()) } else { Err(decoder.unexpected("the end", &rest)) }
    });
    value.map_err(|error| match error {
        Undecodable::Invalid(message) => located(lua, &message),
        Undecodable::Refused(error) => error,
    })
}

impl<'a> Decoder<'a> {
    fn unexpected(&self, expected: &str, found: &Token<'_>) -> Undecodable {
        let (found, place) = (found.name(), self.place + 1);
        Undecodable::Invalid(format!("Expected {expected} but found {found} at character {place}"))
    }

    /// Pushes the next value.
    fn whole(&mut self, builder: &mut Builder) -> Result<(), Undecodable> {
        let mut token = self.token();
        loop {
            match token {
                Token::String(bytes) => builder.apply(Step::String(&bytes))?,
                Token::Number(number) => builder.apply(Step::Number(number))?,
                Token::Boolean(boolean) => builder.apply(Step::Boolean(boolean))?,
                Token::Null => builder.apply(Step::Null)?,
                Token::ArrayBegin => {
                    self.descend(builder)?;
                    builder.apply(Step::SetMetatable)?;
                    token = self.token();
                    if token != Token::ArrayEnd {
                        self.open.push(Open::Array(1));
                        continue;
                    }
                }
                Token::ObjectBegin => {
                    self.descend(builder)?;
                    token = self.token();
                    if token != Token::ObjectEnd {
                        self.open.push(Open::Object);
                        token = self.member(token, builder)?;
                        continue;
                    }
                }
                Token::ObjectEnd
                | Token::ArrayEnd
                | Token::Colon
                | Token::Comma
                | Token::End
                | Token::Error(_) => return Err(self.unexpected("value", &token)),
            }
            // Where it goes; a table that is complete by that goes into the one around it.
            token = loop {
                let (end, expected) = match self.open.last_mut() {
                    None => return Ok(()),
                    Some(Open::Array(next)) => {
                        builder.apply(Step::SetElement(*next))?;
                        *next = next.saturating_add(1);
                        (Token::ArrayEnd, "comma or array end")
                    }
                    Some(Open::Object) => {
                        builder.apply(Step::SetField)?;
                        (Token::ObjectEnd, "comma or object end")
                    }
                };
                let after = self.token();
                if after == Token::Comma {
                    let first = self.token();
                    break if end == Token::ObjectEnd { self.member(first, builder)? } else { first };
                } else if after != end {
                    return Err(self.unexpected(expected, &after));
                }
                self.open.pop();
            };
        }
    }

    /// Pushes the key of a member and takes the colon; the first token of its value.
    fn member(&mut self, key: Token<'a>, builder: &mut Builder) -> Result<Token<'a>, Undecodable> {
        let Token::String(key) = key else { return Err(self.unexpected("object key string", &key)) };
        builder.apply(Step::String(&key))?;
        let colon = self.token();
        if colon != Token::Colon {
            return Err(self.unexpected("colon", &colon));
        }
        Ok(self.token())
    }

    fn descend(&mut self, builder: &mut Builder) -> Result<(), Undecodable> {
        let depth = self.open.len() + 1;
        let most = usize::try_from(self.settings.decode_depth.get()).unwrap_or_default().min(DEPTH_MAX);
        if depth > most {
            let text = format!("Found too many nested data structures ({depth}) at character {}", self.at);
            return Err(Undecodable::Invalid(text));
        }
        Ok(builder.apply(Step::Table)?)
    }

    /// The byte there; behind the end there are zeros.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn wrong(&mut self, what: &'static str) -> Token<'a> {
        self.place = self.at;
        Token::Error(what)
    }

    fn token(&mut self) -> Token<'a> {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.place = self.at;
        let single = match self.byte(self.at) {
            0 => return Token::End,
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            b'"' => return self.string(),
            _ => return self.word(),
        };
        self.at += 1;
        single
    }

    /// A number, or one of the words.
    fn word(&mut self) -> Token<'a> {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let is_odd = is_odd_number(rest);
        match rest.first() {
            Some(b'-' | b'0'..=b'9') if is_odd && !self.settings.decode_invalid.get() => {
                return self.wrong("invalid number");
            }
            Some(b'-' | b'0'..=b'9') => return self.number(),
            _ => {}
        }
        let words = [("true", Token::Boolean(true)), ("false", Token::Boolean(false)), ("null", Token::Null)];
        for (word, token) in words {
            if rest.starts_with(word.as_bytes()) {
                self.at += word.len();
                return token;
            }
        }
        let may_begin = matches!(rest.first(), Some(b'i' | b'I' | b'n' | b'N' | b'+'));
        if may_begin && is_odd && self.settings.decode_invalid.get() {
            return self.number();
        }
        self.wrong("invalid token")
    }

    fn number(&mut self) -> Token<'a> {
        match number::read(&self.text[self.at..]) {
            Some((number, len)) => {
                self.at += len;
                Token::Number(number)
            }
            None => self.wrong("invalid number"),
        }
    }

    fn string(&mut self) -> Token<'a> {
        self.at += 1;
        let rest = &self.text[self.at..];
        let plain =
            &rest[..rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).unwrap_or(rest.len())];
        self.at += plain.len();
        let mut bytes = Cow::Borrowed(plain);
        loop {
            match self.byte(self.at) {
                b'"' => break,
                0 => return self.wrong("unexpected end of string"),
                b'\\' => match self.byte(self.at + 1) {
                    b'u' => match self.unicode() {
                        Some((character, len)) => {
                            bytes.to_mut().extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                            self.at += len;
                        }
                        None => return self.wrong("invalid unicode escape code"),
                    },
                    letter => match escaped(letter) {
                        Some(byte) => {
                            bytes.to_mut().push(byte);
                            self.at += 2;
                        }
                        None => return self.wrong("invalid escape code"),
                    },
                },
                byte => {
                    bytes.to_mut().push(byte);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        Token::String(bytes)
    }

    /// The character of an escape, or of a pair of them, and how long that is.
    fn unicode(&self) -> Option<(char, usize)> {
        let high = self.unit(self.at + 2)?;
        if let Some(character) = char::from_u32(high) {
            return Some((character, 6));
        }
        if self.byte(self.at + 6) != b'\\' || self.byte(self.at + 7) != b'u' {
            return None;
        }
        let low = self.unit(self.at + 8)?;
        let units = [u16::try_from(high).ok()?, u16::try_from(low).ok()?];
        char::decode_utf16(units).next()?.ok().map(|character| (character, 12))
    }

    /// Four hexadecimal digits.
    fn unit(&self, at: usize) -> Option<u32> {
        (at..at + 4).try_fold(0, |unit, at| Some(unit << 4 | char::from(self.byte(at)).to_digit(16)?))
    }
}

fn escaped(letter: u8) -> Option<u8> {
    Some(match letter {
        b'"' | b'\\' | b'/' => letter,
        b'b' => b'\x08',
        b't' => b'\t',
        b'n' => b'\n',
        b'f' => b'\x0c',
        b'r' => b'\r',
        _ => return None,
    })
}

/// Whether a text begins with a number that C reads and JSON does not have.
fn is_odd_number(text: &[u8]) -> bool {
    let text = match text.split_first() {
        Some((b'+', _)) => return true,
        Some((b'-', rest)) => rest,
        _ => text,
    };
    let begins = |word: &[u8]| text.get(..3).is_some_and(|part| part.eq_ignore_ascii_case(word));
    match text {
        [b'0', second, ..] => second.eq_ignore_ascii_case(&b'x') || second.is_ascii_digit(),
        _ => begins(b"inf") || begins(b"nan"),
    }
}
