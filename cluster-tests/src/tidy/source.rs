//! The repository's Rust files, in a form that rules can search.
//!
//! [`Source::code`] is the file's text with comments and literals replaced by blanks, byte for byte: lines and columns stay
//! what they were. Test code (below `#[cfg(test)]`, in a file that is declared so, and in `tests/`) is known, because some
//! rules are for the rest only. The scan reads tokens and no syntax tree, so that it sees into macros too.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// One Rust file.
#[derive(Debug, Clone)]
pub struct Source {
    /// Its path from the root of the repository, with `/`.
    pub path: String,
    /// Its text.
    pub text: String,
    /// Its text without comments and literals.
    pub code: String,
    /// Each function with a body, from its `fn` to its closing brace.
    pub(super) functions: Vec<Range<usize>>,
    tests: Vec<Range<usize>>,
    /// The names in `#[cfg(test)] mod name;`.
    test_modules: Vec<String>,
}

impl Source {
    /// A file of that path and text.
    ///
    /// # Panics
    /// If the text does not consist of Rust's tokens.
    pub fn new(path: &str, text: &str) -> Self {
        let mut source = Self {
            path: path.to_owned(),
            text: text.to_owned(),
            code: Vec::from_iter(text.split('\n').map(|line| " ".repeat(line.len()))).join("\n"),
            functions: Vec::new(),
            tests: Vec::new(),
            test_modules: Vec::new(),
        };
        source.scan(text.parse().unwrap_or_else(|error| panic!("{path}: {error}")));
        if path.contains("/tests/") || path.contains("/benches/") {
            source.tests.push(0..text.len());
        }
        source
    }

    fn scan(&mut self, tokens: TokenStream) {
        let tokens = Vec::from_iter(tokens);
        for (index, token) in tokens.iter().enumerate() {
            let range = token.span().byte_range();
            // The lexer turns a doc comment into the tokens of an attribute.
            let text = &self.text[range.clone()];
            if text.starts_with("//") || text.starts_with("/*") {
                continue;
            }
            self.note_item(range.start, &tokens[index..]);
            match token {
                TokenTree::Literal(_) => {}
                TokenTree::Ident(_) | TokenTree::Punct(_) => self.keep(range),
                TokenTree::Group(group) => {
                    self.keep(range.start..range.start + 1);
                    self.scan(group.stream());
                    self.keep(range.end - 1..range.end);
                }
            }
        }
    }

    fn keep(&mut self, range: Range<usize>) {
        self.code.replace_range(range.clone(), &self.text[range]);
    }

    /// Notes the function or test item, if one begins with these tokens.
    fn note_item(&mut self, start: usize, tokens: &[TokenTree]) {
        let is_test = self.text[start..].starts_with("#[cfg(test)]");
        let is_function = matches!(tokens, [TokenTree::Ident(word), TokenTree::Ident(_), ..] if word == "fn");
        if !is_test && !is_function {
            return;
        }
        for (index, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Group(body) if body.delimiter() == Delimiter::Brace => {
                    let items = if is_test { &mut self.tests } else { &mut self.functions };
                    return items.push(start..body.span().byte_range().end);
                }
                TokenTree::Punct(end) if end.as_char() == ';' => {
                    if let [.., TokenTree::Ident(word), name] = &tokens[..index]
                        && word == "mod"
                    {
                        self.test_modules.push(name.to_string());
                    }
                    return;
                }
                TokenTree::Group(_) | TokenTree::Ident(_) | TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
        }
    }

    /// Whether the byte at that offset is in test code.
    pub fn is_test(&self, offset: usize) -> bool {
        self.tests.iter().any(|range| range.contains(&offset))
    }

    /// The line of that offset, from 1.
    pub fn line(&self, offset: usize) -> usize {
        self.text[..offset].matches('\n').count() + 1
    }

