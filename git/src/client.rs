//! Lists refs and downloads one commit, with gitprotocol-v2(5) or the original gitprotocol-pack(5). The client has no
//! objects, so nothing is negotiated.

use crate::limits::{DOWNLOAD_BYTES_MAX, REFS_BYTES_MAX};
use crate::remote::{Head, Refs, Remote, Revision};
use crate::transport::Transport;
use anyhow::{Context as _, Result, bail, ensure};
use rswarm_https::AddressCheck;

const FLUSH: &str = "0000";
const DELIMITER: &str = "0001";
const MALFORMED: &str = "the server's response is truncated or malformed";
const REF_BYTES_MAX: usize = 512;
/// The capabilities to request from a server without Git protocol v2, if it offers them. Azure DevOps requires
/// `multi_ack`.
const CAPABILITIES: [&str; 6] =
    ["multi_ack", "multi_ack_detailed", "side-band-64k", "ofs-delta", "shallow", "no-progress"];

/// A Git client for one repository. The caller must apply a timeout to each call.
pub struct Client(Transport);

#[derive(Default)]
struct Advertisement {
    is_version_2: bool,
    capabilities: Vec<String>,
    /// The advertised refs. Empty in protocol v2, where `ls-refs` lists them.
    refs: Refs,
}

impl Client {
    /// Checks the settings, and reads the system's CA certificates and proxy variables.
    pub fn new(remote: Remote, reject_host_address: AddressCheck) -> Result<Self> {
        Transport::new(remote, reject_host_address).map(Self)
    }

    /// Lists the refs that can match `revision`. The server may return others as well.
    pub async fn list_refs(&mut self, revision: &Revision) -> Result<Refs> {
        let prefix = revision.prefix();
        ensure!(is_ref_name(&prefix), "the branch or tag name is invalid");
        let Advertisement { is_version_2, mut refs, .. } = self.discover().await?;
        if is_version_2 {
            let request = command("ls-refs", &["peel", "symrefs", &format!("ref-prefix {prefix}")]);
            let response = self.0.upload_pack(request, REFS_BYTES_MAX).await?;
            self.for_each_packet(&response, |line| add_ref(&mut refs, &String::from_utf8_lossy(line)))?;
        }
        Ok(refs)
    }

    /// Downloads a pack with the ref's commit and files, without its history.
    pub async fn download(&mut self, head: &Head) -> Result<Vec<u8>> {
        let (server, want) = (self.discover().await?, format!("want {}", head.object));
        ensure!(
            server.has("shallow") || server.has("fetch=shallow"),
            "the server does not support shallow fetches"
        );
        let request = if server.is_version_2 {
            command("fetch", &["ofs-delta", "no-progress", "deepen 1", &want, "done"])
        } else {
            ensure!(server.has("side-band-64k"), "the server lacks the capability side-band-64k");
            let shared = Vec::from_iter(CAPABILITIES.into_iter().filter(|name| server.has(name))).join(" ");
            packet(&format!("{want} {shared}")) + &packet("deepen 1") + FLUSH + &packet("done")
        };
        let response = self.0.upload_pack(request, DOWNLOAD_BYTES_MAX).await?;
        let mut pack = Vec::with_capacity(response.len());
        // Keep only side-band channel 1, which carries the pack data, and skip the text lines before it.
        self.for_each_packet(&response, |data| pack.extend(data.strip_prefix(b"\x01").unwrap_or_default()))?;
        // Verify the pack's checksum now, so that corruption in transit is not reported as an invalid commit.
        let (data, checksum) = pack.split_last_chunk::<20>().context(MALFORMED)?;
        let actual = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, data);
        ensure!(actual.as_ref() == checksum, MALFORMED);
        Ok(pack)
    }

    async fn discover(&mut self) -> Result<Advertisement> {
        let (response, mut server) = (self.0.discover().await?, Advertisement::default());
        self.for_each_packet(&response, |line| {
            let line = String::from_utf8_lossy(line).replace('\0', " ");
            server.is_version_2 |= line.trim_end() == "version 2";
            let capabilities = line.split_whitespace().skip(if server.is_version_2 { 0 } else { 2 });
            server.capabilities.extend(capabilities.map(str::to_owned));
            server.capabilities.truncate(1000);
            add_ref(&mut server.refs, &line);
        })?;
        ensure!(!server.has("object-format=sha256"), "SHA-256 repositories are not supported");
        Ok(server)
    }

    /// Visits the pkt-lines of a response. Fails if it is truncated, because a partial list of tags could select an old
    /// version.
    fn for_each_packet(&self, mut rest: &[u8], mut visit: impl FnMut(&[u8])) -> Result<()> {
        loop {
            let length =
                rest.get(..4).and_then(|hex| usize::from_str_radix(str::from_utf8(hex).ok()?, 16).ok());
            let length = length.context(MALFORMED)?;
            let data = rest.get(4..length.max(4)).context(MALFORMED)?;
            if let Some(message) = data.strip_prefix(b"ERR ").or(data.strip_prefix(b"\x03")) {
                bail!("the server reported an error: {}", self.0.sanitize_message(message));
            }
            rest = &rest[length.max(4)..];
            if length == 0 && rest.is_empty() {
                return Ok(());
            }
            visit(data);
        }
    }
}

impl Advertisement {
    fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|it| it == capability)
    }
}

/// Whether the text is a full SHA-1 object ID.
pub fn is_object_id(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_ref_name(text: &str) -> bool {
    text.len() <= REF_BYTES_MAX && !text.contains(|c: char| c == ' ' || c.is_control())
}

/// Adds the ref that a line of either protocol describes, if any.
fn add_ref(refs: &mut Refs, line: &str) {
    let mut fields = line.split_ascii_whitespace();
    let Some(id) = fields.next().filter(|id| is_object_id(id)) else { return };
    let Some(name) = fields.next().filter(|name| is_ref_name(name)) else { return };
    if let Some(tag) = name.strip_suffix("^{}") {
        return refs.get_mut(tag).into_iter().for_each(|tag| tag.commit = id.to_owned());
    }
    let attribute = |prefix: &str| fields.clone().find_map(|field| field.strip_prefix(prefix));
    let target = attribute("symref-target:").or(attribute("symref=HEAD:"));
    let reference = target.filter(|target| name == "HEAD" && is_ref_name(target)).unwrap_or(name).to_owned();
    let commit = attribute("peeled:").filter(|id| is_object_id(id)).unwrap_or(id).to_owned();
    refs.insert(name.to_owned(), Head { reference, object: id.to_owned(), commit });
}

fn packet(line: &str) -> String {
    format!("{:04x}{line}\n", line.len() + 5)
}

fn command(name: &str, arguments: &[&str]) -> String {
    let arguments: String = arguments.iter().copied().map(packet).collect();
    packet(&format!("command={name}")) + DELIMITER + &arguments + FLUSH
}
