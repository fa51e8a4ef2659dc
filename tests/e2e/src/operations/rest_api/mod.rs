//! Checks the REST API against its OpenAPI document with schemathesis and a generated client, and tries it with 1,000 volumes,
//! a full cluster and a lost quorum.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure;
use testkit::http::{Client, Response};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::tools::python_environment;
use testkit::work_dir::WorkDir;

const PORT: u16 = 2520;
const PACKAGES: [&str; 2] = ["schemathesis==4.32.5", "openapi-python-client==0.29.1"];
const PYTHON_TIMEOUT: Duration = Duration::from_secs(3600);
/// Generated requests would revoke the test's token, reconfigure its cluster, or fill all slots with imports that wait for data.
const EXCLUDED: &str = "--exclude-tag disks --exclude-tag hosts --exclude-tag cluster --exclude-tag access --exclude-operation-id start_import \
    --exclude-operation-id set_directory_quota --exclude-operation-id set_directory_layout";
const VOLUMES: usize = 1000;
const LIST_TARGET: Duration = Duration::from_secs(1);
const PARTS: [(&str, fn(&mut Fixture) -> Result<String>); 5] =
    [("client", client), ("schemathesis", schemathesis), ("many", many), ("full", full), ("quorum", quorum)];

struct Fixture {
    c: ManualCluster,
    url: String,
    token: String,
    api: Client,
}

impl Fixture {
    fn start(dir: PathBuf, product: &Product) -> Result<Fixture> {
        let mut c = ManualCluster::new(&dir, product.exe())?;
        c.keep_files();
        c.limit_disk("cs1", 256)?;
        c.create(3, 1, "1:1")?;
        let (host, token) = (c.address(1), c.ok("web token create soak")?.trim().to_owned());
        c.start_gateway("web", &format!("web --listen {host}:{PORT}"))?;
        Ok(Fixture {
            c,
            url: format!("http://{host}:{PORT}"),
            api: Client::new((host, PORT).into()).with_token(&token),
            token,
        })
    }

    /// Every attempt of a request has the same key.
    fn send(&self, method: &str, path: &str, body: &Value) -> Result<Response> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.api.with("Idempotency-Key: soak").send(method, &format!("/api/v2/{path}"), &body)
    }

    fn call(&self, method: &str, path: &str, body: &Value, status: u16) -> Result<Value> {
        let response = self.send(method, path, body)?;
        ensure!(response.status == status, "{method} {path}: {} {}", response.status, response.body);
        Ok(response.json())
    }

    fn python(&self, script: &str) -> Result<()> {
        let script = format!("export PATH={:?}:$PATH no_proxy='*'; {script}", python_environment(&PACKAGES)?);
        let output = testkit::product::run(self.c.shell(&script), "Python", &self.c.path(""), PYTHON_TIMEOUT)?;
        ensure!(output.status.success(), "Python has failed: {}{}", output.stdout, output.stderr);
        Ok(())
    }
}

pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|(name, _)| name))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let results = Vec::from_iter(PARTS.into_iter().filter(|(name, _)| a.is_selected(name)).map(|(name, part)| {
        (name, Fixture::start(work_dir.dir().join(name), &product).and_then(|mut fixture| part(&mut fixture)))
    }));
    work_dir.finish(&results)
}

fn client(f: &mut Fixture) -> Result<String> {
    fs::write(f.c.path("client.py"), include_str!("client.py"))?;
    f.python(&format!(
        "pstorage web openapi > api.json; openapi-python-client generate --path api.json --meta none --fail-on-warning; \
         python client.py {} {}",
        f.url, f.token
    ))?;
    Ok("a generated client created, snapshotted, attached, rolled back and deleted a volume".into())
}

