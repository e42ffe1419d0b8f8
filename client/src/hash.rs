//! Structs stored as hashes.

use std::collections::HashMap;

use bytes::Bytes;
use nuthatch_proto::resp::Frame;

use crate::{Args, Client, Error, FromReply, ToArg, cmd};

/// Implements [`ToHash`] and [`FromReply`] for a struct, with one hash field for each of its fields.
///
/// A field is a [`ToArg`] and [`FromReply`] type, or an `Option` of one. Other fields of the hash are ignored.
///
/// ```no_run
/// struct User {
///     name: String,
///     age: Option<u32>,
/// }
///
/// nuthatch_client::hash_fields!(User { name, age });
///
/// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
/// client.hset_from("user:1", &User { name: "Ada".into(), age: None }).await?;
/// let user: Option<User> = client.hgetall_as("user:1").await?;
/// # Ok(())
/// # }
/// ```
#[macro_export]
macro_rules! hash_fields {
    ($type:ty { $($field:ident),+ $(,)? }) => {
        impl $crate::ToHash for $type {
            fn fields(&self) -> ::std::vec::Vec<(&str, ::std::option::Option<$crate::Args>)> {
                ::std::vec![$((stringify!($field).trim_start_matches("r#"), $crate::HashField::value(&self.$field))),+]
            }
        }

        impl $crate::FromReply for $type {
            fn from_reply(reply: $crate::Frame) -> ::std::result::Result<Self, $crate::Error> {
                let mut hash = $crate::HashReply::new(reply)?;
                ::std::result::Result::Ok(Self { $($field: hash.take(stringify!($field).trim_start_matches("r#"))?),+ })
            }
        }
    };
}

/// A value that is stored as the fields of a hash; see [`hash_fields!`].
pub trait ToHash {
    /// Each field's name, and its value as one argument. A field without a value is deleted.
    fn fields(&self) -> Vec<(&str, Option<Args>)>;
}

/// The type of a field in [`hash_fields!`].
pub trait HashField {
    /// The argument to store.
    fn value(&self) -> Option<Args>;
}

impl<T: ToArg> HashField for T {
    fn value(&self) -> Option<Args> {
        Some(Args::default().arg(self))
    }
}

impl HashField for u8 {
    fn value(&self) -> Option<Args> {
        u16::from(*self).value()
    }
}

impl<T: HashField> HashField for Option<T> {
    fn value(&self) -> Option<Args> {
        self.as_ref()?.value()
    }
}

/// The reply that [`hash_fields!`] converts.
pub struct HashReply(HashMap<Bytes, Frame>);

impl HashReply {
    /// Reads the reply of `HGETALL`.
    ///
    /// # Errors
    /// The reply is not a hash.
    pub fn new(reply: Frame) -> Result<Self, Error> {
        HashMap::from_reply(reply).map(Self)
    }

    /// Converts one field.
    ///
    /// # Errors
    /// The field cannot be converted.
    pub fn take<T: FromReply>(&mut self, name: &str) -> Result<T, Error> {
        match self.0.remove(name.as_bytes()) {
            Some(value) => {
                T::from_reply(value).map_err(|error| Error::conversion(format!("field {name}: {error}")))
            }
            None => {
                T::from_reply(Frame::Null).map_err(|_| Error::conversion(format!("field {name} is missing")))
            }
        }
    }
}

impl Client {
    /// Writes a struct to the hash at `key`, atomically. Fields that the struct lacks and the expiry time stay.
    #[doc = call_errors!()]
    pub fn hset_from(
        &self,
        key: impl ToArg,
        value: &impl ToHash,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        let fields = value.fields();
        let present = Vec::from_iter(fields.iter().filter_map(|(name, value)| Some((name, value.as_ref()?))));
        let absent = Vec::from_iter(fields.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| name));
        let set = (!present.is_empty()).then(|| cmd::hset(&key, present));
        let delete = (!absent.is_empty()).then(|| cmd::hdel(&key, absent));
        async move {
            match (set, delete) {
                (Some(only), None) | (None, Some(only)) => self.run(only).await.map(drop),
                both => self.atomic(both).await.map(drop),
            }
        }
    }

    /// The hash at `key` as a struct or a map, if it exists.
    #[doc = call_errors!()]
    pub async fn hgetall_as<T: FromReply>(&self, key: impl ToArg) -> Result<Option<T>, Error> {
        let pairs: Vec<(Frame, Frame)> = self.run(cmd::hgetall(key).decode()).await?;
        (!pairs.is_empty()).then(|| T::from_reply(Frame::Map(pairs))).transpose()
    }
}
