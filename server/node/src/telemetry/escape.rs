//! Escaping of untrusted text for line-oriented output: INFO and the log.
//!
//! Keys, script messages and peers' errors reach both. The writers escape every value, so callers need not.

use std::fmt::{self, Display, Write};

/// Displays a value on one line, without characters that a terminal or parser would act on.
pub(crate) struct Escaped<T> {
    value: T,
    delimiters: &'static [char],
}

impl<T: Display> Escaped<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value, delimiters: &[] }
    }

    /// Also escapes the delimiters of the surrounding format.
    pub(crate) fn with_delimiters(value: T, delimiters: &'static [char]) -> Self {
        Self { value, delimiters }
    }
}

/// Control characters, Unicode line separators and bidirectional overrides.
fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.to_string().chars().try_for_each(|c| match c {
            _ if !is_unprintable(c) && !self.delimiters.contains(&c) => f.write_char(c),
            '\r' | '\n' | '\t' | '"' | '\\' => c.escape_default().fmt(f),
            _ => write!(f, "\\u{:04x}", u32::from(c)),
        })
    }
}

/// Bytes from a user as printable text: UTF-8 where they are valid, and `\xNN` escapes elsewhere.
pub(crate) fn text(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks.map(|chunk| format!("{}{}", Escaped::new(chunk.valid()), chunk.invalid().escape_ascii())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = r#"größe 'a:b' "c" \d"#;
        assert_eq!(Escaped::new(text).to_string(), text);
    }

    #[test]
    fn line_breaks_and_terminal_controls_are_escaped() {
        let escaped = Escaped::new("a\r\n\0\x1b[2J\u{85}\u{2028}\u{202e}");
        assert_eq!(escaped.to_string(), r"a\r\n\u0000\u001b[2J\u0085\u2028\u202e");
    }
}
