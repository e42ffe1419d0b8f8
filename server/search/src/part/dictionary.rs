//! The terms of one text or tag field in one part, each with the rows that have it.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use roaring::RoaringBitmap;

use super::{GAP, allocated, capacity, drop_last, insert, push};
use crate::text;

/// Values of [`Term::stem`] that are no term's number.
const NO_STEM: u32 = u32::MAX;
const IS_STEM: u32 = u32::MAX - 1;

/// Estimates for [`Posting::Many`].
const BITMAP_BYTES: usize = 160;
const BYTES_PER_ROW: usize = 3;

#[derive(Default)]
pub(crate) enum Posting {
    /// The term's number is free.
    #[default]
    Empty,
    One(u32),
    Many(Box<RoaringBitmap>),
}

struct Term {
    text: Box<[u8]>,
    rows: Posting,
    /// The number of its stem. A stem is a term of its own, which has the rows of all its words.
    stem: u32,
    /// A bit for each byte that the tag's first row has in upper case. The last bit stands for all further bytes.
    capitals: u32,
}

pub(crate) struct Dictionary {
    terms: Vec<Term>,
    by_text: HashTable<u32>,
    free: Vec<u32>,
    /// The memory that the terms point to.
    term_bytes: usize,
    has_stems: bool,
    hasher: FixedState,
}

impl Posting {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(_) => 1,
            Self::Many(rows) => rows.len() as usize,
        }
    }

    pub(crate) fn add_to(&self, all: &mut RoaringBitmap) {
        match self {
            Self::Empty => {}
            Self::One(row) => _ = all.insert(*row),
            // A union copies the rows that are there already.
            Self::Many(rows) if rows.len() < 64 => all.extend(&**rows),
            Self::Many(rows) => *all |= &**rows,
        }
    }

    fn insert(&mut self, row: u32) {
        match self {
            Self::Empty => *self = Self::One(row),
            Self::One(other) if *other == row => {}
            Self::One(other) => *self = Self::Many(Box::new([*other, row].into())),
            Self::Many(rows) => _ = rows.insert(row),
        }
    }

    /// Returns whether it had the row.
    fn remove(&mut self, row: u32) -> bool {
        match self {
            Self::Many(rows) => {
                let had_row = rows.remove(row);
                if let (1, Some(last)) = (rows.len(), rows.min()) {
                    *self = Self::One(last);
                }
                had_row
            }
            Self::One(only) if *only == row => {
                *self = Self::Empty;
                true
            }
            Self::One(_) | Self::Empty => false,
        }
    }

    fn bytes(&self) -> usize {
        if let Self::Many(_) = self { BITMAP_BYTES + BYTES_PER_ROW * self.len() } else { 0 }
    }
}

impl Term {
    fn hash(&self, hasher: &FixedState) -> u64 {
        hasher.hash_one(&*self.text)
    }
}

impl Dictionary {
    pub(super) fn new(hasher: FixedState, has_stems: bool) -> Self {
        Self {
            terms: Vec::new(),
            by_text: HashTable::new(),
            free: Vec::new(),
            term_bytes: 0,
            has_stems,
            hasher,
        }
    }

    pub(crate) fn has_stems(&self) -> bool {
        self.has_stems
    }

    pub(crate) fn find(&self, text: &[u8]) -> Option<u32> {
        self.find_as(text, false)
    }

    pub(crate) fn find_stem(&self, text: &[u8]) -> Option<u32> {
        self.find_as(text, true)
    }

    fn find_as(&self, text: &[u8], is_stem: bool) -> Option<u32> {
        let is_wanted = |term: &Term| *term.text == *text && (term.stem == IS_STEM) == is_stem;
        self.by_text
            .find(self.hasher.hash_one(text), |&number| is_wanted(&self.terms[number as usize]))
            .copied()
    }

    /// The number of a term's stem. For a term without one, it equals no number.
    #[inline]
    pub(crate) fn stem_of(&self, term: u32) -> u32 {
        self.terms.get(term as usize).map_or(NO_STEM, |term| term.stem)
    }

    pub(crate) fn rows(&self, term: u32) -> &Posting {
        &self.terms[term as usize].rows
    }

    /// A tag as its first row has it.
    #[inline]
    pub(super) fn spelling(&self, term: u32) -> impl Iterator<Item = u8> {
        let Term { text, capitals, .. } = &self.terms[term as usize];
        let spell = move |(at, byte): (usize, &u8)| {
            if capitals >> at.min(31) & 1 == 1 { byte.to_ascii_uppercase() } else { *byte }
        };
        text.iter().enumerate().map(spell)
    }

