//! Connecting by URL: TCP with a user and a database, TLS, and a Unix socket.

use std::collections::HashMap;

use nuthatch_client::{Builder, ErrorKind};
use nuthatch_harness::{Relay, Server, free_port};
use nuthatch_tls::authority::{Authority, server_options};

use super::deployment::patient;
use super::{Deployment, KEYS, Outcome, SERVER};

against!(clusters: announced_addresses_are_mapped);

#[tokio::test]
async fn every_scheme_reaches_the_server() -> Outcome {
    simulate!();
    let directory = tempfile::tempdir()?;
    Authority::generate()?.issue("server")?.write(directory.path())?;
    let (path, tls_port) = (directory.path().display(), free_port().to_string());
    let (socket, tls) = (format!("{path}/socket"), server_options(directory.path()));
    let options =
        ["--unixsocket", &socket, "--tls-port", &tls_port].into_iter().chain(tls.iter().map(String::as_str));
    let server = Server::standalone(SERVER, &options.collect::<Vec<_>>());
    server.ok("ACL SETUSER ada on >p@ss +@all ~*");
    let identity = format!("cert={path}/tls.crt&key={path}/tls.key");
    for (url, sum) in [
        (format!("redis://ada:p%40ss@127.0.0.1:{}/3?protocol=resp3", server.port), 1),
        (format!("rediss://ada:p%40ss@127.0.0.1:{tls_port}/3?cacert={path}/ca.crt&{identity}"), 2),
        (format!("unix://{socket}?db=3&user=ada&password=p%40ss"), 3),
    ] {
        let client = patient(Builder::from_url(&url)?).name("app").connect().await?;
        let info = client.command(&["CLIENT", "INFO"]).await?;
        let info = info.as_text().ok_or("no text")?;
        assert!(
            [" name=app ", " db=3 ", " user=ada ", " lib-name=nuthatch-client "]
                .iter()
                .all(|field| info.contains(field)),
            "{info}"
        );
        assert_eq!(client.incr("n").await?, sum);
    }
    let untrusted = patient(Builder::from_url(&format!("rediss://127.0.0.1:{tls_port}"))?).connect().await;
    let error = untrusted.expect_err("the system does not know this CA");
    assert!(
        ["UnknownIssuer", "no CA bundle"].iter().any(|cause| error.to_string().contains(cause)),
        "{error}"
    );
    let anonymous =
        patient(Builder::from_url(&format!("redis://ada@127.0.0.1:{}", server.port))?).connect().await;
    assert!(matches!(anonymous.expect_err("no password").kind(), ErrorKind::Handshake(_)));
    Ok(())
}

async fn announced_addresses_are_mapped(deployment: Deployment) -> Outcome {
    let relays = Vec::from_iter(deployment.iter().map(|node| Relay::start(node.address())));
    let forwards = HashMap::<String, String>::from_iter(
        deployment
            .iter()
            .zip(&relays)
            .map(|(node, relay)| (node.address().to_string(), relay.address().to_string())),
    );
    let client =
        deployment.builder().map_addresses(move |address| forwards.get(address).cloned()).connect().await?;
    for key in KEYS {
        client.incr(key).await?;
    }
    assert_eq!(client.nodes()[2], deployment.nodes[2].address().to_string());
    // The node is still up, so only a call through its relay fails.
    drop(relays);
    let hasty = client.with_deadline(std::time::Duration::from_millis(100));
    for key in KEYS {
        super::eventually("the call fails", async || hasty.get(key).await.is_err()).await;
    }
    Ok(())
}
