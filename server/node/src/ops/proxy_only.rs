//! Clients that reach a proxy-only node before it has joined, when it knows neither the cluster's users nor its layout.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::sys::clock;
use crate::transport::stream::Stream;

pub(crate) const NOT_JOINED: &[u8] =
    b"-LOADING This proxy-only node has not joined its cluster yet; see its log\r\n";

/// Holds a new connection to the proxy port until the node has joined. `false` if that takes longer than the port's timeout.
pub(crate) async fn await_first_join(node: &Node, stream: &Stream) -> bool {
    let Some(cluster) =
        node.cluster.as_ref().filter(|cluster| cluster.is_proxy_only() && cluster.will_join())
    else {
        return true;
    };
    let settings = Arc::clone(&node.config.settings());
    let limit = match stream.addresses().map(|(_, local)| node.clients.listener_at(&local)) {
        Ok(listener) if !listener.forwards() => return true,
        // The outage has lasted since the node started.
        Ok(listener) if listener.is_memcached() => {
            let uptime = Duration::from_millis(clock::now().0.saturating_sub(node.started.0));
            settings.memcached.read_timeout.min(settings.proxy.timeout).saturating_sub(uptime)
        }
        Ok(_) | Err(_) => settings.proxy.timeout,
    };
    let mut views = cluster.subscribe();
    let _ = Box::pin(timeout(limit, views.wait_for(|_| !cluster.will_join()))).await;
    !cluster.will_join()
}

/// Disconnects the early clients of the other ports if the cluster turns out to need a password, which they have not given.
pub(crate) async fn close_early_logins(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    if cluster.is_proxy_only()
        && node.users.is_open()
        && views.wait_for(|view| !view.is_alone()).await.is_ok()
        && !node.users.is_open()
    {
        let clients = node.clients.all();
        clients.iter().filter(|client| !client.listener.forwards()).for_each(|client| client.kill());
    }
}
