//! Controls headless Chromium through the DevTools protocol, with real mouse and keyboard events.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use testkit::process::wait_until;

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CLICK_ATTEMPTS: usize = 10;

/// Chromium resolves no name, and makes no request of its own.
const FLAGS: [&str; 11] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
    "--remote-debugging-pipe",
];

#[derive(Clone, Copy)]
pub struct Screen {
    pub name: &'static str,
    width: u64,
    height: u64,
    scale: u64,
}

pub const DESKTOP: Screen = Screen { name: "desktop", width: 1360, height: 860, scale: 1 };
pub const PHONE: Screen = Screen { name: "phone", width: 390, height: 844, scale: 2 };

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Fast,
    Slow,
    Offline,
}

pub struct Browser {
    /// It has the profile and the downloads.
    pub dir: PathBuf,
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    last_id: u64,
    session: Value,
    screen: Screen,
    /// Exceptions, and violations of the content security policy.
    problems: Vec<String>,
}

impl Browser {
    /// `command` runs `sh` in the network namespace of the dashboard.
    pub fn start(mut command: Command, dir: &Path) -> Result<Browser> {
        fs::create_dir_all(dir)?;
        // The protocol uses the descriptors 3 and 4.

        command.args(["-c", r#"exec chromium-headless-shell "$@" 3<&0 4>&1 </dev/null >&2"#, "sh"]).args(FLAGS);
        command.arg(format!("--user-data-dir={}", dir.join("profile").display())).env("HOME", dir);
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(dir.join("chromium.log"))?)
            .spawn()?;
        let (input, output) =
            process.stdin.take().zip(process.stdout.take().map(BufReader::new)).context("no pipes")?;
        let mut browser = Browser {
            dir: dir.into(),
            process,
            input,
            output,
            last_id: 0,
            session: Value::Null,
            screen: DESKTOP,
            problems: Vec::new(),
        };
        browser.call("Browser.setDownloadBehavior", json!({ "behavior": "allow", "downloadPath": dir }))?;
        browser.add_tab()?;
        Ok(browser)
    }

    /// Continues in an empty tab. The earlier ones stay open.
    pub fn add_tab(&mut self) -> Result<()> {
        self.session = Value::Null;
        let target = self.call("Target.createTarget", json!({ "url": "about:blank" }))?["targetId"].take();
        self.session =
            self.call("Target.attachToTarget", json!({ "targetId": target, "flatten": true }))?["sessionId"].take();
        for domain in ["Runtime", "Log"] {
            self.call(&format!("{domain}.enable"), json!({}))?;
        }
        self.set_screen(DESKTOP)
    }

    fn call(&mut self, method: &str, params: Value) -> Result<Value> {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        self.input.write_all(format!("{request}\0").as_bytes())?;
        loop {
            let mut bytes = Vec::new();
            self.output.read_until(0, &mut bytes)?;
            let log = || fs::read_to_string(self.dir.join("chromium.log")).unwrap_or_default();
            ensure!(bytes.pop() == Some(0), "Chromium has exited: {}", log());
            let mut message: Value = serde_json::from_slice(&bytes)?;
            if message["id"] == self.last_id {
                ensure!(message["error"].is_null(), "{method}: {}", message["error"]);
                return Ok(message["result"].take());
            } else if message["method"] == "Runtime.exceptionThrown"
                || message["params"]["entry"]["source"] == "security"
            {
                self.problems.push(message["params"].to_string());
            }
        }
    }

    pub fn set_screen(&mut self, screen: Screen) -> Result<()> {
        self.screen = screen;
        let Screen { width, height, scale, .. } = screen;
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": scale, "mobile": scale > 1 });
        self.call("Emulation.setDeviceMetricsOverride", metrics).map(drop)
    }

    /// `scheme` is `light` or `dark`.
    pub fn set_color_scheme(&mut self, scheme: &str) -> Result<()> {
        self.call(
            "Emulation.setEmulatedMedia",
            json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
        )
        .map(drop)
    }

    pub fn set_time_zone(&mut self, name: &str) -> Result<()> {
        self.call("Emulation.setTimezoneOverride", json!({ "timezoneId": name })).map(drop)
    }

    pub fn set_network(&mut self, network: Network) -> Result<()> {
        let (latency, rate) = if network == Network::Slow { (300, 512 << 10) } else { (0, -1) };
        let conditions = json!({
            "offline": network == Network::Offline, "latency": latency, "uploadThroughput": rate, "downloadThroughput": -1,
        });
        self.call("Network.enable", json!({ "maxPostDataSize": 1 }))?;
        self.call("Network.emulateNetworkConditions", conditions).map(drop)
    }

    /// Waits for the document that `leave` leads to.
    pub fn replace_document(&mut self, leave: impl FnOnce(&mut Browser) -> Result<()>) -> Result<()> {
        self.evaluate("window.isOld = true")?;
        leave(self)?;
        let is_loaded = "!window.isOld && document.readyState === 'complete'";
        wait_until("the page", TIMEOUT, || self.evaluate(is_loaded).is_ok_and(|value| value == true))?;
        Ok(())
    }

    pub fn open(&mut self, url: &str) -> Result<()> {
        self.replace_document(|browser| {
            let result = browser.call("Page.navigate", json!({ "url": url }))?;
            ensure!(result["errorText"].is_null(), "{url}: {result}");
            Ok(())
        })
    }

    pub fn reload(&mut self) -> Result<()> {
        self.replace_document(|browser| browser.call("Page.reload", json!({})).map(drop))
    }

    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let mut result = self.call(
            "Runtime.evaluate",
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true }),
        )?;
        ensure!(result["exceptionDetails"].is_null(), "`{expression}`: {}", result["exceptionDetails"]);
        Ok(result["result"]["value"].take())
    }

    /// Waits until an expression is neither false nor null, and returns its value.
    pub fn wait(&mut self, expression: &str) -> Result<Value> {
        let started = Instant::now();
        while started.elapsed() < TIMEOUT && self.problems.is_empty() {
            match self.evaluate(expression)? {
                Value::Null | Value::Bool(false) => std::thread::sleep(POLL_INTERVAL),
                value => return Ok(value),
            }
        }
        let text = self.evaluate("document.body.innerText")?;
        bail!(
            "`{expression}` is still false; problems: {:?}; the page shows:\n{}",
            self.problems,
            text.as_str().unwrap_or_default()
        )
    }

    /// Waits until one element that matches `selector` shows all these texts.
    pub fn wait_for_text(&mut self, selector: &str, texts: &[&str]) -> Result<()> {
        let shows_all =
            format!("e => {}.every(text => e.innerText.replace(/\\s+/g, ' ').includes(text))", json!(texts));
        self.wait(&format!("[...document.querySelectorAll({})].some({shows_all})", json!(selector))).map(drop)
    }

    /// Clicks the button, link or checkbox with this accessible name. If it is in a menu, that is opened first.
    pub fn click(&mut self, name: &str) -> Result<()> {
        let named = format!(
            "[...document.querySelectorAll('a, button, input')].filter(e => (e.ariaLabel ?? e.textContent) === {})",
            json!(name)
        );
        self.click_element(&named)
    }

    /// Clicks one of the elements of an expression, once nothing covers it. The page may move at any time, so a click
    /// that would land elsewhere is dropped and repeated.
    pub fn click_element(&mut self, elements: &str) -> Result<()> {
        for _ in 0..CLICK_ATTEMPTS {
            let point = self.wait(&format!(
                "(() => {{ for (const wanted of {elements}) {{
                    const e = wanted.closest('.menu:not([open])')?.firstChild ?? wanted;
                    e.scrollIntoView({{ block: 'center' }});
                    const box = e.getBoundingClientRect(), x = box.x + box.width / 2, y = box.y + box.height / 2;
                    if (!e.contains(document.elementFromPoint(x, y))) continue;
                    removeEventListener('click', window.guard, true);
                    window.hasMissed = true;
                    window.guard = event => {{
                        hasMissed = !{elements}.some(own => own.contains(event.target));
                        if (hasMissed && !e.contains(event.target)) event.preventDefault(), event.stopPropagation();
                    }};
                    addEventListener('click', guard, {{ capture: true, once: true }});
                    return {{ x, y }};
                }} }})()"
            ))?;
            self.press_mouse(&point)?;
            // The click may have replaced the document.
            if !self.evaluate("window.hasMissed").is_ok_and(|has_missed| has_missed == true) {
                return Ok(());
            }
        }
        bail!("no click has reached {elements}")
    }

    pub fn choose_file(&mut self, input: &str, path: &str) -> Result<()> {
        let object = self.call("Runtime.evaluate", json!({ "expression": input }))?["result"]["objectId"].take();
        self.call("DOM.setFileInputFiles", json!({ "objectId": object, "files": [path] })).map(drop)
    }

    fn press_mouse(&mut self, point: &Value) -> Result<()> {
        for kind in ["mousePressed", "mouseReleased"] {
            self.call(
                "Input.dispatchMouseEvent",
                json!({ "type": kind, "x": point["x"], "y": point["y"], "button": "left", "clickCount": 1 }),
            )?;
        }
        Ok(())
    }

    /// Types into the focused control. A tab or a newline presses that key.
    pub fn type_text(&mut self, text: &str) -> Result<()> {
        for part in text.split_inclusive(['\t', '\n']) {
            let letters = part.trim_end_matches(['\t', '\n']);
            if !letters.is_empty() {
                self.call("Input.insertText", json!({ "text": letters }))?;
            }
            let (key, code, text) = match &part[letters.len()..] {
                "\t" => ("Tab", 9, ""),
                "\n" => ("Enter", 13, "\r"),
                _ => continue,
            };
            for kind in ["keyDown", "keyUp"] {
                self.call(
                    "Input.dispatchKeyEvent",
                    json!({ "type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text }),
                )?;
            }
        }
        Ok(())
    }

    /// Saves the page, or only the screen while a dialog is open. Fails if the page is wider than the screen.
    pub fn screenshot(&mut self, path: &Path) -> Result<()> {
        let size = self.evaluate("scrollTo(0, 0), [document.documentElement.scrollWidth, document.documentElement.scrollHeight, !!document.querySelector('dialog')]")?;
        let screen = self.screen;
        let height = size[1].as_u64().filter(|_| size[2] == false).unwrap_or(screen.height);
        self.set_screen(Screen { height: height.min(4 * screen.height), ..screen })?;
        let image = self.call("Page.captureScreenshot", json!({}))?;
        fs::write(path, data_encoding::BASE64.decode(image["data"].as_str().context("no image")?.as_bytes())?)?;
        ensure!(size[0].as_u64() <= Some(screen.width), "`{}` is {} pixels wide", path.display(), size[0]);
        self.set_screen(screen)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.session = Value::Null;
        if self.call("Browser.close", json!({})).is_err() {
            let _ = self.process.kill();
        }
        let _ = self.process.wait();
    }
}
