//! The console's files, embedded in the binary as they are: they need no build step and load nothing from elsewhere.

use axum::Router;
use axum::http::header;
use axum::routing::get;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content.
const FILES: [(&str, &str, &str); 10] = [
    ("/", "text/html; charset=utf-8", include_str!("console/index.html")),
    ("/console/style.css", "text/css; charset=utf-8", include_str!("console/style.css")),
    ("/console/logo.svg", "image/svg+xml", include_str!("console/logo.svg")),
    ("/console/main.js", SCRIPT, include_str!("console/main.js")),
    ("/console/view.js", SCRIPT, include_str!("console/view.js")),
    ("/console/cluster.js", SCRIPT, include_str!("console/cluster.js")),
    ("/console/insight.js", SCRIPT, include_str!("console/insight.js")),
    ("/console/keys.js", SCRIPT, include_str!("console/keys.js")),
    ("/console/plots.js", SCRIPT, include_str!("console/plots.js")),
    ("/console/slots.js", SCRIPT, include_str!("console/slots.js")),
];

pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |routes, (path, content_type, content)| {
        routes.route(path, get(move || async move { ([(header::CONTENT_TYPE, content_type)], content) }))
    })
}
