//! The dashboard's API on real clusters: actions, logins and TLS. The tests in `tests/dashboard` drive the pages.

use crate::fixture::program;
use anyhow::Result;
use serde_json::{Value, json};
use std::net::SocketAddr;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

pub fn cluster(test: &str) -> Result<ManualCluster> {
    ManualCluster::new(&std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id())), program())
}

pub fn start_web(c: &mut ManualCluster, options: &str) -> Result<SocketAddr> {
    c.start_gateway("web", format!("web --listen {} {options}", c.address(1)).trim())?;
    Ok((c.address(1), 2520).into())
}

/// Sends `METHOD PATH [BODY]` to the API, and checks the response's status.
#[track_caller]
fn call(client: &Client, line: &str, status: u16) -> Value {
    let mut parts = line.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let response = client.send(method, &format!("/api/v1/{path}"), body).unwrap();
    assert_eq!(response.status, status, "{line}: {}", response.body);
    response.json()
}

#[test]
fn actions_need_a_valid_token_and_the_same_origin() -> Result<()> {
    let mut c = cluster("web-api")?;
    c.create(1, 1, "1:1")?;
    let anonymous = Client::new(start_web(&mut c, "--state-dir state")?);
    let token = c.ok("web token create script")?;
    let script = anonymous.with_token(&token);
    c.refused("web token create script", "already exists")?;
    assert!(!std::fs::read_to_string(c.path("etc/clusters/manual/web-token-list.json"))?.contains(token.trim()));

    let create = r#"POST volumes {"name": "vm1", "size": "1G"}"#;
    assert_eq!(call(&anonymous, create, 401)["error"]["kind"], "login");
    call(&anonymous.with_token("pst_guessed"), create, 401);
    call(&script.with("Origin: http://other.example"), create, 403);
    assert_eq!(call(&anonymous, "GET volumes", 200), json!({ "volumes": [] }));
    call(&script, create, 200);
    assert!(call(&script, create, 422)["error"]["message"].as_str().unwrap().contains("already exists"));
    call(&script, r#"POST volumes/vm1/resize {"size": "+1G"}"#, 200);
    call(&script, r#"POST volumes/vm1/resize {"size": 1048576}"#, 422);
    call(&script, r#"POST volumes/vm1/resize {"size": "large"}"#, 400);
    call(&script, r#"POST volumes {"name": "a\u0000", "size": "1G"}"#, 400);
    assert_eq!(call(&anonymous, "GET volumes", 200)["volumes"][0]["size"], 2u64 << 30);
    assert_eq!(call(&anonymous, "GET events?kind=volume&lines=1", 200)["events"][0]["type"], "volume");

    let state = || call(&anonymous, "GET status", 200)["report"]["cs"][0]["state"].take();
    assert_eq!(call(&anonymous, "GET hosts/h1/ok-to-stop", 200)["ok_to_stop"], false);
    assert!(call(&script, "POST maintenance/h1", 200)["warnings"].to_string().contains("do not stop h1 now"));
    assert_eq!(state(), "maintenance");
    call(&script, "DELETE maintenance/h1", 200);
    assert_eq!(state(), "active");
    call(&script, "POST maintenance/--end", 422);
    call(&anonymous, "GET iscsi/targets", 200);
    call(&anonymous.with("X-Forwarded-For: 192.0.2.1"), "GET iscsi/targets", 401);
    let rebound = anonymous.with("Host: rebound.example");
    call(&rebound, "GET events", 401);
    assert_eq!(call(&rebound, "GET session", 200)["login_required"], true);
    assert_eq!(rebound.get("/metrics")?.status, 200);
    assert!(anonymous.get("/")?.head.contains("Content-Security-Policy: default-src 'none'"));
    for wrong in ["range=soon", "range=90d", "rnge=1d"] {
        call(&anonymous, &format!("GET history?{wrong}"), 400);
    }
    let error = call(&anonymous, "GET events?severity=loud", 400)["error"].to_string();
    assert!(error.contains("info, warn, err"), "{error}");
    call(&script, "PUT status", 405);

    let session = call(&anonymous, &format!("POST session {}", json!({ "token": token })), 200);
    let browser = anonymous.with_token(session["token"].as_str().unwrap());
    call(&browser, "POST jobs/balance/pause", 200);
    c.ok("web token revoke script")?;
    for client in [script, browser] {
        call(&client, "DELETE jobs/balance/pause", 401);
    }
    assert!(c.process("web")?.output()?.contains("(token script): `jobs pause -- balance`: done"));

    let first_point = || call(&anonymous, "GET history?range=1m", 200)["points"][0].take();
    wait_until("a measurement", TIMEOUT, || first_point().is_object())?;
    c.stop("web")?;
    c.stop("mds1")?;
    start_web(&mut c, "--state-dir state")?;
    assert!(call(&anonymous, "GET history?range=1h", 200)["points"][0].is_object(), "the history was not kept");
    assert_eq!(call(&anonymous, "GET status", 200)["level"], "critical");
    call(&anonymous, "GET volumes", 503);
    Ok(())
}

#[test]
fn the_password_logs_in_over_tls_and_guessing_is_limited() -> Result<()> {
    let mut c = cluster("web-login")?;
    let host = c.address(1);
    c.sh(&format!("echo secret | pstorage make-mds -I -P -a {host} -r mds1"))?;
    c.start("mds1")?;
    c.wait_status("a leader", |status| status["quorum"] == true)?;
    let certify = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -addext subjectAltName=IP:{host} \
         -keyout web.key -out web.crt"
    );
    c.sh(&certify)?;
    c.refused("web --listen 0.0.0.0 --require-login", "needs TLS")?;
    c.refused("web --tls-cert web.key --tls-key web.key", "holds no valid certificate")?;
    let address = start_web(&mut c, "--require-login --tls-cert web.crt --tls-key web.key")?;
    assert!(Client::new(address).get("/metrics")?.body.contains("use https://"));
    let over_tls = |c: &ManualCluster| {
        let client = format!("openssl s_client -quiet -verify_return_error -CAfile web.crt -connect {address}");
        c.sh(&format!("printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' | {client}"))
    };
    assert!(over_tls(&c)?.starts_with("HTTP/1.1 401"));
    c.sh(&certify)?;
    c.process("web")?.signal(nix::sys::signal::Signal::SIGHUP)?;
    wait_until("the new certificate", TIMEOUT, || over_tls(&c).is_ok())?;
    c.stop("web")?;

    let anonymous = Client::new(start_web(&mut c, "--require-login")?);
    call(&anonymous, "GET status", 401);
    assert_eq!(anonymous.get("/status.json")?.status, 401);
    assert!(!anonymous.get("/")?.body.contains("manual"));
    call(&anonymous, r#"POST session {"password": "wrong"}"#, 401);
    let session = call(&anonymous, r#"POST session {"password": "secret"}"#, 200);
    let user = anonymous.with_token(session["token"].as_str().unwrap());
    assert!(user.get("/metrics")?.body.contains("pstorage_health_level{cluster=\"manual\"} 3\n"));
    call(&user, "DELETE session", 200);
    call(&user, "GET status", 401);

    let guess = || anonymous.send("POST", "/api/v1/session", r#"{"token": "guessed"}"#).unwrap();
    let limited = std::iter::repeat_with(guess).take(20).find(|response| response.status != 401).unwrap();
    assert!(limited.status == 429 && limited.head.contains("Retry-After: "), "{limited:?}");
    Ok(())
}
