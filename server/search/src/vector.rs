//! Vector fields: their definition, exact distances, and 8-bit copies that bound those distances.
//!
//! A copy is the vector rounded to multiples of a scale. By Cauchy-Schwarz, the norms of the rounding errors bound the error of a
//! dot product. Only vectors whose bounds leave the outcome open are read from their keys.

mod kernel;

use half::{bf16, f16};

use crate::error::{Error, Result, invalid, quote};
use crate::words::{Words, unexpected};

const DIM_MAX: usize = 32_768;

/// Outside this range of magnitudes, the `f32` values of a [`Rounding`] could overflow or lose their precision.
const ROUNDED: std::ops::RangeInclusive<f64> = 1e-15..=1e15;

/// Covers the rounding to `f32` of norms and of the exact distance, relative to their size.
const TOLERANCE: f64 = 1e-6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Element {
    Float16,
    BFloat16,
    Float32,
    Float64,
    Int8,
    UInt8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    Cosine,
    InnerProduct,
    L2,
}

pub(crate) const ELEMENTS: [(&str, Element); 6] = [
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BFloat16),
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("INT8", Element::Int8),
    ("UINT8", Element::UInt8),
];

pub(crate) const METRICS: [(&str, Metric); 3] =
    [("COSINE", Metric::Cosine), ("IP", Metric::InnerProduct), ("L2", Metric::L2)];

/// The parameters of `HNSW`. Only `FT.INFO` reads them, because clients compare them with their own.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Graph {
    pub(crate) m: u32,
    pub(crate) ef_construction: u32,
    pub(crate) ef_runtime: u32,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct VectorField {
    pub(crate) element: Element,
    pub(crate) dim: usize,
    pub(crate) metric: Metric,
    pub(crate) graph: Option<Graph>,
}

/// How a copy relates to its vector.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rounding {
    scale: f32,
    /// The norm of the difference. Infinite if the copy bounds nothing.
    error: f32,
    norm: f32,
}

/// The least and the greatest value that a distance can have.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) low: f64,
    pub(crate) high: f64,
}

/// The vector of a query.
#[derive(Debug)]
pub(crate) struct Target {
    field: VectorField,
    exact: Vec<f64>,
    copy: Vec<i16>,
    rounding: Rounding,
}

impl Element {
    fn size(self) -> usize {
        match self {
            Self::Int8 | Self::UInt8 => 1,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Float32 => 4,
            Self::Float64 => 8,
        }
    }

    /// A JSON number as this type would hold it. NaN if it cannot.
    pub(crate) fn convert(self, number: f64) -> f64 {
        let integer =
            |min, max| if number.fract() == 0.0 && (min..=max).contains(&number) { number } else { f64::NAN };
        match self {
            Self::Float16 => f16::from_f32(number as f32).to_f64(),
            Self::BFloat16 => bf16::from_f32(number as f32).to_f64(),
            Self::Float32 => f64::from(number as f32),
            Self::Float64 => number,
            Self::Int8 => integer(-128.0, 127.0),
            Self::UInt8 => integer(0.0, 255.0),
        }
    }
}

impl VectorField {
    pub(crate) fn parse(words: &mut Words<'_>) -> Result<Self> {
        let mut graph = match words.keyword().unwrap_or_default().as_str() {
            "FLAT" => None,
            "HNSW" => Some(Graph { m: 16, ef_construction: 200, ef_runtime: 10 }),
            other => return Err(unexpected(other, &["SVS-VAMANA"])),
        };
        let mut list = words.list("VECTOR")?;
        let (mut element, mut dim, mut metric) = (None, None, None);
        while let Some(name) = list.keyword() {
            match (name.as_str(), &mut graph) {
                ("TYPE", _) => element = Some(choose(&ELEMENTS, &name, list.value(&name)?)?),
                ("DIM", _) => dim = Some(list.number(&name)?),
                ("DISTANCE_METRIC", _) => metric = Some(choose(&METRICS, &name, list.value(&name)?)?),
                ("INITIAL_CAP" | "BLOCK_SIZE", _) => _ = list.number::<u64>(&name)?,
                ("EPSILON", Some(_)) => _ = list.number::<f64>(&name)?,
                ("M", Some(graph)) => graph.m = list.number(&name)?,
                ("EF_CONSTRUCTION", Some(graph)) => graph.ef_construction = list.number(&name)?,
                ("EF_RUNTIME", Some(graph)) => graph.ef_runtime = list.number(&name)?,
                _ => return Err(unexpected(&name, &[])),
            }
        }
        match (element, dim, metric) {
            (Some(element), Some(dim @ 1..=DIM_MAX), Some(metric)) => {
                Ok(Self { element, dim, metric, graph })
            }
            _ => invalid(format!("A vector field needs TYPE, DISTANCE_METRIC, and a DIM of 1 to {DIM_MAX}")),
        }
    }

