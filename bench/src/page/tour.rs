//! A browser's tour through the screens of the web UI.

use crate::browser::Browser;
use crate::figure::Samples;
use crate::log_progress;
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Records the durations of slow frames in each document. Simulated nodes have no logs or history, and nothing listens
/// at their addresses, so those requests are stubbed out. Logs are replaced by 200,000 lines, chunked as by the server.
const INSTRUMENT_SCRIPT: &str = r"
    window.slow = [];
    window.watcher = new PerformanceObserver((list) => slow.push(...list.getEntries()));
    watcher.observe({ type: 'long-animation-frame', buffered: true });
    const realFetch = window.fetch;
    const output = () => {
        let written = 0;
        const line = () => JSON.stringify([Date.now(), 'web.1', 'id', 'out', `request ${written += 1} took 12 ms`, false]) + '\n';
        const pull = (out) => new Promise((done) => setTimeout(() => {
            if (written < 200000) out.enqueue(new TextEncoder().encode(Array.from({ length: 500 }, line).join('')));
            done();
        }));
        return new Response(new ReadableStream({ pull }));
    };
    window.fetch = async (to, options) => {
        if (String(to).startsWith('/history')) throw new Error('not measured');
        return String(to).startsWith('/logs') ? output() : realFetch(to, options);
    };
";
/// Searches the logs.
const SEARCH_SCRIPT: &str = "(() => {
    const field = document.getElementById('search');
    field.value = '/request .*7 took/';
    field.dispatchEvent(new Event('input'));
})()";
/// The longest frame since the last evaluation, in milliseconds.
const LONGEST_FRAME_SCRIPT: &str =
    "Math.max(0, ...slow.splice(0).concat(watcher.takeRecords()).map((frame) => frame.duration))";
/// The browser reports only frames that take at least this long.
const SLOW_MS: f64 = 50.0;
/// How long each screen is observed while updates arrive.
const WATCH_DURATION: Duration = Duration::from_secs(6);

/// The configuration of a tour.
pub(super) struct Tour {
    pub(super) profile: PathBuf,
    /// The URL of the web UI, with its one-time token.
    pub(super) address: String,
    pub(super) trials: usize,
    pub(super) interrupted: Arc<AtomicBool>,
}

/// The longest frame of each screen, and the memory after each trial.
#[derive(Default)]
pub(super) struct Frames {
    pub(super) opened: Samples,
    pub(super) changed: Samples,
    pub(super) heap_mb: Samples,
}

impl Tour {
    /// Goes through the screens. Blocks.
    pub(super) fn run(&self) -> Result<Frames> {
        let mut browser = Browser::start(&self.profile)?;
        browser.prepare(INSTRUMENT_SCRIPT)?;
        let mut frames = Frames::default();
        let (server, _) = self.address.split_once("/#").context("the address has no login token")?;
        for trial in 0..self.trials {
            // The token works once; then the browser has a cookie. A different URL forces a reload.
            browser.open(&if trial == 0 { self.address.clone() } else { format!("{server}/?{trial}") })?;
            browser.until("document.querySelectorAll('.map li').length > 1")?;
            self.watch(&mut browser, "the first screen", &mut frames)?;
            for screen in screens(&mut browser)? {
                // Two frames later, the new screen is drawn.
                browser.evaluate(&format!(
                    "new Promise((done) => {{
                        location.hash = '{screen}';
                        requestAnimationFrame(() => requestAnimationFrame(() => done(true)));
                    }})"
                ))?;
                self.watch(&mut browser, &screen, &mut frames)?;
                if screen.starts_with("#/logs/") {
                    browser.evaluate(SEARCH_SCRIPT)?;
                    self.watch(&mut browser, "log search", &mut frames)?;
                }
            }
            let heap = browser.evaluate("performance.memory.usedJSHeapSize / 1e6")?;
            frames.heap_mb.push(heap.as_f64().context("the browser does not report its heap size")?);
        }
        Ok(frames)
    }

    /// Records the longest frame until now, and the longest while changes arrive.
    fn watch(&self, browser: &mut Browser, screen: &str, frames: &mut Frames) -> Result<()> {
        ensure!(!self.interrupted.load(Ordering::Relaxed), "interrupted");
        let mut longest = || -> Result<f64> {
            let longest = browser
                .evaluate(LONGEST_FRAME_SCRIPT)?
                .as_f64()
                .context("the browser does not report frame times")?;
            Ok(longest.max(SLOW_MS))
        };
        let opened = longest()?;
        std::thread::sleep(WATCH_DURATION);
        let changed = longest()?;
        log_progress(&format!("{screen}: at most {opened:.0} ms a frame, then {changed:.0} ms"));
        frames.opened.push(opened);
        frames.changed.push(changed);
        Ok(())
    }
}

/// The addresses of all screens, with a service and a node that the first one lists.
fn screens(browser: &mut Browser) -> Result<Vec<String>> {
    let links =
        "['service', 'node'].map((kind) => document.querySelector(`main a[href^='#/${kind}/']`).hash)";
    let links = browser.evaluate(links)?;
    let links = links.as_array().context("the first screen has no links")?;
    let objects: Vec<&str> = links.iter().filter_map(|link| link.as_str()).collect();
    let output = objects.first().context("there is no service")?.replacen("service", "logs", 1);
    let all = objects.into_iter().chain([output.as_str(), "#/logs", "#/events", "#/deploy", "#/"]);
    Ok(all.map(str::to_owned).collect())
}
