//! A client for QEMU's monitor (QMP), used to pause or reset a VM and to throttle its disk.

use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

/// A live emulator responds immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of response bytes to read.
const RESPONSE_MAX: u64 = 1 << 20;

/// Sends one command to the emulator whose monitor is at `socket`.
pub(super) fn execute(socket: &Path, command: &str, arguments: &Value) -> Result<()> {
    let exchange = || -> Result<()> {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut lines = BufReader::new((&stream).take(RESPONSE_MAX)).lines();
        // The monitor sends a greeting first.
        lines.next().context("the monitor sent no greeting")??;
        for request in
            [json!({"execute": "qmp_capabilities"}), json!({"execute": command, "arguments": arguments})]
        {
            writeln!(&stream, "{request}")?;
            read_response(&mut lines)?;
        }
        Ok(())
    };
    exchange().with_context(|| format!("QEMU command {command} failed"))
}

/// Reads the response; events may precede it.
fn read_response(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> Result<()> {
    for line in lines {
        let response: Value = serde_json::from_str(&line?).context("the response is not JSON")?;
        if response.get("return").is_some() {
            return Ok(());
        }
        if let Some(error) = response.get("error") {
            bail!("{}", error["desc"].as_str().unwrap_or("unknown error"));
        }
    }
    bail!("the monitor closed the connection without a response")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> Result<()> {
        read_response(&mut lines.iter().map(|line| Ok((*line).to_owned())))
    }

    #[test]
    fn a_response_is_distinguished_from_events_and_errors() {
        assert!(parse(&[r#"{"event":"STOP"}"#, r#"{"return":{}}"#]).is_ok());
        let rejected = parse(&[r#"{"error":{"class":"GenericError","desc":"no such device"}}"#]).unwrap_err();
        assert_eq!(rejected.to_string(), "no such device");
        assert!(parse(&[r#"{"event":"STOP"}"#]).is_err() && parse(&["nonsense"]).is_err());
    }
}
