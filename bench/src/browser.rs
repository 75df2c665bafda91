//! Headless Chromium, for benchmarks and tests of the web UI.
//!
//! It is driven over the DevTools pipe: NUL-terminated JSON messages on file descriptors 3 and 4.

use crate::machine::installed;
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// The program, which is also the name of Debian's package.
const PROGRAM: &str = "chromium";
/// The size of the page, in pixels.
const SIZE: (u32, u32) = (1280, 800);
/// The timeout for a response or a page change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between polls of the page.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the browser may take to exit by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Sets up the pipe's file descriptors in a shell, which avoids a `pre_exec` hook.
const START: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null";

/// A running browser with one page.
#[derive(Debug)]
pub struct Browser {
    process: Child,
    commands: ChildStdin,
    answers: Receiver<Value>,
    /// The number of the last command.
    last: u64,
    /// The connection to the page; empty before it is made.
    session: String,
}

/// A key that is enough to use a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Goes to the next control.
    Tab,
    /// Uses the control.
    Enter,
}

/// Something in a page that can have the focus, as a screen reader presents it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Control {
    /// The role: `link`, `button` and the like.
    pub role: String,
    /// The name; may be empty.
    pub name: String,
}

/// Why no browser is available; `None` if it is installed.
pub fn missing() -> Option<String> {
    installed(PROGRAM).is_none().then(|| {
        format!("there is no {PROGRAM} here; on Debian: apt-get install --no-install-recommends {PROGRAM}")
    })
}

