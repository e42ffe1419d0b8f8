//! The float types of Redis 8.8's arrays. Documents here have only 64-bit floats, so an imported number becomes the one that
//! Redis prints for it.

use half::{bf16, f16};

use super::Value;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Precision {
    Fp16,
    Bf16,
    Fp32,
    Fp64,
}

impl Precision {
    /// The argument of FPHA.
    pub(crate) fn parse(word: &[u8]) -> Option<Self> {
        [(b"fp16", Self::Fp16), (b"bf16", Self::Bf16), (b"fp32", Self::Fp32), (b"fp64", Self::Fp64)]
            .into_iter()
            .find_map(|(name, precision)| word.eq_ignore_ascii_case(name).then_some(precision))
    }

    fn round(self, number: f64) -> f64 {
        match self {
            Self::Fp16 => f16::from_f32(number as f32).into(),
            Self::Bf16 => bf16::from_f64(number).into(),
            Self::Fp32 => (number as f32).into(),
            Self::Fp64 => number,
        }
    }

    /// The number with the fewest digits that rounds to the same: 1.1, not 1.100000023841858.
    pub(super) fn shortest(self, exact: f64) -> f64 {
        match self {
            Self::Fp32 => ryu::Buffer::new().format(exact as f32).parse().unwrap_or(exact),
            Self::Fp16 | Self::Bf16 if exact.is_finite() && exact.fract() != 0.0 => {
                let first_place = -exact.abs().log10().floor() as i32;
                (first_place..first_place + 5)
                    .map(|places| 10_f64.powi(places))
                    .map(|scale| (exact * scale).round() / scale)
                    .find(|&decimal| self.round(decimal) == exact)
                    .unwrap_or(exact)
            }
            Self::Fp16 | Self::Bf16 | Self::Fp64 => exact,
        }
    }

    /// Writes what Redis makes of a value under FPHA: it rounds the elements of each array up to the first that is no number.
    pub(crate) fn print(self, value: Value<'_>, text: &mut Vec<u8>) {
        let close = if let Value::Array(array) = value {
            let numbers = || array.elements().map_while(Value::as_float).map(|number| self.round(number));
            let count = numbers().count();
            let printed_as = if count == array.len() { self } else { Self::Fp64 };
            text.push(b'[');
            for element in numbers()
                .map(|number| Value::Float(printed_as.shortest(number)))
                .chain(array.elements().skip(count))
            {
                self.print(element, text);
                text.push(b',');
            }
            b']'
        } else if let Value::Object(object) = value {
            text.push(b'{');
            for (name, member) in object.members() {
                self.print(Value::String(name), text);
                text.push(b':');
                self.print(member, text);
                text.push(b',');
            }
            b'}'
        } else {
            return value.print(|bytes| text.extend_from_slice(bytes));
        };
        text.pop_if(|last| *last == b',');
        text.push(close);
    }
}
