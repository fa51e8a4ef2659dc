//! Notifications from real dashboards to real web and mail servers on loopback addresses.

use crate::fixture::program;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

/// Returns a cluster with this many hosts, and with the receivers on its first address.
fn start(test: &str, hosts: usize, replicas: &str) -> Result<Option<ManualCluster>> {
    if !testkit::prerequisite::has("python3-aiosmtpd", fs::exists("/usr/lib/python3/dist-packages/aiosmtpd")?) {
        return Ok(None);
    }
    let mut c = ManualCluster::new(
        &std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id())),
        program(),
    )?;
    c.create(hosts, hosts, replicas)?;
    let address = c.address(1);
    fs::write(c.path("receivers.py"), include_str!("notifications/receivers.py"))?;
    c.sh(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=receiver -keyout receiver.key \
         -out receiver.crt -addext subjectAltName=IP:{address} -addext basicConstraints=critical,CA:FALSE"
    ))?;
    c.spawn_command("receivers", c.shell(&format!("exec /usr/bin/python3 receivers.py {address}")))?
        .wait_for("ready\n", 0, TIMEOUT)?;
    Ok(Some(c))
}

fn start_dashboard(c: &mut ManualCluster, n: usize) -> Result<Client> {
    let mut command = c.command(&format!("web --listen {} --state-dir state{n}", c.address(n)));
    command.env("PSTORAGE_HOST_NAME", format!("h{n}")).env("PSTORAGE_TEST_NOTIFY_SPEEDUP", "12");
    c.spawn_command(&format!("web{n}"), command)?.wait_for("Serving", 0, TIMEOUT)?;
    Ok(Client::new((c.address(n), 2520).into()))
}

