//! One key with its value and its deadline: one allocation, reached through one tagged word.
//!
//! ```text
//! word        mark 16 | address 48          the mark belongs to the table, which keeps bits of the key's hash in it
//! allocation  header 8 | deadline 8? | key length 8? | encoding 16? | body | key | value
//! header      form 1 | use 1 | kind of use and key length 2 | heat and value length 2 | used 2
//! ```
//!
//! The body is empty for a string of up to [`INLINE_MAX`] bytes, whose bytes then stand behind the key; a [`Text`] for a
//! longer one; an [`Object`] or a [`Module`] for everything else. A key of 16 KiB or more has its
//! length in a word of its own. So a string of 64 bytes under a key of 16 takes 88 bytes, and 96 with a deadline.
//! A compressed string or hash has an [`Encoding`], and its frame takes the place of its bytes.
//!
//! Allocations are rounded up to size classes (those of the slabs), and a value is overwritten in place while the
//! class stays the same. So the layout of an allocation follows from its header alone, which is the invariant all
//! `unsafe` here rests on: [`Shape::layout`] of the header as it stands is the layout the allocation was made with.
//!
//! `unsafe` because of that layout.

mod encoding;
mod origin;

pub(crate) use encoding::{CompressedHash, Decoded, Encoding, Heat, Plain, Streak, StringRef};

use std::alloc::{self, Layout};
use std::ptr::NonNull;
use std::{mem, slice};

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Loan;
use nuthatch_slab::{block_size, movable, usable_size};

use super::stamp::Stamp;
use super::text::{SharedRequest, Text};
use crate::base::defrag_pass::Pass;
use crate::value::module::Module;
use crate::value::{Kind, Object};

/// The longest string that is kept inside the entry's allocation.
const INLINE_MAX: usize = 16_000;

/// A string that grows beyond this by edits gets a buffer of its own, which can grow without a copy.
const EDITED_INLINE_MAX: usize = 4096;

/// How many bytes of a string take as long to free as an allocation of a collection.
const LIKE_AN_ALLOCATION: usize = 32 * 1024;

/// The address within a word. User space ends below 2^48 on the processors we run on; [`Entry::build`] checks.
const ADDRESS: usize = (1 << 48) - 1;

/// A key, its value and its deadline. Owns its allocation.
pub(crate) struct Entry {
    word: NonNull<u8>,
}

const _: () = assert!(size_of::<Option<Entry>>() == 8, "a bucket's word is eight bytes");
const _: () = assert!(size_of::<usize>() == 8, "a word has room for an address and a mark");

// SAFETY: an entry owns what it points to, as a box does, and what it may hold (bytes and objects) may be sent.
unsafe impl Send for Entry where (Object, Module, Encoding): Send {}
// SAFETY: a shared entry only reads; there is no interior mutability.
unsafe impl Sync for Entry where (Object, Module, Encoding): Sync {}

/// What every allocation begins with.
#[derive(Clone, Copy)]
#[repr(C)]
struct Header {
    form: u8,
    /// The low eight bits of the [`Stamp`].
    stamp_low: u8,
    /// The key's length, unless the form says that it has a word of its own. Above it, the highest two bits of the stamp.
    key_len: u16,
    /// The length of an inline string, or 0. Above it, the [`Heat`].
    value_len: u16,
    /// The high sixteen bits of the stamp.
    stamp_high: u16,
}

const _: () = assert!(size_of::<Header>() == 8 && align_of::<Header>() <= 8);
const _: () = assert!(align_of::<Object>() <= 8 && align_of::<Text>() <= 8);
const _: () = assert!(size_of::<Module>() <= size_of::<Object>() && align_of::<Module>() <= 8);

/// The form's bits: where the value is, and which optional words there are.
const BODY: u8 = 0b11;
const INLINE: u8 = 0;
const OUTLINE: u8 = 1;
const OBJECT: u8 = 2;
/// Takes the space of an object.
const MODULE: u8 = 3;
const DEADLINE: u8 = 1 << 2;
const LONG_KEY: u8 = 1 << 3;
/// A string that was changed in a part, which Redis keeps in another encoding from then on. With [`COMPUTED`]: a copy.
const EDITED: u8 = 1 << 4;
/// A string of digits that was computed as text, which Redis does not keep as an integer. A Memcached item is no
/// number, so there it says that the item was read.
const COMPUTED: u8 = 1 << 6;
/// A hash of which fields have deadlines.
const FIELD_DEADLINES: u8 = 1 << 5;
const COMPRESSED: u8 = 1 << 7;

