//! Questions to the user of a terminal.

use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::Write as _;
use std::io::{BufRead as _, IsTerminal as _, Read as _, Stdin};

/// The most bytes that are read of an answer.
const ANSWER_MAX: u64 = 64 << 10;

/// Asks on the terminal. A secret answer is not shown.
///
/// # Errors
/// Without a terminal, with the advice `instead`.
pub fn ask(cx: &mut Context, question: &str, secret: bool, instead: &str) -> Result<String> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        let failure = Failure::usage("standard input is no terminal, so nobody can be asked");
        return Err(failure.help(instead).into());
    }
    write!(cx.err, "{question}")?;
    cx.err.flush()?;
    let quiet = if secret { Some(Quiet::new(&stdin)?) } else { None };
    let mut line = String::new();
    stdin.lock().take(ANSWER_MAX).read_line(&mut line).context("cannot read the answer")?;
    if quiet.is_some() {
        writeln!(cx.err)?;
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// A terminal that does not show typed characters, until this value is dropped.
struct Quiet<'a>(&'a Stdin, Termios);

impl<'a> Quiet<'a> {
    fn new(stdin: &'a Stdin) -> Result<Self> {
        let before = tcgetattr(stdin).context("cannot silence the terminal")?;
        let mut silent = before.clone();
        silent.local_modes -= LocalModes::ECHO;
        tcsetattr(stdin, OptionalActions::Flush, &silent).context("cannot silence the terminal")?;
        Ok(Self(stdin, before))
    }
}

impl Drop for Quiet<'_> {
    fn drop(&mut self) {
        // If the terminal has gone, there is nothing to restore.
        let _ = tcsetattr(self.0, OptionalActions::Flush, &self.1);
    }
}
