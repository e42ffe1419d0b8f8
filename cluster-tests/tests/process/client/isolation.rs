//! A slow call delays no other task's calls, and each task's calls keep their order.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use nuthatch_client::{
    Args, Client, Command, Credentials, Effect, Error, ErrorKind, Frame, LoadOptions, ReadFrom, Script, cmd,
};
use nuthatch_harness::{Relay, Shaper};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::deployment::patient;
use super::slow_link::SlowLink;
use super::{Deployment, HOUR, KEYS, Outcome, eventually};

against!(standalone: small_calls_pass_a_slow_one, a_task_keeps_its_order, connections_follow_the_load,
    a_handshake_that_hangs_fails_no_call, any_large_reply_is_isolated, idle_connections_are_closed,
    a_setting_of_one_connection_is_refused);

mod hung_replica {
    against!(@test reads_leave_a_hung_replica cluster Cluster);
}

mod idle_writers {
    against!(@test closed_connections_still_count_for_wait cluster Cluster);
}

/// Stops a direction of a connection at the word `slow` or after a megabyte, while the gate is closed.
struct Brake {
    bytes: AtomicUsize,
    is_open: watch::Receiver<bool>,
    stopped: Arc<AtomicUsize>,
}

const BYTES_PASSED: usize = 1 << 20;

impl Shaper for Brake {
    fn inspect(&self, chunk: &[u8]) {
        let is_marked = chunk.len() < 4096 && chunk.windows(4).any(|word| word == b"slow");
        if !*self.is_open.borrow() {
            self.bytes.fetch_add(if is_marked { BYTES_PASSED } else { chunk.len() }, Relaxed);
        }
    }

    async fn hold(&self, _: usize, _: Instant) -> bool {
        if self.bytes.load(Relaxed) < BYTES_PASSED {
            return true;
        }
        self.stopped.fetch_add(1, Relaxed);
        let has_opened = self.is_open.clone().wait_for(|&is_open| is_open).await.is_ok();
        self.bytes.store(0, Relaxed);
        has_opened
    }
}

struct Gate {
    relay: Relay,
    is_open: watch::Sender<bool>,
    stopped: Arc<AtomicUsize>,
}

impl Gate {
    fn closed(deployment: &Deployment) -> Self {
        let (is_open, receiver) = watch::channel(false);
        let stopped = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&stopped);
        let brake =
            move || Brake { bytes: 0.into(), is_open: receiver.clone(), stopped: Arc::clone(&counter) };
        let target = deployment.nodes[0].address();
        let relay = Relay::shaped(([127, 0, 0, 1], 0).into(), target, move |_| [brake(), brake()])
            .expect("a port is free");
        Self { relay, is_open, stopped }
    }

    async fn client(&self) -> Result<Client, Error> {
        patient(Client::builder([self.relay.address().to_string()])).connect().await
    }

    async fn await_stop(&self) {
        eventually("a call is stopped", async || self.stopped.load(Relaxed) > 0).await;
    }

    fn open(&self) {
        self.is_open.send_replace(true);
    }
}

/// Reads, writes and loads from several tasks, each of which checks its own counter.
async fn small_calls(client: &Client, tasks: usize) {
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let client = client.clone();
        running.spawn(async move {
            let key = format!("counter:{task}");
            for _ in 0..5 {
                let before = client.get_as(&key).await.expect("a small call succeeds").unwrap_or(0);
                assert_eq!(client.incr(&key).await.expect("a small call succeeds"), before + 1);
                let row = format!("row:{task}:{before}");
                let load = || std::future::ready(Ok::<_, Error>(before));
                assert_eq!(
                    client
                        .get_or_load(row, LoadOptions::new(HOUR), load)
                        .await
                        .expect("a small call succeeds"),
                    before
                );
            }
        });
    }
    running.join_all().await;
}

/// Makes the slow call of that name.
async fn slow_call(client: Client, name: &str) -> Result<(), Error> {
    const LARGE: usize = 100 << 20;
    match name {
        "upload" => client.set("large", vec![b'v'; LARGE]).await,
        "query" => client.command(&["FT.SEARCH", "words", "slow"]).await.map(drop),
        "script" => client.run(Script::new("return 1").call(["slow"], cmd::NONE)).await,
        "read" => client.getrange("large", 0, 2 * BYTES_PASSED as i64).await.map(drop),
        _ => client.get("large").await.map(|value| assert_eq!(value.map(|value| value.len()), Some(LARGE))),
    }
}

