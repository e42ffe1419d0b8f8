//! The types a key can hold: the collections, and the names Redis has for them.
//!
//! Strings live inside their entry (`store/entry.rs`); a collection is an [`Object`], kept in the entry by value, so
//! each collection is 15 bytes itself ([`narrow`]) and puts its bulk behind a pointer. An empty collection does not exist: the
//! store removes a key whose object became empty, in one place. Only a stream stays.
//!
//! The collections are pure data structures, without keys, deadlines or locks. Each is compact while it is small and
//! changes its form when it outgrows [`Limits`], which are Redis's:
//!
//! | type | small | large |
//! |---|---|---|
//! | [`struct@Hash`] | packed items | a table over an arena |
//! | [`List`] | one packed chunk | a row of chunks |
//! | [`Set`] | sorted integers, packed items | a table over an arena |
//! | [`SortedSet`] | packed items in order | a table over an arena, a counted B+tree |
//! | [`Stream`] | one packed node | a row of nodes |
//!
//! JSON documents and Bloom filters are in [`module`].
//!
//! Elements come out as [`Item`]s, borrowed, integers perhaps still as integers.
//!
//! **Freeing.** Dropping a value costs time in its [`Object::free_effort`], the number of its allocations: a kilobyte
//! and more each when it is large, so a million members are a few thousand. All types are `Send`: whoever unlinks one
//! of great effort may hand it to another thread to drop, outside the slot's lock.

mod arena;
pub(crate) mod bloom;
mod hash;
mod item;
pub(crate) mod json;
mod lendable;
mod limits;
mod links;
mod list;
pub(crate) mod module;
mod narrow;
mod packed;
mod set;
mod sorted_set;
pub mod stream;
mod table;

pub use hash::Hash;
pub use item::{IntegerText, Item};
pub use limits::Limits;
pub use list::List;
pub use set::Set;
pub(crate) use sorted_set::Landing;
pub use sorted_set::{Extreme, LexBound, LexRange, ScoreBound, ScoreRange, SortedSet, Upserted};
pub use stream::Stream;

pub(crate) use lendable::{LONG, Loan};
pub(crate) use links::PartHash;
pub(crate) use list::LooseElement;
use nuthatch_slab::movable;
use table::Table;
pub(crate) use table::{LooseRecord, ScanOrder};

use crate::base::defrag_pass::Pass;
use crate::base::prefetch;
use crate::base::time_shift::TimeShift;

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the type of its name")]
pub enum Kind {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

impl Kind {
    /// The name TYPE answers and SCAN's TYPE takes.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }
}

/// A value that is not a string.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "each is the type of its name")]
pub enum Object {
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Box<Stream>),
}

const _: () = assert!(size_of::<Object>() == 16, "every key of a collection pays for it");

impl Object {
    /// Shifts the times in an object that is not stored yet.
    pub(crate) fn shift_times(&mut self, shift: TimeShift, limits: &Limits) {
        match self {
            _ if shift == TimeShift::ZERO => {}
            Self::Hash(hash) => hash.shift_times(shift, limits),
            Self::Stream(stream) => stream.shift_times(shift),
            Self::List(_) | Self::Set(_) | Self::SortedSet(_) => {}
        }
    }

