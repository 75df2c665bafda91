//! `rswarm dashboard`: the problems, services, tasks, nodes and events of the cluster in a terminal, with reasons and
//! logs.
//!
//! Keys change a state, and the screen is a function of it and of the same [picture](Picture) that the page in the
//! browser shows. Deliberately absent are changes of the cluster: each has a command of its own.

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
use crate::picture::{Answers, Picture};
use crate::task::exec::window;
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use draw::{FRAME, draw};
use fetch::Fetch;
use rswarm_client::Ages;
use screen::Screen;
use state::{Act, State};
use std::io::{self, IsTerminal as _};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The time after which ages are told again. Only lines that differ are written.
const AGES_AGAIN: Duration = Duration::from_secs(10);

/// Watch the cluster in this terminal: what is wrong, services, tasks, nodes and logs
#[derive(Debug, clap::Args)]
pub struct Dashboard {}

impl Dashboard {
    /// Carries the command out, until the user ends it.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            let failure = Failure::usage("there is no terminal to draw on");
            return Err(failure.help("`rswarm status` prints what is wrong").into());
        }
        let ages = Ages::default();
        let mut client = rswarm_client::connect(&cx.socket, Some(ages.clone())).await?;
        Answers::check(&mut client).await?;
        let (sender, mut pictures) = watch::channel(Picture::default());
        tokio::spawn(fetch::pictures(client.clone(), ages, sender));
        let mut fetch = Fetch::new(client);
        let mut resized = signal(SignalKind::window_change()).context("cannot watch the terminal's size")?;
        let mut screen = Screen::enter(cx.colors).context("cannot use the terminal")?;
        let mut keys = keys::listen().context("cannot read keys")?;
        let mut state = State::default();
        loop {
            let size = window();
            let size = (size.columns as usize, size.rows as usize);
            let (rows, lines) = {
                let picture = pictures.borrow_and_update();
                let rows = state.rows(&picture, now_ms());
                let lines = draw(&state, &rows, &picture, now_ms(), size);
                (rows, lines)
            };
            screen.show(lines, cx.out.raw())?;
            tokio::select! {
                changed = pictures.changed() => changed.context("the cluster is no longer watched")?,
                lines = fetch.next() => {
                    if let Some(text) = &mut state.text {
                        text.add(lines);
                    }
                }
                _ = resized.recv() => screen.clear(),
                () = tokio::time::sleep(AGES_AGAIN) => {}
                key = keys.recv() => {
                    let Some(key) = key else { return Ok(()) };
                    match state.press(key, &rows, (size.0, size.1.saturating_sub(FRAME))) {
                        Act::None => {}
                        Act::Explain(kind, id) => fetch.explain(kind, id),
                        Act::Follow(id) => fetch.follow(id),
                        Act::Measure(kind, id) => fetch.measure(&pictures.borrow(), kind, &id),
                        Act::Stop => fetch.stop(),
                        Act::Quit => return Ok(()),
                    }
                }
            }
        }
    }
}
