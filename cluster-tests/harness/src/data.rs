//! Seeded data of every type, for tests and benchmarks of a full cache.
//!
//! Values are slices of one text, so that an unoptimised build outruns the server. No word of an item contains a space.

mod form;
mod item;

use std::borrow::Cow;
use std::f64::consts::TAU;
use std::sync::LazyLock;

use nuthatch_proto::splitmix;

pub use form::Form;
pub use item::{DataType, Item};

/// The words of a request.
pub type Command = Vec<Cow<'static, str>>;

/// A slice starts within so many bytes of [`TEXT`], and is at most as long.
const SLICE_MAX: usize = 4 << 20;

/// Hexadecimal digits, which compress to about half.
static TEXT: LazyLock<String> = LazyLock::new(|| {
    (0..2 * SLICE_MAX as u64 / 16).map(|number| format!("{:016x}", splitmix::mix(number))).collect()
});

/// Text of any length. From 16 bytes on, it differs for each of 4 million consecutive offsets.
pub fn text(offset: usize, len: usize) -> Cow<'static, str> {
    let start = offset % SLICE_MAX;
    if len <= SLICE_MAX {
        return Cow::Borrowed(&TEXT[start..start + len]);
    }
    let mut long = TEXT[start..start + SLICE_MAX].repeat(len.div_ceil(SLICE_MAX));
    long.truncate(len);
    Cow::Owned(long)
}

/// Splits a line at its spaces.
pub fn command(line: &str) -> Command {
    line.split(' ').map(|word| Cow::Owned(word.to_owned())).collect()
}

/// Equally likely types, with log-normal sizes in bytes.
#[derive(Debug, Clone)]
pub struct Mix {
    /// Not empty.
    pub types: Vec<DataType>,
    /// The median size.
    pub median: usize,
    /// The standard deviation of a size's natural logarithm.
    pub sigma: f64,
    /// The largest size.
    pub max: usize,
}

/// Draws the same data for the same seed.
#[derive(Debug, Clone)]
pub struct Generator(u64);

impl Generator {
    /// Neighbouring seeds give unrelated data.
    pub fn new(seed: u64) -> Self {
        Self(splitmix::mix(seed))
    }

    /// An independent generator, for another thread.
    pub fn fork(&mut self) -> Self {
        Self::new(splitmix::next(&mut self.0))
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        (splitmix::next(&mut self.0) % bound as u64) as usize
    }

    /// One of the choices.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Puts the values in a random order.
    pub fn shuffle<T>(&mut self, values: &mut [T]) {
        values.sort_by_cached_key(|_| splitmix::next(&mut self.0));
    }

    fn log_normal(&mut self, median: usize, sigma: f64) -> usize {
        let mut fraction = || (self.below(1 << 30) as f64 + 0.5) / f64::from(1 << 30);
        let normal = (-2.0 * fraction().ln()).sqrt() * (TAU * fraction()).cos();
        (median as f64 * (sigma * normal).exp()) as usize
    }

    /// Mixes of very different sizes, to be used one after the other. Each type is in two of them.
    pub fn shifting_mixes(&mut self, max: usize) -> Vec<Mix> {
        let sizes = [(300, 2.4), (2000, 1.6), (7000, 0.6), (20_000, 1.2), (50_000, 0.3), (200_000, 1.5)];
        let mut types = DataType::ALL;
        self.shuffle(&mut types);
        let mut types = types.into_iter().cycle();
        let mut mixes =
            sizes.map(|(median, sigma)| Mix { types: types.by_ref().take(4).collect(), median, sigma, max });
        self.shuffle(&mut mixes);
        mixes.into()
    }

    /// An item of the mix.
    pub fn item(&mut self, mix: &Mix, key: String) -> Item {
        let data_type = self.pick(&mix.types);
        let size = self.log_normal(mix.median, mix.sigma).clamp(1, mix.max);
        // Many short elements take far more CPU per byte, so few items have them.
        let elements = if self.below(64) == 0 { size / 24 } else { self.log_normal(size.isqrt() / 8, 0.7) };
        Item { key, data_type, size, elements: elements.clamp(1, 2048), offset: self.below(SLICE_MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(seed: u64) -> Vec<Item> {
        let mut generator = Generator::new(seed);
        let mixes = generator.shifting_mixes(2 << 20);
        mixes.iter().cycle().take(3000).map(|mix| generator.item(mix, String::new())).collect()
    }

    #[test]
    fn a_seed_determines_items_of_every_type_from_bytes_to_megabytes() {
        let drawn = items(1);
        assert_eq!(drawn, items(1));
        assert_ne!(drawn, items(2));
        for data_type in DataType::ALL {
            assert!(drawn.iter().any(|item| item.data_type == data_type), "{data_type:?}");
        }
        assert!(drawn.iter().any(|item| item.size < 16));
        assert_eq!(drawn.iter().map(|item| item.size).max(), Some(2 << 20));
    }
}