/// The cluster has no agent, so no generated portal is ever opened. No backup target, mirror peer or notification channel is added,
/// because the server would contact its generated location. The routes for disks are left out, because they would name devices of
/// this machine.
fn schemathesis(f: &mut Fixture) -> Result<String> {
    // The document's examples name these.
    f.c.sh("pstorage volume create vm1 --size 1M --access exclusive; pstorage volume snapshot vm1@monday")?;
    f.call("PUT", "iscsi/targets/disks", &Value::Null, 201)?;
    // These also replace the values that are meant to be invalid, so they suit only valid requests.
    let pinned = "[parameters]\nvolume = 'vm1'\nsnapshot = 'monday'\ntarget = 'disks'\n";
    let keeps_objects = "--exclude-operation-id-regex '^(export|send|resize|rename|set_backup_target|add_mirror_peer|(set|test)_notification_channel|delete_(volume|snapshot|target))'";
    // A generated size can be a petabyte, which would take hours to download or to roll back.
    let runs = [
        ("downloads", "", "--include-operation-id-regex '^(export|send)'".into()),
        ("existing", pinned, format!("{keeps_objects} --phases coverage,fuzzing --mode positive")),
        (
            "generated",
            "",
            "--exclude-operation-id-regex '^(export|send|resize|set_backup_target|add_mirror_peer|(set|test)_notification_channel)'".into(),
        ),
        ("resizing", "", "--include-operation-id resize_volume".into()),
    ];
    fs::write(f.c.path("hooks.py"), include_str!("hooks.py"))?;
    let mut summaries = Vec::new();
    for (name, configuration, options) in runs {
        fs::write(f.c.path("schemathesis.toml"), [include_str!("schemathesis.toml"), configuration].concat())?;
        let (Fixture { url, token, .. }, log) = (&*f, f.c.path(&format!("{name}.log")));
        f.python(&format!(
            "export SCHEMATHESIS_HOOKS=hooks.py; \
             exec schemathesis run {url}/api/v2/openapi.json {EXCLUDED} -H 'Authorization: Bearer {token}' --checks all {options} \
             --max-examples 20 --request-timeout 130 --continue-on-failure --no-color > {log:?} 2>&1"
        ))
        .with_context(|| format!("see {}", log.display()))?;
        let text = fs::read_to_string(log)?;
        let summary = text.lines().rfind(|line| line.contains(" generated, ")).context("there is no summary")?;
        summaries.push(format!("{name}: {}", summary.trim()));
    }
    Ok(summaries.join("; "))
}

fn many(f: &mut Fixture) -> Result<String> {
    let (name, f) = (|n: usize| format!("v{n:04}"), &*f);
    std::thread::scope(|scope| {
        let create = |n| f.call("POST", "volumes", &json!({ "name": name(n), "size": 1 << 30 }), 201).map(drop);
        let threads = [0, 1, 2, 3].map(|first| scope.spawn(move || (first..VOLUMES).step_by(4).try_for_each(create)));
        threads.into_iter().try_for_each(|thread| thread.join().expect("a creation does not panic"))
    })?;
    let started = Instant::now();
    let (all, took) = (f.call("GET", "volumes", &Value::Null, 200)?, started.elapsed());
    ensure!(all["items"].as_array().map(Vec::len) == Some(VOLUMES) && all["next"].is_null(), "the list is incomplete");
    figure::report_time(&format!("list of {VOLUMES} volumes"), took, LIST_TARGET);
    let (mut seen, mut after) = (Vec::new(), Some(String::new()));
    while let Some(last) = after {
        let page = f.call("GET", &format!("volumes?limit=77&after={last}"), &Value::Null, 200)?;
        seen.extend(page["items"].as_array().into_iter().flatten().map(|volume| volume["name"].clone()));
        after = page["next"].as_str().map(String::from);
        after.iter().try_for_each(|last| f.call("DELETE", &format!("volumes/{last}"), &Value::Null, 204).map(drop))?;
    }
    ensure!(seen.into_iter().eq((0..VOLUMES).map(name)), "deletions between the pages have hidden or repeated volumes");
    Ok(format!("{VOLUMES} volumes were listed in {} ms, and in pages between deletions", took.as_millis()))
}

