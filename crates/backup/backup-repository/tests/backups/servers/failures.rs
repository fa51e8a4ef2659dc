//! Real servers refuse requests in their own ways. The errors must still name the cause, and never a secret.

use super::proxy::{self, Proxy};
use super::server::*;
use crate::disk::Disk;
use crate::fixture::*;
use crate::prerequisite;
use backup_repository::*;
use backup_target::{Credentials, S3, S3Config, Secret, Target};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

fn connect(config: &S3Config) -> Arc<S3> {
    Arc::new(S3::new(S3Config { retries: 2, retry_delay: Duration::from_millis(50), ..config.clone() }).unwrap())
}

fn init(config: &S3Config) -> Repository {
    Repository::init(connect(config), &password(), quick_options()).unwrap()
}

fn open(config: &S3Config) -> Result<Repository> {
    Repository::open(connect(config), &password(), quick_options())
}

#[track_caller]
fn assert_fails<T>(config: &S3Config, result: Result<T>, expected: &str) {
    let error = result.err().expect("the operation must fail");
    println!("{error}");
    assert!(error.to_string().contains(expected), "expected `{expected}`: {error}");
    let Credentials { access_key, secret_key, session_token } = &config.credentials;
    let secrets = [access_key, secret_key].into_iter().chain(session_token).map(Secret::expose);
    let text = format!("{error} {error:?} {config:?}");
    for secret in secrets.chain(["hidden", "X-Amz", "Signature=", password().expose()]) {
        assert!(!text.contains(secret), "{text}");
    }
}

#[track_caller]
fn assert_cannot_open(config: &S3Config, expected: &str) {
    assert_fails(config, open(config), expected);
}

pub fn check_wrong_settings(server: &Server) {
    let config = S3Config { prefix: "wrong-settings".into(), ..server.config() };
    init(&config);
    let result = Repository::open(connect(&config), &Secret::new("hidden-password"), quick_options());
    assert_fails(&config, result, "wrong password");
    assert_cannot_open(&S3Config { bucket: "absent".into(), ..config.clone() }, "bucket does not exist");
    for keys in [["hidden-wrong", SECRET_KEY], [ACCESS_KEY, "hidden-wrong"]] {
        let [access_key, secret_key] = keys.map(Secret::new);
        let credentials = Credentials { access_key, secret_key, session_token: None };
        assert_cannot_open(&S3Config { credentials, ..config.clone() }, "rejected the credential");
    }
}

pub fn check_proxy(server: &Server) {
    let (proxy, disk) = (Proxy::start(server.port), Disk::random(2 * MIB, 1));
    let config = S3Config { prefix: "proxy".into(), proxy: proxy.url(proxy::PASSWORD), ..server.config() };
    let repository = init(&config);
    restore(&repository, back_up(&repository, &disk, None), &disk).unwrap();
    assert!(proxy.connections() > 0);
    let wrong = S3Config { proxy: proxy.url("hidden-wrong"), ..config.clone() };
    assert_cannot_open(&wrong, "the proxy rejected its user name or password");
    let stopped = Secret::new(format!("http://user:hidden@127.0.0.1:{}", free_ports::<1>()[0]));
    assert_cannot_open(&S3Config { proxy: Some(stopped), ..config }, "through the proxy");
}

const SKEWED_ENDPOINT: &str = "PSTORAGE_TEST_SKEWED_ENDPOINT";

/// Servers accept the smaller offsets, and reject the signatures with the larger ones.
pub fn check_skewed_clocks(server: &Server) {
    if !prerequisite::has("faketime", Command::new("faketime").arg("--version").output().is_ok()) {
        return;
    }
    for offset in ["+7m", "-7m", "+2h", "-2h"] {
        let mut command = Command::new("faketime");
        command.args(["--exclude-monotonic", "-f", offset]).arg(std::env::current_exe().unwrap());
        command.args(["--ignored", "--nocapture", "child_with_a_skewed_clock"]).env(SKEWED_ENDPOINT, &server.endpoint);
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("clocks"), "{offset}: {output:?}");
    }
}

