//! Runs mixed commands through redis-rs's cluster client, default settings, and checks each reply against a model.
//!
//! usage: redis-rs-smoke PORT[,PORT...] [COMMANDS]. A wrong reply or an error ends the run with exit code 1.
//!
//! It is the asynchronous client: the other one of this version, once told MOVED, asks its connections for the new map one after the
//! other, and gives up at the first that a restarted node has closed.

use std::collections::HashMap;
use std::error::Error;
use std::{env, fs};

use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::{AsyncCommands, ClientTlsConfig, TlsCertificates};

/// A small generator (Lehmer), so that a run can be repeated.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0 * 48_271 % 0x7fff_ffff;
        self.0 % sides
    }
}

#[derive(Default)]
struct Model {
    strings: HashMap<String, String>,
    counters: HashMap<String, i64>,
    hashes: HashMap<String, HashMap<String, String>>,
    lists: HashMap<String, Vec<String>>,
    scores: HashMap<String, HashMap<String, f64>>,
}

async fn step(
    c: &mut ClusterConnection,
    run: u32,
    model: &mut Model,
    dice: &mut Dice,
) -> Result<(), Box<dyn Error>> {
    let n = dice.roll(2000);
    let value = dice.roll(1_000_000).to_string();
    match dice.roll(10) {
        0 => {
            let key = format!("rs{run}:s:{n}");
            let () = c.set(&key, &value).await?;
            model.strings.insert(key, value);
        }
        1 => {
            let key = format!("rs{run}:s:{n}");
            let got: Option<String> = c.get(&key).await?;
            same("GET", &got.as_ref(), &model.strings.get(&key))?;
        }
        2 => {
            let key = format!("rs{run}:c:{n}");
            let want = model.counters.entry(key.clone()).or_default();
            *want += 1;
            let got: i64 = c.incr(&key, 1).await?;
            same("INCR", &got, want)?;
        }
        3 => {
            let (key, field) = (format!("rs{run}:h:{n}"), dice.roll(20).to_string());
            let () = c.hset(&key, &field, &value).await?;
            model.hashes.entry(key).or_default().insert(field, value);
        }
        4 => {
            let key = format!("rs{run}:h:{n}");
            let got: HashMap<String, String> = c.hgetall(&key).await?;
            same("HGETALL", &got, &model.hashes.get(&key).cloned().unwrap_or_default())?;
        }
        5 => {
            let key = format!("rs{run}:l:{n}");
            let list = model.lists.entry(key.clone()).or_default();
            list.push(value.clone());
            let got: usize = c.rpush(&key, &value).await?;
            same("RPUSH", &got, &list.len())?;
        }
        6 => {
            let key = format!("rs{run}:l:{n}");
            let got: Vec<String> = c.lrange(&key, 0, -1).await?;
            same("LRANGE", &got, &model.lists.get(&key).cloned().unwrap_or_default())?;
        }
        7 => {
            let (key, member, score) =
                (format!("rs{run}:z:{n}"), dice.roll(30).to_string(), dice.roll(4000) as f64 / 8.0);
            let () = c.zadd(&key, &member, score).await?;
            model.scores.entry(key).or_default().insert(member, score);
        }
        8 => {
            let (key, member) = (format!("rs{run}:z:{n}"), dice.roll(30).to_string());
            let got: Option<f64> = c.zscore(&key, &member).await?;
            let want = model.scores.get(&key).and_then(|scores| scores.get(&member)).copied();
            same("ZSCORE", &got, &want)?;
        }
        _ => {
            let key = format!("rs{run}:s:{n}");
            let got: usize = c.del(&key).await?;
            same("DEL", &got, &usize::from(model.strings.remove(&key).is_some()))?;
        }
    }
    Ok(())
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, got: &T, want: &T) -> Result<(), Box<dyn Error>> {
    if got == want { Ok(()) } else { Err(format!("{what}: got {got:?}, wanted {want:?}").into()) }
}

/// With `TLS_DIR` set, it connects as `tls_cluster.sh` asks.
fn client(ports: &str) -> Result<ClusterClient, Box<dyn Error>> {
    let seeds = |prefix: String| ports.split(',').map(move |port| format!("{prefix}127.0.0.1:{port}"));
    let Ok(directory) = env::var("TLS_DIR") else { return Ok(ClusterClient::new(seeds("redis://".into()))?) };
    let read = |name| fs::read(format!("{directory}/{name}"));
    let identity = ClientTlsConfig::new(read("tls.crt")?, read("tls.key")?);
    let certificates = TlsCertificates::new().client_tls_config(identity).root_cert(read("ca.crt")?);
    let login = format!("rediss://{}:{}@", env::var("REDIS_USER")?, env::var("REDIS_PASSWORD")?);
    Ok(ClusterClient::builder(seeds(login)).certs(certificates).build()?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let ports = arguments.next().ok_or("usage: redis-rs-smoke PORT[,PORT...] [COMMANDS]")?;
    let commands: u64 = arguments.next().map_or(Ok(100_000), |text| text.parse())?;
    let client = client(&ports)?;
    let mut connection = client.get_async_connection().await?;
    let mut model = Model::default();
    let mut dice = Dice(42);
    for _ in 0..commands {
        step(&mut connection, std::process::id(), &mut model, &mut dice).await?;
    }
    println!("redis-rs: {commands} commands, no error");
    Ok(())
}
