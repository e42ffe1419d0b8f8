//! Replies as Rust values. Every conversion accepts both the RESP2 and the RESP3 form.

#![expect(clippy::wildcard_enum_match_arm, reason = "every other kind of frame is a type mismatch")]

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};

use bytes::Bytes;
use nuthatch_proto::resp::Frame;

use crate::error::Error;

/// A type that a reply can be converted to.
///
/// ```
/// use nuthatch_client::{Error, Frame, FromReply};
///
/// struct Celsius(f64);
///
/// impl FromReply for Celsius {
///     fn from_reply(reply: Frame) -> Result<Self, Error> {
///         f64::from_reply(reply).map(Self)
///     }
/// }
/// ```
pub trait FromReply: Sized {
    /// Converts the reply.
    ///
    /// # Errors
    /// [`Error::unexpected`] or [`Error::conversion`], if the reply does not suit this type.
    fn from_reply(reply: Frame) -> Result<Self, Error>;

    /// Converts a reply to a list. Bytes override this.
    #[doc(hidden)]
    fn vec_from_reply(reply: Frame) -> Result<Vec<Self>, Error> {
        Self::from_elements(elements(reply)?)
    }

    /// Converts the elements of an array. Pairs override this, because some commands send them flattened.
    #[doc(hidden)]
    fn from_elements(elements: Vec<Frame>) -> Result<Vec<Self>, Error> {
        elements.into_iter().map(Self::from_reply).collect()
    }
}

impl FromReply for Frame {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        Ok(reply)
    }
}

/// Discards the reply.
impl FromReply for () {
    fn from_reply(_: Frame) -> Result<Self, Error> {
        Ok(())
    }
}

/// `OK` and 1 are true; null and 0 are false.
impl FromReply for bool {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        match (&reply, reply.as_text()) {
            (Frame::Boolean(value), _) => Ok(*value),
            (Frame::Integer(1), _) | (_, Some("OK" | "1")) => Ok(true),
            (Frame::Integer(0) | Frame::Null, _) | (_, Some("0")) => Ok(false),
            _ => Err(Error::unexpected("a boolean")),
        }
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl FromReply for $type {
            fn from_reply(reply: Frame) -> Result<Self, Error> {
                let number = match reply {
                    Frame::Integer(number) => Some(i128::from(number)),
                    other => other.as_text().and_then(|text| text.parse().ok()),
                };
                let number = number.ok_or_else(|| Error::unexpected("an integer"))?;
                number.try_into().map_err(|_| Error::unexpected(concat!("in the range of ", stringify!($type))))
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, isize, u16, u32, u64, usize);

impl FromReply for f64 {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        match reply {
            Frame::Double(number) => Ok(number),
            Frame::Integer(number) => Ok(number as Self),
            other => other
                .as_text()
                .and_then(|text| text.parse().ok())
                .ok_or_else(|| Error::unexpected("a number")),
        }
    }
}

impl FromReply for Bytes {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        match reply {
            Frame::Bulk(bytes) | Frame::Verbatim { text: bytes, .. } => Ok(bytes),
            Frame::Simple(text) => Ok(text.into()),
            _ => Err(Error::unexpected("a string")),
        }
    }
}

/// A number. A `Vec<u8>` is the bytes of a string.
impl FromReply for u8 {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        i64::from_reply(reply)?.try_into().map_err(|_| Error::unexpected("in the range of u8"))
    }

    fn vec_from_reply(reply: Frame) -> Result<Vec<Self>, Error> {
        match reply {
            Frame::Array(elements) | Frame::Set(elements) => Self::from_elements(elements),
            other => Bytes::from_reply(other).map(Vec::from),
        }
    }
}

impl FromReply for f32 {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        f64::from_reply(reply).map(|number| number as Self)
    }
}

impl FromReply for String {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        match reply {
            Frame::Integer(number) => Ok(number.to_string()),
            Frame::Double(number) => Ok(number.to_string()),
            other => {
                Self::from_utf8(Bytes::from_reply(other)?.into()).map_err(|_| Error::unexpected("UTF-8"))
            }
        }
    }
}

