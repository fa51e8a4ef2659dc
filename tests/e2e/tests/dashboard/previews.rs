//! What the dialog of every destructive request does: it shows the loss, and acts only on the object that it has shown.

use crate::can_run;
use crate::cluster::{self, check};
use anyhow::{Context, Result};
use serde_json::{Value, json};

/// Makes the page's previews fail, as they do for an object that the server cannot read.
const FAIL_PREVIEWS: &str = "
    window.realFetch ??= fetch;
    window.fetch = (url, options) => url.endsWith('/previews')
        ? Promise.resolve(Response.json({ error: { kind: 'other', message: 'the record is unreadable' } }, { status: 500 }))
        : realFetch(url, options)";

#[test]
fn a_destructive_request_needs_its_preview() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("previews")?;
    let mut b = cluster::browse(&c)?;
    let document: Value = serde_json::from_str(&c.ok("web openapi")?)?;
    let mut refused = Vec::new();
    for (path, methods) in document["paths"].as_object().context("no paths")? {
        let route = path.trim_start_matches("/api/").replace(['{', '}'], "");
        for (method, operation) in methods.as_object().context("no methods")? {
            if operation["x-destructive"] != true {
                continue;
            }
            let call = format!("api.call({}, {})", json!(method.to_uppercase()), json!(format!("{route}?id=1")));
            let error = b.evaluate(&format!("import('./assets/api.js').then(api => {call}).catch(e => e.message)"))?;
            assert!(error.as_str().is_some_and(|text| text.contains("has had no preview")), "{method} {path}: {error}");
            refused.push(route.clone());
        }
    }
    assert!(refused.contains(&"v2/tokens/token".to_owned()), "{refused:?}");

    // A token has no id that the request could name.
    let renew = "pstorage web token revoke ci --yes; pstorage web token create ci";
    c.ok("web token create ci")?;
    b.go("settings/keys")?;
    b.click("Revoke: token ci")?;
    b.wait_for_text("dialog .warn", &["You would lose token ci of"])?;
    c.sh(renew)?;
    for _ in 0..2 {
        b.submit(&[("confirmation", "ci")])?;
        b.wait_for_text("dialog .bad", &["was replaced or changed"])?;
    }
    b.click("Cancel")?;
    let is_valid = r#"any(.tokens[]; .name == "ci" and .state == "valid")"#;
    check(&c, "web token list", is_valid)?;

    // A preview that succeeds only at the second attempt is shown before anything is sent.
    b.evaluate(FAIL_PREVIEWS)?;
    b.click("Revoke: token ci")?;
    b.wait_for_text("dialog .warn", &["cannot tell what would be lost", "unreadable"])?;
    b.evaluate("window.fetch = realFetch")?;
    b.submit(&[("confirmation", "ci")])?;
    b.wait_for_text("dialog", &["You would lose token ci of", "Nothing was done yet"])?;
    b.click("Cancel")?;
    check(&c, "web token list", is_valid)?;
    b.evaluate(FAIL_PREVIEWS)?;
    b.destroy("Revoke: token ci", "cannot tell what would be lost", "ci", "Revoked")?;
    check(&c, "web token list", &format!("{is_valid} | not"))?;

    c.sh("pstorage config set volume.keep_deleted=2d; pstorage volume create db --size 1M")?;
    b.reload()?;
    b.go("volumes/db")?;
    b.click("Delete: db")?;
    b.wait_for_preview()?;
    assert_eq!(b.evaluate("document.querySelector('dialog').innerText.includes('You would lose')")?, false);
    b.fill(&[("purge", "")])?;
    b.confirm("You would lose volume db of 1", "db")?;
    b.notice("Deleted volume db")
}