    /// Its type.
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::Stream(_) => Kind::Stream,
        }
    }

    /// How many elements it has.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Hash(hash) => hash.len(),
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
            Self::Stream(stream) => stream.entries().len(),
        }
    }

    /// What OBJECT ENCODING calls its present form.
    pub(crate) fn encoding(&self) -> &'static str {
        match self {
            Self::Hash(hash) => hash.encoding(),
            Self::List(list) => list.encoding(),
            Self::Set(set) => set.encoding(),
            Self::SortedSet(set) => set.encoding(),
            Self::Stream(_) => "stream",
        }
    }

    /// The heap memory it holds, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Hash(hash) => hash.memory_bytes(),
            Self::List(list) => list.memory_bytes(),
            Self::Set(set) => set.memory_bytes(),
            Self::SortedSet(set) => set.memory_bytes(),
            Self::Stream(stream) => stream.memory_bytes(),
        }
    }

    /// Bytes of one of its elements, to be read when its slot is free again. They are copied only if their buffer is short.
    pub(crate) fn lend(&self, part: &[u8]) -> Loan {
        let lent = match self {
            Self::Hash(hash) => hash.table().and_then(|table| table.lend(part)),
            Self::List(list) => list.lend(part),
            Self::Set(set) => set.table().and_then(|table| table.lend(part)),
            Self::SortedSet(set) => set.table().and_then(|table| table.lend(part)),
            Self::Stream(stream) => stream.entries().lend(part),
        };
        lent.unwrap_or_else(|| Loan::of_copy(part))
    }

    /// How many allocations dropping it frees.
    pub(crate) fn free_effort(&self) -> usize {
        match self {
            Self::Hash(hash) => hash.free_effort(),
            Self::List(list) => list.free_effort(),
            Self::Set(set) => set.free_effort(),
            Self::SortedSet(set) => set.free_effort(),
            Self::Stream(stream) => stream.free_effort(),
        }
    }

    /// The hash, if it is one of which fields have deadlines.
    #[inline]
    pub(crate) fn expiring_mut(&mut self) -> Option<&mut Hash> {
        if let Self::Hash(hash) = self { Some(hash).filter(|hash| hash.has_deadlines()) } else { None }
    }

    /// The same, to look at.
    #[inline]
    pub(crate) fn expiring(&self) -> Option<&Hash> {
        if let Self::Hash(hash) = self { Some(hash).filter(|hash| hash.has_deadlines()) } else { None }
    }

    /// Frees up to so many allocations of an object that is not used any more, and only to be shed again or dropped;
    /// how many. Fewer if what is left is dropped with few.
    pub(crate) fn shed(&mut self, most: usize) -> usize {
        match self {
            Self::Hash(hash) => hash.shed(most),
            Self::List(list) => list.shed(most),
            Self::Set(set) => set.shed(most),
            Self::SortedSet(set) => set.shed(most),
            Self::Stream(stream) => stream.shed(most),
        }
    }

    /// Offers its allocations to a pass of defragmentation, always in the same order.
    pub(crate) fn defrag(&mut self, pass: &mut Pass) {
        match self {
            Self::Hash(hash) => hash.defrag(pass),
            Self::List(list) => list.defrag(pass),
            Self::Set(set) => set.defrag(pass),
            Self::SortedSet(set) => set.defrag(pass),
            Self::Stream(stream) => {
                pass.boxed(stream, |_| Stream::default());
                stream.defrag(pass);
            }
        }
    }

    /// The table of its elements, if it is a big one that has one.
    #[inline]
    fn table(&self) -> Option<&Table> {
        match self {
            Self::Hash(hash) => hash.table(),
            Self::List(_) | Self::Stream(_) => None,
            Self::Set(set) => set.table(),
            Self::SortedSet(set) => set.table(),
        }
    }

    /// Whether its elements are records that are found by their hashes.
    pub(crate) fn is_table(&self) -> bool {
        self.table().is_some()
    }

    /// An element's hash and the address of the bucket where it would be found, if there are buckets.
    #[inline]
    pub(crate) fn bucket(&self, element: &[u8]) -> Option<(PartHash, *const u8)> {
        self.table().map(|table| table.bucket(element))
    }

    /// The address of the record that an element of that hash probably has.
    #[inline]
    pub(crate) fn record_address(&self, hash: PartHash) -> Option<*const u8> {
        self.table()?.record_address(hash)
    }

    /// Prefetches the buckets and then the records of elements that are about to be looked up.
    pub(crate) fn prefetch_elements(&self, elements: &[Vec<u8>]) {
        let mut hashes = Vec::new();
        for (hash, bucket) in elements.iter().filter_map(|element| self.bucket(element)) {
            prefetch::line(bucket);
            hashes.push(hash);
        }
        for record in hashes.into_iter().filter_map(|hash| self.record_address(hash)) {
            prefetch::line(record);
            prefetch::line(record.wrapping_add(64));
        }
    }

    /// Whether nothing is left of it, so that it must not stay in the store. Of a stream something always is.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && self.kind() != Kind::Stream
    }
}

/// One of the collections: how a handler names the type it expects at a key.
pub trait Collection: Default {
    /// Whether elements of it may have deadlines of their own.
    const EXPIRES: bool = false;

    /// The collection inside an object, if it is of this type.
    fn of(object: &Object) -> Option<&Self>;
    /// The same, to change it.
    fn of_mut(object: &mut Object) -> Option<&mut Self>;
    /// The object around a collection.
    fn into_object(self) -> Object;
    /// How many elements there are.
    fn size(&self) -> usize;
}

/// Only the elements of hashes expire.
pub(crate) const fn is_hash<C: Collection>() -> bool {
    C::EXPIRES
}

macro_rules! collection {
    ($type:ident $(, $expires:literal)?) => {
        impl Collection for $type {
            $(const EXPIRES: bool = $expires;)?

            fn of(object: &Object) -> Option<&Self> {
                if let Object::$type(value) = object { Some(value) } else { None }
            }

            fn of_mut(object: &mut Object) -> Option<&mut Self> {
                if let Object::$type(value) = object { Some(value) } else { None }
            }

            fn into_object(self) -> Object {
                Object::$type(self)
            }

            fn size(&self) -> usize {
                self.len()
            }
        }
    };
}

collection!(Hash, true);
collection!(List);
collection!(Set);
collection!(SortedSet);

impl Collection for Stream {
    fn of(object: &Object) -> Option<&Self> {
        if let Object::Stream(stream) = object { Some(stream) } else { None }
    }

    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::Stream(stream) = object { Some(stream) } else { None }
    }

    fn into_object(self) -> Object {
        Object::Stream(movable(|| Box::new(self)))
    }

    fn size(&self) -> usize {
        self.entries().len()
    }
}
