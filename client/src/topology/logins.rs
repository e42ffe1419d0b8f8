//! Logs open connections in again when the provider's credentials change.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nuthatch_proto::resp::encode_request;
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use crate::backoff::after;
use crate::connection::{Connection, Environment, Payload};
use crate::credentials::Credentials;
use crate::lock;

const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// The pause is this many times the provider's best time, because a slow provider probably asks a remote service.
const PAUSE_FACTOR: u32 = 1000;

/// Asks the provider regularly, for as long as it is polled.
pub(super) async fn renew_logins(cluster: &Weak<Cluster>, environment: &Environment) -> Infallible {
    let options = &environment.options;
    if options.credentials.is_none() {
        return std::future::pending().await;
    }
    let mut period = PERIOD_MIN;
    let mut best_time = Duration::MAX;
    loop {
        sleep(period).await;
        let before = environment.latest_login();
        let began = Instant::now();
        // If the provider fails, connections keep their logins.
        let login =
            timeout(options.connect_timeout, environment.login()).await.ok().and_then(Result::ok).flatten();
        // A provider that signs a new token for each call must not cause a login every second.
        let least = if login.is_some() && login != before { 2 * period } else { PERIOD_MIN };
        best_time = best_time.min(began.elapsed());
        period = (best_time * PAUSE_FACTOR).max(least).min(PERIOD_MAX);

        let Some((login, cluster)) = login.zip(cluster.upgrade()) else { continue };
        let nodes = Vec::from_iter(lock(&cluster.nodes).values().cloned());
        for connection in nodes.iter().flat_map(|node| node.connections()) {
            if connection.is_open() && connection.is_established() && connection.replace_login(Some(&login)) {
                tokio::spawn(log_in(connection, login.clone(), options.database));
            }
        }
    }
}

/// On a connection with a blocking command, this waits until that command has ended.
async fn log_in(connection: Arc<Connection>, login: Credentials, database: Option<usize>) {
    let mut bytes = Vec::new();
    encode_request(&mut bytes, &login.auth_command());
    // A login may select the user's own database.
    if let Some(database) = database {
        encode_request(&mut bytes, &["SELECT", &database.to_string()]);
    }
    let payload = Payload::new(bytes.into(), 1 + usize::from(database.is_some()));
    let exchange = connection.call(payload, after(Duration::MAX)).await;
    let reply = exchange.earlier.first().or(exchange.last.as_ref().ok());
    // The server may not have the new password yet, so the next poll tries again.
    if reply.is_none_or(|reply| reply.as_error().is_some()) {
        connection.replace_login(None);
    }
}
