//! The terminal. Ratatui writes only the cells that have changed, which suits a slow connection.

use crate::output::raw_mode::{RawModeGuard, window_size};
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::terminal::{EnterAlternateScreen, LeaveAlternateScreen};
use ratatui::crossterm::{cursor, execute};
use ratatui::layout::Rect;
use ratatui::{DefaultTerminal, Frame, Terminal, TerminalOptions, Viewport};
use std::io;
use std::mem::ManuallyDrop;

/// Holds the terminal in raw mode on the alternate screen until dropped.
pub(super) struct Screen {
    /// Wrapped in `ManuallyDrop` because its destructor panics if the terminal has hung up.
    terminal: ManuallyDrop<DefaultTerminal>,
    _raw: RawModeGuard,
}

impl Screen {
    /// Takes over the terminal. Returns `None` if there is no terminal.
    pub(super) fn enter() -> Option<Self> {
        // Use a fixed viewport: a serial console reports a size of zero, which `window_size` replaces with a default
        // size.
        let options = TerminalOptions { viewport: Viewport::Fixed(Rect::ZERO) };
        let terminal = Terminal::with_options(CrosstermBackend::new(io::stdout()), options).ok()?;
        let screen = Self { terminal: ManuallyDrop::new(terminal), _raw: RawModeGuard::enable()? };
        execute!(io::stdout(), EnterAlternateScreen).ok()?;
        Some(screen)
    }

    /// Draws a frame at the terminal's current size, and returns its area.
    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame)) -> io::Result<Rect> {
        let size = window_size();
        let area = Rect::new(0, 0, size.columns as u16, size.rows as u16);
        if area != self.terminal.get_frame().area() {
            self.terminal.resize(area)?;
        }
        self.terminal.draw(render).map(|_| area)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = execute!(io::stdout(), cursor::Show, LeaveAlternateScreen);
    }
}