#[test]
#[ignore = "runs as a child of another soak test"]
fn child_with_a_skewed_clock() {
    let Ok(endpoint) = std::env::var(SKEWED_ENDPOINT) else { return };
    let [access_key, secret_key] = [ACCESS_KEY, SECRET_KEY].map(Secret::new);
    let config = S3Config::new(&endpoint, "backups", Credentials { access_key, secret_key, session_token: None });
    assert_cannot_open(&config, "the clocks of this host and the server differ by");
}

#[test]
#[ignore = "soak test"]
fn tls_with_a_private_ca() {
    for start in [Server::minio, Server::seaweedfs] {
        let server = start(Setup { has_tls: true, ..Setup::default() });
        check_wrong_settings(&server);
        check_proxy(&server);
        assert_cannot_open(&S3Config { ca_file: None, ..server.config() }, "AWS_CA_BUNDLE");
        let endpoint = server.endpoint.replace("127.0.0.1", "localhost");
        assert_cannot_open(&S3Config { endpoint, ..server.config() }, "not valid for name");
        let endpoint = server.endpoint.replace("https", "http");
        assert_cannot_open(&S3Config { endpoint, ..server.config() }, "must start with https://");
    }
}

/// This takes 15 minutes, which is the shortest lifetime that MinIO grants.
#[test]
#[ignore = "soak test"]
fn expired_credential() {
    let server = Server::minio(Setup::default());
    init(&server.config());
    let config = server.assume_role(&[("s3:*", "*")]);
    open(&config).unwrap();
    for _ in 0..240 {
        if open(&config).is_err() {
            break;
        }
        std::thread::sleep(Duration::from_secs(5));
    }
    assert_cannot_open(&config, "credential has expired");
    let result = connect(&config).create("large", &vec![0; 8 * MIB]).map_err(Error::from);
    assert_fails(&config, result, "credential has expired");
}

#[test]
#[ignore = "soak test"]
fn restricted_rights() {
    let (server, disk) = (Server::minio(Setup::default()), Disk::random(2 * MIB, 1));
    let reading = [("s3:ListBucket", "backups"), ("s3:GetObject", "backups/*")];
    let writing = [("s3:PutObject", "backups/*"), ("s3:DeleteObject", "backups/cluster/locks/*")];
    let config = server.assume_role(&[reading, writing].concat());
    let (repository, administrator) = (init(&config), connect(&server.config()));
    let first = back_up(&repository, &disk, None);
    let pack = administrator.list("data").unwrap().into_iter().max_by_key(|pack| pack.size).unwrap();
    administrator.delete(&pack.name).unwrap();
    assert!(repository.verify(Depth::Structure, &Unmonitored).unwrap().is_damage_recorded);
    back_up(&repository, &disk, Some(first));

    let read_only = server.assume_role(&reading);
    let reader = open(&read_only).unwrap();
    restore(&reader, first, &disk).unwrap();
    assert_fails(&read_only, try_back_up(&reader, &disk, None, &Unmonitored), "access denied");
    assert_fails(&config, repository.forget(&[first], &Unmonitored), "access denied");
    assert_fails(&config, repository.prune(10, &Unmonitored), "access denied");
    restore(&repository, back_up(&repository, &disk, None), &disk).unwrap();
    open(&server.config()).unwrap().prune(10, &Unmonitored).unwrap();
    assert_healthy(&repository);
}

#[test]
#[ignore = "soak test"]
fn exceeded_quota() {
    let server = Server::minio(Setup::default());
    server.set_quota(4 * MIB);
    fill(&server);
}

#[test]
#[ignore = "soak test"]
fn full_disk() {
    if prerequisite::has_root() {
        let setup = Setup { disk_size: Some("64m"), ..Setup::default() };
        fill(&Server::minio(setup));
        fill(&Server::seaweedfs(setup));
    }
}

fn fill(server: &Server) {
    let (config, small) = (server.config(), Disk::random(MIB, 1));
    let repository = init(&config);
    let id = back_up(&repository, &small, None);
    assert_fails(&config, try_back_up(&repository, &Disk::random(80 * MIB, 2), None, &Unmonitored), "target is full");
    restore(&repository, id, &small).unwrap();
}