/// [`Header::key_len`] and [`Header::value_len`] each have a length of so many bits, and two other bits.
const LENGTH_BITS: u32 = 14;
const LENGTH: u16 = (1 << LENGTH_BITS) - 1;

const _: () =
    assert!(INLINE_MAX <= LENGTH as usize && size_of::<Encoding>() == 16 && align_of::<Encoding>() <= 8);

/// Where everything is in an allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Shape {
    form: u8,
    key_len: usize,
    value_len: usize,
}

impl Shape {
    const DEADLINE_AT: usize = size_of::<Header>();

    #[inline]
    fn body(self) -> u8 {
        self.form & BODY
    }

    #[inline]
    fn has_deadline(self) -> bool {
        self.form & DEADLINE != 0
    }

    #[inline]
    fn long_key_at(self) -> usize {
        Self::DEADLINE_AT + if self.has_deadline() { 8 } else { 0 }
    }

    /// A multiple of eight.
    #[inline]
    fn body_at(self) -> usize {
        self.encoding_at() + if self.form & COMPRESSED != 0 { size_of::<Encoding>() } else { 0 }
    }

    #[inline]
    fn encoding_at(self) -> usize {
        self.long_key_at() + if self.form & LONG_KEY != 0 { 8 } else { 0 }
    }

    #[inline]
    fn key_at(self) -> usize {
        self.body_at()
            + match self.body() {
                INLINE => 0,
                OUTLINE => size_of::<Text>(),
                _ => size_of::<Object>(),
            }
    }

    #[inline]
    fn value_at(self) -> usize {
        self.key_at() + self.key_len
    }

    #[inline]
    fn layout(self) -> Layout {
        let size = block_size(self.value_at() + self.value_len);
        Layout::from_size_align(size, 8).expect("keys and inline strings are far below isize::MAX")
    }
}