async fn small_calls_pass_a_slow_one(deployment: Deployment) -> Outcome {
    deployment.nodes[0].ok("FT.CREATE words PREFIX 1 word: SCHEMA text TEXT");
    for (name, count) in
        [("upload", 1), ("download", 1), ("cached", 1), ("query", 12), ("script", 1), ("read", 3)]
    {
        let gate = Gate::closed(&deployment);
        let mut client = gate.client().await?;
        if name == "cached" {
            client = client.cached();
        }
        small_calls(&client, 10).await;
        let mut slow = JoinSet::new();
        for _ in 0..count {
            slow.spawn(slow_call(client.clone(), name));
        }
        // The first of these start before the client can know that a call is slow.
        small_calls(&client, 50).await;
        gate.await_stop().await;
        small_calls(&client, 50).await;
        gate.open();
        slow.join_all().await.into_iter().collect::<Result<(), _>>()?;
        assert_eq!(client.statistics().connections_closed, 0, "{name}");
    }
    Ok(())
}

async fn a_task_keeps_its_order(deployment: Deployment) -> Outcome {
    let gate = Gate::closed(&deployment);
    let client = gate.client().await?;
    let hasty = client.with_deadline(Duration::from_millis(300));
    let large = vec![b'v'; 2 * BYTES_PASSED];
    client.incr("written").await?;
    let overtake_query = async {
        gate.await_stop().await;
        client.command(&["WAIT", "0", "1"]).await.expect("the call passes the query");
        client.incr("written").await.expect("the call passes the query");
        assert_eq!(hasty.set("k", &large).await.expect_err("it is stopped").effect(), Effect::Unknown);
        let open = async {
            small_calls(&client, 10).await;
            gate.open();
        };
        let (length, written, read, ()) =
            tokio::join!(biased; client.strlen("k"), client.set("k", "last"), client.get("k"), open);
        assert_eq!(
            (length.ok(), written.ok(), read.ok()),
            (large.len().try_into().ok(), Some(()), Some(Some("last".into())))
        );
    };
    tokio::join!(biased; client.keys("slow*"), overtake_query).0?;

    // Other tasks keep several connections busy meanwhile.
    let in_order = async {
        for round in 0..20 {
            let key = format!("list:{round}");
            let call = |n: i64| match n % 3 {
                0 => cmd::rpush(&key, [n]),
                1 => Command::new(Args::new("EVAL").args(["return redis.call('LLEN', KEYS[1])", "1", &key])),
                _ => cmd::llen(&key),
            };
            let lengths =
                try_join_all((0..30).map(|n| client.run(call(n)))).await.expect("all calls succeed");
            assert_eq!(lengths, Vec::from_iter((0..30).map(|n| n / 3 + 1)));
        }
    };
    tokio::join!(small_calls(&client, 300), in_order);
    Ok(())
}

async fn a_handshake_that_hangs_fails_no_call(deployment: Deployment) -> Outcome {
    let logins = AtomicUsize::new(0);
    let provide = move || {
        let is_first = logins.fetch_add(1, Relaxed) == 0;
        async move { if is_first { Ok(Credentials::password("any")) } else { std::future::pending().await } }
    };
    small_calls(&deployment.builder().credentials(provide).connect().await?, 100).await;
    Ok(())
}

async fn connections_follow_the_load(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    small_calls(&client, 1).await;
    client.dbsize().await?;
    assert_eq!(client.statistics().connections_opened, 2, "one more tracks the loaded keys");

    // A server that refuses more connections still serves the first.
    let mut admin = deployment.nodes[0].connect();
    assert_eq!(admin.say("CONFIG SET requirepass secret"), "+OK");
    small_calls(&client, 200).await;
    assert_eq!(client.statistics().connections_opened, 2);
    assert_eq!(admin.say("AUTH secret"), "+OK");
    admin.run_words(&["CONFIG", "SET", "requirepass", ""]);

    eventually("the load spreads", async || {
        small_calls(&client, 1000).await;
        client.statistics().connections_opened >= 5
    })
    .await;
    let scripts = (0..200).map(|_| {
        let client = client.clone();
        tokio::spawn(
            async move { client.command(&["EVAL", "return 1", "0"]).await.expect("the script runs") },
        )
    });
    join_all(Vec::from_iter(scripts)).await.into_iter().try_for_each(|result| result.map(drop))?;
    assert!(client.statistics().connections_opened <= 24, "{:?}", client.statistics());
    Ok(())
}

