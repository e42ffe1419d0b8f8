//! S3, as SeaweedFS serves it on loopback. Every client gets that endpoint and static keys.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use nuthatch_harness::{Process, Server, TIMEOUT, free_port, wait_until};
use tempfile::{TempDir, tempdir};

use super::{V1, fails, set_large_values, succeeds, tool};
use crate::SERVER;

const IDENTITIES: &str = r#"{"identities": [{
    "name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test", "secretKey": "test-secret"}]
}]}"#;

/// A server with the bucket `backups`.
struct SeaweedFs {
    port: u16,
    _process: Process,
    _directory: TempDir,
}

impl SeaweedFs {
    fn start() -> Self {
        let directory = tempdir().expect("a directory");
        std::fs::write(directory.path().join("s3.json"), IDENTITIES).expect("the file is written");
        // Each service also listens 10,000 ports higher, as a cluster node does.
        let [master, volume, filer, port] = [(); 4].map(|()| free_port());
        let arguments = format!(
            "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
             -master.port={master} -master.volumeSizeLimitMB=64 -volume.port={volume} -volume.max=32 \
             -volume.minFreeSpace=0 -filer.port={filer} -filer.localSocket=filer.sock \
             -s3 -s3.port={port} -s3.port.iceberg=0 -s3.localSocket=s3.sock -s3.config=s3.json"
        );
        let binary =
            std::env::var("NUTHATCH_SEAWEEDFS").expect("set NUTHATCH_SEAWEEDFS to `weed`, or use .ci/peers");
        let mut command = Command::new(binary);
        command.env_clear().current_dir(&directory).args(arguments.split(' '));
        let process = Process::spawn(command, &directory.path().join("log")).expect("SeaweedFS starts");
        for (port, request) in
            [(master, "GET /dir/assign"), (filer, "POST /buckets/backups/"), (port, "GET /status")]
        {
            assert!(
                wait_until(|| is_accepted(port, request).unwrap_or(false)),
                "{request}: {}",
                process.log()
            );
        }
        Self { port, _process: process, _directory: directory }
    }

    fn tool(&self, line: &str, server: &Server, url: &str) -> Command {
        let mut command = tool(line, server, url);
        command.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.port));
        command.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test-secret");
        command
    }
}

fn is_accepted(port: u16, request: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n")?;
    let mut status = [0; 10];
    stream.read_exact(&mut status)?;
    Ok(status.ends_with(b" 2"))
}

#[test]
#[ignore = "needs SeaweedFS"]
fn a_backup_of_several_parts_goes_to_s3_and_back() {
    const URL: &str = "s3://backups/nightly/1";
    let s3 = SeaweedFs::start();
    let [source, target] = [(); 2].map(|()| Server::standalone(SERVER, &["--enable-debug-command", "yes"]));
    succeeds(tool("restore", &source, V1));
    set_large_values(&source, 8);

    let report = succeeds(s3.tool("backup", &source, URL));
    assert!(report.starts_with("Backed up 14 keys (8.3"), "more than one part of 8 MiB: {report}");
    assert_eq!(succeeds(s3.tool("restore", &target, URL)), "Restored 14 keys");
    assert_eq!(target.run("DEBUG DIGEST"), source.run("DEBUG DIGEST"));

    fails(s3.tool("backup", &source, URL), "already contains files");
    fails(s3.tool("restore", &target, "s3://backups/nightly/2"), "contains neither");
    let mut wrong_key = s3.tool("backup", &source, "s3://backups/other");
    wrong_key.env("AWS_SECRET_ACCESS_KEY", "wrong");
    fails(wrong_key, "SignatureDoesNotMatch");
}
