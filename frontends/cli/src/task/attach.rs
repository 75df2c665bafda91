//! `rswarm attach web.1`

use super::exec::forward_resizes;
use super::input::{FlowControlCredit, forward_stdin};
use super::{input_message, open_task_stream, relay_output};
use crate::output::raw_mode::{RawModeGuard, window_size};
use crate::stack::short_names::expand_to_task;
use crate::{Context, ExitStatus, IntoMessage, SilentExit, pb};
use anyhow::{Context as _, Result, bail};
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use std::io::{IsTerminal, Write as _};
use std::str::FromStr;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tonic::Streaming;

/// The signals that `--sig-proxy` forwards to the task, as (number on this OS, number on Linux).
const PROXIED_SIGNALS: [(i32, i32); 7] = [
    (nix::libc::SIGHUP, 1),
    (nix::libc::SIGINT, 2),
    (nix::libc::SIGQUIT, 3),
    (nix::libc::SIGTERM, 15),
    (nix::libc::SIGUSR1, 10),
    (nix::libc::SIGUSR2, 12),
    (nix::libc::SIGCONT, 18),
];

/// The number of interrupts after which this command exits, even if the task ignores them.
const INTERRUPTIONS_MAX: usize = 3;

/// Attach local standard input, output and error to a running task
#[derive(Debug, clap::Args)]
pub struct Attach {
    /// Do not forward standard input
    #[arg(long)]
    no_stdin: bool,
    /// Forward signals to the task
    #[arg(long, num_args = 0..=1, default_value = "true", default_missing_value = "true", require_equals = true,
          action = clap::ArgAction::Set)]
    sig_proxy: bool,
    /// Key sequence for detaching from the task (requires a terminal on standard input)
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: KeySequence,
    /// Task name (such as `web.1`), ID or ID prefix, or a service to use its first running task
    task: String,
}

/// A key sequence, such as `ctrl-p,ctrl-q`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySequence(Vec<u8>);

impl FromStr for KeySequence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let key = |word: &str| match (word.strip_prefix("ctrl-").map(str::as_bytes), word.as_bytes()) {
            (Some(&[letter @ (b'a'..=b'z' | b'@' | b'[' | b'\\' | b']' | b'^' | b'_')]), _) => {
                Ok(letter.to_ascii_uppercase() - b'@')
            }
            (None, &[byte]) => Ok(byte),
            _ => Err(format!(
                "invalid key `{word}`: expected a comma-separated list of characters or ctrl-LETTER"
            )),
        };
        if text.is_empty() {
            return Ok(Self(Vec::new()));
        }
        text.split(',').map(key).collect::<Result<_, _>>().map(Self)
    }
}

/// Finds the detach sequence in the input. Bytes that may start it are held back.
struct DetachKeyMatcher {
    keys: Vec<u8>,
    /// The number of keys in the sequence that have matched so far.
    matched_keys: usize,
}

impl DetachKeyMatcher {
    /// Returns the bytes to forward, and whether the complete detach sequence followed them.
    fn feed(&mut self, bytes: &[u8]) -> (Vec<u8>, bool) {
        let mut out = Vec::with_capacity(bytes.len());
        for byte in bytes {
            let mut pending = self.keys[..self.matched_keys].to_vec();
            pending.push(*byte);
            // The sequence may restart within a partial match, such as `a,b` in `a,a,b`.
            let match_start = (0..pending.len()).find(|from| self.keys.starts_with(&pending[*from..]));
            let flushed = match_start.unwrap_or(pending.len());
            out.extend_from_slice(&pending[..flushed]);
            self.matched_keys = pending.len() - flushed;
            if self.matched_keys > 0 && self.matched_keys == self.keys.len() {
                return (out, true);
            }
        }
        (out, false)
    }
}

/// How an attached session ends without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEnd {
    /// The task exited successfully.
    Done,
    /// The user has detached.
    Detached,
}

impl Attach {
    /// Creates the options for attaching to a task that this command has just started.
    pub fn for_task(task: String, stdin: bool, sig_proxy: bool, detach_keys: KeySequence) -> Self {
        Self { no_stdin: !stdin, sig_proxy, detach_keys, task }
    }

    /// Prints the task's output until it exits, and exits with the same code.
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        self.task = expand_to_task(cx, &mut client, &self.task).await?;
        self.listen(cx).await.map(drop)
    }

    /// Prints the task's output until it exits or the user detaches.
    pub async fn listen(self, cx: &mut Context) -> Result<SessionEnd> {
        let with_stdin = !self.no_stdin;
        let terminal = std::io::stdin().is_terminal() && with_stdin;
        let size = (std::io::stdout().is_terminal() || terminal).then(window_size);
        let has_window_size = size.is_some();
        let stream_options = pb::AttachStream { stdin: with_stdin, size };
        let (sender, mut output) =
            open_task_stream(&mut cx.client().await?, &self.task, StreamKind::Attach(stream_options)).await?;
        let credit = FlowControlCredit::default();
        let pb::TaskStreams { tty, stdin } = wait_until_attached(&self.task, &mut output, &credit).await?;
        // Put the local terminal in raw mode only if the task has a TTY.
        let _raw = (terminal && tty).then(RawModeGuard::enable).flatten();
        if tty && has_window_size {
            tokio::spawn(forward_resizes(sender.clone()));
        }
        let (interrupt_sender, mut interrupted) = mpsc::channel(1);
        if self.sig_proxy {
            for (local, remote) in PROXIED_SIGNALS {
                tokio::spawn(forward_signal(local, remote, sender.clone()));
            }
            tokio::spawn(count_interruptions(interrupt_sender));
        }
        let (detach, mut detached) = mpsc::channel(1);
        if stdin {
            let keys = if terminal { self.detach_keys.0.clone() } else { Vec::new() };
            let sender = sender.clone();
            let credit = credit.clone();
            let forward = move || {
                let mut matcher = DetachKeyMatcher { keys, matched_keys: 0 };
                if forward_stdin(&sender, &credit, |bytes| matcher.feed(bytes)) {
                    let _ = detach.blocking_send(());
                }
            };
            std::thread::Builder::new().name("stdin".into()).spawn(forward)?;
        }
        tokio::select! {
            Some(()) = detached.recv() => {
                writeln!(cx.err, "read escape sequence")?;
                Ok(SessionEnd::Detached)
            }
            Some(()) = interrupted.recv() => bail!(SilentExit(ExitStatus::Interrupted as u8)),
            ended = relay_output(cx, &self.task, "the task", &mut output, &credit) => ended.map(|()| SessionEnd::Done),
        }
    }
}