    /// Where that word stands in the code, not as part of a longer one.
    pub fn words<'a>(&'a self, word: &'a str) -> impl Iterator<Item = usize> + 'a {
        let in_word = |byte: Option<&u8>| byte.is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
        let bytes = self.code.as_bytes();
        let open = in_word(word.as_bytes().first());
        let closed = in_word(word.as_bytes().last());
        self.code.match_indices(word).map(|(offset, _)| offset).filter(move |&offset| {
            let before = offset.checked_sub(1).and_then(|i| bytes.get(i));
            let part = (open && in_word(before)) || (closed && in_word(bytes.get(offset + word.len())));
            !part
        })
    }
}

/// The root of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// All Rust files of the repository.
pub fn load() -> io::Result<Vec<Source>> {
    let mut sources = Vec::new();
    for top in ["proto", "server", "client", "cluster-tests", "benches"] {
        walk(&root().join(top), top, &mut sources)?;
    }
    mark_test_files(&mut sources);
    Ok(sources)
}

fn walk(folder: &Path, name: &str, sources: &mut Vec<Source>) -> io::Result<()> {
    let mut entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let file_name = entry.file_name();
        let Some(file_name) = file_name.to_str() else { continue };
        let path = format!("{name}/{file_name}");
        if entry.file_type()?.is_dir() {
            if file_name != "target" && !file_name.starts_with('.') {
                walk(&entry.path(), &path, sources)?;
            }
        } else if file_name.ends_with(".rs") {
            sources.push(Source::new(&path, &fs::read_to_string(entry.path())?));
        }
    }
    Ok(())
}

/// Finds the files that are declared as `#[cfg(test)] mod name;`.
fn mark_test_files(sources: &mut [Source]) {
    let declared: Vec<String> = sources.iter().flat_map(declared_test_files).collect();
    for source in sources {
        if declared
            .iter()
            .any(|stem| source.path.strip_prefix(stem).is_some_and(|rest| rest.starts_with(['.', '/'])))
        {
            source.tests.push(0..source.text.len());
        }
    }
}

/// The paths, without `.rs`, of the test modules that a file declares.
fn declared_test_files(source: &Source) -> Vec<String> {
    let stem = source.path.trim_end_matches(".rs");
    let folder = match stem.rsplit_once('/') {
        Some((folder, "lib" | "main")) => folder,
        _ => stem,
    };
    source.test_modules.iter().map(|name| format!("{folder}/{name}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_blanked() {
        let text = "a(); // b()\n/// é()\nlet s = \"c() \\\" d\"; /* e /* f */ g */ 'x'; '\\''; r#\"h\" i\"#; j::<'a>('é')";
        let code = Source::new("x.rs", text).code;
        assert_eq!(code.split_whitespace().collect::<Vec<_>>().join(" "), "a(); let s = ; ; ; ; j::<'a>( )");
        assert_eq!(code.len(), text.len());
    }

    #[test]
    fn test_code_is_known() {
        let source = Source::new("x.rs", "fn a() {}\n#[cfg(test)]\nmod tests { fn b() {} }\nfn c() {}");
        let is_test = |name: &str| source.is_test(source.code.find(name).expect("there"));
        assert!(!is_test("a()") && is_test("b()") && !is_test("c()"));
        assert!(Source::new("server/node/tests/x.rs", "fn a() {}").is_test(0));
    }

    #[test]
    fn files_declared_for_tests_are_test_code() {
        let mut sources = [
            Source::new("c/src/lib.rs", "#[cfg(test)]\nmod bench;\nmod real;"),
            Source::new("c/src/bench.rs", "fn a() {}"),
            Source::new("c/src/real.rs", "#[cfg(test)] pub(crate) mod inner;"),
            Source::new("c/src/real/inner.rs", "fn a() {}"),
        ];
        mark_test_files(&mut sources);
        assert_eq!(sources.each_ref().map(|source| source.is_test(0)), [false, true, false, true]);
    }

    #[test]
    fn words_are_whole() {
        let source = Source::new("x.rs", "spawn(); respawn(); spawned(); std::spawn;");
        assert_eq!(source.words("spawn").count(), 2);
        assert_eq!(source.words("std::spawn").count(), 1);
    }
}
