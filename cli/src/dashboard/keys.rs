//! Reads and decodes key presses from the terminal.

use std::io::{self, Read as _};
use std::thread;
use tokio::sync::mpsc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    Enter,
    Escape,
    Backspace,
    Up,
    Down,
    PageUp,
    PageDown,
    Home,
    End,
    CtrlC,
    CtrlZ,
}

impl Key {
    /// The line that this key moves to from the line `from`, if it is a navigation key. `last` is the last line, and
    /// `height` is the number of visible lines.
    pub(super) fn moved(self, from: usize, last: usize, height: usize) -> Option<usize> {
        let to = match self {
            Self::Up | Self::Char('k') => from.saturating_sub(1),
            Self::Down | Self::Char('j') => from + 1,
            Self::PageUp => from.saturating_sub(height),
            Self::PageDown => from + height,
            Self::Home | Self::Char('g') => 0,
            Self::End | Self::Char('G') => last,
            _ => return None,
        };
        Some(to.min(last))
    }
}

const SEQUENCES: &[(&str, Key)] = &[
    ("\x1b[A", Key::Up),
    ("\x1bOA", Key::Up),
    ("\x1b[B", Key::Down),
    ("\x1bOB", Key::Down),
    ("\x1b[5~", Key::PageUp),
    ("\x1b[6~", Key::PageDown),
    ("\x1b[H", Key::Home),
    ("\x1bOH", Key::Home),
    ("\x1b[1~", Key::Home),
    ("\x1b[F", Key::End),
    ("\x1bOF", Key::End),
    ("\x1b[4~", Key::End),
];

/// Sends each key press until standard input is closed.
pub(super) fn listen() -> io::Result<mpsc::Receiver<Key>> {
    let (sender, receiver) = mpsc::channel(64);
    let listen = move || {
        let (mut stdin, mut buffer) = (io::stdin(), [0; 256]);
        while let Ok(count @ 1..) = stdin.read(&mut buffer) {
            for key in parse(&buffer[..count]) {
                if sender.blocking_send(key).is_err() {
                    return;
                }
            }
        }
    };
    // Reads block, so on one of the runtime's own threads they would delay its shutdown.
    thread::Builder::new().name("keys".into()).spawn(listen)?;
    Ok(receiver)
}

/// Parses the keys from a single read, skipping unknown ones.
fn parse(bytes: &[u8]) -> Vec<Key> {
    let text = String::from_utf8_lossy(bytes);
    let (mut rest, mut keys) = (&*text, Vec::new());
    while let Some(first) = rest.chars().next() {
        if let Some((sequence, key)) = SEQUENCES.iter().find(|(sequence, _)| rest.starts_with(*sequence)) {
            keys.push(*key);
            rest = &rest[sequence.len()..];
            continue;
        }
        let behind = &rest[first.len_utf8()..];
        if first == '\x1b' && behind.starts_with(['[', 'O']) {
            let end = behind[1..].find(|c: char| c.is_ascii_alphabetic() || c == '~');
            rest = end.map_or("", |end| &behind[end + 2..]);
            continue;
        }
        rest = behind;
        keys.extend(match first {
            '\x1b' => Some(Key::Escape),
            '\r' | '\n' => Some(Key::Enter),
            '\x7f' | '\x08' => Some(Key::Backspace),
            '\x03' => Some(Key::CtrlC),
            '\x1a' => Some(Key::CtrlZ),
            other => (!other.is_control()).then_some(Key::Char(other)),
        });
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_one_key_and_unknown_ones_none() {
        assert_eq!(parse(b"\x1b[A\x1bOBx"), [Key::Up, Key::Down, Key::Char('x')]);
        assert_eq!(parse(b"\x1b[1;5Cq\x1b[24~"), [Key::Char('q')]);
        assert_eq!(parse("\x1b".as_bytes()), [Key::Escape]);
        assert_eq!(
            parse("é\r\x7f\x03\x01".as_bytes()),
            [Key::Char('é'), Key::Enter, Key::Backspace, Key::CtrlC]
        );
        assert!(parse(b"\x1b[").is_empty());
    }
}
