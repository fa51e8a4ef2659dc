//! Real S3 servers on the loopback interface. `cargo xtask soak backup-restore` installs them.

use crate::process::{Process, wait_until};
use crate::tools::workspace;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub const ACCESS_KEY: &str = "test-access-key";
pub const SECRET_KEY: &str = "test-secret-key";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Returns the path of `minio`, `weed` or a recent `restic`.
pub fn program(name: &str) -> Result<PathBuf> {
    let path = workspace().join("target/s3-servers/bin").join(name);
    ensure!(path.exists(), "{name} is missing; run `cargo xtask soak backup-restore`");
    Ok(path)
}

/// A server with the empty bucket `backups`. It is killed when it is dropped.
pub struct S3Server {
    port: u16,
    _process: Process,
}

impl S3Server {
    /// Starts MinIO in the new directory `dir`.
    pub fn minio(dir: &Path) -> Result<S3Server> {
        let ([port], mut command) = (free_ports()?, Command::new(program("minio")?));
        command.env_clear().envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        command.envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")));
        command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")]).arg(dir.join("data"));
        S3Server::start(command, dir, port)
    }

    /// Starts SeaweedFS in the new directory `dir`.
    pub fn seaweedfs(dir: &Path) -> Result<S3Server> {
        let (ports, mut command) = (free_ports::<8>()?, Command::new(program("weed")?));
        let credentials = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let identity =
            json!({ "name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"] });
        std::fs::create_dir_all(dir)?;
        std::fs::write(dir.join("s3.json"), json!({ "identities": [identity] }).to_string())?;
        command.env_clear().args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
        ]);
        command.args(["-master.volumeSizeLimitMB=256", "-volume.max=32", "-filer.localSocket=filer.sock"]);
        command.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]);
        for (service, ports) in ["s3", "master", "volume", "filer"].iter().zip(ports.chunks(2)) {
            command.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
        }
        S3Server::start(command, dir, ports[0])
    }

    fn start(mut command: Command, dir: &Path, port: u16) -> Result<S3Server> {
        std::fs::create_dir_all(dir)?;
        command.current_dir(dir).envs([("HOME", dir), ("TMPDIR", dir)]);
        let process = Process::start("s3", command, &dir.join("log"))?;
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--noproxy", "*", "--max-time", "30", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args([
            "--user",
            &format!("{ACCESS_KEY}:{SECRET_KEY}"),
            "-H",
            &format!("x-amz-content-sha256: {EMPTY_SHA256}"),
        ]);
        curl.arg(format!("http://127.0.0.1:{port}/backups"));
        wait_until("the S3 server", START_TIMEOUT, || curl.output().is_ok_and(|output| output.status.success()))
            .with_context(|| process.output().unwrap_or_default())?;
        Ok(S3Server { port, _process: process })
    }

    /// Returns shell commands that export the credentials, and the location of a repository as `RESTIC_REPOSITORY`.
    pub fn environment(&self) -> String {
        format!(
            "export AWS_ACCESS_KEY_ID={ACCESS_KEY} AWS_SECRET_ACCESS_KEY={SECRET_KEY} no_proxy=127.0.0.1 \
             RESTIC_REPOSITORY=s3:http://127.0.0.1:{}/backups/cluster",
            self.port
        )
    }
}

fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let listeners = (0..N).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    let ports = listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect::<Result<Vec<_>>>()?;
    Ok(std::array::from_fn(|index| ports[index]))
}
