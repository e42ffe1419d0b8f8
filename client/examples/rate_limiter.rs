//! A rate limiter that allows bursts (GCRA): one script call for each decision, on the server's clock.

use std::sync::LazyLock;
use std::time::Duration;

use nuthatch_client::{Client, Error, Script};

/// The key holds the time at which the bucket is full again. ARGV: milliseconds per request, burst size.
static LIMIT: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local time = redis.call('TIME')
        local now = time[1] * 1000 + math.floor(time[2] / 1000)
        local full_at = math.max(tonumber(redis.call('GET', KEYS[1]) or 0), now) + ARGV[1]
        local wait = full_at - now - ARGV[1] * ARGV[2]
        if wait > 0 then return wait end
        redis.call('SET', KEYS[1], full_at, 'PXAT', full_at)",
    )
});

/// Admits a request, or says how long to wait.
async fn retry_after(
    client: &Client,
    user: &str,
    period: Duration,
    burst: u32,
) -> Result<Option<Duration>, Error> {
    let call = LIMIT.call::<Option<u64>>([format!("limit:{user}")], [period.as_millis(), burst.into()]);
    Ok(client.run(call).await?.map(Duration::from_millis))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(&std::env::args().nth(1).ok_or("usage: rate_limiter URL")?).await?;
    client.del(&["limit:ada"]).await?;

    let minute = Duration::from_secs(60);
    for _ in 0..5 {
        assert_eq!(retry_after(&client, "ada", minute, 5).await?, None);
    }
    assert!(retry_after(&client, "ada", minute, 5).await?.is_some_and(|wait| wait <= minute));
    Ok(())
}
