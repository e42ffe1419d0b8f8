//! Encoding version 4 of Redis: CBOR with the typed arrays of RFC 8746.
//!
//! It is converted to text, so that one parser checks all documents.

use std::fmt;

use half::{bf16, f16};
use serde::Deserialize;
use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{MAX_DEPTH, MAX_SIZE, Precision, Value};

const FP16_ARRAY: u64 = 84;
/// Redis's own tag, for an array that is laid out like [`FP16_ARRAY`].
const BF16_ARRAY: u64 = 1 << 16;

/// The most text that a byte becomes.
pub(super) const EXPANSION: usize = 13;

pub(super) fn to_text(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let text: Text = ciborium::de::from_reader_with_recursion_limit(&mut bytes, MAX_DEPTH).ok()?;
    bytes.is_empty().then_some(text.0)
}

struct Text(Vec<u8>);

impl Text {
    fn scalar<E: de::Error>(&mut self, value: Value<'_>) -> Result<(), E> {
        if self.0.len() > MAX_SIZE {
            return Err(E::custom("the document is too large"));
        }
        value.print(|bytes| self.0.extend_from_slice(bytes));
        Ok(())
    }

    fn float<E: de::Error>(&mut self, number: f64) -> Result<(), E> {
        let number = number.is_finite().then_some(number);
        self.scalar(Value::Float(number.ok_or_else(|| E::custom("a number is not finite"))?))
    }

    fn close(&mut self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        let mut text = Self(Vec::new());
        reader.deserialize_any(&mut text).map(|()| text)
    }
}

impl<'de> DeserializeSeed<'de> for &mut Text {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Text {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_none<E: de::Error>(self) -> Result<(), E> {
        self.scalar(Value::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.scalar(Value::Bool(value))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<(), E> {
        self.scalar(Value::Integer(number.into()))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<(), E> {
        self.scalar(Value::Integer(number.into()))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<(), E> {
        self.float(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.scalar(Value::String(text.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while elements.next_element_seed(&mut *self)?.is_some() {
            self.0.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while members.next_key_seed(&mut *self)?.is_some() {
            self.0.push(b':');
            members.next_value_seed(&mut *self)?;
            self.0.push(b',');
        }
        self.close(b'}');
        Ok(())
    }

    /// `ciborium` presents a tagged item as a variant with two fields.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant::<String>()?.1.tuple_variant(2, TypedArray { text: self, tag: 0 })
    }
}

struct TypedArray<'a> {
    text: &'a mut Text,
    tag: u64,
}

impl<'de> DeserializeSeed<'de> for TypedArray<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for TypedArray<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a typed array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let read = match (self.tag, fields.next_element()?) {
            (0, Some(tag @ (64..=75 | 77..=82 | 84..=86 | BF16_ARRAY))) => {
                fields.next_element_seed(Self { tag, ..self })?
            }
            _ => None,
        };
        read.ok_or_else(|| de::Error::custom("unknown tag"))
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<(), E> {
        let Self { text, tag } = self;
        let is_bf16 = tag == BF16_ARRAY;
        let tag = if is_bf16 { FP16_ARRAY } else { tag };
        let [is_float, is_signed, is_little_endian] = [16, 8, 4].map(|bit| tag & bit != 0);
        let width: usize = 1 << ((tag & 3) + u64::from(is_float));
        if !bytes.len().is_multiple_of(width) {
            return Err(E::custom("a typed array ends inside an element"));
        }
        let unused = 64 - 8 * width;
        text.0.push(b'[');
        for element in bytes.chunks(width) {
            let bits = element.iter().fold(0, |bits, &byte| (bits << 8) | u64::from(byte));
            let bits = if is_little_endian { u64::swap_bytes(bits) >> unused } else { bits };
            match (is_float, width) {
                (true, 2) if is_bf16 => {
                    text.float::<E>(Precision::Bf16.shortest(bf16::from_bits(bits as u16).into()))
                }
                (true, 2) => text.float(Precision::Fp16.shortest(f16::from_bits(bits as u16).into())),
                (true, 4) => text.float(Precision::Fp32.shortest(f32::from_bits(bits as u32).into())),
                (true, _) => text.float(f64::from_bits(bits)),
                (false, _) if is_signed => {
                    text.scalar(Value::Integer(((bits << unused) as i64 >> unused).into()))
                }
                (false, _) => text.scalar(Value::Integer(bits.into())),
            }?;
            text.0.push(b',');
        }
        text.close(b']');
        Ok(())
    }
}
