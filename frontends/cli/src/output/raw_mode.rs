//! The local terminal of an interactive command: its size, and raw mode.

use crate::pb;
use rustix::termios::{self, OptionalActions, Termios};

pub(crate) fn window_size() -> pb::WindowSize {
    let sizes = [termios::tcgetwinsize(std::io::stdout()), termios::tcgetwinsize(std::io::stdin())];
    let size = sizes.into_iter().flatten().find(|size| size.ws_row > 0 && size.ws_col > 0);
    let (rows, columns) = size.map_or((24, 80), |size| (size.ws_row, size.ws_col));
    pb::WindowSize { rows: rows.into(), columns: columns.into() }
}

/// Keeps the terminal in raw mode, and restores its previous settings on drop.
pub(crate) struct RawModeGuard(Termios);

impl RawModeGuard {
    pub(crate) fn enable() -> Option<Self> {
        let before = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut raw = before.clone();
        raw.make_raw();
        termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self(before))
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        let _ = termios::tcsetattr(std::io::stdin(), OptionalActions::Drain, &self.0);
    }
}
