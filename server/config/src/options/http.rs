//! The options of the HTTP port.

use super::{Kind, OptionSpec, PORT, works};

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("http-port", PORT, "0", "Port for health probes, metrics, the JSON API and the console. 0: none.").fixed(),
    works("http-bind", Kind::Addresses, "127.0.0.1 -::1", "Addresses for `http-port`, written as for `bind`.").fixed(),
    works("http-tls", Kind::Bool, "no", "Serve HTTPS on `http-port`, with `tls-cert-file`. `tls-auth-clients` then applies to all paths but the probes."),
];