impl<T: FromReply> FromReply for Option<T> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        if matches!(reply, Frame::Null) { Ok(None) } else { T::from_reply(reply).map(Some) }
    }
}

/// The elements of an aggregate. Null has none, and those of a map are pairs.
pub(crate) fn elements(reply: Frame) -> Result<Vec<Frame>, Error> {
    match reply {
        Frame::Array(elements) | Frame::Set(elements) => Ok(elements),
        Frame::Map(pairs) => {
            Ok(pairs.into_iter().map(|(key, value)| Frame::Array(vec![key, value])).collect())
        }
        Frame::Null => Ok(Vec::new()),
        _ => Err(Error::unexpected("an array")),
    }
}

impl<T: FromReply> FromReply for Vec<T> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        T::vec_from_reply(reply)
    }
}

impl<T: FromReply + Eq + Hash, S: BuildHasher + Default> FromReply for HashSet<T, S> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        Vec::<T>::from_reply(reply).map(Self::from_iter)
    }
}

impl<T: FromReply + Ord> FromReply for BTreeSet<T> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        Vec::<T>::from_reply(reply).map(Self::from_iter)
    }
}

impl<K: FromReply + Eq + Hash, V: FromReply, S: BuildHasher + Default> FromReply for HashMap<K, V, S> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        Vec::<(K, V)>::from_reply(reply).map(Self::from_iter)
    }
}

impl<K: FromReply + Ord, V: FromReply> FromReply for BTreeMap<K, V> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        Vec::<(K, V)>::from_reply(reply).map(Self::from_iter)
    }
}

fn exactly<const N: usize>(reply: Frame) -> Result<[Frame; N], Error> {
    elements(reply)?.try_into().map_err(|_| Error::unexpected("an array as long as the tuple"))
}

impl<A: FromReply, B: FromReply> FromReply for (A, B) {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        let [a, b] = exactly(reply)?;
        Ok((A::from_reply(a)?, B::from_reply(b)?))
    }

    fn from_elements(elements: Vec<Frame>) -> Result<Vec<Self>, Error> {
        if matches!(elements.first(), Some(Frame::Array(_))) {
            return elements.into_iter().map(Self::from_reply).collect();
        }
        let mut pairs = Vec::with_capacity(elements.len() / 2);
        let mut elements = elements.into_iter();
        while let Some(a) = elements.next() {
            let b = elements.next().ok_or_else(|| Error::unexpected("a list of pairs"))?;
            pairs.push((A::from_reply(a)?, B::from_reply(b)?));
        }
        Ok(pairs)
    }
}

macro_rules! tuple {
    ($($type:ident $value:ident),*) => {
        impl<$($type: FromReply),*> FromReply for ($($type,)*) {
            fn from_reply(reply: Frame) -> Result<Self, Error> {
                let [$($value),*] = exactly(reply)?;
                Ok(($($type::from_reply($value)?,)*))
            }
        }
    };
}

tuple!(A a, B b, C c);
tuple!(A a, B b, C c, D d);
tuple!(A a, B b, C c, D d, E e);
tuple!(A a, B b, C c, D d, E e, F f);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_read_in_all_three_forms() {
        let (key, value) = (Frame::bulk("k"), Frame::bulk("1.5"));
        let flat = Frame::Array(vec![key.clone(), value.clone()]);
        for reply in [Frame::Array(vec![flat.clone()]), flat, Frame::Map(vec![(key, value)])] {
            assert_eq!(Vec::<(String, f64)>::from_reply(reply).unwrap(), [("k".to_owned(), 1.5)]);
        }
    }

    #[test]
    fn a_mismatch_names_what_was_expected() {
        let odd = Frame::Array(vec![Frame::Integer(1)]);
        let errors = [
            u64::from_reply(Frame::Integer(-1)).unwrap_err(),
            String::from_reply(Frame::bulk([0xff])).unwrap_err(),
            String::from_reply(Frame::Null).unwrap_err(),
            Vec::<(i64, i64)>::from_reply(odd).unwrap_err(),
        ];
        let expected = ["in the range of u64", "UTF-8", "a string", "a list of pairs"];
        assert_eq!(errors.map(|e| e.to_string()), expected.map(|what| format!("the reply is not {what}")));
    }
}
