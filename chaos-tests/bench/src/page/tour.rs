//! A browser's tour through the screens of the web UI.

use crate::browser::Browser;
use crate::figure::Samples;
use crate::log_progress;
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Instruments each document, and defines the functions that the tour calls.
const INSTRUMENT_SCRIPT: &str = include_str!("tour.js");
/// The longest frame since the last evaluation, in milliseconds.
const LONGEST_FRAME_SCRIPT: &str =
    "Math.max(0, ...slow.splice(0).concat(watcher.takeRecords()).map((frame) => frame.duration))";
/// The browser reports only frames that take at least this long.
const SLOW_MS: f64 = 50.0;
/// How long each screen is observed while updates arrive.
const WATCH_DURATION: Duration = Duration::from_secs(4);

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
    /// The time from navigation until the screen shows its data.
    pub(super) loaded: Samples,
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
            browser.until("document.querySelectorAll('.items li').length > 1")?;
            self.watch(&mut browser, "the first screen", &mut frames)?;
            let screens: Vec<String> = serde_json::from_value(browser.evaluate("listScreens()")?)?;
            for screen in screens {
                let elapsed = browser.evaluate(&format!("openScreen('{screen}')"))?;
                let elapsed = elapsed.as_f64().context("the page did not report a duration")?;
                log_progress(&format!("{screen}: loaded in {elapsed:.0} ms"));
                frames.loaded.push(elapsed);
                self.watch(&mut browser, &screen, &mut frames)?;
                if screen.starts_with("#/logs/") {
                    browser.evaluate("filterLogs()")?;
                    self.watch(&mut browser, "log filter", &mut frames)?;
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
