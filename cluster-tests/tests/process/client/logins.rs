//! Users, refused handshakes, and secrets that change.

use futures_util::{FutureExt, StreamExt};
use nuthatch_client::tls::{Connector, Identity, Pem, Roots};
use nuthatch_client::{Client, ConnectionEvent, Credentials, ErrorKind, cmd};
use nuthatch_harness::{Server, free_port};
use nuthatch_tls::authority::{Authority, server_options};
use tokio::sync::watch;

use super::deployment::patient;
use super::streams::expect;
use super::{Deployment, Outcome, SERVER, eventually};

against!(standalone: a_user_needs_no_password_and_no_cluster_commands, a_password_is_rotated, a_full_server_is_retried, open_connections_log_in_again);

async fn a_user_needs_no_password_and_no_cluster_commands(deployment: Deployment) -> Outcome {
    deployment.nodes[0].ok("ACL SETUSER reader on nopass ~* +@read +@connection");
    let client = deployment.builder().username("reader").connect().await?;
    assert_eq!(client.get("k").await?, None);
    assert_eq!(deployment.nodes[0].info("acl_access_denied_cmd"), "0");
    assert_eq!(client.set("k", "v").await.expect_err("it only reads").code(), Some("NOPERM"));
    Ok(())
}

async fn a_password_is_rotated(deployment: Deployment) -> Outcome {
    let server = &deployment.nodes[0];
    server.ok("ACL SETUSER app on >old ~* &* +@all");
    let (password, present) = watch::channel("old");
    let provide = move || std::future::ready(Ok(Credentials::new("app", *present.borrow())));
    let client = deployment.builder().credentials(provide).connect().await?;
    let fixed = deployment.builder().username("app").password("old").connect().await?;
    let (mut news, mut doomed) = (client.subscribe(["news"]).await?, fixed.subscribe(["news"]).await?);
    let mut events = client.connection_events();
    server.ok("ACL SETUSER app resetpass >new");
    deployment.disconnect_clients();
    assert!(matches!(events.next().await, Some(ConnectionEvent::Disconnected(..))));
    while !matches!(events.next().await, Some(ConnectionEvent::ConnectFailed(_, ErrorKind::Handshake(_)))) {}
    password.send_replace("new");
    assert_eq!(client.get("k").await?, None);
    while !matches!(events.next().await, Some(ConnectionEvent::Connected(_))) {}
    expect(&mut news, &["news gap"]).await;

    assert!(matches!((doomed.recv().await, doomed.recv().await), (Some(Err(_)), None)));
    for _ in 0..500 {
        assert!(matches!(fixed.get("k").await.expect_err("outdated").kind(), ErrorKind::Handshake(_)));
    }
    let refusals: u64 = server.info("acl_access_denied_auth").parse()?;
    assert!(refusals < 250, "{refusals}");
    Ok(())
}

async fn open_connections_log_in_again(deployment: Deployment) -> Outcome {
    let server = &deployment.nodes[0];
    server.ok("ACL SETUSER old on >x ~* &* +@all");
    let (user, present) = watch::channel("old");
    let provide = move || std::future::ready(Ok(Credentials::new(*present.borrow(), "x")));
    let client = deployment.builder().credentials(provide).database(2).connect().await?;
    let mut news = client.subscribe(["news"]).await?;
    let watched = client.watch(["k"]).await?;
    client.cached().get("k").await?;
    let mut events = client.connection_events();

    // The provider is ahead of the server.
    user.send_replace("new");
    eventually("a login is refused", async || server.info("acl_access_denied_auth") != "0").await;
    server.ok("ACL SETUSER new on >x ~* &* +@all");
    eventually("no connection has the old user", async || !server.run("CLIENT LIST").contains("user=old"))
        .await;
    server.run("ACL DELUSER old");
    assert_eq!(watched.exec(cmd::incr("k")).await?, Some(1));
    client.publish("news", "hello").await?;
    expect(&mut news, &["news hello"]).await;
    assert_eq!(server.run("CLIENT LIST USER new").matches(" db=2 ").count(), 4);
    assert_eq!(events.next().now_or_never(), None);
    Ok(())
}

async fn a_full_server_is_retried(deployment: Deployment) -> Outcome {
    let (client, mut admin) = (deployment.client().await, deployment.nodes[0].connect());
    let mut events = client.connection_events();
    assert_eq!(admin.say("CONFIG SET maxclients 1"), "+OK");
    admin.run("CLIENT KILL TYPE normal");
    let admit = async {
        while !matches!(events.next().await, Some(ConnectionEvent::ConnectFailed(_, ErrorKind::Handshake(_))))
        {
        }
        assert_eq!(admin.say("CONFIG SET maxclients 100"), "+OK");
    };
    assert_eq!(tokio::join!(client.get("k"), admit).0?, None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_rotated() -> Outcome {
    simulate!();
    let (directory, port) = (tempfile::tempdir()?, free_port().to_string());
    let (path, files) = (directory.path().to_owned(), server_options(directory.path()));
    let options = Vec::from_iter(files.iter().map(String::as_str).chain(["--tls-port", &port]));
    let mut server = Server::stopped(nuthatch_harness::Kind::Standalone, SERVER, &options);
    let client = patient(Client::builder([format!("127.0.0.1:{port}")])).tls_provider(move || {
        let [ca, certificate, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| Pem::read(path.join(name)));
        async { Ok(Connector::new(&Roots::new(&[ca?])?, Some(&Identity::new(&certificate?, &key?)?))?) }
    });
    let client = client.connect_lazy()?;
    for _ in 0..2 {
        Authority::generate()?.issue("server")?.write(directory.path())?;
        server.restart();
        assert_eq!(client.get("k").await?, None);
    }
    Ok(())
}

#[tokio::test]
async fn an_explicit_database_overrides_that_of_the_login() -> Outcome {
    simulate!();
    let server = Server::standalone(SERVER, &["--user-database", "app", "1"]);
    server.ok("ACL SETUSER app on >secret ~* +@all");
    server.ok("SET k zero");
    let builder =
        || Client::builder([format!("127.0.0.1:{}", server.port)]).username("app").password("secret");
    assert_eq!(builder().connect().await?.get("k").await?, None);
    assert!(builder().database(0).connect().await?.get("k").await?.is_some());
    Ok(())
}
