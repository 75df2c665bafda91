//! The journald log driver. It uses the native protocol, with one datagram per entry. If journald is too slow or
//! restarts, entries are dropped and counted.

use std::os::unix::net::UnixDatagram;

use rswarm_shim::protocol::JOURNAL_SOCKET;

use crate::stream::Stream;

pub struct JournaldWriter {
    socket: Option<UnixDatagram>,
    /// Fields that are the same in every entry, already encoded.
    common_fields: Vec<u8>,
    dropped_bytes: u64,
}

impl JournaldWriter {
    pub fn open(fields: &[(String, String)]) -> Self {
        let socket = UnixDatagram::unbound().ok();
        let socket = socket.filter(|socket| socket.set_nonblocking(true).is_ok());
        let mut encoded = Vec::new();
        for (name, value) in fields {
            append_field(&mut encoded, name, value.as_bytes());
        }
        Self { socket, common_fields: encoded, dropped_bytes: 0 }
    }

    pub fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    /// Sends a line as one journal entry. `partial` means that the line continues in the next entry.
    pub fn write(&mut self, stream: Stream, text: &[u8], partial: bool) {
        let entry = encode_entry(&self.common_fields, stream, text, partial);
        let sent = self.socket.as_ref().is_some_and(|socket| socket.send_to(&entry, JOURNAL_SOCKET).is_ok());
        if !sent {
            self.dropped_bytes += text.len() as u64;
        }
    }
}

fn encode_entry(fields: &[u8], stream: Stream, text: &[u8], partial: bool) -> Vec<u8> {
    // Syslog priorities: `err` for standard error, `info` for standard output.
    let priority: &[u8] = if stream == Stream::Stderr { b"3" } else { b"6" };
    let mut entry = fields.to_vec();
    append_field(&mut entry, "PRIORITY", priority);
    if partial {
        append_field(&mut entry, "CONTAINER_PARTIAL_MESSAGE", b"true");
    }
    append_field(&mut entry, "MESSAGE", text);
    entry
}

/// Appends `NAME=value` and a newline. A value that contains a newline is length-prefixed.
fn append_field(entry: &mut Vec<u8>, name: &str, value: &[u8]) {
    entry.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        entry.push(b'\n');
        entry.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        entry.push(b'=');
    }
    entry.extend_from_slice(value);
    entry.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_fields_can_hold_binary_values() {
        let mut fields = Vec::new();
        append_field(&mut fields, "A", b"b=c");
        append_field(&mut fields, "D", b"e\nf");
        assert_eq!(fields, b"A=b=c\nD\n\x03\0\0\0\0\0\0\0e\nf\n");
        assert_eq!(encode_entry(b"X=y\n", Stream::Stderr, b"oh", false), b"X=y\nPRIORITY=3\nMESSAGE=oh\n");
        let part = encode_entry(b"", Stream::Stdout, b"oh", true);
        assert_eq!(part, b"PRIORITY=6\nCONTAINER_PARTIAL_MESSAGE=true\nMESSAGE=oh\n");
    }
}
