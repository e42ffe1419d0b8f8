//! Spans with OpenTelemetry's database attributes. Without the `tracing` feature they compile to nothing.
//!
//! Keys and values are never recorded.

#[cfg(not(feature = "tracing"))]
pub(crate) use self::disabled::{Span, batch, command};
#[cfg(feature = "tracing")]
pub(crate) use self::enabled::{Span, batch, command};

#[cfg(feature = "tracing")]
mod enabled {
    use tracing::field::Empty;
    use tracing::{Instrument, Level};

    use crate::node::Node;
    use crate::request::Request;
    use crate::{Client, Error, ErrorKind};

    #[derive(Clone)]
    pub(crate) struct Span(tracing::Span);

    pub(crate) fn command(client: &Client, request: &Request) -> Span {
        if !tracing::span_enabled!(Level::INFO) {
            return Span(tracing::Span::none());
        }
        let mut words = request.words().map(|word| String::from_utf8_lossy(word).to_ascii_uppercase());
        let mut name = words.next().unwrap_or_default();
        if let Some(subcommand) = request.spec.filter(|spec| !spec.name.eq_ignore_ascii_case(&name)) {
            name = format!("{name} {}", subcommand.name.to_ascii_uppercase());
        }
        batch(client, &name, request.replies.saturating_sub(2))
    }

    pub(crate) fn batch(client: &Client, name: &str, size: usize) -> Span {
        Span(tracing::info_span!(
            "nuthatch",
            otel.name = name,
            otel.kind = "client",
            otel.status_code = Empty,
            db.system.name = "redis",
            db.namespace = %client.cluster.options().database.unwrap_or(0),
            db.operation.name = name,
            db.operation.batch.size = (size > 1).then_some(size as i64),
            db.response.status_code = Empty,
            "error.type" = Empty,
            server.address = Empty,
            server.port = Empty,
        ))
    }

    impl Span {
        pub(crate) fn instrument<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
            future.instrument(self.0.clone())
        }

        pub(crate) fn node(&self, node: &Node) {
            if !self.0.is_disabled() {
                let (host, port) = node.address().rsplit_once(':').unwrap_or((node.address(), ""));
                self.0.record("server.address", host).record("server.port", port.parse::<i64>().ok());
            }
        }

        pub(crate) fn error(&self, error: &Error) {
            // A script's error can start with any text.
            let code = error.code().filter(|code| code.bytes().all(|byte| byte.is_ascii_uppercase()));
            let kind = match error.kind() {
                ErrorKind::Server(_) => code.unwrap_or("server"),
                ErrorKind::Deadline => "timeout",
                ErrorKind::Connect(_) | ErrorKind::Handshake(_) | ErrorKind::NoCluster(_) => "connect",
                ErrorKind::Lost(_) => "connection_lost",
                ErrorKind::TooManyRedirections(_) => "redirections",
                ErrorKind::Protocol(_) | ErrorKind::Unsolicited | ErrorKind::Unexpected { .. } => "protocol",
                ErrorKind::NotShared(_) | ErrorKind::Empty => "invalid_command",
            };
            self.0.record("otel.status_code", "ERROR").record("error.type", kind);
            self.0.record("db.response.status_code", code);
        }
    }
}

#[cfg(not(feature = "tracing"))]
mod disabled {
    use crate::node::Node;
    use crate::request::Request;
    use crate::{Client, Error};

    #[derive(Clone)]
    pub(crate) struct Span;

    pub(crate) fn command(_: &Client, _: &Request) -> Span {
        Span
    }

    pub(crate) fn batch(_: &Client, _: &str, _: usize) -> Span {
        Span
    }

    impl Span {
        pub(crate) fn instrument<F: Future>(&self, future: F) -> F {
            future
        }

        pub(crate) fn node(&self, _: &Node) {}

        pub(crate) fn error(&self, _: &Error) {}
    }
}
