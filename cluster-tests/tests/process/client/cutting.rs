//! Counters behind a relay that cuts each connection at a seeded offset, in either direction.

use futures_util::future::join_all;
use nuthatch_client::{Client, Effect, Error, Script, cmd};
use nuthatch_harness::{Relay, Shaper};
use nuthatch_proto::splitmix;

use super::deployment::patient;
use super::{Deployment, Kind, Outcome};

struct CutAfter(u64);

impl Shaper for CutAfter {
    fn byte_limit(&self) -> u64 {
        self.0
    }
}

/// The results of 100 calls that increment `key` in one of five ways.
async fn increment(client: &Client, key: &str, way: usize) -> Vec<Result<i64, Error>> {
    let script = Script::new("return redis.call('INCR', KEYS[1])");
    let mut results = Vec::new();
    for _ in 0..100 {
        match way {
            0 => results.push(client.incr(key).await),
            1 => results
                .extend(client.batch([key; 3].map(|key| cmd::incr(key).fallible())).await.expect("fallible")),
            2 => results.push(client.atomic(cmd::incr(key)).await),
            3 => results.push(client.transaction(["unchanged"], |_| async { Ok(cmd::incr(key)) }).await),
            _ => results.push(client.run(script.call([key], cmd::NONE)).await),
        }
    }
    results
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_lies_between_the_acknowledged_and_the_possible_increments() -> Outcome {
    simulate!();
    let deployment = Deployment::start(Kind::Standalone);
    let direct = deployment.client().await;
    for seed in 0..4 {
        let mut state = seed;
        let cuts = move |_| [4000, 900].map(|most| CutAfter(splitmix::next(&mut state) % most));
        let relay = Relay::shaped(([127, 0, 0, 1], 0).into(), deployment.nodes[0].address(), cuts)?;
        let builder = patient(Client::builder([relay.address().to_string()]));
        let mut client = builder.clone().connect().await;
        while client.is_err() {
            client = builder.clone().connect().await;
        }
        let client = client?;
        let keys: Vec<_> = (0..10).map(|number| format!("{seed}:{number}")).collect();
        let results =
            join_all(keys.iter().enumerate().map(|(number, key)| increment(&client, key, number % 5))).await;
        // A cut connection's last commands may still be on their way.
        deployment.disconnect_clients();
        for (key, results) in keys.iter().zip(results) {
            let acknowledged = results.iter().flatten().count();
            let unknown =
                results.iter().filter(|r| r.as_ref().is_err_and(|e| e.effect() == Effect::Unknown)).count();
            let counter: usize = direct.get_as(key).await?.unwrap_or(0);
            let outcome =
                format!("{key} is {counter}, with {acknowledged} acknowledged and {unknown} unknown");
            assert!((acknowledged..=acknowledged + unknown).contains(&counter), "{outcome}");
            assert!(acknowledged > 0 && unknown > 0, "{outcome}");
        }
    }
    Ok(())
}
