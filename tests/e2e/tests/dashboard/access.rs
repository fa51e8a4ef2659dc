//! Users, roles, tokens and keys, and what a page must never do.

use crate::browser::Browser;
use crate::can_run;
use crate::cluster::{self, PAGES, PASSWORD, check};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::http::Client;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

const MARKUP: &str = "<img src=x onerror=alert(1)><b>&amp;\"/?#";

/// Returns the names of the buttons that change something, on all pages.
fn actions(b: &mut Browser) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for (page, _) in PAGES {
        b.go(page)?;
        let names =
            "[...document.querySelectorAll('button.action, [type=checkbox]')].map(e => e.ariaLabel ?? e.textContent)";
        all.extend(serde_json::from_value::<Vec<String>>(b.evaluate(names)?)?);
    }
    Ok(all)
}

/// Sends a request with the page's own session, and returns the status.
fn fetch(b: &mut Browser, method: &str, path: &str) -> Result<Value> {
    let headers = "{ Authorization: 'Bearer ' + sessionStorage['pstorage-session'] }";
    b.evaluate(&format!(
        "fetch('{path}', {{ method: '{method}', headers: {headers} }}).then(response => response.status)"
    ))
}

#[test]
fn a_viewer_changes_nothing_and_markup_stays_text() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let (mut c, _peer) = cluster::full("roles")?;
    let mut b = cluster::browse(&c)?;
    cluster::add_disk(&mut c, 7, MARKUP)?;
    c.sh(&format!("mkdir -p '{MARKUP}'; echo secret | pstorage backup target add odd \"$PWD\"/'{MARKUP}' -P"))?;
    let missing =
        format!("volumes/{}", b.evaluate(&format!("encodeURIComponent({})", json!(MARKUP)))?.as_str().unwrap());
    for page in ["events", "overview", "backups", "jobs", &missing, "hosts"] {
        b.go(page)?;
        b.shows(&[MARKUP])?;
        ensure!(b.evaluate("document.querySelector('main img')")?.is_null(), "{page} has interpreted the name");
    }
    b.click(&format!("Start maintenance: {MARKUP}"))?;
    c.sh(&b.copyable("Equivalent")?.replace("-c manual", ""))?;
    b.click("Cancel")?;
    b.act(&format!("End maintenance: {MARKUP}"), &[], "1031")?;

    b.log_out()?;
    b.log_in(&[("user", "helpdesk"), ("secret", PASSWORD)])?;
    assert_eq!(actions(&mut b)?, [""; 0]);
    let document: Value = serde_json::from_str(&c.ok("web openapi")?)?;
    for (path, methods) in
        document["paths"].as_object().unwrap().iter().filter(|(path, _)| !path.ends_with("/password"))
    {
        for method in methods.as_object().unwrap().keys().filter(|method| *method != "get") {
            assert_eq!(fetch(&mut b, &method.to_uppercase(), &path.replace(['{', '}'], ""))?, 403, "{method} {path}");
        }
    }
    c.ok("web user set helpdesk --role operator")?;
    b.wait_for_text("aside", &["Operator"])?;
    let offered = actions(&mut b)?;
    let has = |name: &str| offered.iter().any(|own| own.starts_with(name));
    assert!(
        has("Delete: debian") && !["Add disk", "Add user", "Add target", "Change: volume."].into_iter().any(has),
        "{offered:?}"
    );
    b.go("volumes/debian")?;
    b.act("Snapshot: debian", &[("name", "audited")], "Took")?;
    b.wait_for_text(".events tr", &["helpdesk", "audited"])?;
    b.go("events")?;
    b.search("DEBIAN@installed")?;
    b.wait("(rows => rows.length > 0 && rows.every(row => row.innerText.includes('debian@installed')))([...document.querySelectorAll('tbody tr')])").map(drop)
}