    /// The elements of a little-endian blob. `None` if it has another size.
    pub(crate) fn decode(&self, blob: &[u8]) -> Option<Vec<f64>> {
        fn each<const N: usize>(blob: &[u8], convert: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            blob.as_chunks().0.iter().map(|&bytes| convert(bytes)).collect()
        }
        (blob.len() == self.dim * self.element.size()).then(|| match self.element {
            Element::Float16 => each(blob, |bytes| f16::from_le_bytes(bytes).to_f64()),
            Element::BFloat16 => each(blob, |bytes| bf16::from_le_bytes(bytes).to_f64()),
            Element::Float32 => each(blob, |bytes| f32::from_le_bytes(bytes).into()),
            Element::Float64 => each(blob, f64::from_le_bytes),
            Element::Int8 => each(blob, |bytes| i8::from_le_bytes(bytes).into()),
            Element::UInt8 => each(blob, |[byte]| byte.into()),
        })
    }

    /// Makes the 8-bit copy of a document's vectors. Several vectors have no copy.
    pub(crate) fn round(&self, vectors: &[f64], copy: &mut [i8]) -> Rounding {
        if vectors.len() != self.dim {
            return Rounding::UNBOUNDED;
        }
        self.round_to(vectors, i8::MAX.into(), copy, |level| level as i8)
    }

    fn round_to<T>(&self, vector: &[f64], levels: i32, copy: &mut [T], narrow: fn(i32) -> T) -> Rounding {
        let largest = vector.iter().fold(0.0, |largest, x| if x.abs() > largest { x.abs() } else { largest });
        if largest == 0.0 {
            return Rounding { scale: 0.0, error: 0.0, norm: 0.0 };
        }
        if !ROUNDED.contains(&largest) {
            return Rounding::UNBOUNDED;
        }
        let norm = dot(vector, vector).sqrt();
        // The copy for a cosine is that of the unit vector.
        let factor = if self.metric == Metric::Cosine { 1.0 / norm } else { 1.0 };
        let scale = (largest * factor / f64::from(levels)) as f32;
        let (to_level, mut squares) = (factor / f64::from(scale), 0.0);
        for (x, rounded) in vector.iter().zip(copy) {
            let exact = x * to_level;
            let level = ((exact + 0.5_f64.copysign(exact)) as i32).clamp(-levels, levels);
            squares += (exact - f64::from(level)).powi(2);
            *rounded = narrow(level);
        }
        Rounding { scale, error: (squares.sqrt() * f64::from(scale)) as f32, norm: (norm * factor) as f32 }
    }
}

impl Rounding {
    const UNBOUNDED: Self = Self { scale: 0.0, error: f32::INFINITY, norm: 0.0 };
    /// For a row without a vector.
    pub(crate) const ABSENT: Self = Self { scale: -1.0, error: 0.0, norm: 0.0 };

    #[inline]
    pub(crate) fn is_absent(self) -> bool {
        self.scale < 0.0
    }
}

impl Bounds {
    pub(crate) fn exactly(distance: f64) -> Self {
        Self { low: distance, high: distance }
    }
}

impl Target {
    pub(crate) fn new(field: VectorField, blob: &[u8]) -> Result<Self> {
        let Some(exact) = field.decode(blob) else {
            let (size, expected) = (blob.len(), field.dim * field.element.size());
            return invalid(format!(
                "The query vector has {size} bytes, but the field's vectors have {expected}"
            ));
        };
        if !exact.iter().all(|x| x.is_finite()) {
            return invalid("The query vector has an element that is not finite");
        }
        // The sum of all products must fit into an `i32`.
        let levels = (i32::MAX / i32::from(i8::MAX) / field.dim as i32).min(i16::MAX.into());
        let mut copy = vec![0; field.dim];
        let rounding = field.round_to(&exact, levels, &mut copy, |level| level as i16);
        Ok(Self { field, exact, copy, rounding })
    }

    pub(crate) fn dim(&self) -> usize {
        self.field.dim
    }