/// Waits until the daemon is attached to the task, and returns the task's streams.
async fn wait_until_attached(
    task: &str,
    output: &mut Streaming<pb::EnterOutput>,
    credit: &FlowControlCredit,
) -> Result<pb::TaskStreams> {
    let mut streams = pb::TaskStreams::default();
    loop {
        let message = output.message().await.into_message();
        match message.with_context(|| task.to_owned())?.and_then(|message| message.what) {
            Some(Output::Streams(received)) => streams = received,
            Some(Output::Credit(bytes)) => credit.grant(bytes),
            Some(Output::Opened(_)) => return Ok(streams),
            Some(_) => {}
            None => bail!("{task}: the node closed the connection"),
        }
    }
}

async fn forward_signal(local: i32, remote: i32, sender: mpsc::Sender<pb::EnterInput>) {
    let Ok(mut signals) = signal(SignalKind::from_raw(local)) else { return };
    while signals.recv().await.is_some() {
        if sender.send(input_message(Input::Signal(remote))).await.is_err() {
            return;
        }
    }
}

/// Notifies `interrupt_sender` after [`INTERRUPTIONS_MAX`] interrupts. One more interrupt exits the process.
async fn count_interruptions(interrupt_sender: mpsc::Sender<()>) {
    let Ok(mut signals) = signal(SignalKind::interrupt()) else { return };
    for _ in 0..INTERRUPTIONS_MAX {
        if signals.recv().await.is_none() {
            return;
        }
    }
    let _ = interrupt_sender.send(()).await;
    if signals.recv().await.is_some() {
        std::process::exit(ExitStatus::Interrupted as i32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_third_interruption_frees_the_terminal() {
        let mut signals = signal(SignalKind::interrupt()).expect("a handler");
        let (interrupt_sender, mut interrupted) = mpsc::channel(1);
        let counting = tokio::spawn(count_interruptions(interrupt_sender));
        tokio::task::yield_now().await;
        for _ in 0..INTERRUPTIONS_MAX {
            assert!(interrupted.try_recv().is_err(), "the task may still heed it");
            nix::sys::signal::raise(nix::sys::signal::Signal::SIGINT).expect("it is handled");
            signals.recv().await.expect("it arrives");
            tokio::task::yield_now().await;
        }
        assert_eq!(interrupted.recv().await, Some(()));
        counting.abort();
    }

    #[test]
    fn signals_are_sent_with_their_linux_numbers() {
        assert!(PROXIED_SIGNALS.iter().all(|(local, remote)| local == remote));
    }

    #[test]
    fn keys_are_read_as_in_docker() {
        assert_eq!("ctrl-p,ctrl-q".parse(), Ok(KeySequence(vec![16, 17])));
        assert_eq!("a,ctrl-@,ctrl-[".parse(), Ok(KeySequence(vec![b'a', 0, 27])));
        assert_eq!("".parse(), Ok(KeySequence(Vec::new())));
        for last_error in ["ctrl-", "ctrl-1", "ab", "ctrl-p,"] {
            assert!(last_error.parse::<KeySequence>().is_err(), "{last_error}");
        }
    }

    #[test]
    fn detach_keys_are_detected_across_reads_without_losing_input() {
        let mut matcher = DetachKeyMatcher { keys: vec![16, 17], matched_keys: 0 };
        assert_eq!(matcher.feed(b"ab\x10"), (b"ab".to_vec(), false));
        assert_eq!(matcher.feed(b"c"), (b"\x10c".to_vec(), false));
        assert_eq!(matcher.feed(b"\x10\x10"), (b"\x10".to_vec(), false));
        assert_eq!(matcher.feed(b"\x11rest"), (Vec::new(), true));
        let mut none = DetachKeyMatcher { keys: Vec::new(), matched_keys: 0 };
        assert_eq!(none.feed(b"\x10\x11"), (b"\x10\x11".to_vec(), false));
    }

    #[test]
    fn detach_sequences_with_repeated_keys_are_detected() {
        let matcher = |text: &[u8]| DetachKeyMatcher { keys: b"aab".to_vec(), matched_keys: 0 }.feed(text);
        assert_eq!(matcher(b"aaab"), (b"a".to_vec(), true));
        assert_eq!(matcher(b"aacaab"), (b"aac".to_vec(), true));
        assert_eq!(matcher(b"xaa"), (b"x".to_vec(), false));
    }
}