    /// Follows [`Self::add`]. Returns whether [`Self::spelling`] gives this text for as long as the row exists.
    pub(super) fn note_spelling(&mut self, term: u32, text: &[u8]) -> bool {
        if let Term { rows: Posting::One(_), capitals, .. } = &mut self.terms[term as usize] {
            let bits =
                text.iter().enumerate().map(|(at, byte)| u32::from(byte.is_ascii_uppercase()) << at.min(31));
            *capitals = bits.fold(0, |all, bit| all | bit);
        }
        self.spelling(term).eq(text.iter().copied())
    }

    /// All terms but the stems, with their numbers.
    pub(crate) fn words(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let is_word = |term: &Term| term.stem != IS_STEM && !matches!(term.rows, Posting::Empty);
        (0..)
            .zip(&self.terms)
            .filter(move |(_, term)| is_word(term))
            .map(|(number, term)| (number, &*term.text))
    }

    /// Notes that a row has a term, and returns the term's number.
    pub(super) fn add(&mut self, text: &[u8], row: u32) -> u32 {
        let number = self.find(text).unwrap_or_else(|| {
            let stem = if self.has_stems { text::stem(text) } else { None };
            let stem = stem.map(|stem| self.find_stem(&stem).unwrap_or_else(|| self.create(&stem, IS_STEM)));
            self.create(text, stem.unwrap_or(NO_STEM))
        });
        for number in [number, self.stem_of(number)] {
            self.change(number, |rows| rows.insert(row));
        }
        number
    }

    fn create(&mut self, text: &[u8], stem: u32) -> u32 {
        let term = Term { text: text.into(), rows: Posting::Empty, stem, capitals: 0 };
        let number = self.free.pop().unwrap_or(self.terms.len() as u32);
        match self.terms.get_mut(number as usize) {
            Some(free) => *free = term,
            None => push(&mut self.terms, term),
        }
        self.term_bytes += allocated(text.len());
        insert(&mut self.by_text, number, |&other| self.terms[other as usize].hash(&self.hasher));
        number
    }

    /// Does nothing for [`GAP`] and [`NO_STEM`].
    fn change<R: Default>(&mut self, number: u32, change: impl FnOnce(&mut Posting) -> R) -> R {
        let Some(term) = self.terms.get_mut(number as usize) else { return R::default() };
        self.term_bytes -= term.rows.bytes();
        let result = change(&mut term.rows);
        self.term_bytes += term.rows.bytes();
        result
    }

    /// Forgets a row that has these terms, and the terms that only it has.
    pub(super) fn remove(&mut self, terms: &[u32], row: u32) {
        for &word in terms {
            for number in [word, self.stem_of(word)] {
                if self.change(number, |rows| rows.remove(row) && matches!(rows, Posting::Empty)) {
                    self.release(number);
                }
            }
        }
    }

    fn release(&mut self, number: u32) {
        let term = &mut self.terms[number as usize];
        if let Ok(entry) = self.by_text.find_entry(term.hash(&self.hasher), |&other| other == number) {
            entry.remove();
        }
        self.term_bytes -= allocated(std::mem::take(&mut term.text).len());
        self.free.push(number);
    }

    /// Gives a row that has these terms another number.
    pub(super) fn move_row(&mut self, terms: &[u32], from: u32, to: u32) {
        for &word in terms {
            for number in [word, self.stem_of(word)] {
                self.change(number, |rows| {
                    if let Posting::Many(_) = rows {
                        rows.insert(to);
                        rows.remove(from);
                    } else {
                        *rows = Posting::One(to);
                    }
                });
            }
        }
    }

    /// Whether enough numbers are free to pay for a pass over so many rows.
    pub(super) fn is_sparse(&self, rows: usize) -> bool {
        self.free.len() > (self.terms.len() / 16).max(rows / 16)
    }

    /// Drops the free numbers. Returns the new number of each term.
    pub(super) fn compact(&mut self) -> Vec<u32> {
        let mut numbers = Vec::with_capacity(self.terms.len());
        let mut kept = Vec::with_capacity(self.terms.len() - self.free.len());
        for term in std::mem::take(&mut self.terms) {
            if let Posting::Empty = term.rows {
                numbers.push(GAP);
            } else {
                numbers.push(kept.len() as u32);
                kept.push(term);
            }
        }
        for term in &mut kept {
            term.stem = numbers.get(term.stem as usize).copied().unwrap_or(term.stem);
        }
        self.by_text = HashTable::with_capacity(kept.len());
        for (number, term) in (0..).zip(&kept) {
            self.by_text.insert_unique(term.hash(&self.hasher), number, |&other| {
                kept[other as usize].hash(&self.hasher)
            });
        }
        self.terms = kept;
        self.free = Vec::new();
        numbers
    }

    pub(super) fn free_some(&mut self, count: usize) -> bool {
        drop_last(&mut self.terms, count)
    }

    pub(super) fn bytes(&self) -> usize {
        capacity(&self.terms) + capacity(&self.free) + self.by_text.allocation_size() + self.term_bytes
    }
}
