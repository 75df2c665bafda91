//! A test's DNS zone: a directory with a file per TXT record, named after its value and containing its name.

use super::Sandbox;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use std::fs;
use std::path::PathBuf;
use tokio::net::UdpSocket;

#[derive(Clone)]
pub struct Zone(PathBuf);

impl Zone {
    /// Opens a sandbox's zone, creating it if needed.
    pub fn of(sandbox: &Sandbox) -> Self {
        let directory = sandbox.path("zone");
        fs::create_dir_all(&directory).expect("a directory");
        Self(directory)
    }

    /// Its directory.
    pub fn path(&self) -> &str {
        self.0.to_str().expect("a UTF-8 path")
    }

    /// The values of all TXT records.
    pub fn txt_values(&self) -> Vec<String> {
        let files = fs::read_dir(&self.0).expect("the directory is there").flatten();
        files.filter_map(|file| file.file_name().into_string().ok()).collect()
    }

    /// The name of the record with this value.
    pub fn name(&self, text: &str) -> Option<String> {
        fs::read_to_string(self.0.join(text)).ok().map(|name| name.trim_end_matches(['\n', '.']).to_owned())
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.0.join(text), name).expect("a record");
    }

    pub fn remove(&self, text: &str) {
        fs::remove_file(self.0.join(text)).expect("a record");
    }

    /// Whether a host has the DNS-01 record for this challenge response.
    pub fn has_challenge_record(&self, host: &str, response: &str) -> bool {
        let text = URL_SAFE_NO_PAD.encode(digest(&SHA256, response.as_bytes()));
        let domain = host.strip_prefix("*.").unwrap_or(host);
        self.name(&text).is_some_and(|name| name == format!("_acme-challenge.{domain}"))
    }
}

/// Serves the TXT records on port 53, regardless of the queried name.
pub async fn serve(zone: Zone) {
    let socket = UdpSocket::bind("127.0.0.1:53").await.expect("the port is free");
    let mut query = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut query).await {
        let texts = zone.txt_values();
        let mut response = query[..length].to_vec();
        // Set the flags of an authoritative response, and the record count.
        response[2] = 0x84;
        response[7] = u8::try_from(texts.len()).expect("few records");
        for text in texts {
            let length = u8::try_from(text.len()).expect("a short text");
            // A pointer to the queried name, type TXT, class IN, a TTL of 60 seconds, and the data length.
            response.extend([0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 60, 0, length + 1, length]);
            response.extend(text.into_bytes());
        }
        let _ = socket.send_to(&response, client).await;
    }
}
