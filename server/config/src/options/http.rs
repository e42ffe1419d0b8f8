//! The options of the HTTP port and of what it shows.

use super::{Kind, OptionSpec, PORT, works};

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("http-port", PORT, "0", "Port for health probes, metrics, the JSON API and the console. 0: none.").only_restart(),
    works("http-bind", Kind::Addresses, "127.0.0.1 -::1", "Addresses for `http-port`, written as for `bind`.").only_restart(),
    works("http-tls", Kind::Bool, "no", "Serve HTTPS on `http-port`, with `tls-cert-file`. `tls-auth-clients` then applies to all paths but the probes."),
    works("key-sampling", Kind::Bool, "yes", "Sample requests and keys, for `nuthatch insight`, the console's hot keys and slot map, and `nuthatch rebalance --by load`."),
    works("key-groups", Kind::Words, "", "Up to 64 glob patterns by which `nuthatch insight` and the metrics group keys. A key belongs to the first that matches. Empty: the report learns patterns, and the metrics have no groups."),
];
