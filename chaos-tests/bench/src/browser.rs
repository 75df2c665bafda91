//! Headless Chromium, for benchmarks of the web UI.
//!
//! It is driven over the DevTools pipe: NUL-terminated JSON messages on file descriptors 3 and 4.

use crate::machine::find_binary;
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

/// The name of the binary, which is also the name of Debian's package.
const BINARY: &str = "chromium";
/// The size of the page, in pixels.
const VIEWPORT_SIZE: (u32, u32) = (1280, 800);
/// The timeout for a response or a page change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between polls of the page.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the browser may take to exit by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Sets up the pipe's file descriptors in a shell, which avoids a `pre_exec` hook.
const LAUNCH_SCRIPT: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null";

/// A running browser with one page.
#[derive(Debug)]
pub struct Browser {
    process: Child,
    commands: ChildStdin,
    responses: Receiver<Value>,
    /// The ID of the last command.
    last_id: u64,
    /// The page's DevTools session ID; empty until attached.
    session: String,
}

/// Why no browser is available; `None` if it is installed.
pub fn missing() -> Option<String> {
    find_binary(BINARY).is_none().then(|| {
        format!("{BINARY} is not installed; on Debian: apt-get install --no-install-recommends {BINARY}")
    })
}

impl Browser {
    /// Starts a browser that keeps its files in `profile`, and reaches no other machine.
    ///
    /// # Errors
    /// If it is not installed, or does not respond.
    pub fn start(profile: &Path) -> Result<Self> {
        if let Some(reason) = missing() {
            bail!(reason);
        }
        let error_context = || format!("cannot use {}", profile.display());
        fs::create_dir_all(profile).with_context(error_context)?;
        let log = profile.join("log");
        let mut command = Command::new("sh");
        command.args(["-c", LAUNCH_SCRIPT, BINARY, "--headless", "--remote-debugging-pipe"]);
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
        // Even a headless browser loads the address bar's popups, which takes a second of CPU time from the first screen.
        command.arg("--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup");
        command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1").arg("about:blank");
        // D-Bus belongs to the host, and a headless browser does not need it.
        command.env("DBUS_SESSION_BUS_ADDRESS", "disabled:").env("DBUS_SYSTEM_BUS_ADDRESS", "disabled:");
        command.env("HOME", profile).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(&log).with_context(error_context)?).process_group(0);
        let mut process = command.spawn().context("cannot run a shell")?;
        let commands = process.stdin.take();
        let output = process.stdout.take();
        let (sender, responses) = channel();
        let output = output.context("the child process has no stdout pipe")?;
        std::thread::spawn(move || forward_responses(output, &sender));
        let commands = commands.context("the child process has no stdin pipe")?;
        let mut browser = Self { process, commands, responses, last_id: 0, session: String::new() };
        browser.attach().with_context(|| {
            let message = fs::read_to_string(&log).unwrap_or_default();
            format!("{BINARY} did not start: {}", message.lines().last().unwrap_or_default())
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
        let (width, height) = VIEWPORT_SIZE;
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size).map(drop)
    }

    /// Calls a method of the [protocol](https://chromedevtools.github.io/devtools-protocol/), and returns its result.
    ///
    /// # Errors
    /// If the browser has exited, does not respond in time, or returns an error.
    pub fn call(&mut self, method: &str, params: Value) -> Result<Value> {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_empty() {
            message["sessionId"] = self.session.as_str().into();
        }
        let mut bytes = serde_json::to_vec(&message)?;
        bytes.push(0);
        self.commands.write_all(&bytes).context("the browser has exited")?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let mut response =
                self.responses.recv_timeout(remaining).with_context(|| format!("no response to {method}"))?;
            // This is a late response to an earlier command.
            if response["id"] != self.last_id {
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

    /// Navigates to a URL.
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

    /// Evaluates an expression in the page, and awaits the result if it is a promise.
    ///
    /// # Errors
    /// If the expression throws, or the page navigates away.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let params = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut result = self.call("Runtime.evaluate", params)?;
        if let Some(exception) = result.get("exceptionDetails") {
            bail!("`{expression}` threw an exception: {}", exception["exception"]["description"]);
        }
        Ok(result["result"]["value"].take())
    }

    /// Waits until an expression in the page is true.
    ///
    /// # Errors
    /// On timeout. The error includes the page's text.
    pub fn until(&mut self, expression: &str) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            // During navigation, there is no document.
            let result = self.evaluate(expression);
            if matches!(result, Ok(Value::Bool(true))) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let page_text = self.evaluate("document.body.innerText").unwrap_or_default();
                bail!(
                    "`{expression}` is {result:?} after {} s; the page shows:\n{}",
                    WAIT_TIMEOUT.as_secs(),
                    page_text.as_str().unwrap_or_default()
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.session.clear();
        let closed = self.call("Browser.close", json!({}));
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while closed.is_ok() && Instant::now() < deadline {
            if matches!(self.process.try_wait(), Ok(Some(_))) {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        // Kill the process group, which includes the browser's child processes.
        if let Ok(group) = i32::try_from(self.process.id()) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _ = self.process.wait();
    }
}

/// Forwards responses. Events, which have no ID, are ignored.
fn forward_responses(output: ChildStdout, responses: &Sender<Value>) {
    for message in BufReader::new(output).split(0) {
        let Some(message) = message.ok().and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok())
        else {
            return;
        };
        if message.get("id").is_some() && responses.send(message).is_err() {
            return;
        }
    }
}
