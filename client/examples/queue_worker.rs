//! Workers on a stream's consumer group: each job is done at least once, even if its worker dies.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use nuthatch_client::{Client, Consumer, Error};
use tokio::sync::mpsc;

async fn work(client: Client, name: &str, done: mpsc::Sender<u32>) -> Result<(), Error> {
    let consumer = Consumer::new("jobs", "workers", name).claim_after(Duration::from_secs(30));
    let mut jobs = client.consume(consumer);
    while let Some(job) = jobs.next().await {
        // The stream retries after an error. A real worker would log it.
        let Ok(job) = job else { continue };
        if let Some(number) = job.get("number")?
            && done.send(number).await.is_err()
        {
            break;
        }
        // Without this, the job is delivered again.
        client.xack("jobs", "workers", [job.id]).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(&std::env::args().nth(1).ok_or("usage: queue_worker URL")?).await?;
    client.del(&["jobs"]).await?;

    let (done, mut results) = mpsc::channel(16);
    tokio::spawn(work(client.clone(), "first", done.clone()));
    tokio::spawn(work(client.clone(), "second", done));
    for number in 0..100 {
        client.xadd("jobs", [("number", number)]).await?;
    }
    let mut finished = BTreeSet::new();
    while finished.len() < 100 {
        finished.insert(results.recv().await.ok_or("the workers have failed")?);
    }
    assert!(finished.into_iter().eq(0..100));
    Ok(())
}