    /// The distance to the nearest of a document's vectors, in the precision of the field.
    pub(crate) fn distance(&self, vectors: &[f64]) -> Option<f64> {
        let to = |vector: &[f64]| match self.field.metric {
            Metric::L2 => vector.iter().zip(&self.exact).map(|(x, y)| (x - y).powi(2)).sum(),
            Metric::InnerProduct => 1.0 - dot(vector, &self.exact),
            Metric::Cosine => {
                let norms = (dot(vector, vector) * dot(&self.exact, &self.exact)).sqrt();
                if norms == 0.0 { 1.0 } else { (1.0 - dot(vector, &self.exact) / norms).clamp(0.0, 2.0) }
            }
        };
        let nearest = vectors.chunks_exact(self.field.dim).map(to).reduce(f64::min)?;
        Some(match self.field.element {
            _ if nearest.is_nan() => f64::INFINITY,
            Element::Float64 => nearest,
            Element::Float16 | Element::BFloat16 | Element::Float32 | Element::Int8 | Element::UInt8 => {
                f64::from(nearest as f32)
            }
        })
    }

    /// Encloses [`Self::distance`] of the vector that has this copy.
    #[inline]
    pub(crate) fn bounds(&self, copy: &[i8], rounding: Rounding) -> Bounds {
        let [scale, error, norm] = [rounding.scale, rounding.error, rounding.norm].map(f64::from);
        let own = self.rounding;
        let [own_scale, own_error, own_norm] = [own.scale, own.error, own.norm].map(f64::from);
        if (error + own_error).is_infinite() {
            return Bounds { low: f64::NEG_INFINITY, high: f64::INFINITY };
        }
        let product = f64::from(kernel::dot(copy, &self.copy)) * scale * own_scale;
        let margin = error * own_norm + (norm + error) * own_error;
        let (middle, margin) = match self.field.metric {
            Metric::L2 => (
                norm * norm + own_norm * own_norm - 2.0 * product,
                2.0 * margin + TOLERANCE * (norm + own_norm).powi(2),
            ),
            Metric::InnerProduct | Metric::Cosine => {
                (1.0 - product, margin + TOLERANCE * (1.0 + norm * own_norm))
            }
        };
        Bounds { low: middle - margin, high: middle + margin }
    }
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(x, y)| x * y).sum()
}

fn choose<T: Copy>(known: &[(&str, T)], option: &str, word: &[u8]) -> Result<T> {
    let found = known.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    found
        .map(|&(_, value)| value)
        .ok_or_else(|| Error::Invalid(format!("Bad value {} for {option}", quote(word))))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn vector(dim: usize) -> impl Strategy<Value = Vec<f64>> {
        let element = prop_oneof![Just(0.0), Just(1.0), -1.0..1.0];
        let exponent = prop_oneof![4 => -2..2, 1 => -40..40, 1 => -300..300];
        (proptest::collection::vec(element, dim), exponent)
            .prop_map(|(vector, exponent)| vector.iter().map(|x| x * 10_f64.powi(exponent)).collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn the_bounds_enclose_the_distance(
            (stored, query) in (1..70_usize).prop_flat_map(|dim| (vector(dim), vector(dim))),
            metric in 0..3_usize,
            is_same: bool,
        ) {
            let query = if is_same { stored.clone() } else { query };
            let field = VectorField { element: Element::Float64, dim: query.len(), metric: METRICS[metric].1, graph: None };
            let blob: Vec<u8> = query.iter().flat_map(|x| x.to_le_bytes()).collect();
            let target = Target::new(field, &blob).unwrap();
            let mut copy = vec![7; field.dim];
            let rounding = field.round(&stored, &mut copy);
            let (Bounds { low, high }, distance) = (target.bounds(&copy, rounding), target.distance(&[stored].concat()).unwrap());
            for distance in [distance, f64::from(distance as f32)] {
                prop_assert!(low <= distance && distance <= high, "{low} {distance} {high}");
            }
        }
    }

    #[test]
    fn the_longest_vector_does_not_overflow_the_sum() {
        let field = VectorField { element: Element::Int8, dim: DIM_MAX, metric: Metric::Cosine, graph: None };
        let mut copy = vec![0; DIM_MAX];
        let rounding = field.round(&vec![1.0; DIM_MAX], &mut copy);
        let bounds = Target::new(field, &vec![1; DIM_MAX]).unwrap().bounds(&copy, rounding);
        assert!(bounds.low <= 0.0 && (0.0..0.01).contains(&bounds.high), "{bounds:?}");
    }
}
