//! Backups to a mock of S3 on loopback that fails chosen requests.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::http::{Method, StatusCode, Uri};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use nuthatch_harness::Server;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::{fails, succeeds, tool};
use crate::SERVER;

const PART: &str = "partNumber";
const COMPLETE: &str = "POST /bucket/nuthatch-backup-?uploadId";
const MANIFEST: &str = "PUT /bucket/manifest.json";

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// The request takes effect and is never answered.
    Stall,
    Status(StatusCode),
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    /// Each hits one request that contains the parts of its pattern around `?`.
    faults: Vec<(&'static str, Fault)>,
}

impl Bucket {
    fn answer(&mut self, method: &Method, uri: &Uri, body: Bytes) -> Option<(StatusCode, String)> {
        let line = format!("{method} {uri}");
        let hit =
            self.faults.iter().position(|(pattern, _)| pattern.split('?').all(|part| line.contains(part)));
        let fault = hit.map(|index| self.faults.remove(index).1);
        if let Some(Fault::Status(status)) = fault {
            return Some((status, String::new()));
        }
        let (key, query) = (uri.path().trim_start_matches("/bucket/"), uri.query().unwrap_or_default());
        let xml = if query.contains("list-type") {
            let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
            Vec::from_iter(
                self.objects.keys().map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>")),
            )
            .concat()
        } else if query.starts_with("delete") {
            self.objects.retain(|key, _| !String::from_utf8_lossy(&body).contains(key));
            "<Deleted><Key>any</Key></Deleted>".to_owned()
        } else if query.starts_with("uploads") || query.contains(PART) {
            "<UploadId>1</UploadId>".to_owned()
        } else if method == Method::PUT || (method == Method::POST && !self.objects.contains_key(key)) {
            self.objects.insert(key.to_owned(), body);
            "<ETag>1</ETag>".to_owned()
        } else {
            return Some(match self.objects.get(key).filter(|_| query.is_empty()) {
                Some(object) => (StatusCode::PARTIAL_CONTENT, String::from_utf8_lossy(object).into_owned()),
                None => (StatusCode::NOT_FOUND, String::new()),
            });
        };
        fault.is_none().then(|| (StatusCode::OK, format!("<Result>{xml}</Result>")))
    }
}

struct Setup {
    bucket: Arc<Mutex<Bucket>>,
    endpoint: String,
    server: Server,
    _runtime: Runtime,
}

impl Setup {
    fn start() -> Self {
        let (runtime, bucket) = (Runtime::new().expect("a runtime"), Arc::<Mutex<Bucket>>::default());
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let shared = Arc::clone(&bucket);
        let router = Router::new().fallback(move |method: Method, uri: Uri, body: Bytes| async move {
            let answer = shared.lock().answer(&method, &uri, body);
            let Some((status, text)) = answer else { return std::future::pending().await };
            let range = format!("bytes 0-{}/{}", text.len().saturating_sub(1), text.len());
            (status, [("etag", "1".to_owned()), ("content-range", range)], text)
        });
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let service = TowerToHyperService::new(router.clone());
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        Self { bucket, endpoint, server: Server::standalone(SERVER, &[]), _runtime: runtime }
    }

    fn backup(&self, faults: &[(&'static str, Fault)]) -> Command {
        self.bucket.lock().faults = faults.to_vec();
        let mut command = tool("backup", &self.server, "s3://bucket");
        command.env("AWS_ENDPOINT_URL", &self.endpoint).env("AWS_TIMEOUT", "1s");
        command.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test");
        command
    }

    #[track_caller]
    fn assert_objects(&self, count: usize) {
        let bucket = self.bucket.lock();
        assert_eq!((bucket.objects.len(), bucket.faults.len()), (count, 0), "{:?}", bucket.objects.keys());
    }
}

#[test]
fn a_stall_as_long_as_the_timeout_is_retried() {
    simulate!();
    let setup = Setup::start();
    let mut backup = setup.backup(&[(PART, Fault::Stall)]);
    backup.args(["--timeout", "3"]).env("AWS_TIMEOUT", "3s");
    succeeds(backup);
    setup.assert_objects(2);
}

#[test]
fn lost_answers_do_not_fail_a_backup() {
    simulate!();
    let setup = Setup::start();
    succeeds(setup.backup(&[(COMPLETE, Fault::Stall), (MANIFEST, Fault::Stall)]));
    setup.assert_objects(2);
}

#[test]
fn a_failed_backup_cleans_up_and_can_be_repeated() {
    simulate!();
    let (setup, refuse) = (Setup::start(), Fault::Status(StatusCode::FORBIDDEN));
    for faults in [&[(MANIFEST, refuse)][..], &[(MANIFEST, Fault::Stall), (MANIFEST, refuse)]] {
        fails(setup.backup(faults), "403");
        setup.assert_objects(0);
    }
    fails(setup.backup(&[(MANIFEST, refuse), ("delete", refuse)]), "403");
    setup.assert_objects(1);
    // As from a store without conditional writes.
    succeeds(setup.backup(&[(MANIFEST, Fault::Status(StatusCode::BAD_REQUEST))]));
    fails(setup.backup(&[]), "already contains files");
    setup.assert_objects(2);
}
