//! What the codec counts, and what it asks of the server.

/// The server around a codec.
pub trait Host {
    /// Adds one.
    fn count(&self, counter: Counter);
    /// The names and values for `stats`.
    fn stats(&self, group: StatsGroup) -> Vec<(&'static str, String)>;
    /// Whether the server has a password, or a user besides the default one.
    fn has_logins(&self) -> bool;
}

/// An argument of `stats` that has a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatsGroup {
    /// No argument.
    General,
    /// `stats settings`.
    Settings,
}

macro_rules! counters {
    ($($variant:ident $name:literal,)*) => {
        /// A counter of `stats`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Counter {
            $(#[doc = concat!("`", $name, "`.")] $variant,)*
        }

        impl Counter {
            /// The names, in the order of the variants.
            pub const NAMES: &[&str] = &[$($name),*];
        }
    };
}

counters! {
    Sets "cmd_set",
    Flushes "cmd_flush",
    GetHits "get_hits",
    GetMisses "get_misses",
    DeleteHits "delete_hits",
    DeleteMisses "delete_misses",
    IncrHits "incr_hits",
    IncrMisses "incr_misses",
    DecrHits "decr_hits",
    DecrMisses "decr_misses",
    CasHits "cas_hits",
    CasMisses "cas_misses",
    CasMismatches "cas_badval",
    TouchHits "touch_hits",
    TouchMisses "touch_misses",
    TooLarge "store_too_large",
    NoMemory "store_no_memory",
    Logins "auth_cmds",
    FailedLogins "auth_errors",
    Unavailable "get_unavailable",
    SilencedErrors "noreply_errors",
}
