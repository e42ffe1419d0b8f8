//! What the build script generates from the `.proto` files.

#![expect(
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated code: what it says is documented in the schema"
)]

pub(crate) mod released {
    include!(concat!(env!("OUT_DIR"), "/released/nuthatch.cluster.v1.rs"));
}

pub(crate) mod current {
    // The definitions that have changed shadow these.
    pub use super::released::*;

    include!(concat!(env!("OUT_DIR"), "/current/nuthatch.cluster.v1.rs"));
}

include!(concat!(env!("OUT_DIR"), "/standby/macro.rs"));
pub use __standby_messages as standby_messages;
