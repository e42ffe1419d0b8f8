//! The stored formats of a filter: the header of BF.SCANDUMP, the fields in RDB files, and the changes in records.
//!
//! ```text
//! header   items 8 | layers 4 | flags 4 | expansion 4 | layer ...
//! layer    bytes 8 | bits 8 | items 8 | error rate 8 | bits per item 8 | hashes 4 | capacity 8 | log of bits 1
//! change   0 | header;  1 | layer;  2 | hash 8 | hash 8;  3 | offset 8 | bytes
//! ```
//!
//! Numbers are little-endian. The header and the RDB fields follow the output of RedisBloom 2.8.

use std::ops::Range;

use nuthatch_slab::movable;

use super::{BYTES_MAX, Filter, ItemHash, LAYERS_MAX, Layer, Parameters, Shape, Sizing};
use crate::base::defrag_pass::Pass;
use crate::value::module::{Field, FieldReader, ModuleType};

const UNROUNDED: u32 = 1;
const WIDE_HASHES: u32 = 4;
pub(super) const NON_SCALING: u32 = 8;

/// Freeing so many bytes takes about as long as freeing a small allocation.
const BYTES_PER_EFFORT: usize = 32 * 1024;

/// Encodes changes.
pub(crate) mod change {
    use super::{Filter, ItemHash, Shape};

    pub(super) const CREATE: u8 = 0;
    pub(super) const GROW: u8 = 1;
    pub(super) const INSERT: u8 = 2;
    pub(super) const CHUNK: u8 = 3;

    /// Creates a filter like this one, with no bit set.
    pub(crate) fn create(filter: &Filter) -> Vec<u8> {
        [&[CREATE], &filter.header()[..]].concat()
    }

    /// Carries the shape, so that replicas do not depend on floating-point results.
    pub(crate) fn grow(shape: &Shape) -> Vec<u8> {
        let mut out = vec![GROW];
        super::write_layer(&mut out, shape, 0);
        out
    }

    pub(crate) fn insert(hash: ItemHash) -> [u8; 17] {
        let mut out = [INSERT; 17];
        out[1..9].copy_from_slice(&hash.0.to_le_bytes());
        out[9..].copy_from_slice(&hash.1.to_le_bytes());
        out
    }

