//! Key presses from the terminal.

use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use std::{io, thread};
use tokio::sync::mpsc;

/// Returns the line that a navigation key moves to, starting at line `from`. `last` is the last line, and `height` is
/// the number of visible lines.
pub(super) fn navigate(key: KeyCode, from: usize, last: usize, height: usize) -> Option<usize> {
    let to = match key {
        KeyCode::Up | KeyCode::Char('k') => from.saturating_sub(1),
        KeyCode::Down | KeyCode::Char('j') => from + 1,
        KeyCode::PageUp => from.saturating_sub(height),
        KeyCode::PageDown => from + height,
        KeyCode::Home | KeyCode::Char('g') => 0,
        KeyCode::End | KeyCode::Char('G') => last,
        _ => return None,
    };
    Some(to.min(last))
}

/// Spawns a thread that forwards key presses and terminal resizes to the returned channel.
pub(super) fn listen() -> io::Result<mpsc::Receiver<Event>> {
    let (sender, receiver) = mpsc::channel(64);
    let listen = move || -> Option<()> {
        loop {
            let event = event::read().ok()?;
            // Over a slow connection, Escape and the next character can arrive together and be misread as Alt+key.
            if let Event::Key(key) = event
                && key.modifiers.contains(KeyModifiers::ALT)
                && matches!(key.code, KeyCode::Char(_))
            {
                sender.blocking_send(Event::Key(KeyCode::Esc.into())).ok()?;
            }
            sender.blocking_send(event).ok()?;
        }
    };
    // Use a dedicated thread: a blocking read on a runtime thread would delay the runtime's shutdown.
    thread::Builder::new().name("keys".into()).spawn(listen)?;
    Ok(receiver)
}