#[test]
fn users_tokens_and_keys_are_managed() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("users")?;
    let mut b = cluster::browse(&c)?;
    let twice = |password| [("password", password), ("again", password)];
    b.go("settings/users")?;
    for name in ["admin", "oncall"] {
        b.act(
            "Add user",
            &[&[("name", name), ("role", "viewer")][..], &twice("the first password")].concat(),
            "Added",
        )?;
    }
    b.act("Change role: admin", &[("role", "administrator")], "Changed")?;
    b.act("Set password: admin", &twice("the second password"), "Set")?;
    b.log_out()?;
    // Only the keyboard is used for this login.
    b.wait_for_text("aside", &["manual", "Read-only"])?;
    b.type_text(&format!("{}\n", "\t".repeat(15)))?;
    b.wait_for_text("dialog", &["Log in to manual"])?;
    b.type_text("admin\tthe second password\n")?;
    b.act(
        "Change password",
        &[&[("old", "the second password")][..], &twice("the third password")].concat(),
        "Changed",
    )?;
    b.destroy("Remove: oncall", "sessions end", "oncall", "Removed")?;
    check(&c, "web user list", r#"[.users[] | .name, .role] == ["admin", "administrator"]"#)?;

    b.click("Tokens and keys")?;
    b.click("Create token")?;
    b.submit(&[("name", "grafana")])?;
    let script = Client::new(cluster::address(&c)).with_token(&b.copyable("Token")?);
    b.click("Close")?;
    assert_eq!([script.get("/api/v2/volumes")?.status, script.send("POST", "/api/v2/volumes", "")?.status], [200, 403]);
    b.destroy("Revoke: token grafana", "lose their access", "grafana", "Revoked")?;
    assert_eq!(script.get("/api/v2/volumes")?.status, 401);
    b.click("Create key")?;
    b.submit(&[("name", "team"), ("volumes", "team-*"), ("allow", "manage,snapshot")])?;
    b.click("Download: team.key")?;
    wait_until("the download", TIMEOUT, || b.dir.join("team.key").exists())?;
    b.click("Close")?;
    c.sh("chmod 600 browser/team.key; export PSTORAGE_KEY=browser/team.key; pstorage volume create team-1 --size 1M")?;
    b.destroy("Revoke: key team", "lose their disks", "team", "Revoked")?;
    assert!(!c.ok("key list")?.contains("team"));
    let id = c.sh("pstorage token create --json | jq -j .id")?;
    b.destroy(&format!("Revoke: join token {id}"), "No further host", &id, "Revoked")?;
    c.sh(&format!("pstorage token list | grep {id} | grep revoked")).map(drop)
}

#[test]
fn revoked_tokens_and_other_sites_are_refused() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("refusals")?;
    let mut b = cluster::browse(&c)?;
    b.log_out()?;
    b.go("volumes")?;
    assert_eq!(fetch(&mut b, "POST", "api/v2/volumes")?, 401);
    let token = c.ok("web token create revoked")?;
    b.click("Create volume")?;
    b.fill(&[("secret", &token), ("name", "forbidden")])?;
    c.ok("web token revoke revoked")?;
    b.fill(&[("size", "1G\n"), ("secret", &token)])?;
    b.wait_for_text("dialog .bad", &["unknown, expired or revoked"])?;

    // Another port of the same host is another origin. Its page even has a valid token.
    let (token, body) = (c.ok("web token create stolen")?, json!({ "name": "forbidden", "size": 1 << 20 }).to_string());
    b.open(&format!("http://{}/", cluster::serve_other_site(&c)?.0))?;
    for path in ["/api/v1/volumes", "/api/v2/volumes"] {
        let mut post = |options: &str| {
            let request = format!(
                "'http://{}{path}', {{ method: 'POST', body: {}, {options} }}",
                cluster::address(&c),
                json!(body)
            );
            b.evaluate(&format!("fetch({request}).then(() => 'sent', () => 'blocked')"))
        };
        assert_eq!(post(&format!("headers: {{ Authorization: 'Bearer {}' }}", token.trim()))?, "blocked");
        post("mode: 'no-cors'")?;
        let foreign = Client::new(cluster::address(&c)).with_token(&token).with("Sec-Fetch-Site: same-site");
        assert_eq!(foreign.send("POST", path, &body)?.status, 403, "the server relies on the browser");
    }
    c.refused("volume info forbidden", "does not exist")
}