/// A value, borrowed.
pub(crate) enum ValueRef<'a> {
    /// A string.
    String(StringRef<'a>),
    /// A collection.
    Object(&'a Object),
    /// A hash that is to be [decoded](Self::decoded).
    CompressedHash(CompressedHash<'a>),
    /// A JSON document or a Bloom filter.
    Module(&'a Module),
}

/// How a string came to be: Redis shows it in the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// By a command that gave the whole of it.
    Given,
    /// By a change of a part.
    Edited,
    /// By arithmetic of floats.
    Computed,
    /// As a copy of one that was given: an integer has an object of its own in Redis then.
    Copied,
}

/// A value on its way into an allocation.
enum Body<'a> {
    Inline(&'a [u8]),
    Outline(Text),
    Object(Object),
    Module(Module),
}

impl<'a> Body<'a> {
    #[inline]
    fn string(value: &'a [u8], request: Option<&SharedRequest>) -> Self {
        if value.len() <= INLINE_MAX { Self::Inline(value) } else { Self::Outline(Text::new(value, request)) }
    }
}

impl Entry {
    /// A string under that key.
    #[inline]
    pub(crate) fn string(key: &[u8], value: &[u8], deadline: Option<Timestamp>) -> Self {
        Self::string_in(None, key, value, deadline)
    }

    /// The same of a value that may lie in a request, and then may stay there.
    #[inline]
    pub(crate) fn string_in(
        request: Option<&SharedRequest>,
        key: &[u8],
        value: &[u8],
        deadline: Option<Timestamp>,
    ) -> Self {
        Self::build(key, Body::string(value, request), deadline)
    }

    /// The same of bytes that nobody else needs: a long string is not copied.
    pub(crate) fn owned_string(key: &[u8], value: Vec<u8>, deadline: Option<Timestamp>) -> Self {
        if value.len() <= INLINE_MAX {
            return Self::string(key, &value, deadline);
        }
        Self::build(key, Body::Outline(value.into()), deadline)
    }

    /// Another value under that key.
    pub(crate) fn object(key: &[u8], object: Object, deadline: Option<Timestamp>) -> Self {
        Self::build(key, Body::Object(object), deadline)
    }

    pub(crate) fn module(key: &[u8], module: Module, deadline: Option<Timestamp>) -> Self {
        Self::build(key, Body::Module(module), deadline)
    }

    #[inline]
    fn build(key: &[u8], body: Body<'_>, deadline: Option<Timestamp>) -> Self {
        Self::build_encoded(key, body, deadline, None)
    }

    #[inline]
    fn build_encoded(
        key: &[u8],
        body: Body<'_>,
        deadline: Option<Timestamp>,
        encoding: Option<Encoding>,
    ) -> Self {
        let (body_form, value_len) = match &body {
            Body::Inline(value) => (INLINE, value.len()),
            Body::Outline(_) => (OUTLINE, 0),
            Body::Object(object) if object.expiring().is_some() => (OBJECT | FIELD_DEADLINES, 0),
            Body::Object(_) => (OBJECT, 0),
            Body::Module(_) => (MODULE, 0),
        };
        let short_key_len = u16::try_from(key.len()).ok().filter(|&len| len <= LENGTH);
        let deadline_form = if deadline.is_some() { DEADLINE } else { 0 };
        let key_form = if short_key_len.is_none() { LONG_KEY } else { 0 };
        let form = body_form | deadline_form | key_form | if encoding.is_some() { COMPRESSED } else { 0 };
        let shape = Shape { form, key_len: key.len(), value_len };
        let header = Header {
            form: shape.form,
            stamp_low: 0,
            key_len: short_key_len.unwrap_or(0),
            value_len: u16::try_from(value_len).expect("an inline string is short"),
            stamp_high: 0,
        };
        let layout = shape.layout();
        // SAFETY: the layout is not empty: there is always a header.
        let word = NonNull::new(movable(|| unsafe { alloc::alloc(layout) }));
        // An address of more than 48 bits is as useless as none. This ends the process and so never unwinds, which
        // `rebuild` relies on.
        let Some(word) = word.filter(|word| word.addr().get() & !ADDRESS == 0) else {
            alloc::handle_alloc_error(layout)
        };
        let entry = Self { word };
        // SAFETY: every offset written lies within the layout just allocated, by Shape: header, then the optional
        // words, body, key and value one after the other, none overlapping. The words and the body begin at multiples
        // of eight in an allocation aligned to eight, which is what they need. Nothing was there to be dropped.
        unsafe {
            entry.at::<Header>(0).write(header);
            if let Some(Timestamp(deadline)) = deadline {
                entry.at::<u64>(Shape::DEADLINE_AT).write(deadline);
            }
            if shape.form & LONG_KEY != 0 {
                entry.at::<usize>(shape.long_key_at()).write(key.len());
            }
            if let Some(encoding) = encoding {
                entry.at::<Encoding>(shape.encoding_at()).write(encoding);
            }
            entry.at::<u8>(shape.key_at()).copy_from_nonoverlapping(key.as_ptr(), key.len());
            match body {
                Body::Inline(value) => {
                    entry.at::<u8>(shape.value_at()).copy_from_nonoverlapping(value.as_ptr(), value.len())
                }
                Body::Outline(value) => entry.at::<Text>(shape.body_at()).write(value),
                Body::Object(object) => entry.at::<Object>(shape.body_at()).write(object),
                Body::Module(module) => entry.at::<Module>(shape.body_at()).write(module),
            }
        }
        entry
    }

    /// The address of what lies at an offset. Reading or writing there is the caller's to justify.
    #[inline]
    fn at<T>(&self, offset: usize) -> *mut T {
        let base = self.word.as_ptr().map_addr(|address| address & ADDRESS);
        base.wrapping_add(offset).cast()
    }

    /// What the table keeps beside the address.
    #[inline]
    pub(crate) fn mark(&self) -> u16 {
        (self.word.addr().get() >> 48) as u16
    }

    #[inline]
    pub(crate) fn set_mark(&mut self, mark: u16) {
        let word = self.word.as_ptr().map_addr(|address| address & ADDRESS | usize::from(mark) << 48);
        self.word = NonNull::new(word).expect("an allocation is not at address 0");
    }

    /// The allocation's first byte, to be prefetched.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        self.at(0)
    }

    /// Prefetches the rest of the allocation, and returns its size.
    pub(crate) fn prefetch_body(&self) -> usize {
        let size = self.shape().layout().size();
        (64..size).step_by(64).for_each(|offset| crate::base::prefetch::line(self.at::<u8>(offset)));
        size
    }

    #[inline]
    fn header(&self) -> Header {
        // SAFETY: the allocation begins with an initialised header, and lives as long as the entry.
        unsafe { self.at::<Header>(0).read() }
    }

    #[inline]
    fn shape(&self) -> Shape {
        let header = self.header();
        let mut shape = Shape {
            form: header.form,
            key_len: usize::from(header.key_len & LENGTH),
            value_len: usize::from(header.value_len & LENGTH),
        };
        if shape.form & LONG_KEY != 0 {
            // SAFETY: the form says that the length is there, and it is never changed.
            shape.key_len = unsafe { self.at::<usize>(shape.long_key_at()).read() };
        }
        shape
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        let shape = self.shape();
        // SAFETY: the key's bytes are initialised, within the allocation, and borrowed from it.
        unsafe { slice::from_raw_parts(self.at(shape.key_at()), shape.key_len) }
    }

    /// Inlined, because most callers use only a part of it.
    #[inline(always)]
    pub(crate) fn value(&self) -> ValueRef<'_> {
        let shape = self.shape();
        let string = |stored| match self.encoding() {
            Some(encoding) if encoding.is_hash() => {
                ValueRef::CompressedHash(CompressedHash { frame: stored, encoding })
            }
            encoding @ (Some(_) | None) => ValueRef::String(StringRef { stored, encoding }),
        };
        // SAFETY: the form says which body was written there; it is initialised, and borrowed from the entry.
        unsafe {
            match shape.body() {
                INLINE => string(slice::from_raw_parts(self.at(shape.value_at()), shape.value_len)),
                OUTLINE => string(&*self.at::<Text>(shape.body_at())),
                MODULE => ValueRef::Module(&*self.at::<Module>(shape.body_at())),
                _ => ValueRef::Object(&*self.at::<Object>(shape.body_at())),
            }
        }
    }

    /// How many bytes of memory the key and its value take.
    pub(crate) fn memory_bytes(&self) -> usize {
        let shape = self.shape();
        let own = shape.layout().size();
        match self.value() {
            ValueRef::String(_) | ValueRef::CompressedHash(_) if shape.body() == OUTLINE => {
                own + self.compressible().stored.len()
            }
            ValueRef::String(_) | ValueRef::CompressedHash(_) => own,
            ValueRef::Object(object) => own + object.memory_bytes(),
            ValueRef::Module(module) => own + module.memory_bytes(),
        }
    }

    /// The object, if the value is one.
    #[inline(always)]
    pub(crate) fn object_mut(&mut self) -> Option<&mut Object> {
        let shape = self.shape();
        // SAFETY: the form says that an object was written there; it is borrowed from the entry, mutably.
        (shape.body() == OBJECT).then(|| unsafe { &mut *self.at::<Object>(shape.body_at()) })
    }

    pub(crate) fn module_mut(&mut self) -> Option<&mut Module> {
        let shape = self.shape();
        // SAFETY: the form says that a module value was written there; it is borrowed from the entry, mutably.
        (shape.body() == MODULE).then(|| unsafe { &mut *self.at::<Module>(shape.body_at()) })
    }

    /// Present if the value is compressed.
    #[inline]
    pub(crate) fn encoding(&self) -> Option<&Encoding> {
        // SAFETY: the form says that an encoding was written there; it is borrowed from the entry.
        (self.header().form & COMPRESSED != 0).then(|| unsafe { &*self.at(self.shape().encoding_at()) })
    }

    #[inline]
    pub(crate) fn streak_mut(&mut self) -> Option<&mut Streak> {
        self.encoding()?;
        // SAFETY: there is an encoding; it is borrowed from the entry, mutably.
        Some(unsafe { &mut (*self.at::<Encoding>(self.shape().encoding_at())).streak })
    }

    /// `None` for a module type.
    #[inline(always)]
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self.value() {
            ValueRef::String(_) => Some(Kind::String),
            ValueRef::Object(object) => Some(object.kind()),
            ValueRef::CompressedHash(_) => Some(Kind::Hash),
            ValueRef::Module(_) => None,
        }
    }

    /// What TYPE answers.
    pub(crate) fn type_name(&self) -> &'static str {
        match self.value() {
            ValueRef::String(_) => Kind::String.name(),
            ValueRef::Object(object) => object.kind().name(),
            ValueRef::CompressedHash(_) => Kind::Hash.name(),
            ValueRef::Module(module) => module.kind().name(),
        }
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        // SAFETY: the form says whether the deadline is there, initialised.
        (self.header().form & DEADLINE != 0)
            .then(|| Timestamp(unsafe { self.at::<u64>(Shape::DEADLINE_AT).read() }))
    }

    /// Whether it has a deadline, or is a hash of which fields had some when it was last noted.
    #[inline]
    pub(crate) fn is_timed(&self) -> bool {
        self.header().form & (DEADLINE | FIELD_DEADLINES) != 0
    }

    /// Sets or clears the deadline. Moves the entry if it gets one or loses it.
    pub(crate) fn set_deadline(&mut self, deadline: Option<Timestamp>) {
        match (self.shape().has_deadline(), deadline) {
            (false, None) => {}
            // SAFETY: the form says that the deadline's word is there.
            (true, Some(Timestamp(deadline))) => unsafe {
                self.at::<u64>(Shape::DEADLINE_AT).write(deadline);
            },
            (true, None) | (false, Some(_)) => self.rebuild(None, deadline),
        }
    }

    /// How many allocations dropping it frees; a long string counts as many, since the kernel takes it back page by page.
    #[inline]
    pub(crate) fn free_effort(&self) -> usize {
        match self.value() {
            ValueRef::String(text) => 1 + text.stored.len() / LIKE_AN_ALLOCATION,
            ValueRef::Object(object) => 1 + object.free_effort(),
            ValueRef::CompressedHash(_) => 1,
            ValueRef::Module(module) => 1 + module.free_effort(),
        }
    }

    /// Frees up to so many allocations of an entry that is not used any more; how many.
    pub(crate) fn shed(&mut self, most: usize) -> usize {
        self.object_mut().map_or(0, |object| object.shed(most))
    }

    /// Replaces value and deadline by a string and its own, in place if it fits; what was there if it does not.
    #[inline]
    pub(crate) fn set_string(&mut self, value: &[u8], deadline: Option<Timestamp>) -> Option<Self> {
        self.set_string_in(None, value, deadline)
    }

    /// The same with a value that may lie in a request, and then may stay there.
    #[inline]
    pub(crate) fn set_string_in(
        &mut self,
        request: Option<&SharedRequest>,
        value: &[u8],
        deadline: Option<Timestamp>,
    ) -> Option<Self> {
        let shape = self.shape();
        let new = Shape { value_len: value.len(), ..shape };
        let same_words = shape.has_deadline() == deadline.is_some() && shape.form & COMPRESSED == 0;
        if same_words && value.len() <= INLINE_MAX && shape.body() == INLINE && new.layout() == shape.layout()
        {
            self.set_inline_len(value.len());
            // SAFETY: the new value ends within the allocation, whose layout the new length gives too. The value comes
            // from outside, for the entry is borrowed mutably.
            unsafe {
                self.at::<u8>(shape.value_at()).copy_from_nonoverlapping(value.as_ptr(), value.len());
            }
            self.set_deadline(deadline);
            return None;
        }
        let new = Self::string_in(request, self.key(), value, deadline);
        Some(self.replace_keeping_mark(new))
    }

    /// Says how long the inline string is now, which is a whole new one.
    fn set_inline_len(&mut self, len: usize) {
        let old = self.header();
        let value_len = u16::try_from(len).expect("an inline string is short");
        self.write_header(Header { value_len, form: old.form & !(EDITED | COMPUTED), ..old });
    }

    fn write_header(&mut self, header: Header) {
        // SAFETY: the header is there; the callers keep the layout that follows from it the same.
        unsafe { self.at::<Header>(0).write(header) };
    }

    /// When, or how often, the key was used.
    #[inline]
    pub(crate) fn stamp(&self) -> Stamp {
        let header = self.header();
        let kind = u32::from(header.key_len >> LENGTH_BITS);
        Stamp(kind << 24 | u32::from(header.stamp_high) << 8 | u32::from(header.stamp_low))
    }

    #[inline]
    pub(crate) fn set_stamp(&mut self, Stamp(stamp): Stamp) {
        let header = self.header();
        let key_len = header.key_len & LENGTH | ((stamp >> 24) as u16) << LENGTH_BITS;
        self.write_header(Header {
            stamp_low: stamp as u8,
            stamp_high: (stamp >> 8) as u16,
            key_len,
            ..header
        });
    }

    /// Records a use.
    #[inline]
    pub(crate) fn set_used(&mut self, stamp: Stamp) {
        self.set_stamp(stamp);
        if self.heat() == Heat::Cooling {
            self.set_heat(Heat::Hot);
        }
    }

    /// Whether it is a hash of which fields had deadlines when it was last noted.
    #[inline]
    pub(crate) fn has_field_deadlines(&self) -> bool {
        self.header().form & FIELD_DEADLINES != 0
    }

    /// Whether neither the key nor its last field has expired.
    pub(crate) fn is_alive(&self, now: Timestamp) -> bool {
        let is_over = || match self.value() {
            ValueRef::Object(object) => object.expiring().is_some_and(|hash| hash.is_over(now)),
            ValueRef::String(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_) => false,
        };
        self.deadline().is_none_or(|deadline| deadline > now) && !(self.has_field_deadlines() && is_over())
    }

    /// Notes whether it is a hash of which fields have deadlines.
    pub(crate) fn note_field_deadlines(&mut self) {
        let has_some = matches!(self.value(), ValueRef::Object(object) if object.expiring().is_some());
        let header = self.header();
        let form = header.form & !FIELD_DEADLINES;
        self.write_header(Header { form: if has_some { form | FIELD_DEADLINES } else { form }, ..header });
    }

    /// How long a string that is kept apart from its key can become without being copied; 0 for other values.
    pub(crate) fn capacity(&self) -> usize {
        self.text().map_or(self.as_string().buffer_len(), Text::capacity)
    }

    /// Lets such a string become so long without being copied. The pages are not touched before it does.
    pub(crate) fn reserve(&mut self, capacity: usize) {
        self.decompress();
        if let Some(text) = self.text_mut() {
            text.edit(|bytes, head| bytes.reserve_exact((head + capacity).saturating_sub(bytes.len())));
        }
    }

    /// A part of its string, to be read after the slot's lock is released; none if the string is too short to be shared.
    pub(crate) fn lend(&self, part: &[u8]) -> Option<Loan> {
        self.text()?.lend(part)
    }

    /// The text of a long plain string.
    fn text(&self) -> Option<&Text> {
        let shape = self.shape();
        // SAFETY: the form says that a text was written there; it is borrowed from the entry.
        (shape.form & (BODY | COMPRESSED) == OUTLINE).then(|| unsafe { &*self.at::<Text>(shape.body_at()) })
    }

    fn text_mut(&mut self) -> Option<&mut Text> {
        let shape = self.shape();
        // SAFETY: the form says that a text was written there; it is borrowed from the entry, mutably.
        (shape.body() == OUTLINE).then(|| unsafe { &mut *self.at::<Text>(shape.body_at()) })
    }

    /// Writes over a part of the string, which grows as needed, with zeros before `offset`. Does nothing to an object.
    pub(crate) fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        self.decompress();
        self.overwrite_at(offset, bytes);
        self.set_origin(Origin::Edited);
    }

    fn overwrite_at(&mut self, offset: usize, bytes: &[u8]) {
        let shape = self.shape();
        let end = offset + bytes.len();
        match shape.body() {
            INLINE if end <= shape.value_len => {
                // SAFETY: the bytes lie within the value. They come from outside: the entry is borrowed mutably.
                unsafe {
                    self.at::<u8>(shape.value_at() + offset)
                        .copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                }
            }
            INLINE => {
                let mut value = movable(|| Vec::with_capacity(end));
                value.extend_from_slice(self.string_bytes());
                write_into(&mut value, offset, bytes);
                if end <= EDITED_INLINE_MAX {
                    drop(self.set_string(&value, self.deadline()));
                } else {
                    let new = Self::build(self.key(), Body::Outline(value.into()), self.deadline());
                    self.replace(new);
                }
            }
            _ => {
                if let Some(text) = self.text_mut() {
                    text.edit(|value, head| write_into(value, head + offset, bytes));
                }
            }
        }
    }

    /// The same value and deadline under another key.
    pub(crate) fn renamed(mut self, key: &[u8]) -> Self {
        let deadline = self.deadline();
        self.rebuild(Some(key), deadline);
        self
    }

    /// A copy of value and deadline under another key.
    pub(crate) fn copied(&self, key: &[u8]) -> Self {
        let mut copy = match self.value() {
            ValueRef::String(value) => Self::string(key, &value.bytes(), self.deadline()),
            ValueRef::Object(object) => Self::object(key, movable(|| object.clone()), self.deadline()),
            ValueRef::CompressedHash(hash) => Self::object(key, hash.decode(), self.deadline()),
            ValueRef::Module(module) => Self::module(key, movable(|| module.clone()), self.deadline()),
        };
        copy.set_origin(match self.origin() {
            Origin::Given => Origin::Copied,
            origin @ (Origin::Edited | Origin::Computed | Origin::Copied) => origin,
        });
        copy
    }

    /// The key that a copy of a slab's block has, if it looks like an entry. The bytes may be anything.
    pub(crate) fn key_in(block: &[u8]) -> Option<&[u8]> {
        let header = block.first_chunk::<{ size_of::<Header>() }>()?;
        let length = |at: usize| usize::from(u16::from_ne_bytes([header[at], header[at + 1]]) & LENGTH);
        let shape = Shape {
            form: header[mem::offset_of!(Header, form)],
            key_len: length(mem::offset_of!(Header, key_len)),
            value_len: length(mem::offset_of!(Header, value_len)),
        };
        block
            .get(shape.key_at()..shape.value_at())
            .filter(|_| usable_size(shape.layout().size()) == block.len())
    }

    /// Moves the entry to a new allocation.
    pub(crate) fn relocate(&mut self) {
        let had_fields = self.header().form & FIELD_DEADLINES;
        self.rebuild(None, self.deadline());
        // The slot has counted the flag as it was noted.
        let header = self.header();
        self.write_header(Header { form: header.form & !FIELD_DEADLINES | had_fields, ..header });
    }

    /// Offers its allocations to a pass of defragmentation.
    pub(crate) fn defrag(&mut self, pass: &mut Pass) {
        pass.block(self.address(), self.shape().layout().size(), || self.relocate());
        if let Some(object) = self.object_mut() {
            object.defrag(pass);
        } else if let Some(module) = self.module_mut() {
            module.defrag(pass);
        } else if let Some(text) = self.text_mut() {
            text.defrag(pass);
        }
    }

    /// Moves the value to a new allocation, under another key or its own.
    fn rebuild(&mut self, key: Option<&[u8]>, deadline: Option<Timestamp>) {
        let shape = self.shape();
        // SAFETY: the form says which body was written there. It is read out once and owned by `body` from then on:
        // the old entry is forgotten below, and nothing until then unwinds.
        let body = unsafe {
            match shape.body() {
                INLINE => Body::Inline(self.compressible().stored),
                OUTLINE => Body::Outline(self.at::<Text>(shape.body_at()).read()),
                MODULE => Body::Module(self.at::<Module>(shape.body_at()).read()),
                _ => Body::Object(self.at::<Object>(shape.body_at()).read()),
            }
        };
        let origin = self.origin();
        // SAFETY: as with the body.
        let encoding = self.encoding().map(|encoding| unsafe { std::ptr::read(encoding) });
        let mut new = Self::build_encoded(key.unwrap_or(self.key()), body, deadline, encoding);
        new.set_heat(self.heat());
        let old = self.replace_keeping_mark(new);
        self.set_origin(origin);
        let layout = shape.layout();
        let address = old.at(0);
        mem::forget(old);
        // SAFETY: the allocation was made with this layout. Its body, if it needs dropping, has moved to the new one,
        // and the old entry was forgotten, so that nothing refers to it.
        unsafe { alloc::dealloc(address, layout) };
    }

    fn replace(&mut self, new: Self) {
        drop(self.replace_keeping_mark(new));
    }

    /// Puts the new entry in this one's place; the old one.
    fn replace_keeping_mark(&mut self, mut new: Self) -> Self {
        new.set_mark(self.mark());
        new.set_stamp(self.stamp());
        mem::replace(self, new)
    }
}

fn write_into(value: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if value.len() < end {
        value.resize(end, 0);
    }
    value[offset..end].copy_from_slice(bytes);
}

impl Drop for Entry {
    #[inline]
    fn drop(&mut self) {
        let shape = self.shape();
        // SAFETY: the form says which body was written there, and it is dropped once, here. The allocation was made
        // with the layout that follows from its header.
        unsafe {
            if let Some(encoding) = self.encoding() {
                encoding.count(self.compressible().stored, -1);
                self.at::<Encoding>(shape.encoding_at()).drop_in_place();
            }
            match shape.body() {
                INLINE => {}
                OUTLINE => self.at::<Text>(shape.body_at()).drop_in_place(),
                MODULE => self.at::<Module>(shape.body_at()).drop_in_place(),
                _ => self.at::<Object>(shape.body_at()).drop_in_place(),
            }
            alloc::dealloc(self.at(0), shape.layout());
        }
    }
}

#[cfg(test)]
mod tests;
