//! The header in which every call names the highest cluster version that its caller supports.

use nuthatch_cluster::topology::ClusterVersion;
use tonic::Request;

const HEADER: &str = "nuthatch-version";

/// Adds this build's version to an outgoing call.
pub(super) fn announce(request: &mut Request<()>) {
    request.metadata_mut().insert(HEADER, ClusterVersion::LATEST.0.into());
}

/// The version that the caller supports.
pub(crate) fn of_caller<T>(request: &Request<T>) -> ClusterVersion {
    ClusterVersion::from_wire(
        request.metadata().get(HEADER).and_then(|value| value.to_str().ok()?.parse().ok()),
    )
}
