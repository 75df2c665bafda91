//! Interactive prompts.

use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::Write as _;
use std::io::{BufRead as _, IsTerminal as _, Read as _, Stdin};

/// Maximum number of bytes read for an answer.
const RESPONSE_MAX: u64 = 64 << 10;

/// Prompts on the terminal. Secret input is not echoed.
///
/// # Errors
/// If there is no terminal; the error includes `hint` as advice.
pub fn prompt_user(cx: &mut Context, prompt: &str, secret: bool, hint: &str) -> Result<String> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        let failure = Failure::usage_error("cannot prompt for input: standard input is not a terminal");
        return Err(failure.with_help(hint).into());
    }
    write!(cx.err, "{prompt}")?;
    cx.err.flush()?;
    let echo_guard = if secret { Some(NoEcho::new(&stdin)?) } else { None };
    let mut line = String::new();
    stdin.lock().take(RESPONSE_MAX).read_line(&mut line).context("cannot read the answer to the prompt")?;
    if echo_guard.is_some() {
        writeln!(cx.err)?;
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Disables terminal echo until dropped.
struct NoEcho<'a>(&'a Stdin, Termios);

impl<'a> NoEcho<'a> {
    fn new(stdin: &'a Stdin) -> Result<Self> {
        let before = tcgetattr(stdin).context("cannot disable terminal echo")?;
        let mut no_echo = before.clone();
        no_echo.local_modes -= LocalModes::ECHO;
        tcsetattr(stdin, OptionalActions::Flush, &no_echo).context("cannot disable terminal echo")?;
        Ok(Self(stdin, before))
    }
}

impl Drop for NoEcho<'_> {
    fn drop(&mut self) {
        // If the terminal has gone, there is nothing to restore.
        let _ = tcsetattr(self.0, OptionalActions::Flush, &self.1);
    }
}
