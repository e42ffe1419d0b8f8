//! Opens the HTTP port.

use std::io::{self, ErrorKind};
use std::net::TcpListener;

use nuthatch_config::Settings;

use super::StartError;
use crate::transport::bind;

/// No listener without `http-port`.
pub(super) fn listen(settings: &Settings) -> Result<Vec<TcpListener>, StartError> {
    let port = settings.http_port;
    if port == 0 {
        return Ok(Vec::new());
    }
    let failed = |(address, source): (String, io::Error)| {
        let is_port = matches!(source.kind(), ErrorKind::AddrInUse | ErrorKind::PermissionDenied);
        StartError::Listen { option: if is_port { "http-port" } else { "http-bind" }, address, source }
    };
    let listeners = bind::listen_at(&settings.http_bind, port, settings.tcp_backlog).map_err(failed)?;
    if listeners.is_empty() {
        return Err(failed((
            format!("'{}'", settings.http_bind.join(" ")),
            ErrorKind::AddrNotAvailable.into(),
        )));
    }
    tracing::info!(port, tls = settings.tls.http, "Listening for HTTP");
    Ok(listeners)
}
