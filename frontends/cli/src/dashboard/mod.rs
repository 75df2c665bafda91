//! `rswarm dashboard`: a terminal UI for the cluster's problems, services, tasks, nodes and events, with explanations
//! and logs.
//!
//! Keys change the UI state, and the screen is a function of that state and the same [`Snapshot`] that the web UI
//! shows. The dashboard is read-only: every change to the cluster has its own command.

mod charts;
mod draw;
mod fetch;
mod keys;
mod rows;
mod screen;
mod state;
#[cfg(test)]
mod tests;
mod text;

use crate::output::units::now_ms;
use crate::view_model::{Snapshot, SnapshotResponses};
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use draw::{FRAME_LINES, draw};
use fetch::TextFetcher;
use ratatui::crossterm::event::Event;
use rswarm_client::SharedResponseAge;
use screen::Screen;
use state::{Action, State};
use std::io::{self, IsTerminal as _};
use std::time::Duration;
use tokio::sync::watch;

/// How often the screen is redrawn to keep relative times current.
const AGE_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Show a live terminal dashboard of problems, services, tasks, nodes and logs
#[derive(Debug, clap::Args)]
pub struct Dashboard {}

impl Dashboard {
    /// Runs the dashboard until the user quits.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            let failure = Failure::usage_error("the dashboard requires a terminal");
            return Err(failure.with_help("use `rswarm status` to list problems").into());
        }
        let ages = SharedResponseAge::default();
        let mut client = cx.connect(Some(ages.clone())).await?;
        SnapshotResponses::require_manager(&mut client).await?;
        let (sender, mut snapshots) = watch::channel(Snapshot::default());
        tokio::spawn(fetch::watch_snapshots(client.clone(), ages, sender));
        let mut fetch = TextFetcher::new(client);
        let mut screen = Screen::enter().context("cannot use the terminal")?;
        let mut events = keys::listen().context("cannot read keyboard input")?;
        let mut state = State::default();
        loop {
            let (rows, area) = {
                let snapshot = snapshots.borrow_and_update();
                let rows = state.rows(&snapshot, now_ms());
                let area =
                    screen.draw(|frame| draw(frame, &state, &rows, &snapshot, now_ms(), cx.use_colors))?;
                (rows, area)
            };
            tokio::select! {
                changed = snapshots.changed() => changed.context("the cluster watcher stopped")?,
                lines = fetch.next() => {
                    if let Some(text) = &mut state.text {
                        text.add(lines);
                    }
                }
                () = tokio::time::sleep(AGE_REFRESH_INTERVAL) => {}
                event = events.recv() => {
                    // Any other event, such as a resize, only causes a redraw.
                    let Event::Key(key) = event.context("cannot read keyboard input")? else { continue };
                    let size = (usize::from(area.width), usize::from(area.height).saturating_sub(FRAME_LINES));
                    match state.handle_key(key, &rows, size) {
                        Action::None => {}
                        Action::Explain(kind, id) => fetch.explain(kind, id),
                        Action::Follow(id) => fetch.follow(id),
                        Action::FetchUsage(kind, id) => fetch.fetch_usage(&snapshots.borrow(), kind, &id),
                        Action::Stop => fetch.stop(),
                        Action::Quit => return Ok(()),
                    }
                }
            }
        }
    }
}
