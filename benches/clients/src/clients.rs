//! The three clients behind one interface.

use std::time::Duration;

use fred::prelude::{ClientLike, KeysInterface, ReconnectPolicy};
use redis::cluster::ClusterClient;

use crate::Outcome;

pub const NAMES: [&str; 3] = ["nuthatch-client", "redis-rs", "fred"];

/// One handle, cloned for each task.
#[derive(Clone)]
pub enum Client {
    Nuthatch(nuthatch_client::Client),
    Redis(redis::aio::MultiplexedConnection),
    RedisCluster(redis::cluster_async::ClusterConnection),
    Fred(fred::clients::Client),
}

impl Client {
    /// With a `timeout`, the other clients are set up to get past a silent node. Otherwise they keep their defaults.
    pub async fn connect(
        name: &str,
        port: u16,
        is_cluster: bool,
        timeout: Option<Duration>,
    ) -> Outcome<Self> {
        let url = format!("redis://127.0.0.1:{port}");
        Ok(match name {
            "redis-rs" if is_cluster => {
                let mut builder = ClusterClient::builder([url]);
                if let Some(timeout) = timeout {
                    builder = builder.response_timeout(timeout).connection_timeout(timeout);
                }
                Self::RedisCluster(builder.build()?.get_async_connection().await?)
            }
            "redis-rs" => Self::Redis(redis::Client::open(url)?.get_multiplexed_async_connection().await?),
            "fred" => {
                let url = if is_cluster { url.replace("redis:", "redis-cluster:") } else { url };
                let mut builder = fred::types::Builder::from_config(fred::prelude::Config::from_url(&url)?);
                builder.with_connection_config(|config| config.tcp.nodelay = Some(true));
                if let Some(timeout) = timeout {
                    builder.set_policy(ReconnectPolicy::new_constant(0, 50));
                    builder.with_performance_config(|config| config.default_command_timeout = timeout);
                    builder.with_connection_config(|config| {
                        (config.connection_timeout, config.internal_command_timeout) = (timeout, timeout);
                        (config.unresponsive.max_timeout, config.unresponsive.interval) =
                            (Some(timeout), timeout / 4);
                    });
                }
                let client = builder.build()?;
                client.init().await?;
                Self::Fred(client)
            }
            _ => Self::Nuthatch(nuthatch_client::Client::connect(&url).await?),
        })
    }

    /// The length of the value.
    pub async fn get(&mut self, key: &str) -> Outcome<usize> {
        let length = |value: Option<Vec<u8>>| value.map_or(0, |value| value.len());
        Ok(match self {
            Self::Nuthatch(client) => client.get(key).await?.map_or(0, |value| value.len()),
            Self::Redis(client) => length(redis::AsyncCommands::get(client, key).await?),
            Self::RedisCluster(client) => length(redis::AsyncCommands::get(client, key).await?),
            Self::Fred(client) => {
                client.get::<fred::types::Value, _>(key).await?.as_bytes().map_or(0, <[u8]>::len)
            }
        })
    }

    pub async fn set(&mut self, key: &str, value: &str) -> Outcome<()> {
        match self {
            Self::Nuthatch(client) => client.set(key, value).await?,
            Self::Redis(client) => redis::AsyncCommands::set::<_, _, ()>(client, key, value).await?,
            Self::RedisCluster(client) => redis::AsyncCommands::set::<_, _, ()>(client, key, value).await?,
            Self::Fred(client) => client.set::<(), _, _>(key, value, None, None, false).await?,
        }
        Ok(())
    }
}
