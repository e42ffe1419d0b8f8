//! Cache-aside: many requests for a missing key cause one database query, and repeated reads stay in the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nuthatch_client::{Builder, Client, Json, LoadError, LoadOptions, NearCache};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

#[derive(Serialize, Deserialize)]
struct Product {
    name: String,
    cents: u32,
}

#[derive(Default)]
struct Database {
    queries: AtomicU32,
}

impl Database {
    async fn product(&self, id: u32) -> std::io::Result<Product> {
        self.queries.fetch_add(1, Ordering::Relaxed);
        Ok(Product { name: format!("Product {id}"), cents: 1999 })
    }
}

async fn product(cache: &Client, database: &Database, id: u32) -> Result<Product, LoadError<std::io::Error>> {
    let options = LoadOptions::new(Duration::from_secs(60));
    let load = || async { database.product(id).await.map(Json) };
    Ok(cache.get_or_load(format!("product:{id}"), options, load).await?.0)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("usage: cache_aside URL")?;
    let cache = Builder::from_url(&url)?.near_cache(NearCache::new(16 << 20)).connect().await?.cached();
    let database = Arc::new(Database::default());

    // Call this whenever the product changes in the database.
    cache.invalidate("product:7").await?;

    let mut requests = JoinSet::new();
    for _ in 0..100 {
        let (cache, database) = (cache.clone(), Arc::clone(&database));
        requests.spawn(async move { product(&cache, &database, 7).await });
    }
    for product in requests.join_all().await {
        assert_eq!(product?.cents, 1999);
    }
    assert_eq!(database.queries.load(Ordering::Relaxed), 1);
    Ok(())
}