    pub(crate) fn chunk(offset: usize, bytes: &[u8]) -> Vec<u8> {
        [&[CHUNK], &(offset as u64).to_le_bytes()[..], bytes].concat()
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn take_u32(input: &mut &[u8]) -> Option<u32> {
    take(input).map(u32::from_le_bytes)
}

fn take_u64(input: &mut &[u8]) -> Option<u64> {
    take(input).map(u64::from_le_bytes)
}

fn write_layer(out: &mut Vec<u8>, shape: &Shape, items: u64) {
    for word in
        [shape.bytes as u64, shape.bits, items, shape.error_rate.to_bits(), shape.bits_per_item.to_bits()]
    {
        out.extend(word.to_le_bytes());
    }
    out.extend(shape.hashes.to_le_bytes());
    out.extend(shape.capacity.to_le_bytes());
    out.push(shape.log_bits);
}

/// A layer's shape and its number of items.
fn take_layer(input: &mut &[u8]) -> Option<(Shape, u64)> {
    let (bytes, bits, items) = (take_u64(input)?.try_into().ok()?, take_u64(input)?, take_u64(input)?);
    let (error_rate, bits_per_item) = (f64::from_le_bytes(take(input)?), f64::from_le_bytes(take(input)?));
    let (hashes, capacity, [log_bits]) = (take_u32(input)?, take_u64(input)?, take(input)?);
    Some((Shape { bits, hashes, bytes, capacity, error_rate, bits_per_item, log_bits }.checked()?, items))
}

/// A valid filter whose bits are not allocated yet.
#[derive(Debug)]
pub(crate) struct Header {
    without_layers: Filter,
    layers: Vec<(Shape, u64)>,
}

impl Header {
    /// `None` beyond the limits.
    pub(crate) fn new(wanted: Parameters, sizing: Sizing) -> Option<Self> {
        let flags = UNROUNDED | WIDE_HASHES | if wanted.scales { 0 } else { NON_SCALING };
        let without_layers = Filter::begin(0, 1, flags, wanted.expansion)?;
        Some(Self { without_layers, layers: vec![(Shape::first(wanted, sizing)?, 0)] })
    }

    pub(crate) fn parse(mut input: &[u8]) -> Option<Self> {
        let input = &mut input;
        let (items, layers) = (take_u64(input)?, take_u32(input)?);
        let without_layers = Filter::begin(items, layers.into(), take_u32(input)?, take_u32(input)?)?;
        let layers = (0..layers).map(|_| take_layer(input)).collect::<Option<_>>()?;
        Some(Self { without_layers, layers }).filter(|header| input.is_empty() && header.bytes() <= BYTES_MAX)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.layers.iter().map(|(shape, _)| shape.bytes).sum()
    }

    pub(crate) fn allocate(self) -> Filter {
        let mut filter = self.without_layers;
        for (shape, items) in self.layers {
            filter.push(Layer { shape, items, bits: movable(|| vec![0; shape.bytes]).into() });
        }
        filter
    }
}

impl Filter {
    /// A filter that is still to get so many layers. Refuses the 32-bit hashes of early versions, and unknown flags.
    fn begin(items: u64, layers: u64, flags: u32, expansion: u32) -> Option<Self> {
        let filter = Self { items, flags, expansion, ..Self::default() };
        let is_valid = flags & !(UNROUNDED | NON_SCALING) == WIDE_HASHES
            && (1..=LAYERS_MAX as u64).contains(&layers)
            && filter.expansion() != Some(0);
        is_valid.then_some(filter)
    }

    /// The first chunk of BF.SCANDUMP.
    pub(crate) fn header(&self) -> Vec<u8> {
        let mut out = self.items.to_le_bytes().to_vec();
        out.extend(
            [self.layers.len() as u32, self.flags, self.expansion].into_iter().flat_map(u32::to_le_bytes),
        );
        self.layers.iter().for_each(|layer| write_layer(&mut out, &layer.shape, layer.items));
        out
    }

    fn fits(&self, shape: &Shape) -> bool {
        self.layers.len() < LAYERS_MAX && self.bytes + shape.bytes <= BYTES_MAX
    }
}

impl ModuleType for Filter {
    const NAME: &'static str = "MBbloom--";
    const VERSION: u16 = 4;

    fn memory_bytes(&self) -> usize {
        self.bytes + if self.layers.spilled() { self.layers.capacity() * size_of::<Layer>() } else { 0 }
    }

    fn free_effort(&self) -> usize {
        self.layers.len() + self.bytes / BYTES_PER_EFFORT
    }

    fn defrag(&mut self, pass: &mut Pass) {
        if self.layers.spilled() {
            let mut layers = std::mem::take(&mut self.layers).into_vec();
            pass.vec(&mut layers);
            self.layers = layers.into();
        }
        pass.each(self.layers.len(), |pass, index| pass.slice(&mut self.layers[index].bits));
    }

    fn save(&self, write: &mut dyn FnMut(Field<'_>)) {
        for number in [self.items, self.layers.len() as u64, self.flags.into(), self.expansion.into()] {
            write(Field::Unsigned(number));
        }
        for Layer { shape, items, bits } in &self.layers {
            write(Field::Unsigned(shape.capacity));
            write(Field::Double(shape.error_rate));
            write(Field::Unsigned(shape.hashes.into()));
            write(Field::Double(shape.bits_per_item));
            write(Field::Unsigned(shape.bits));
            write(Field::Unsigned(shape.log_bits.into()));
            write(Field::Bytes(bits));
            write(Field::Unsigned(*items));
        }
    }

    fn load<'a>(version: u16, fields: &mut impl FieldReader<'a>, _: u64) -> Option<Self> {
        if version != Self::VERSION {
            return None;
        }
        let (items, layers) = (fields.unsigned()?, fields.unsigned()?);
        let (flags, expansion) = (fields.unsigned()?.try_into().ok()?, fields.unsigned()?.try_into().ok()?);
        let mut filter = Self::begin(items, layers, flags, expansion)?;
        for _ in 0..layers {
            let (capacity, error_rate) = (fields.unsigned()?, fields.double()?);
            let (hashes, bits_per_item) = (fields.unsigned()?.try_into().ok()?, fields.double()?);
            let (bits, log_bits) = (fields.unsigned()?, fields.unsigned()?.try_into().ok()?);
            let (array, items) = (fields.bytes()?, fields.unsigned()?);
            let shape =
                Shape { bits, hashes, bytes: array.len(), capacity, error_rate, bits_per_item, log_bits };
            let shape = shape.checked().filter(|shape| filter.fits(shape))?;
            filter.push(Layer { shape, items, bits: movable(|| array.into()) });
        }
        Some(filter)
    }

    fn create(change: &[u8], _: u64) -> Option<Self> {
        Header::parse(change.strip_prefix(&[change::CREATE])?).map(Header::allocate)
    }

    fn apply(&mut self, mut change: &[u8]) -> Option<()> {
        let input = &mut change;
        match take(input)? {
            [change::GROW] => {
                let (shape, _) = take_layer(input)?;
                (input.is_empty() && self.fits(&shape)).then(|| self.grow(shape))
            }
            [change::INSERT] => {
                let hash = ItemHash(take_u64(input)?, take_u64(input)?);
                input.is_empty().then(|| self.insert(hash))
            }
            [change::CHUNK] => self.write_chunk(take_u64(input)?.try_into().ok()?, input),
            _ => None,
        }
    }

    fn event(change: &[u8]) -> Option<&'static str> {
        match *change.first()? {
            change::CREATE => Some("bloom.reserve"),
            change::INSERT => Some("bloom.add"),
            change::CHUNK => Some("bloom.loadchunk"),
            _ => None,
        }
    }

    fn reserves(change: &[u8]) -> usize {
        match change.split_first() {
            Some((&change::CREATE, header)) => Header::parse(header).map_or(0, |header| header.bytes()),
            Some((&change::GROW, mut layer)) => take_layer(&mut layer).map_or(0, |(shape, _)| shape.bytes),
            _ => 0,
        }
    }

    // A replica may have other defaults, and does not pad.
    fn command<'a>(key: &'a [u8], change: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        change.strip_prefix(&[change::CREATE]).map(|header| vec![&b"BF.LOADCHUNK"[..], key, b"1", header])
    }

    fn divisible_bytes(&self) -> usize {
        self.bytes
    }

    fn piece(&self, mut range: Range<usize>, write: &mut dyn FnMut(&[u8])) {
        if range.start == 0 {
            write(&change::create(self));
        }
        while let Some(bytes) = self.chunk(range.start, range.len()).filter(|bytes| !bytes.is_empty()) {
            write(&change::chunk(range.start, bytes));
            range.start += bytes.len();
        }
    }
}
