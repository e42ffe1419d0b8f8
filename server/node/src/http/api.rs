//! `/api/v1/`: the whole cluster in JSON, from any node.
//!
//! The node asks every member for a report over the cluster port and merges the answers. A member that does not answer in
//! time is listed under `unreachable`. A standalone node appears as a cluster of one.

mod cluster;
mod keys;

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use nuthatch_proto::rpc::{DatabaseReport, InspectRequest, InspectResponse, LoadSample};
use nuthatch_proto::slot::SLOT_COUNT;
use serde_json::{Map, Value, json};

use super::Failure;
use super::auth::Viewer;
use crate::admin::info::Fields;
use crate::cluster::metadata::shared::Inspect;
use crate::ops::inspect::answers::{Answer, Answers, STANDALONE};
use crate::ops::inspect::{Inspector, SECONDS_MAX, SLOTS_PER_ENTRY, insight};

pub(super) fn routes() -> Router<Arc<Inspector>> {
    let endpoints = [
        ("info", get(info)),
        ("cluster", get(cluster)),
        ("history", get(history)),
        ("slots", get(slots)),
        ("hotkeys", get(hot_keys)),
        ("bigkeys", get(big_keys)),
        ("insight", get(insight)),
        ("slowlog", get(slow_log)),
        ("databases", get(databases)),
    ];
    let endpoints = endpoints.map(|(name, handler)| (format!("/api/v1/{name}"), handler));
    let paths: Vec<_> = endpoints.iter().map(|(path, _)| path.clone()).collect();
    let index = Router::new().route("/api/v1/", get(|| respond(move || json!({ "endpoints": paths }))));
    endpoints.into_iter().fold(index, |routes, (path, handler)| routes.route(&path, handler))
}

async fn respond(body: impl FnOnce() -> Value + Send + 'static) -> Response {
    super::render("application/json", || format!("{}\n", body())).await
}

async fn info(State(inspector): State<Arc<Inspector>>) -> Response {
    let census = inspector.census().await;
    respond(move || {
        let fields = Fields::read(&inspector.node, census.as_deref());
        Value::Object(
            fields.iter().map(|(name, value)| (name.to_owned(), value.into())).collect::<Map<_, _>>(),
        )
    })
    .await
}

async fn cluster(State(inspector): State<Arc<Inspector>>) -> Response {
    let answers = Answers::gather(&inspector.node, InspectRequest { status: true, ..Default::default() });
    let (answers, standby) = tokio::join!(answers, cluster::standby(&inspector.node));
    respond(move || cluster::describe(&inspector.node, &answers, standby)).await
}

async fn history(
    State(inspector): State<Arc<Inspector>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Failure> {
    let seconds =
        query.iter().flat_map(|query| query.split('&')).find_map(|pair| pair.strip_prefix("seconds="));
    let seconds = seconds.map_or(Some(SECONDS_MAX), |text| text.parse().ok());
    let Some(seconds @ 1..=SECONDS_MAX) = seconds else {
        let message = format!("seconds must be a number from 1 to {SECONDS_MAX}.");
        return Err(Failure::new(StatusCode::BAD_REQUEST, message));
    };
    let request = InspectRequest { history_seconds: seconds as u32, ..Default::default() };
    let answers = Answers::gather(&inspector.node, request).await;
    Ok(respond(move || {
        let node = |(answer, report): (&Answer, &InspectResponse)| {
            json!({ "node": answer.node, "samples": report.history.iter().map(sample).collect::<Value>() })
        };
        json!({ "nodes": answers.reports().map(node).collect::<Value>(), "unreachable": answers.unreachable() })
    })
    .await)
}

fn sample(&LoadSample { time, commands, hits, misses, p50_ns, p99_ns, memory }: &LoadSample) -> Value {
    json!({
        "time": time, "commands": commands, "hits": hits, "misses": misses,
        "p50_ns": p50_ns, "p99_ns": p99_ns, "memory_bytes": memory,
    })
}

async fn databases(State(inspector): State<Arc<Inspector>>) -> Response {
    let answers = match &inspector.node.cluster {
        Some(cluster) => Answers::of_members(cluster.inspect_databases().await),
        None => Answers::standalone(&inspector.node, Ok(inspector.databases())),
    };
    respond(move || {
        let rows = answers
            .reports()
            .flat_map(|(answer, reports)| reports.databases.iter().map(|db| database(&answer.node, db)));
        json!({ "databases": rows.collect::<Value>(), "unreachable": answers.unreachable() })
    })
    .await
}

fn database(node: &str, db: &DatabaseReport) -> Value {
    json!({
        "node": node, "db": db.db, "policy": db.policy,
        "memory_bytes": db.memory, "max_memory_bytes": db.max_memory, "reserved_memory_bytes": db.reserved_memory,
        "hits": db.hits, "misses": db.misses, "evicted_keys": db.evicted_keys,
    })
}

async fn slots(State(inspector): State<Arc<Inspector>>) -> Response {
    let answers =
        Answers::gather(&inspector.node, InspectRequest { slot_load: true, ..Default::default() }).await;
    respond(move || {
        let rate = |entry: usize| tenths(answers.reports().filter_map(|(_, report)| report.slot_load.get(entry)).sum());
        let rates: Value = (0..usize::from(SLOT_COUNT) / SLOTS_PER_ENTRY).map(rate).collect();
        json!({ "slots_per_entry": SLOTS_PER_ENTRY, "requests_per_second": rates, "unreachable": answers.unreachable() })
    })
    .await
}

/// Rounds an estimate, which would otherwise print 17 digits.
fn tenths(rate: f32) -> f64 {
    (f64::from(rate) * 10.0).round().abs() / 10.0
}

async fn hot_keys(
    State(inspector): State<Arc<Inspector>>,
    Extension(viewer): Extension<Viewer>,
) -> Result<Response, Failure> {
    viewer.require("hotkeys|get")?;
    let answers =
        Answers::gather(&inspector.node, InspectRequest { hot_keys: true, ..Default::default() }).await;
    Ok(respond(move || keys::hot(&answers, &viewer)).await)
}

async fn big_keys(
    State(inspector): State<Arc<Inspector>>,
    Extension(viewer): Extension<Viewer>,
) -> Result<Response, Failure> {
    viewer.require("scan")?;
    let answers =
        Answers::gather(&inspector.node, InspectRequest { big_keys: true, ..Default::default() }).await;
    Ok(respond(move || keys::big(&answers, &viewer)).await)
}

async fn insight(
    State(inspector): State<Arc<Inspector>>,
    Extension(viewer): Extension<Viewer>,
) -> Result<Response, Failure> {
    viewer.require("memory|insight")?;
    let report = insight::gather(&inspector.node, viewer.0.may_read_all_keys()).await;
    Ok(respond(move || report).await)
}

async fn slow_log(
    State(inspector): State<Arc<Inspector>>,
    Extension(viewer): Extension<Viewer>,
) -> Result<Response, Failure> {
    viewer.require("slowlog|get")?;
    let answers =
        Answers::gather(&inspector.node, InspectRequest { slow_commands: true, ..Default::default() }).await;
    Ok(respond(move || keys::slow_log(&answers, &viewer)).await)
}
