//! Values as JSON text. It is written in pieces, so that a reply needs no buffer of its own and can stop at a limit.

use std::convert::Infallible;

use super::Value;

/// Where text goes.
pub(crate) trait Sink {
    type Error;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;
}

struct Callback<F>(F);

impl<F: FnMut(&[u8])> Sink for Callback<F> {
    type Error = Infallible;

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        (self.0)(bytes);
        Ok(())
    }
}

impl Value<'_> {
    /// Writes compact text, which contains no line break.
    #[inline]
    pub(crate) fn print(self, write: impl FnMut(&[u8])) {
        let Ok(()) = Printer::new(Callback(write), None).value(self);
    }
}

/// The whitespace that JSON.GET asks for.
#[derive(Debug, Default)]
pub(crate) struct Style<'a> {
    pub(crate) indent: &'a [u8],
    pub(crate) newline: &'a [u8],
    pub(crate) space: &'a [u8],
}

pub(crate) struct Printer<'a, S> {
    sink: S,
    style: Option<&'a Style<'a>>,
    depth: usize,
    /// Whether the innermost open container has no child yet.
    is_empty: bool,
}

impl<'a, S: Sink> Printer<'a, S> {
    pub(crate) fn new(sink: S, style: Option<&'a Style<'a>>) -> Self {
        Self { sink, style, depth: 0, is_empty: true }
    }

    #[inline]
    pub(crate) fn open(&mut self, bracket: u8) -> Result<(), S::Error> {
        (self.depth, self.is_empty) = (self.depth + 1, true);
        self.sink.put(&[bracket])
    }

    #[inline]
    pub(crate) fn close(&mut self, bracket: u8) -> Result<(), S::Error> {
        self.depth -= 1;
        if !std::mem::take(&mut self.is_empty) {
            self.line_break()?;
        }
        self.sink.put(&[bracket])
    }

    #[inline]
    fn line_break(&mut self) -> Result<(), S::Error> {
        let Some(style) = self.style else { return Ok(()) };
        self.sink.put(style.newline)?;
        (0..self.depth).try_for_each(|_| self.sink.put(style.indent))
    }

    #[inline]
    pub(crate) fn element(&mut self, value: Value<'_>) -> Result<(), S::Error> {
        if !std::mem::take(&mut self.is_empty) {
            self.sink.put(b",")?;
        }
        self.line_break()?;
        self.value(value)
    }

    /// Begins a member.
    pub(crate) fn name(&mut self, name: &[u8]) -> Result<(), S::Error> {
        self.element(Value::String(name))?;
        self.sink.put(b":")?;
        self.style.map_or(Ok(()), |style| self.sink.put(style.space))
    }

    pub(crate) fn value(&mut self, value: Value<'_>) -> Result<(), S::Error> {
        match value {
            Value::Null => self.sink.put(b"null"),
            Value::Bool(true) => self.sink.put(b"true"),
            Value::Bool(false) => self.sink.put(b"false"),
            Value::Integer(number @ ..0) => {
                self.sink.put(itoa::Buffer::new().format(number as i64).as_bytes())
            }
            Value::Integer(number) => self.sink.put(itoa::Buffer::new().format(number as u64).as_bytes()),
            Value::Float(number) => self.sink.put(ryu::Buffer::new().format(number).as_bytes()),
            Value::String(text) => self.string(text),
            Value::Array(array) => {
                self.open(b'[')?;
                for value in array.elements() {
                    self.element(value)?;
                }
                self.close(b']')
            }
            Value::Object(object) => {
                self.open(b'{')?;
                for (name, value) in object.members() {
                    self.name(name)?;
                    self.value(value)?;
                }
                self.close(b'}')
            }
        }
    }

    fn string(&mut self, mut text: &[u8]) -> Result<(), S::Error> {
        self.sink.put(b"\"")?;
        while let Some(at) = text.iter().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\')) {
            self.sink.put(&text[..at])?;
            let byte = text[at];
            let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
            match b"\"\\\x08\x0C\n\r\t".iter().position(|&special| special == byte) {
                Some(index) => self.sink.put(&[b'\\', b"\"\\bfnrt"[index]])?,
                None => self.sink.put(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)])?,
            }
            text = &text[at + 1..];
        }
        self.sink.put(text)?;
        self.sink.put(b"\"")
    }
}
