//! Real S3 servers on the loopback interface. `cargo xtask soak backup-servers` installs them and runs these tests.

use crate::disk::Disk;
use crate::fixture::*;
use crate::restic::Restic;
use backup_repository::*;
use backup_target::{Credentials, ErrorKind, S3, S3Config, Secret, Target};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const ACCESS_KEY: &str = "test-access-key";
const SECRET_KEY: &str = "test-secret-key";

#[test]
#[ignore = "soak test"]
fn minio() {
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let mut command = Command::new(program("minio"));
    command.env_clear().envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
    command.envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")));
    command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")]).arg(dir.path().join("data"));
    exercise(&Server::start(command, dir, port));
}

#[test]
#[ignore = "soak test"]
fn seaweedfs() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<8>());
    let identities = serde_json::json!({"identities": [{
        "name": "test",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin", "Read", "Write", "List"],
    }]});
    std::fs::write(dir.path().join("s3.json"), identities.to_string()).unwrap();
    let mut command = Command::new(program("weed"));
    command.env_clear().args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
    command.args(["-master.volumeSizeLimitMB=256", "-volume.max=32", "-filer.localSocket=filer.sock"]);
    command.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]);
    for (service, ports) in ["s3", "master", "volume", "filer"].iter().zip(ports.chunks(2)) {
        command.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
    }
    exercise(&Server::start(command, dir, ports[0]));
}

fn program(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/s3-servers/bin").join(name);
    assert!(path.exists(), "{name} is missing; run `cargo xtask soak backup-servers`");
    path
}

fn free_ports<const N: usize>() -> [u16; N] {
    [(); N].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|listener| listener.local_addr().unwrap().port())
}

struct Server {
    child: Child,
    endpoint: String,
    dir: TempDir,
}

impl Server {
    /// Returns once the bucket `backups` has been created.
    fn start(mut command: Command, dir: TempDir, port: u16) -> Self {
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        command.current_dir(&dir).envs([("HOME", dir.path()), ("TMPDIR", dir.path())]);
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let mut server = Self { child, endpoint: format!("http://127.0.0.1:{port}"), dir };
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--noproxy", "*", "--max-time", "30", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        curl.args(["-H", &format!("x-amz-content-sha256: {}", Id::of(b"")), &format!("{}/backups", server.endpoint)]);
        for _ in 0..120 {
            std::thread::sleep(Duration::from_secs(1));
            if server.child.try_wait().unwrap().is_some() {
                break;
            }
            if curl.output().unwrap().status.success() {
                return server;
            }
        }
        panic!("the server did not start:\n{}", std::fs::read_to_string(server.dir.path().join("log")).unwrap());
    }

    fn target(&self, bucket: &str, access_key: &str, secret_key: &str) -> Arc<S3> {
        let [access_key, secret_key] = [access_key, secret_key].map(Secret::new);
        let config = S3Config::new(&self.endpoint, bucket, Credentials { access_key, secret_key, session_token: None });
        Arc::new(S3::new(S3Config { prefix: "cluster".into(), ..config }).unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

fn exercise(server: &Server) {
    let failure = |target| Repository::open(target, &password(), quick_options()).err().unwrap();
    let error = failure(server.target("absent", ACCESS_KEY, SECRET_KEY));
    assert!(matches!(error.target_kind(), Some(ErrorKind::MissingBucket)), "{error}");
    for (access_key, secret_key) in [("wrong", SECRET_KEY), (ACCESS_KEY, "wrong")] {
        let error = failure(server.target("backups", access_key, secret_key));
        assert!(matches!(error.target_kind(), Some(ErrorKind::WrongCredential)), "{error}");
    }
    let target = server.target("backups", ACCESS_KEY, SECRET_KEY);
    // A page has 1,000 objects.
    crate::contract::check(&*target, 1010);

    let repository = Repository::init(target.clone(), &password(), Options::new("test-host")).unwrap();
    let (mut disk, mut rng) = (Disk::random(64 * MIB, 1), fastrand::Rng::with_seed(1));
    disk.fill(8 * MIB..32 * MIB, 0);
    let mut backups: Vec<(Id, Disk)> = Vec::new();
    for _ in 0..10 {
        backups.push((back_up(&repository, &disk, backups.last().map(|(id, _)| *id)), disk.clone()));
        disk.change_randomly(&mut rng);
    }

    let restic = Restic {
        program: program("restic"),
        location: format!("s3:{}/backups/cluster", server.endpoint),
        variables: vec![("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)],
    };
    let repository = Repository::open(target.clone(), &password(), quick_options()).unwrap();
    let check = |backups: &[(Id, Disk)]| {
        backups.iter().for_each(|(id, disk)| restore(&repository, *id, disk).unwrap());
        assert_healthy(&repository);
        restic.run(&["check", "--read-data"]);
    };
    check(&backups);
    assert!(restic.restore(backups[0].0, &["--sparse"], &backups[0].1).blocks() * 512 < 50 * MIB as u64);
    repository.forget(&Vec::from_iter(backups[..5].iter().map(|(id, _)| *id)), &Unmonitored).unwrap();
    assert!(repository.prune(0, &Unmonitored).unwrap().packs_repacked > 0);
    check(&backups[5..]);
    restic.run(&["forget", "--keep-last", "1", "--prune", "--max-unused", "0"]);
    check(&backups[9..]);
    println!("{:?}", target.request_counts());
}
