//! The macros that make a field of the settings and an option from one row.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// Declares a struct of settings together with its options, which `--help` lists in this order.
///
/// - `field: Type = works(..);` is an option, and its doc comment is the help text. [`FromValue`] makes the field from
///   the value, unless the row ends in `=> function`. The field has the type `()` if only the parser reads the option.
/// - `field: Type;` holds the options of another such struct.
/// - The fields under `derived` follow from several options. `settings.rs` fills them.
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident {
            $($(#[doc = $doc:literal])* $vis:vis $field:ident: $type:ty $(= $option:expr $(=> $parse:expr)?)?;)*
        }
        $(derived { $($(#[$derived_doc:meta])* $derived_vis:vis $derived:ident: $derived_type:ty;)* })?
    ) => {
        $(#[$attribute])*
        pub struct $name {
            $($(#[doc = $doc])* $vis $field: $type,)*
            $($($(#[$derived_doc])* $derived_vis $derived: $derived_type,)*)?
        }

        impl $name {
            pub(crate) const ROWS: &[$crate::options::Row] =
                &[$(settings!(@row $type, concat!($($doc),*) $(, $option)?)),*];

            pub(crate) fn read(values: &$crate::values::Values) -> Self {
                Self {
                    $($field: settings!(@read values, $type $(, $option $(, $parse)?)?),)*
                    $($($derived: Default::default(),)*)?
                }
            }
        }
    };
    (@row $type:ty, $doc:expr) => { $crate::options::Row::Group(<$type>::ROWS) };
    (@row $type:ty, $doc:expr, $option:expr) => { $crate::options::Row::Options(&[$option.described($doc)]) };
    (@read $values:ident, $type:ty) => { <$type>::read($values) };
    (@read $values:ident, $type:ty, $option:expr) => {
        settings!(@read $values, $type, $option, $crate::options::FromValue::from_value)
    };
    (@read $values:ident, $type:ty, $option:expr, $parse:expr) => { $values.parse(const { &$option }, $parse) };
}

/// Declares an enum together with the words that an option takes for it.
macro_rules! words {
    ($(#[$doc:meta])* pub enum $name:ident { $($variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = concat!("`", $word, "`.")] $variant,)+
        }

        impl $name {
            pub(crate) const KIND: $crate::kind::Kind = $crate::kind::Kind::Word(&[$($word),+]);

            /// The option's value.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl $crate::options::FromValue for $name {
            fn from_value(text: &str) -> Self {
                let all = [$(Self::$variant),+];
                all.into_iter().find(|variant| variant.name() == text).unwrap_or(all[0])
            }
        }
    };
}

/// The option of that name, as a constant. A name that no option has does not compile.
///
/// ```
/// assert_eq!(nuthatch_config::option!("port").name, "port");
/// ```
/// ```compile_fail,E0080
/// nuthatch_config::option!("prot");
/// ```
#[macro_export]
macro_rules! option {
    ($name:expr) => {{
        const OPTION: &$crate::OptionSpec = $crate::OptionSpec::find($name).expect("no option has this name");
        OPTION
    }};
}

/// The type of a field. The option's kind has checked and normalised the text, so this cannot fail.
pub(crate) trait FromValue {
    fn from_value(text: &str) -> Self;
}

macro_rules! from_value_by_parsing {
    ($($type:ty),*) => {$(
        impl FromValue for $type {
            fn from_value(text: &str) -> Self {
                text.parse().unwrap_or_default()
            }
        }
    )*};
}

from_value_by_parsing!(u16, u32, u64, usize, i64, f64, String, PathBuf, crate::PerUser);

impl FromValue for () {
    fn from_value(_: &str) -> Self {}
}

impl FromValue for bool {
    fn from_value(text: &str) -> Self {
        text == "yes"
    }
}

/// An empty value is `None`.
impl<T: FromValue> FromValue for Option<T> {
    fn from_value(text: &str) -> Self {
        (!text.is_empty()).then(|| T::from_value(text))
    }
}

/// 0 is `None`.
impl FromValue for Option<NonZeroU64> {
    fn from_value(text: &str) -> Self {
        text.parse().ok()
    }
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(text: &str) -> Self {
        text.split_whitespace().map(T::from_value).collect()
    }
}

pub(super) fn milliseconds(text: &str) -> Duration {
    Duration::from_millis(u64::from_value(text))
}
