//! The dashboard as a user works with it: buttons, dialogs and notices.

use crate::browser::Browser;
use crate::fixture::program;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::process::{Command, Stdio};

/// The names of a dialog's fields, each with what is typed or chosen. A checkbox is toggled.
pub type Fields<'a> = &'a [(&'a str, &'a str)];

/// The form of the topmost dialog. A dialog that was cancelled stays in the document until the browser's next frame.
const FORM: &str = "[...document.querySelectorAll('dialog[open] form')].at(-1)";
const USAGE_ERROR: i32 = 2;

impl Browser {
    /// Opens a page by the part of its address after `#/`, and waits until all its parts have loaded.
    pub fn go(&mut self, page: &str) -> Result<()> {
        let hash = json!(format!("#/{page}"));
        self.evaluate(&format!(
            "location.hash === {hash} ? dispatchEvent(new Event('reload')) : new Promise(done => {{
                addEventListener('hashchange', () => setTimeout(done), {{ once: true }});
                location.hash = {hash};
            }})"
        ))?;
        self.wait("!document.querySelector('[aria-busy]')").map(drop)
    }

    pub fn shows(&mut self, texts: &[&str]) -> Result<()> {
        self.wait_for_text("main", texts)
    }

    pub fn log_in(&mut self, fields: Fields) -> Result<()> {
        self.click("Log in")?;
        self.fill(fields)?;
        self.type_text("\n")?;
        self.wait_for_text("body:not(:has(dialog)) aside", &["Log out"])
    }

    pub fn log_out(&mut self) -> Result<()> {
        self.replace_document(|browser| browser.click("Log out"))
    }

    pub fn fill(&mut self, fields: Fields) -> Result<()> {
        self.wait(&format!("!!{FORM}"))?;
        for (name, value) in fields {
            let control = format!("{FORM}?.querySelector('[name={name}]:enabled')");
            match self.wait(&format!("(e => (e?.focus(), e?.select?.(), e?.type))({control})"))?.as_str() {
                Some("checkbox") => self.evaluate(&format!("{control}.click()")).map(drop)?,
                Some("file") => self.choose_file(&control, value)?,
                Some("select-one" | "time") => {
                    let choose =
                        format!("e.value = {}, e.dispatchEvent(new Event('input', {{ bubbles: true }}))", json!(value));
                    ensure!(
                        self.evaluate(&format!("(e => ({choose}, e.value))({control})"))? == *value,
                        "{name} lacks {value}"
                    );
                }
                _ => self.type_text(value)?,
            }
        }
        Ok(())
    }

    /// Returns the lines that the dialog offers to copy under this label.
    pub fn copyable(&mut self, label: &str) -> Result<String> {
        let block =
            format!("[...document.querySelectorAll('.copyable')].find(e => e.innerText.startsWith({}))", json!(label));
        Ok(self.wait(&format!("{block}?.lastChild.innerText"))?.as_str().context("no text")?.into())
    }

    /// Fills in the open dialog, checks that the program accepts its command, and submits it.
    pub fn submit(&mut self, fields: Fields) -> Result<()> {
        self.fill(fields)?;
        let lines = self.copyable("Equivalent command")?;
        let line = lines.lines().next().context("no command")?;
        // The command gets past its arguments, and then finds no cluster.
        let script = format!("pstorage() {{ shift 2; \"$0\" -c unknown \"$@\"; }}; {line}");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).arg(program()).current_dir(&self.dir).stdin(Stdio::null());
        let output =
            shell.env("PSTORAGE_CONFIG", self.dir.join("no-cluster")).env("PSTORAGE_FIND_BY", "list").output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code().is_some_and(|code| code < USAGE_ERROR), "`{line}`: {errors}");
        self.wait_for_preview()?;
        self.click_element(&format!("[{FORM}.querySelector('[type=submit]')]"))
    }

    /// Waits until the dialog shows what its request would destroy.
    pub fn wait_for_preview(&mut self) -> Result<()> {
        self.wait(&format!("!!{FORM} && !{FORM}.querySelector('[aria-busy]')")).map(drop)
    }

    /// Waits for a notice of success, and closes all notices.
    pub fn notice(&mut self, text: &str) -> Result<()> {
        let shown =
            self.wait("document.querySelector('#notices :is(.good, .bad), dialog [role=alert] .bad')?.outerHTML")?;
        ensure!(
            shown.as_str().is_some_and(|html| html.contains("alert good") && html.contains(text)),
            "not `{text}`: {shown}"
        );
        self.close_notices()
    }

    pub fn close_notices(&mut self) -> Result<()> {
        self.evaluate("document.querySelectorAll('#notices button').forEach(button => button.click())").map(drop)
    }

    pub fn act(&mut self, button: &str, fields: Fields, notice: &str) -> Result<()> {
        self.click(button)
            .and_then(|()| self.submit(fields))
            .and_then(|()| self.notice(notice))
            .context(button.to_owned())
    }

    /// Runs an action that must say what it `loses`, and must ask for `name`.
    pub fn destroy(&mut self, button: &str, loses: &str, name: &str, notice: &str) -> Result<()> {
        self.click(button)
            .and_then(|()| self.confirm(loses, name))
            .and_then(|()| self.notice(notice))
            .context(button.to_owned())
    }

    pub fn confirm(&mut self, loses: &str, name: &str) -> Result<()> {
        self.wait_for_text("dialog .warn", &[loses])?;
        self.fill(&[("confirmation", "yes\n")])?;
        ensure!(self.evaluate(&format!("{FORM}?.innerText.includes('Working')"))? == false, "any name confirms it");
        self.submit(&[("confirmation", name)])
    }

    /// Submits a dialog that must stay open with this error.
    pub fn refused(&mut self, button: &str, fields: Fields, error: &str) -> Result<()> {
        self.click(button)?;
        self.submit(fields)?;
        self.wait_for_text("dialog .bad", &[error])?;
        self.click("Cancel")
    }

    /// Replaces the text in the page's search box.
    pub fn search(&mut self, text: &str) -> Result<()> {
        self.wait("(e => e && (e.focus(), e.select(), true))(document.querySelector('[type=search]'))")?;
        self.type_text(text)
    }
}