fn full(f: &mut Fixture) -> Result<String> {
    let upload = |name: &str, mib: u64| {
        let status = f.c.sh(&format!(
            "head -c {mib}M /dev/urandom | curl -s --noproxy '*' -o reply -w '%{{http_code}}' -T - -H 'Authorization: Bearer {}' \
             {}/api/v2/volumes/{name}/content",
            f.token, f.url
        ))?;
        anyhow::Ok((status, fs::read_to_string(f.c.path("reply"))?))
    };
    let mut attempts = (0..64).map(|n| upload(&format!("fill{n}"), 16).map(|reply| (n, reply)));
    let refusal = attempts.find(|attempt| !attempt.as_ref().is_ok_and(|(_, (status, _))| status == "200"));
    let (count, (status, reply)) = refusal.context("the cluster has not filled up")??;
    ensure!(status == "507" && reply.contains("no-space"), "the upload has failed with {status} {reply}");
    f.call("GET", &format!("volumes/fill{count}"), &Value::Null, 404)?;
    let create = |name: &str| f.call("POST", "volumes", &json!({ "name": name, "size": 1 << 30 }), 201);
    // All uploads can fit between two of the server's reports of its free space.
    let mut probes = 0;
    wait_until("the leader to learn that the cluster is full", TIMEOUT, || {
        probes += 1;
        create(&format!("probe{probes}")).is_ok_and(|created| created["warnings"][0].is_string())
    })?;
    let created = create("thin")?;
    ensure!(created["warnings"][0].is_string(), "there is no warning: {created}");
    (0..count).try_for_each(|n| f.call("DELETE", &format!("volumes/fill{n}"), &Value::Null, 204).map(drop))?;
    wait_until("space for an upload", TIMEOUT, || upload("thin", 16).is_ok_and(|(status, _)| status == "200"))?;
    Ok(format!("after {count} uploads, a full cluster refused the next with 507, and accepted it after deletions"))
}

/// Repeats creations while the web server is killed and the quorum is lost. Each must end as one volume with one snapshot.
fn quorum(f: &mut Fixture) -> Result<String> {
    let (api, listen) = (f.api.with("Idempotency-Key: soak"), format!("web --listen {}:{PORT}", f.c.address(1)));
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let creator = std::thread::spawn(move || {
        let (mut count, mut repeated) = (0, 0);
        while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            let volume = ("/api/v2/volumes".into(), json!({ "name": format!("v{count}"), "size": 4096 }));
            for (path, body) in [volume, (format!("/api/v2/volumes/v{count}/snapshots"), json!({ "name": "s" }))] {
                let mut last = None;
                wait_until("a definite reply", TIMEOUT, || {
                    last = api.send("POST", &path, &body.to_string()).ok();
                    last.as_ref().is_some_and(|r| !matches!(r.status, 503 | 504) && r.json()["error"]["kind"] != "busy")
                })?;
                let reply = last.context("no reply")?;
                ensure!(matches!(reply.status, 200 | 201), "{path}: {} {}", reply.status, reply.body);
                repeated += usize::from(reply.status == 200);
            }
            count += 1;
        }
        Ok((count, repeated))
    });
    for round in 0..10 {
        std::thread::sleep(Duration::from_millis(500 + 37 * round));
        f.c.kill("web")?;
        f.c.start_gateway("web", &listen)?;
    }
    std::thread::sleep(Duration::from_secs(1));
    f.c.kill("mds1 mds2")?;
    let is_refused = |reply: Response| reply.status == 503 && reply.json()["error"]["kind"] == "no-quorum";
    wait_until("the outage", TIMEOUT, || f.send("GET", "volumes", &Value::Null).is_ok_and(is_refused))?;
    f.c.start("mds1")?;
    f.c.start("mds2")?;
    f.c.wait_healthy(3, 1)?;
    drop(stop);
    let (count, repeated) = creator.join().expect("the creations do not panic")?;
    let listed = f.call("GET", "volumes?limit=10000", &Value::Null, 200)?["items"].as_array().map(Vec::len);
    ensure!(listed == Some(count), "{count} volumes were created, but {listed:?} exist");
    Ok(format!(
        "{count} volumes and snapshots survived ten kills and a lost quorum; {repeated} retries found their first result"
    ))
}
