//! Turns text into terms, in the same way for documents and queries.

use frostem::{Algorithm, Stemmer};

/// Longer terms are no words.
const STEMMED_MAX: usize = 64;

/// In ascending order.
const ENGLISH_STOPWORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no",
    "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to",
    "was", "will", "with",
];

/// The words that are neither indexed nor searched for.
#[derive(Debug)]
pub(crate) enum Stopwords {
    English,
    /// In ascending order.
    Custom(Vec<Vec<u8>>),
}

impl Stopwords {
    pub(crate) fn contains(&self, term: &[u8]) -> bool {
        match self {
            Self::English => {
                term.len() <= 5
                    && ENGLISH_STOPWORDS.binary_search_by(|word| word.as_bytes().cmp(term)).is_ok()
            }
            Self::Custom(words) => words.binary_search_by(|word| word[..].cmp(term)).is_ok(),
        }
    }
}

/// Whether the bytes begin with a word.
pub(crate) fn is_word(bytes: &[u8]) -> bool {
    match *bytes {
        [b'\\', _, ..] => true,
        [byte, ..] => byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii(),
        [] => false,
    }
}

/// Moves the first word of `rest` to `word`. A backslash makes the next byte a part of it.
pub(crate) fn take_word(rest: &mut &[u8], word: &mut Vec<u8>) {
    word.clear();
    while is_word(rest) {
        let escape = usize::from(rest[0] == b'\\');
        word.push(rest[escape]);
        *rest = &rest[escape + 1..];
    }
}

/// Visits the words of a text in lower case, without stopwords.
pub(crate) fn each_term(mut rest: &[u8], stopwords: &Stopwords, mut visit: impl FnMut(&[u8])) {
    let mut word = Vec::new();
    while !rest.is_empty() {
        if !is_word(rest) {
            rest = &rest[1..];
            continue;
        }
        take_word(&mut rest, &mut word);
        make_lowercase(&mut word);
        if !stopwords.contains(&word) {
            visit(&word);
        }
    }
}

/// Bytes that are not UTF-8 stay as they are, so that binary tags stay distinct.
pub(crate) fn make_lowercase(text: &mut Vec<u8>) {
    if text.is_ascii() {
        text.make_ascii_lowercase();
    } else if let Ok(valid) = str::from_utf8(text) {
        *text = valid.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes();
    }
}

pub(crate) fn lowercase(text: &[u8]) -> Vec<u8> {
    let mut text = text.to_vec();
    make_lowercase(&mut text);
    text
}

/// The English stem, if it differs from the term.
pub(crate) fn stem(term: &[u8]) -> Option<Vec<u8>> {
    let word = str::from_utf8(term).ok().filter(|word| word.len() <= STEMMED_MAX)?;
    let stem = Stemmer::new(Algorithm::English).stem(word);
    (stem != word).then(|| stem.into_owned().into_bytes())
}

/// Whether at most so many insertions, deletions and substitutions turn `term` into `word`.
pub(crate) fn is_similar(word: &[char], term: &[u8], edits: usize) -> bool {
    let term = String::from_utf8_lossy(term);
    if term.chars().count().abs_diff(word.len()) > edits {
        return false;
    }
    let mut costs: Vec<usize> = (0..=word.len()).collect();
    for letter in term.chars() {
        let mut diagonal = costs[0];
        costs[0] += 1;
        for (at, &wanted) in word.iter().enumerate() {
            let cost = (diagonal + usize::from(letter != wanted)).min(costs[at] + 1).min(costs[at + 1] + 1);
            diagonal = std::mem::replace(&mut costs[at + 1], cost);
        }
        if costs.iter().all(|&cost| cost > edits) {
            return false;
        }
    }
    costs[word.len()] <= edits
}
