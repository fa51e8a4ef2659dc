//! Starts and configures MinIO and SeaweedFS.

use backup_repository::Id;
use backup_target::{Credentials, S3Config, Secret};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;
use tempfile::TempDir;

/// Every secret contains the word `hidden`.
pub const ACCESS_KEY: &str = "hidden-access-key";
pub const SECRET_KEY: &str = "hidden-secret-key";

#[derive(Clone, Copy, Default)]
pub struct Setup {
    /// The certificate comes from a private CA.
    pub has_tls: bool,
    /// Puts the data on a tmpfs of this size, in a private mount namespace.
    pub disk_size: Option<&'static str>,
}

pub struct Server {
    child: Child,
    pub endpoint: String,
    pub port: u16,
    dir: TempDir,
}

pub fn program(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/s3-servers/bin").join(name);
    assert!(path.exists(), "{name} is missing; run `cargo xtask soak backup-servers`");
    path
}

pub fn free_ports<const N: usize>() -> [u16; N] {
    [(); N].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|listener| listener.local_addr().unwrap().port())
}

impl Setup {
    fn prepare(self, name: &str) -> (Command, TempDir) {
        let dir = tempfile::tempdir().unwrap();
        ["data", "certs"].iter().for_each(|name| std::fs::create_dir(dir.path().join(name)).unwrap());
        if self.has_tls {
            create_certificates(dir.path());
        }
        let mut command = Command::new(if self.disk_size.is_some() { "unshare".into() } else { program(name) });
        if let Some(size) = self.disk_size {
            let script = format!("mount -t tmpfs -o size={size} tmpfs data && exec \"$0\" \"$@\"");
            command.args(["--mount", "sh", "-c", &script]).arg(program(name));
        }
        command.env_clear().env("PATH", "/usr/bin:/bin");
        (command, dir)
    }
}

fn create_certificates(dir: &Path) {
    for arguments in [
        "-subj /CN=private-ca -keyout ca.key -out ca.crt",
        "-subj /CN=server -keyout certs/private.key -out certs/public.crt -CA ca.crt -CAkey ca.key \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ] {
        let arguments = format!("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 {arguments}");
        let output = Command::new("openssl").current_dir(dir).args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

impl Server {
    pub fn minio(setup: Setup) -> Self {
        let ((mut command, dir), [port]) = (setup.prepare("minio"), free_ports());
        command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        command.envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")));
        command.args(["server", "--quiet", "--certs-dir", "certs", "--address", &format!("127.0.0.1:{port}")]);
        command.arg(dir.path().join("data"));
        Self::start(command, dir, port, setup)
    }

    pub fn seaweedfs(setup: Setup) -> Self {
        let ((mut command, dir), ports) = (setup.prepare("weed"), free_ports::<8>());
        let identities = serde_json::json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
            "actions": ["Admin", "Read", "Write", "List"],
        }]});
        std::fs::write(dir.path().join("s3.json"), identities.to_string()).unwrap();
        command.args(["server", "-dir=data", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
        command.args(["-master.volumeSizeLimitMB=256", "-volume.max=32", "-filer.localSocket=filer.sock"]);
        command.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]);
        if setup.has_tls {
            command.args(["-s3.cert.file=certs/public.crt", "-s3.key.file=certs/private.key"]);
        }
        for (service, ports) in ["s3", "master", "volume", "filer"].iter().zip(ports.chunks(2)) {
            command.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
        }
        Self::start(command, dir, ports[0], setup)
    }

    /// Returns once the bucket `backups` has been created.
    fn start(mut command: Command, dir: TempDir, port: u16, setup: Setup) -> Self {
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        command.current_dir(&dir).envs([("HOME", dir.path()), ("TMPDIR", dir.path())]);
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let endpoint = format!("{}://127.0.0.1:{port}", if setup.has_tls { "https" } else { "http" });
        let mut server = Self { child, endpoint, port, dir };
        for _ in 0..120 {
            std::thread::sleep(Duration::from_secs(1));
            if server.child.try_wait().unwrap().is_some() {
                break;
            }
            if server.request("s3", "PUT", "backups", "").status.success() {
                return server;
            }
        }
        panic!("the server did not start:\n{}", std::fs::read_to_string(server.dir.path().join("log")).unwrap());
    }

    fn request(&self, service: &str, method: &str, path: &str, body: &str) -> Output {
        let mut curl = Command::new("curl");
        curl.args(["--fail-with-body", "--silent", "--noproxy", "*", "--max-time", "30", "-X", method]);
        curl.args(["--aws-sigv4", &format!("aws:amz:us-east-1:{service}")]);
        curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        curl.args(["-H", &format!("x-amz-content-sha256: {}", Id::of(body.as_bytes()))]);
        if !body.is_empty() {
            curl.args(["--data-raw", body]);
        }
        if let Some(file) = self.config().ca_file {
            curl.arg("--cacert").arg(file);
        }
        curl.arg(format!("{}/{path}", self.endpoint)).output().unwrap()
    }

    pub fn config(&self) -> S3Config {
        let [access_key, secret_key] = [ACCESS_KEY, SECRET_KEY].map(Secret::new);
        let config =
            S3Config::new(&self.endpoint, "backups", Credentials { access_key, secret_key, session_token: None });
        let ca_file = Some(self.dir.path().join("ca.crt")).filter(|file| file.exists());
        S3Config { prefix: "cluster".into(), ca_file, ..config }
    }

    /// Only for MinIO.
    pub fn set_quota(&self, bytes: usize) {
        let quota = format!(r#"{{"quota":{bytes},"size":{bytes},"quotatype":"hard"}}"#);
        let output = self.request("s3", "PUT", "minio/admin/v3/set-bucket-quota?bucket=backups", &quota);
        assert!(output.status.success(), "{output:?}");
    }

    /// Returns settings with temporary credentials that allow these actions on these objects. Only for MinIO.
    pub fn assume_role(&self, rights: &[(&str, &str)]) -> S3Config {
        let statements = Vec::from_iter(rights.iter().map(|(action, resource)| {
            serde_json::json!({"Effect": "Allow", "Action": [action], "Resource": [format!("arn:aws:s3:::{resource}")]})
        }));
        let policy = serde_json::json!({"Version": "2012-10-17", "Statement": statements}).to_string();
        let form = url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("Action", "AssumeRole"), ("Version", "2011-06-15"), ("Policy", &policy)])
            .append_pair("DurationSeconds", "900")
            .finish();
        let xml = String::from_utf8(self.request("sts", "POST", "", &form).stdout).unwrap();
        let [access_key, secret_key, token] = ["AccessKeyId", "SecretAccessKey", "SessionToken"]
            .map(|name| Secret::new(xml.split(['<', '>']).skip_while(|part| *part != name).nth(1).expect(&xml)));
        S3Config { credentials: Credentials { access_key, secret_key, session_token: Some(token) }, ..self.config() }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}
