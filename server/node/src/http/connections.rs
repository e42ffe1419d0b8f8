//! Accepts HTTP connections, and bounds their number, their headers and their idle time.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nuthatch_tls::Stream;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tower::Layer;

use super::auth::Peer;
use crate::state::Node;
use crate::sys::limits::HTTP_CONNECTIONS_MAX;

const HEADER_BYTES_MAX: usize = 32 << 10;
/// Also closes a connection that is idle between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(super) async fn accept(listener: TcpListener, node: Arc<Node>, routes: Router) {
    let (mut tasks, mut open) = (JoinSet::new(), VecDeque::<AbortHandle>::new());
    loop {
        let Ok((socket, address)) = listener.accept().await else {
            // Usually the process is out of descriptors, which the client port reports.
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        open.retain(|connection| !connection.is_finished());
        // Closing the oldest keeps stalled clients from locking out a probe.
        if open.len() >= HTTP_CONNECTIONS_MAX {
            open.pop_front().iter().for_each(AbortHandle::abort);
        }
        let (node, routes) = (Arc::clone(&node), routes.clone());
        open.push_back(tasks.spawn(async move {
            if let Err(error) = serve(socket, address, &node, routes).await {
                tracing::debug!(%address, %error, "HTTP connection failed");
            }
        }));
    }
}

async fn serve(socket: TcpStream, address: SocketAddr, node: &Node, routes: Router) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let is_tls = node.config.settings().tls.http;
    let (stream, certificate) = if is_tls {
        let stream = node.tls.accept_http(socket).await?;
        let certificate = stream.peer_certificate();
        (Stream::Tls(stream), certificate)
    } else {
        (Stream::Plain(socket), None)
    };
    let service = Extension(Arc::new(Peer { address, certificate })).layer(routes);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
    connection.await.map_err(io::Error::other)
}
