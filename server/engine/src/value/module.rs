//! The types that Redis implements as modules: JSON documents and Bloom filters.
//!
//! The rest of the engine knows them only through [`Module`]. A new type implements [`ModuleType`], joins the list at the
//! end of this file, and adds its commands. They stand beside [`Object`](super::Object).

use std::borrow::Cow;
use std::ops::Range;

use nuthatch_slab::movable;

use super::bloom::Filter;
use super::json::Document;
use crate::base::defrag_pass::Pass;
use crate::base::size_class::size_class;

/// One field of a value in an RDB file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Field<'a> {
    Unsigned(u64),
    Double(f64),
    Bytes(&'a [u8]),
}

/// The untrusted fields of a stored value. A method returns `None` if the next field is missing or of another kind.
pub(crate) trait FieldReader<'a> {
    fn unsigned(&mut self) -> Option<u64>;
    fn double(&mut self) -> Option<f64>;
    fn bytes(&mut self) -> Option<Cow<'a, [u8]>>;
    /// Whether so many more bytes may be allocated.
    fn admit(&self, bytes: usize) -> bool;
}

/// What the engine needs of a type. A change is a byte string in the type's own format, which logs store.
pub(crate) trait ModuleType: Clone + Default {
    /// The nine characters that name it in TYPE and in RDB files.
    const NAME: &'static str;
    /// The encoding version that [`Self::save`] writes.
    const VERSION: u16;

    /// Its heap memory, without `Self`. Called around every write, so it must not visit the whole value.
    fn memory_bytes(&self) -> usize;
    /// About how many allocations dropping it frees.
    fn free_effort(&self) -> usize;
    /// Offers its allocations, always in the same order. [`Self::memory_bytes`] stays the same.
    fn defrag(&mut self, pass: &mut Pass);

    /// Writes it for an RDB file. Equal values write equal fields: digests are taken of them.
    fn save(&self, write: &mut dyn FnMut(Field<'_>));
    /// Reads a value of that encoding version. The seed is for hash tables in it.
    fn load<'a>(version: u16, fields: &mut impl FieldReader<'a>, hash_seed: u64) -> Option<Self>;

    /// The value that an untrusted change makes at a missing key.
    fn create(change: &[u8], hash_seed: u64) -> Option<Self>;
    /// Applies an untrusted change; `None` if it does not fit.
    fn apply(&mut self, change: &[u8]) -> Option<()>;
    /// The keyspace event that a replica publishes for a change.
    fn event(change: &[u8]) -> Option<&'static str>;

    /// How many bytes a change allocates beyond its own length.
    fn reserves(_change: &[u8]) -> usize {
        0
    }

    /// The command that gives Redis replicas a change, if the client's own command would not.
    fn command<'a>(_key: &'a [u8], _change: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        None
    }

    /// How many bytes [`Self::piece`] divides; 0 if the value is only copied whole.
    fn divisible_bytes(&self) -> usize {
        0
    }

    /// Writes the changes that copy a range of those bytes. The piece at 0 creates the copy, and from then on every change to the
    /// value must apply to the copy too.
    fn piece(&self, _range: Range<usize>, _write: &mut dyn FnMut(&[u8])) {}
}

/// A type's place in [`Module`].
pub(crate) trait Variant: ModuleType {
    const KIND: ModuleKind;

    fn of(module: &Module) -> Option<&Self>;
    fn of_mut(module: &mut Module) -> Option<&mut Self>;
    fn into_module(self) -> Module;
}

macro_rules! module_types {
    ($($name:ident($type:ty) = $subkind:literal),*) => {
        /// A value of a module type.
        #[derive(Debug, Clone)]
        pub(crate) enum Module {
            $($name(Box<$type>)),*
        }

        /// A module type. Its number is the subkind of its records.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ModuleKind {
            $($name = $subkind),*
        }

        impl ModuleKind {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            pub(crate) fn numbered(number: u8) -> Option<Self> {
                Self::ALL.iter().copied().find(|&kind| kind as u8 == number)
            }

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => <$type as ModuleType>::NAME),* }
            }

            pub(crate) fn version(self) -> u16 {
                match self { $(Self::$name => <$type as ModuleType>::VERSION),* }
            }

            pub(crate) fn load<'a>(self, version: u16, fields: &mut impl FieldReader<'a>, hash_seed: u64) -> Option<Module> {
                match self { $(Self::$name => <$type as ModuleType>::load(version, fields, hash_seed).map(Variant::into_module)),* }
            }

            pub(crate) fn create(self, change: &[u8], hash_seed: u64) -> Option<Module> {
                match self { $(Self::$name => <$type as ModuleType>::create(change, hash_seed).map(Variant::into_module)),* }
            }

            pub(crate) fn reserves(self, change: &[u8]) -> usize {
                match self { $(Self::$name => <$type as ModuleType>::reserves(change)),* }
            }

            pub(crate) fn command<'a>(self, key: &'a [u8], change: &'a [u8]) -> Option<Vec<&'a [u8]>> {
                match self { $(Self::$name => <$type as ModuleType>::command(key, change)),* }
            }

            pub(crate) fn event(self, change: &[u8]) -> Option<&'static str> {
                match self { $(Self::$name => <$type as ModuleType>::event(change)),* }
            }
        }

        impl Module {
            pub(crate) fn kind(&self) -> ModuleKind {
                match self { $(Self::$name(_) => ModuleKind::$name),* }
            }

            pub(crate) fn memory_bytes(&self) -> usize {
                match self { $(Self::$name(value) => size_class(size_of::<$type>()) + ModuleType::memory_bytes(&**value)),* }
            }

            pub(crate) fn free_effort(&self) -> usize {
                match self { $(Self::$name(value) => 1 + ModuleType::free_effort(&**value)),* }
            }

            pub(crate) fn defrag(&mut self, pass: &mut Pass) {
                match self {
                    $(Self::$name(value) => {
                        pass.boxed(value, |_| <$type>::default());
                        ModuleType::defrag(&mut **value, pass);
                    })*
                }
            }

            pub(crate) fn save(&self, write: &mut dyn FnMut(Field<'_>)) {
                match self { $(Self::$name(value) => ModuleType::save(&**value, write)),* }
            }

            pub(crate) fn divisible_bytes(&self) -> usize {
                match self { $(Self::$name(value) => value.divisible_bytes()),* }
            }

            pub(crate) fn piece(&self, range: Range<usize>, write: &mut dyn FnMut(&[u8])) {
                match self { $(Self::$name(value) => ModuleType::piece(&**value, range, write)),* }
            }

            pub(crate) fn apply(&mut self, change: &[u8]) -> Option<()> {
                match self { $(Self::$name(value) => ModuleType::apply(&mut **value, change)),* }
            }
        }

        $(impl Variant for $type {
            const KIND: ModuleKind = ModuleKind::$name;

            #[inline]
            fn of(module: &Module) -> Option<&Self> {
                if let Module::$name(value) = module { Some(value) } else { None }
            }

            #[inline]
            fn of_mut(module: &mut Module) -> Option<&mut Self> {
                if let Module::$name(value) = module { Some(value) } else { None }
            }

            fn into_module(self) -> Module {
                Module::$name(movable(|| Box::new(self)))
            }
        })*
    };
}

module_types!(Json(Document) = 1, Bloom(Filter) = 2);
