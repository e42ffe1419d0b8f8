//! The read-only HTTP port: health probes, Prometheus metrics, a JSON API and the console.
//!
//! It is served by the main thread, so an answer to the liveness probe shows that this thread's event loop turns. No
//! handler takes a slot lock, which a script may hold for seconds: figures about keys come from `ops/inspect`.

mod api;
mod auth;
mod connections;
mod console;
mod metrics;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};

use crate::ops::inspect::Inspector;
use crate::ops::readiness::Readiness;

/// Keys and client names reach the console, so it may run only its own scripts and contact only this port.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Serves the listeners until the tasks are dropped.
pub(crate) fn serve(
    listeners: Vec<TcpListener>,
    inspector: &Arc<Inspector>,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    for listener in listeners {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        tasks.spawn(connections::accept(listener, Arc::clone(&inspector.node), routes(inspector)));
    }
    Ok(())
}

fn routes(inspector: &Arc<Inspector>) -> Router {
    Router::new()
        .route("/metrics", get(metrics::scrape))
        .merge(api::routes())
        .merge(console::routes())
        .route_layer(from_fn_with_state(Arc::clone(&inspector.node), auth::authenticate))
        .route("/healthz/live", get(|| async { "live\n" }))
        .route("/healthz/ready", get(ready))
        .fallback(|| async {
            let paths =
                "Not found. This port serves /, /metrics, /api/v1/, /healthz/live and /healthz/ready.";
            Failure::new(StatusCode::NOT_FOUND, paths)
        })
        .layer(map_response(add_headers))
        .with_state(Arc::clone(inspector))
}

async fn ready(State(inspector): State<Arc<Inspector>>) -> (StatusCode, String) {
    let readiness = Readiness::of(&inspector.node);
    let status = if readiness == Readiness::Ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{}\n", readiness.name()))
}

async fn add_headers(mut response: Response) -> Response {
    const HEADERS: [(HeaderName, &str); 3] = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response.headers_mut().extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// Builds a response on another thread, so that this one stays free for probes and new clients.
async fn render(content_type: &'static str, body: impl FnOnce() -> String + Send + 'static) -> Response {
    // One at a time: each further thread would keep a stack and a heap, for which a small cache must evict keys.
    static RENDERING: Semaphore = Semaphore::const_new(1);
    let permit = RENDERING.acquire().await;
    match spawn_blocking(|| (body(), permit)).await {
        Ok((body, _permit)) => ([(header::CONTENT_TYPE, content_type)], body).into_response(),
        Err(error) => Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// An error response, with the body `{"error": message}`.
#[derive(Debug)]
struct Failure {
    status: StatusCode,
    message: String,
}

impl Failure {
    fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let challenge = (self.status == StatusCode::UNAUTHORIZED)
            .then_some([(header::WWW_AUTHENTICATE, "Basic realm=\"Nuthatch\", charset=\"UTF-8\"")]);
        let body = format!("{}\n", serde_json::json!({ "error": self.message }));
        (self.status, challenge, [(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}
