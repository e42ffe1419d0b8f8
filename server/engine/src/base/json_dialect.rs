//! Whose meaning a `JSON.*` command has. Servers log and replicate these commands as their clients sent them, and disagree on
//! some results, so a replayed command runs in the dialect of the server that ran it first.

/// A server's reading of the `JSON.*` commands.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum JsonDialect {
    /// The first Nuthatch with JSON. Later releases replicate only commands that mean the same in every dialect.
    #[default]
    Original,
    /// What clients get. Also used for Valkey.
    Current,
    /// The module for Redis 7 and earlier.
    Redis7,
    /// Redis 8, which also deletes a document that JSON.DEL has emptied.
    Redis8,
}

impl JsonDialect {
    /// The header field in which a replica's snapshot names the dialect of the stream that it relays.
    pub const FIELD: &str = "nuthatch-json-dialect-v1";

    pub(crate) const ALL: [Self; 4] = [Self::Original, Self::Current, Self::Redis7, Self::Redis8];

    /// The value of [`Self::FIELD`].
    pub fn name(self) -> &'static str {
        match self {
            Self::Original => "nuthatch-1",
            Self::Current => "nuthatch-2",
            Self::Redis7 => "redis-7",
            Self::Redis8 => "redis-8",
        }
    }

    /// The dialect of the commands that follow a snapshot with these header fields.
    pub fn of_snapshot<'a>(field: impl Fn(&str) -> Option<&'a [u8]>) -> Self {
        if let Some(name) = field(Self::FIELD) {
            return Self::ALL
                .into_iter()
                .find(|dialect| dialect.name().as_bytes() == name)
                .unwrap_or_default();
        }
        let major = || str::from_utf8(field("redis-ver")?).ok()?.split('.').next()?.parse::<u32>().ok();
        match major() {
            Some(8..) => Self::Redis8,
            // Nuthatch also calls itself Redis 7, but never writes this field.
            _ if field("used-mem").is_none() => Self::Original,
            Some(_) => Self::Redis7,
            None => Self::Current,
        }
    }

    pub(crate) fn is_redis(self) -> bool {
        matches!(self, Self::Redis7 | Self::Redis8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_tells_the_dialect() {
        for (header, expected) in [
            ("redis-ver=7.2.4", JsonDialect::Original),
            ("redis-ver=7.2.4 used-mem=1", JsonDialect::Redis7),
            ("redis-ver=10.0.0 used-mem=1", JsonDialect::Redis8),
            ("valkey-ver=9.1.0 used-mem=1", JsonDialect::Current),
            ("redis-ver=7.2.4 nuthatch-json-dialect-v1=nuthatch-1", JsonDialect::Original),
            ("redis-ver=7.2.4 nuthatch-json-dialect-v1=nuthatch-2", JsonDialect::Current),
            ("redis-ver=7.2.4 nuthatch-json-dialect-v1=redis-7", JsonDialect::Redis7),
            ("redis-ver=7.2.4 nuthatch-json-dialect-v1=redis-8", JsonDialect::Redis8),
        ] {
            let field = |name: &str| {
                header
                    .split(' ')
                    .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
                    .map(str::as_bytes)
            };
            assert_eq!(JsonDialect::of_snapshot(field), expected, "{header}");
        }
    }
}