impl Browser {
    /// Starts a browser that keeps its files in `profile`, and reaches no other machine.
    ///
    /// # Errors
    /// If it is not installed, or does not respond.
    pub fn start(profile: &Path) -> Result<Self> {
        if let Some(why) = missing() {
            bail!(why);
        }
        let what = || format!("cannot use {}", profile.display());
        fs::create_dir_all(profile).with_context(what)?;
        let log = profile.join("log");
        let mut command = Command::new("sh");
        command.args(["-c", START, PROGRAM, "--headless", "--remote-debugging-pipe"]);
        command.arg(format!("--user-data-dir={}", profile.display()));
        // The sandbox refuses to start for root, and the only page is our own.
        command.args([
            "--no-sandbox",
            "--no-first-run",
            "--disable-gpu",
            "--disable-extensions",
            "--lang=en-US",
        ]);
        command.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
        command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1").arg("about:blank");
        // D-Bus belongs to the host, and a headless browser does not need it.
        command.env("DBUS_SESSION_BUS_ADDRESS", "disabled:").env("DBUS_SYSTEM_BUS_ADDRESS", "disabled:");
        command.env("HOME", profile).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(&log).with_context(what)?).process_group(0);
        let mut process = command.spawn().context("cannot run a shell")?;
        let (commands, output) = (process.stdin.take(), process.stdout.take());
        let (sender, answers) = channel();
        let output = output.context("a new process has an output")?;
        std::thread::spawn(move || read(output, &sender));
        let commands = commands.context("a new process has an input")?;
        let mut browser = Self { process, commands, answers, last: 0, session: String::new() };
        browser.attach().with_context(|| {
            let message = fs::read_to_string(&log).unwrap_or_default();
            format!("{PROGRAM} does not start: {}", message.lines().last().unwrap_or_default())
        })?;
        Ok(browser)
    }

    /// Connects to the browser's only page.
    fn attach(&mut self) -> Result<()> {
        let targets = self.call("Target.getTargets", json!({}))?;
        let mut targets = targets["targetInfos"].as_array().into_iter().flatten();
        let page = targets.find(|target| target["type"] == "page").context("there is no page")?;
        let params = json!({ "targetId": page["targetId"], "flatten": true });
        let attached = self.call("Target.attachToTarget", params)?;
        attached["sessionId"].as_str().context("the page has no session")?.clone_into(&mut self.session);
        self.call("Page.enable", json!({}))?;
        let (width, height) = SIZE;
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size).map(drop)
    }

    /// Calls a method of the [protocol](https://chromedevtools.github.io/devtools-protocol/), and returns its result.
    ///
    /// # Errors
    /// If the browser has exited, does not respond in time, or returns an error.
    pub fn call(&mut self, method: &str, params: Value) -> Result<Value> {
        self.last += 1;
        let mut message = json!({ "id": self.last, "method": method, "params": params });
        if !self.session.is_empty() {
            message["sessionId"] = self.session.as_str().into();
        }
        let mut bytes = serde_json::to_vec(&message)?;
        bytes.push(0);
        self.commands.write_all(&bytes).context("the browser has ended")?;
        let end = Instant::now() + WAIT_TIMEOUT;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let mut response =
                self.answers.recv_timeout(left).with_context(|| format!("no response to {method}"))?;
            // This is a late response to an earlier command.
            if response["id"] != self.last {
                continue;
            }
            if let Some(error) = response.get("error") {
                bail!("{method}: {}", error["message"]);
            }
            return Ok(response["result"].take());
        }
    }

    /// Runs a script at the beginning of each document that is opened from now on.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub fn prepare(&mut self, script: &str) -> Result<()> {
        self.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": script })).map(drop)
    }

    /// Opens an address.
    ///
    /// # Errors
    /// If the address does not respond.
    pub fn open(&mut self, address: &str) -> Result<()> {
        let opened = self.call("Page.navigate", json!({ "url": address }))?;
        match opened["errorText"].as_str() {
            Some(error) => bail!("cannot open {address}: {error}"),
            None => Ok(()),
        }
    }

    /// The value of an expression in the page; that of a promise, once it is fulfilled.
    ///
    /// # Errors
    /// If the expression throws, or the page is left meanwhile.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let params = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut report = self.call("Runtime.evaluate", params)?;
        if let Some(thrown) = report.get("exceptionDetails") {
            bail!("`{expression}` fails: {}", thrown["exception"]["description"]);
        }
        Ok(report["result"]["value"].take())
    }

    /// Waits until an expression in the page is true.
    ///
    /// # Errors
    /// If it is not so in time. The error has the page's text.
    pub fn until(&mut self, expression: &str) -> Result<()> {
        let end = Instant::now() + WAIT_TIMEOUT;
        loop {
            // During navigation, there is no document.
            let report = self.evaluate(expression);
            if matches!(report, Ok(Value::Bool(true))) {
                return Ok(());
            }
            if Instant::now() > end {
                let rendered = self.evaluate("document.body.innerText").unwrap_or_default();
                bail!(
                    "`{expression}` is {report:?} after {} s; the page shows:\n{}",
                    WAIT_TIMEOUT.as_secs(),
                    rendered.as_str().unwrap_or_default()
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Presses a key, as a user does.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub fn press(&mut self, key: Key) -> Result<()> {
        let (name, code, text) = match key {
            Key::Tab => ("Tab", 9, ""),
            Key::Enter => ("Enter", 13, "\r"),
        };
        for step in ["keyDown", "keyUp"] {
            let text = if step == "keyDown" { text } else { "" };
            let params = json!({
                "type": step, "key": name, "code": name, "windowsVirtualKeyCode": code, "text": text
            });
            self.call("Input.dispatchKeyEvent", params)?;
        }
        Ok(())
    }

    /// Types a text into the control that has the focus.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub fn write(&mut self, text: &str) -> Result<()> {
        self.call("Input.insertText", json!({ "text": text })).map(drop)
    }

    /// The controls of the page, in its order.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub fn controls(&mut self) -> Result<Vec<Control>> {
        let tree = self.call("Accessibility.getFullAXTree", json!({}))?;
        let nodes = tree["nodes"].as_array().into_iter().flatten();
        let text = |node: &Value, field: &str| node[field]["value"].as_str().unwrap_or_default().to_owned();
        let controls = nodes.filter(|node| node["ignored"] == false).filter(|node| {
            let mut properties = node["properties"].as_array().into_iter().flatten();
            properties.any(|one| one["name"] == "focusable" && one["value"]["value"] == true)
        });
        let controls = controls.map(|node| Control { role: text(node, "role"), name: text(node, "name") });
        // These get the focus only from scripts.
        Ok(controls.filter(|one| one.role != "RootWebArea" && one.role != "main").collect())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.session.clear();
        let requested = self.call("Browser.close", json!({}));
        let end = Instant::now() + EXIT_TIMEOUT;
        while requested.is_ok() && Instant::now() < end {
            if matches!(self.process.try_wait(), Ok(Some(_))) {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        // Its other processes are in its group.
        if let Ok(group) = i32::try_from(self.process.id()) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _ = self.process.wait();
    }
}

/// Forwards responses. Events, which have no ID, are ignored.
fn read(output: ChildStdout, answers: &Sender<Value>) {
    for message in BufReader::new(output).split(0) {
        let Some(message) = message.ok().and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok())
        else {
            return;
        };
        if message.get("id").is_some() && answers.send(message).is_err() {
            return;
        }
    }
}