fn received(c: &ManualCluster) -> Vec<Value> {
    fs::read_to_string(c.path("received"))
        .unwrap_or_default()
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Returns `STATE CODE SUBJECT` for each cause that a webhook has received.
fn changes(c: &ManualCluster) -> Vec<String> {
    let causes = received(c).into_iter().flat_map(|message| message["causes"].as_array().cloned().unwrap_or_default());
    causes.map(|cause| ["state", "code", "subject"].map(|key| cause[key].as_str().unwrap()).join(" ")).collect()
}

fn wait_for(c: &ManualCluster, change: &str) -> Result<()> {
    let waited = wait_until(change, TIMEOUT, || changes(c).iter().any(|other| other.starts_with(change)));
    waited.map(drop).with_context(|| format!("received {:?}", changes(c)))
}

/// Waits until a dashboard has recorded its deliveries to the webhook. If it were killed before, they would be repeated.
fn wait_until_recorded(c: &ManualCluster, n: usize, record: &str) -> Result<()> {
    let is_recorded = || {
        let copy: Value =
            serde_json::from_slice(&fs::read(c.path(&format!("state{n}/web-notifications.json"))).ok()?).ok()?;
        let record = &copy["state"][record];
        Some(record["progress"]["hook"]["delivered"] == record["journal"]["sequence"])
    };
    Ok(wait_until("the record", TIMEOUT, || is_recorded() == Some(true)).map(drop)?)
}

/// The number of the host that has sent the last webhook message.
fn last_sender(c: &ManualCluster) -> Result<usize> {
    Ok(received(c).iter().rev().find_map(|message| message["host"].as_str()).context("no message")?[1..].parse()?)
}

#[test]
fn each_cause_is_sent_once_despite_failures_of_the_sender_the_receiver_and_the_quorum() -> Result<()> {
    let Some(mut c) = start("notify-faults", 3, "3:2")? else { return Ok(()) };
    let address = c.address(1);
    c.ok(&format!("notify add hook --webhook http://{address}:8080/hook"))?;
    c.ok(&format!("notify add mail --email a@example.org --from b@example.org --smtp {address}:8025 --security none --level critical"))?;
    ensure!(c.run("notify list")?.stderr.contains("no dashboard is sending"));
    // No scheduler runs, so these become overdue after 32 and 40 seconds.
    c.sh("mkdir nas; echo password | pstorage backup target add nas $PWD/nas -P; pstorage volume create v --size 1M
         pstorage backup schedule set one v --every 2s; pstorage backup schedule set two v --every 10s")?;
    let dashboards = (1..=3).map(|n| start_dashboard(&mut c, n)).collect::<Result<Vec<_>>>()?;

    let server = format!("cs-unreachable {}", c.id("cs3")?);
    c.kill("cs3")?;
    wait_for(&c, &format!("new {server}"))?;
    ensure!(json!(received(&c)).to_string().contains("Run `pstorage service csd start` on h3"));
    ensure!(c.json("notify list")?["sender"].is_string());

    let first = last_sender(&c)?;
    wait_until_recorded(&c, first, "cluster")?;
    c.kill(&format!("web{first}"))?;
    wait_for(&c, "new backup-overdue one")?;
    start_dashboard(&mut c, first)?;

    c.sh("touch down")?;
    c.start("cs3")?;
    let shows = |command: &str, text: &str| {
        wait_until(text, TIMEOUT, || c.ok(command).is_ok_and(|output| output.contains(text)))
    };
    shows("notify list", "HTTP status 503")?;
    shows("event list", "notification channel hook is failing")?;
    let is_failing = |line: &str| {
        line.starts_with("pstorage_notification_failures") && line.contains("hook") && !line.ends_with(" 0")
    };
    wait_until("the metric", TIMEOUT, || {
        dashboards[0].get("/metrics").is_ok_and(|page| page.body.lines().any(is_failing))
    })?;
    c.sh("rm down")?;
    wait_for(&c, &format!("resolved {server}"))?;
    wait_for(&c, "new backup-overdue two")?;
    shows("event list", "notification channel hook works again")?;

    // The only dashboard starts during the outage, and has nothing but its copy of the channels.
    let last = last_sender(&c)?;
    wait_until_recorded(&c, last, "cluster")?;
    c.kill("web1 web2 web3")?;
    let lost = Vec::from_iter((1..=3).filter(|n| *n != last));
    lost.iter().try_for_each(|n| c.kill(&format!("mds{n}")))?;
    start_dashboard(&mut c, last)?;
    wait_for(&c, &format!("new no-quorum h{last}"))?;
    wait_until_recorded(&c, last, "outages")?;
    c.kill(&format!("web{last}"))?;
    (1..=3).try_for_each(|n| start_dashboard(&mut c, n).map(drop))?;
    lost.iter().try_for_each(|n| c.start(&format!("mds{n}")))?;
    wait_for(&c, &format!("resolved no-quorum h{last}"))?;

    let all = changes(&c);
    let count = |change: &str| all.iter().filter(|other| other.contains(change)).count();
    assert_eq!(
        [&server, "backup-overdue one", "backup-overdue two", &format!("no-quorum h{last}")].map(count),
        [2, 1, 1, 2],
        "{all:?}"
    );
    let mails = String::from_iter(received(&c).iter().filter(|message| message["to"].is_array()).map(Value::to_string));
    ensure!(mails.contains("Critical: [backup-overdue]") && !mails.contains("Warning: "), "{mails}");
    Ok(())
}

#[test]
fn tests_reach_real_servers_and_errors_keep_the_secrets() -> Result<()> {
    let Some(mut c) = start("notify-delivery", 1, "1:1")? else { return Ok(()) };
    let address = c.address(1);
    let mail = format!("--email a@example.org b@example.org --from c@example.org --smtp {address}");
    c.sh("echo Bearer SECRET > header")?;
    for (options, expected) in [
        (
            format!("--webhook https://{address}:8443/SECRET --ca-file receiver.crt --authorization-file header"),
            "Sent a test",
        ),
        (format!("--webhook https://{address}:8443/SECRET"), "certificate"),
        (format!("--webhook http://u:SECRET@{address}:8080/moved?SECRET"), "redirects are not followed"),
        (format!("--webhook http://{address}:8081/SECRET"), "cannot connect"),
        (format!("--webhook http://{address}:8025/SECRET"), "no valid HTTP response"),
        ("--webhook file:///SECRET".into(), "invalid webhook URL"),
        (format!("{mail}:8587 --ca-file receiver.crt --user ops -P"), "Sent a test"),
        (format!("{mail}:8465 --ca-file receiver.crt --security tls"), "Sent a test"),
        (format!("{mail}:8587 --ca-file receiver.crt --user other -P"), "refused the login"),
        (format!("{mail}:8587 --ca-file receiver.crt"), "whether it needs a login"),
        (format!("{mail}:8587 --user ops -P"), "certificate"),
        (format!("{mail}:8025"), "does not offer STARTTLS"),
        (format!("{mail}:8025 --security none --user ops -P"), "unencrypted"),
        (format!("{mail}:8025 --ca-file header"), "invalid CA certificates"),
    ] {
        let output = c.sh(&format!(
            "exec 2>&1; echo SECRET | pstorage notify add x {options} && pstorage notify test x || true"
        ))?;
        ensure!(output.contains(expected) && !output.contains("SECRET"), "{options}: {output}");
    }
    let messages = received(&c);
    assert_eq!(messages.len(), 3);
    assert_eq!([&messages[0]["authorization"], &messages[0]["level"]], ["Bearer SECRET", "test"]);
    assert_eq!(messages[1]["to"], json!(["a@example.org", "b@example.org"]));
    c.ok("notify remove x")?;
    c.refused("notify test x", "does not exist")?;

    let api = start_dashboard(&mut c, 1)?.with_token(&c.ok("web token create admin")?);
    let call = |method: &str, path: &str, body: Value, status: u16| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = api.send(method, &format!("/api/v2/notification-channels{path}"), &body)?;
        ensure!(response.status == status && !response.body.contains("SECRET"), "{method} {body}: {}", response.body);
        Ok(response.json())
    };
    let url = format!("http://{address}:8080/SECRET");
    for status in [201, 200] {
        call(
            "PUT",
            "/chat",
            json!({ "level": "critical", "webhook": { "url": url, "authorization": "SECRET" } }),
            status,
        )?;
    }
    call("PUT", "/bad", json!({ "webhook": url }), 400)?;
    call("PUT", "/bad", json!({ "webhook": { "url": url, "authorization": "SECRET\r\nX: y" } }), 422)?;
    call("PUT", "/bad", json!({}), 422)?;
    let email = |to: &str| {
        let server = format!("{address}:8025");
        json!({ "email": { "to": [to], "from": "c@example.org", "server": server, "user": "u", "password": "SECRET" } })
    };
    call("PUT", "/bad", email("a@example.org\r\nBcc: b@example.org"), 422)?;
    call("PUT", "/mail", email("a@example.org"), 201)?;
    ensure!(call("POST", "/chat/test", Value::Null, 200)?["message"].is_string());
    call("POST", "/mail/test", Value::Null, 500)?;
    let items = &call("GET", "", Value::Null, 200)?["items"];
    assert_eq!(items[0]["destination"], format!("http://{address}:8080"));
    ensure!(items[0]["last_sent"].is_string() && items[1]["last_error"].to_string().contains("STARTTLS"), "{items}");
    let copy_has_secrets =
        || fs::read_to_string(c.path("state1/web-notifications.json")).is_ok_and(|copy| copy.contains("SECRET"));
    wait_until("the local copy", TIMEOUT, copy_has_secrets)?;
    c.sh("test $(stat -c %a state1/web-notifications.json) = 600")?;
    for (path, status) in [("/chat", 204), ("/mail", 204), ("/mail", 404)] {
        call("DELETE", path, Value::Null, status)?;
    }
    wait_until("the removal of the secrets", TIMEOUT, || !copy_has_secrets())?;
    let logs = c.sh("pstorage event list; cat web1.log mds1.log")?;
    ensure!(logs.contains("notification channel chat was added") && !logs.contains("SECRET"), "{logs}");
    Ok(())
}

#[test]
fn neither_a_refused_recipient_nor_full_metadata_holds_messages_back() -> Result<()> {
    let Some(mut c) = start("notify-partial", 1, "1:1")? else { return Ok(()) };
    let options = format!("--from b@example.org --smtp {}:8025 --security none", c.address(1));
    c.ok(&format!("notify add mail --email gone@example.org {options}"))?;
    c.refused("notify test mail", "refused the message with SMTP status 550")?;
    c.ok(&format!("notify add mail --email gone@example.org a@example.org {options}"))?;
    c.sh("echo long-password | pstorage web user add ann --role viewer")?;
    start_dashboard(&mut c, 1)?;
    wait_until("a sender", TIMEOUT, || c.json("notify list").is_ok_and(|list| list["sender"].is_string()))?;
    let mount = c.mount("m")?;
    (0..700).try_for_each(|n| fs::write(mount.join(n.to_string()), [1; 2000]))?;
    c.ok("set-config mds.memory.limit=1")?;
    let count = |c: &ManualCluster, code: &str| json!(received(c)).to_string().matches(code).count();
    wait_until("the first cause", TIMEOUT, || count(&c, "Critical: [metadata-full]") > 0)?;
    c.kill("cs1")?;
    wait_until("the second cause", TIMEOUT, || count(&c, "[cs-unreachable]") > 0)?;
    assert_eq!(count(&c, "[metadata-full]"), 1);
    let first = &received(&c)[0];
    assert_eq!(json!([first["to"], first["greeting"]]), json!([["a@example.org"], "h1"]));
    let refusal = "refused gone@example.org with SMTP status 550";
    ensure!(c.ok("notify list")?.contains(refusal) && c.ok("event list")?.contains(refusal));
    c.refused("notify test mail", refusal)?;
    c.ok("web user remove ann").map(drop)
}
