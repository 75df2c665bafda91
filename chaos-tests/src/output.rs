//! Output of commands that must finish even if nobody reads it, as in `rswarm lab up 2>&1 | head`.

use std::io::{self, ErrorKind, Write};

/// Like `eprintln!`, which would panic if standard error is closed.
macro_rules! print_progress {
    ($($arguments:tt)*) => {{
        let line = format!($($arguments)*) + "\n";
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    }};
}
pub(crate) use print_progress;

/// Discards output once its reader has gone. Otherwise the command would stop halfway, and exit with 0.
pub(crate) struct IgnoreBrokenPipe<W>(pub W);

impl<W: Write> Write for IgnoreBrokenPipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            flushed => flushed,
        }
    }
}
