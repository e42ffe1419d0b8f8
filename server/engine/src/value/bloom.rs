//! Scalable Bloom filters, with the hash functions and the bit order of Redis.
//!
//! A filter is a list of layers. An item is present if all its bits are set in any layer. New items go to the last layer, and
//! when that is full, a layer with half its error rate follows. Bits are never cleared, so there are no false negatives.
//!
//! [`sizing`] chooses the shapes of layers, [`encoding`] has the stored formats.

mod encoding;
mod sizing;

use nuthatch_slab::movable;
use smallvec::SmallVec;

pub(crate) use self::encoding::{Header, change};
pub(crate) use self::sizing::{Parameters, Shape, Sizing};
use crate::base::murmur::{MULTIPLIER, murmur};

/// The most bytes of bits in a filter, whatever the options. A whole filter must fit in one record.
pub(crate) const BYTES_MAX: usize = 2 << 30;

/// Halving an error rate much more often would make it zero.
pub(crate) const LAYERS_MAX: usize = 1000;

/// The two hashes that an item's bits derive from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ItemHash(u64, u64);

impl ItemHash {
    #[inline]
    pub(crate) fn of(item: &[u8]) -> Self {
        let first = murmur(item, MULTIPLIER);
        Self(first, murmur(item, first))
    }

    /// The index and the mask of each of its bits in a layer.
    #[inline]
    fn bits(self, shape: &Shape) -> impl Iterator<Item = (usize, u8)> {
        (0..u64::from(shape.hashes)).map(move |index| {
            let bit = self.0.wrapping_add(index.wrapping_mul(self.1)) % shape.bits;
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Layer {
    pub(crate) shape: Shape,
    pub(crate) items: u64,
    bits: Box<[u8]>,
}

/// A filter. Any but the default has at least one layer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter {
    layers: SmallVec<[Layer; 1]>,
    /// The size of all bit arrays.
    bytes: usize,
    items: u64,
    flags: u32,
    expansion: u32,
}

impl Filter {
    pub(crate) fn layers(&self) -> &[Layer] {
        &self.layers
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many items were added that did not seem present.
    pub(crate) fn items(&self) -> u64 {
        self.items
    }

    /// The factor between the capacities of layers; `None` if the filter does not scale.
    pub(crate) fn expansion(&self) -> Option<u32> {
        (self.flags & encoding::NON_SCALING == 0).then_some(self.expansion)
    }

    /// How many more items fit in the last layer.
    pub(crate) fn spare_capacity(&self) -> u64 {
        self.layers.last().map_or(0, |layer| layer.shape.capacity.saturating_sub(layer.items))
    }

    #[inline]
    pub(crate) fn contains(&self, hash: ItemHash) -> bool {
        // The last layers hold the most items.
        let mut layers = self.layers.iter().rev();
        layers.any(|layer| hash.bits(&layer.shape).all(|(index, mask)| layer.bits[index] & mask != 0))
    }

    /// Adds and counts an item without looking for it, so that it has the same effect on a partly copied filter.
    pub(crate) fn insert(&mut self, hash: ItemHash) {
        if let Some(Layer { shape, items, bits }) = self.layers.last_mut() {
            hash.bits(shape).for_each(|(index, mask)| bits[index] |= mask);
            *items = items.saturating_add(1);
            self.items = self.items.saturating_add(1);
        }
    }

    /// Appends an empty layer.
    pub(crate) fn grow(&mut self, shape: Shape) {
        self.push(Layer { shape, items: 0, bits: movable(|| vec![0; shape.bytes]).into() });
    }

    fn push(&mut self, layer: Layer) {
        self.bytes += layer.bits.len();
        movable(|| self.layers.push(layer));
    }

    /// The layer and the index in it of an offset into all bit arrays.
    fn locate(&self, mut offset: usize) -> Option<(usize, usize)> {
        for (index, layer) in self.layers.iter().enumerate() {
            if offset < layer.bits.len() {
                return Some((index, offset));
            }
            offset -= layer.bits.len();
        }
        None
    }

    /// Up to `limit` bytes of one layer from an offset on.
    pub(crate) fn chunk(&self, offset: usize, limit: usize) -> Option<&[u8]> {
        let (layer, index) = self.locate(offset)?;
        let rest = &self.layers[layer].bits[index..];
        Some(&rest[..rest.len().min(limit)])
    }

    /// Overwrites bytes, if they lie within one layer.
    pub(crate) fn write_chunk(&mut self, offset: usize, bytes: &[u8]) -> Option<()> {
        let (layer, index) = self.locate(offset)?;
        self.layers[layer].bits[index..].get_mut(..bytes.len())?.copy_from_slice(bytes);
        Some(())
    }
}
