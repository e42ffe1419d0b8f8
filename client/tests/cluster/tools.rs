//! What administration tools use: direct clients, databases, the slot map and snapshots.

use nuthatch_client::{Error, ErrorKind, Slot};

use crate::stub::{Reply, Stubs};
use crate::{FOO_SLOT, client, get, patient, times};

#[tokio::test]
async fn a_direct_client_stays_with_its_node() {
    let stubs = Stubs::start(2, times(1, 0, "GET foo", || Reply::Moved(FOO_SLOT, 1))).await;
    let client = patient(&[stubs.address(0)]).direct().connect().await.unwrap();
    assert!(get(&client, "foo").await.unwrap_err().to_string().starts_with("MOVED"));
    assert_eq!(get(&client, "foo").await.unwrap(), "0: GET foo");
}

#[tokio::test]
async fn the_database_is_selected_again_after_a_reconnect() {
    let stubs = Stubs::start(1, times(1, 0, "GET foo", || Reply::Close)).await;
    let client = patient(&[stubs.address(0)]).database(3).connect().await.unwrap();
    get(&client, "foo").await.unwrap();
    assert_eq!(stubs.asked(), ["0: SELECT 3", "0: GET foo", "0: SELECT 3", "0: GET foo"]);
}

#[tokio::test]
async fn a_refresh_shows_the_current_owners() {
    let stubs = Stubs::start(2, |_, _| None).await;
    let client = client(&stubs).await;
    stubs.assign(&[(0, 8191, 1)]);
    client.refresh().await.unwrap();
    assert_eq!(client.owner(Slot::of_key(b"bar")).as_deref(), Some(stubs.address(1)));
    assert_eq!(client.owner(Slot::of_key(b"foo")), None);
}

/// Downloads from a node that answers `SYNC` with `reply` and then stops.
async fn download(reply: &'static str) -> Result<Vec<u8>, Error> {
    let mut stubs = Stubs::start(1, times(1, 0, "SYNC", || Reply::Raw(reply.into()))).await;
    let mut snapshot = client(&stubs).await.snapshot(stubs.address(0)).await?;
    stubs.stop(0).await;
    let mut file = Vec::new();
    while let Some(chunk) = snapshot.chunk().await? {
        file.extend(chunk);
    }
    Ok(file)
}

#[tokio::test]
async fn a_snapshot_is_whole_or_an_error() {
    assert_eq!(download("\n\n$5\r\nREDIS+PING\r\n").await.unwrap(), b"REDIS");
    assert!(matches!(download("$9\r\nREDIS").await.unwrap_err().kind(), ErrorKind::Lost(_)));
    assert!(matches!(download("$-1\r\n").await.unwrap_err().kind(), ErrorKind::Unexpected { .. }));
    assert_eq!(download("\n-ERR no\r\n").await.unwrap_err().kind(), &ErrorKind::Server("ERR no".into()));
}
