//! Splits Lua 5.1 into tokens, and matches brackets and blocks. It accepts more than Lua does.

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil",
    "not", "or", "repeat", "return", "then", "true", "until", "while",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Name,
    Keyword,
    Symbol,
    Number,
    /// Its text is without the quotes, and with its escapes.
    String,
}

#[derive(Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    pub(super) text: &'a [u8],
    /// The index of the next token; for an opening bracket or block, of the one behind its end.
    pub(super) end: usize,
    /// The innermost thing around it is a bracket, so it is part of an expression.
    pub(super) is_in_brackets: bool,
    /// That bracket holds the parameters of a function.
    pub(super) is_parameter: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Group {
    Block,
    /// A function before its parameters.
    Signature,
    Parameters,
    Brackets,
}

/// None if a string, comment, bracket or block is not closed.
pub(super) fn tokens(mut text: &[u8]) -> Option<Vec<Token<'_>>> {
    let (mut tokens, mut open) = (Vec::<Token<'_>>::new(), Vec::<(Group, usize)>::new());
    loop {
        text = skip_blanks(text)?;
        if text.is_empty() {
            return open.is_empty().then_some(tokens);
        }
        let (kind, word, len) = next(text)?;
        text = text.get(len..)?;
        let (at, around) = (tokens.len(), open.last().map(|(group, _)| *group));
        let is_parameter = around == Some(Group::Parameters);
        let is_in_brackets = is_parameter || around == Some(Group::Brackets);
        tokens.push(Token { kind, text: word, end: at + 1, is_in_brackets, is_parameter });
        match word {
            _ if kind == Kind::String => {}
            b"function" => open.push((Group::Signature, at)),
            b"do" | b"if" | b"repeat" => open.push((Group::Block, at)),
            b"(" if around == Some(Group::Signature) => {
                open.last_mut()?.0 = Group::Block;
                open.push((Group::Parameters, at));
            }
            b"(" | b"[" | b"{" => open.push((Group::Brackets, at)),
            b")" | b"]" | b"}" | b"end" | b"until" => {
                let (_, start) = open.pop().filter(|_| is_in_brackets == (kind == Kind::Symbol))?;
                tokens[start].end = at + 1;
            }
            _ => {}
        }
    }
}

/// Skips white space and comments.
fn skip_blanks(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = text.trim_ascii_start();
        let Some(comment) = text.strip_prefix(b"--") else { return Some(text) };
        let len = match long_bracket_level(comment) {
            Some(level) => long_string(comment, level)?.1,
            None => comment.iter().take_while(|byte| !matches!(byte, b'\n' | b'\r')).count(),
        };
        text = &comment[len..];
    }
}

/// The first token, and how many bytes it takes.
fn next(text: &[u8]) -> Option<(Kind, &[u8], usize)> {
    let run = |also: &[u8]| {
        text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || also.contains(byte)).count()
    };
    if let Some(level) = long_bracket_level(text) {
        return long_string(text, level).map(|(string, len)| (Kind::String, string, len));
    }
    let (kind, len) = match *text {
        [quote @ (b'"' | b'\''), ..] => {
            let mut end = 1;
            while *text.get(end)? != quote {
                end += if text[end] == b'\\' { 2 } else { 1 };
            }
            return Some((Kind::String, &text[1..end], end + 1));
        }
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (Kind::Number, run(b"._")),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let len = run(b"_");
            let is_keyword = KEYWORDS.iter().any(|keyword| keyword.as_bytes() == &text[..len]);
            (if is_keyword { Kind::Keyword } else { Kind::Name }, len)
        }
        [b'.', b'.', b'.', ..] => (Kind::Symbol, 3),
        [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => (Kind::Symbol, 2),
        _ => (Kind::Symbol, 1),
    };
    Some((kind, text.get(..len)?, len))
}

/// How many `=` the long bracket has that the text begins with.
fn long_bracket_level(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|&&byte| byte == b'=').count();
    (text.get(level + 1) == Some(&b'[')).then_some(level)
}

/// What is between long brackets, and the length with them.
fn long_string(text: &[u8], level: usize) -> Option<(&[u8], usize)> {
    let (close, body) = ([b"]", &text[1..=level], b"]"].concat(), &text[level + 2..]);
    let len = body.windows(close.len()).position(|window| window == close)?;
    Some((&body[..len], len + 2 * close.len()))
}