async fn any_large_reply_is_isolated(deployment: Deployment) -> Outcome {
    let link = SlowLink::to(&deployment.nodes[0]);
    let (client, direct) = (link.builder().connect().await?, deployment.client().await);
    for line in [
        "GET k",
        "GETEX k",
        "GETDEL k",
        "GETSET k v",
        "SET k v get",
        "HGETDEL h FIELDS 1 f",
        "LPOP l",
        "load",
    ] {
        direct
            .batch((
                cmd::set_for("k", "large", HOUR),
                cmd::hset("h", [("f", "large")]),
                cmd::rpush("l", ["large"]),
            ))
            .await?;
        let patient = client.with_deadline(HOUR);
        link.delay("large", Duration::from_millis(2500));
        let slow = tokio::spawn(async move {
            if line != "load" {
                return patient.command(&Vec::from_iter(line.split(' '))).await.is_ok();
            }
            let options = LoadOptions::new(HOUR).stale_for(2 * HOUR);
            patient.get_or_load("k", options, || async { Ok::<_, Error>(1) }).await.is_ok()
        });
        link.await_delay().await;
        let mut others = JoinSet::new();
        for _ in 0..5 {
            let client = client.clone();
            others.spawn(async move {
                tokio::try_join!(biased; client.get("n"), client.incr("n"), client.get("n"), client.incr("n"))
            });
        }
        for result in others.join_all().await {
            assert!(result.is_ok(), "{line}: {result:?}");
        }
        assert!(slow.await?, "{line}");
    }
    Ok(())
}

async fn idle_connections_are_closed(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let open = || client.statistics().connections_opened - client.statistics().connections_closed;
    small_calls(&client, 300).await;
    try_join_all((0..10).map(|_| client.blpop(["jobs"], Duration::from_millis(100)))).await?;
    assert!(open() > 12, "{}", open());
    // One connection is enough for these.
    for _ in 0..30 {
        client.incr("n").await?;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(open(), 2, "one more tracks the loaded keys");
    Ok(())
}

async fn closed_connections_still_count_for_wait(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    for (key, replicas) in [(KEYS[0], 1), (KEYS[1], 0)] {
        let client = deployment.client().await;
        client.transaction([key], |_| async { Ok(cmd::incr(key)) }).await?;
        eventually("its connection is closed", async || client.statistics().connections_closed > 0).await;
        client.incr(KEYS[0]).await?;
        assert_eq!(client.command(&["WAIT", "1", "500"]).await?, Frame::Integer(replicas));
    }
    Ok(())
}

async fn reads_leave_a_hung_replica(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let client =
        Client::builder([deployment[0].address().to_string()]).read_from(ReadFrom::Replica).connect().await?;
    eventually("the replica answers", async || {
        client.get(KEYS[0]).await.is_ok() && deployment.calls(3, "get") > 0
    })
    .await;
    deployment[3].signal("STOP");
    let mut reads = JoinSet::new();
    for number in 0..200 {
        let client = client.clone();
        reads.spawn(async move {
            if number % 2 == 0 { client.get(KEYS[0]).await } else { client.batch(cmd::get(KEYS[0])).await }
        });
        sleep(Duration::from_millis(15)).await;
    }
    reads.join_all().await.into_iter().try_for_each(|read| read.map(drop))?;
    Ok(())
}

async fn a_setting_of_one_connection_is_refused(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    for setting in
        ["NO-TOUCH ON", "no-evict on", "SETNAME a", "SETINFO LIB-NAME a", "CAPA redirect", "IMPORT-SOURCE ON"]
    {
        let result = client.command(&Vec::from_iter(["CLIENT"].into_iter().chain(setting.split(' ')))).await;
        assert!(result.is_err_and(|error| matches!(error.kind(), ErrorKind::NotShared(_))), "{setting}");
    }
    client.command(&["CLIENT", "LIST"]).await?;
    Ok(())
}
