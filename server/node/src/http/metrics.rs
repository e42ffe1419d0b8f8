//! `/metrics`: this node in Prometheus's text format.
//!
//! Metrics that redis_exporter has carry its names, labels and units, so that dashboards written for it work. Like the
//! exporter, [`exporter`] reads most of them from INFO. The `nuthatch_` metrics of [`own`] have no counterpart in Redis.

mod exporter;
mod exposition;
mod fields;
mod insight;
mod own;

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;

use self::exposition::Exposition;
use crate::admin::info::Fields;
use crate::ops::inspect::Inspector;

pub(super) async fn scrape(State(inspector): State<Arc<Inspector>>) -> Response {
    let census = inspector.census().await;
    super::render("text/plain; version=0.0.4; charset=utf-8", move || {
        let (mut out, info) = (Exposition::default(), Fields::read(&inspector.node, census.as_deref()));
        fields::write(&mut out, &info);
        exporter::write(&mut out, &inspector.node, &info, census.as_deref());
        own::write(&mut out, &inspector);
        out.finish()
    })
    .await
}
