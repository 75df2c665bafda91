//! Lists refs and downloads packs, with gitprotocol-v2(5) or the original gitprotocol-pack(5). The client claims no
//! objects, so nothing is negotiated.

use crate::limits::REFS_BYTES_MAX;
use crate::remote::{Head, Refs, Remote, Revision};
use crate::transport::Transport;
use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use gix_hash::ObjectId;
use rswarm_https::AddressCheck;
use std::collections::BTreeSet;
use std::ops::Range;

const FLUSH: &str = "0000";
const DELIMITER: &str = "0001";
const MALFORMED: &str = "the server's response is truncated or malformed";
const REF_BYTES_MAX: usize = 512;
const SMALL_BLOB_BYTES_MAX: usize = 1 << 20;
/// The capabilities to request from a server without Git protocol v2, if it offers them. Azure DevOps requires
/// `multi_ack`.
const CAPABILITIES: [&str; 6] =
    ["multi_ack", "multi_ack_detailed", "side-band-64k", "ofs-delta", "shallow", "no-progress"];

/// A Git client for one repository. The caller must apply a timeout to each call.
pub struct Client {
    transport: Transport,
    /// What the server advertised before the first download.
    server: Option<Advertisement>,
}

/// The contents of a download.
pub(crate) struct Want {
    ids: Vec<String>,
    /// Whether to leave out the history of a commit.
    is_shallow: bool,
    filter: Option<Filter>,
}

/// Which blobs a partial clone gets, as in git-rev-list(1).
#[derive(Clone, Copy)]
pub(crate) enum Filter {
    NoBlobs,
    SmallBlobs,
}

/// The error for a request that the server has understood and rejected.
#[derive(Debug)]
pub(crate) struct Refused(String);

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
        Ok(Self { transport: Transport::new(remote, reject_host_address)?, server: None })
    }

    /// Lists the refs that can match `revision`. The server may return others as well.
    pub async fn list_refs(&mut self, revision: &Revision) -> Result<Refs> {
        let prefix = revision.prefix();
        ensure!(is_ref_name(&prefix), "the branch or tag name is invalid");
        let Advertisement { is_version_2, mut refs, .. } = self.discover().await?;
        if is_version_2 {
            let request = command("ls-refs", &["peel", "symrefs", &format!("ref-prefix {prefix}")]);
            let response = self.transport.upload_pack(request, REFS_BYTES_MAX).await?;
            self.for_each_packet(&response, |line| add_ref(&mut refs, &String::from_utf8_lossy(line)))?;
        }
        Ok(refs)
    }

    /// Whether the server filters packs, and sends objects that no ref points to. Protocol v2 has no capability for
    /// the latter, which git always allows there.
    pub(crate) async fn allows_partial_clones(&mut self) -> Result<bool> {
        let server = self.server().await?;
        let sends_any_object = server.is_version_2 || server.has("allow-reachable-sha1-in-want");
        Ok(sends_any_object && (server.has("filter") || server.has("fetch=filter")))
    }

    /// Downloads a pack.
    pub(crate) async fn download(&mut self, want: &Want, bytes_max: usize) -> Result<Bytes> {
        let request = self.server().await?.request(want)?;
        let mut bytes = self.transport.upload_pack(request, bytes_max).await?;

        // Keep only side-band channel 1, which carries the pack, and move it to the front to save a second buffer.
        let mut offset = 0;
        let mut length = 0;
        while let Some(packet) = self.next_packet(&bytes, offset)? {
            offset = packet.end;
            if bytes[packet.clone()].starts_with(b"\x01") {
                bytes.copy_within(packet.start + 1..packet.end, length);
                length += packet.len() - 1;
            }
        }
        bytes.truncate(length);

        // Verify the pack's checksum now, so that corruption in transit is not reported as an invalid commit.
        let (data, checksum) = bytes.split_last_chunk::<20>().context(MALFORMED)?;
        let actual = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, data);
        ensure!(actual.as_ref() == checksum, MALFORMED);
        Ok(bytes.into())
    }

    async fn server(&mut self) -> Result<&Advertisement> {
        let server = match self.server.take() {
            Some(server) => server,
            None => Advertisement { refs: Refs::new(), ..self.discover().await? },
        };
        Ok(self.server.insert(server))
    }

    async fn discover(&mut self) -> Result<Advertisement> {
        let response = self.transport.discover().await?;
        let mut server = Advertisement::default();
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

    fn for_each_packet(&self, response: &[u8], mut visit: impl FnMut(&[u8])) -> Result<()> {
        let mut offset = 0;
        while let Some(packet) = self.next_packet(response, offset)? {
            offset = packet.end;
            visit(&response[packet]);
        }
        Ok(())
    }

    /// Locates the data of the pkt-line at `offset`, unless that ends the response. Fails if the response is truncated,
    /// because a partial list of tags could select an old version.
    fn next_packet(&self, response: &[u8], offset: usize) -> Result<Option<Range<usize>>> {
        let start = offset + 4;
        let header = response.get(offset..start);
        let length = header.and_then(|hex| usize::from_str_radix(str::from_utf8(hex).ok()?, 16).ok());
        let length = length.context(MALFORMED)?;
        let end = offset + length.max(4);
        let data = response.get(start..end).context(MALFORMED)?;
        if let Some(message) = data.strip_prefix(b"ERR ") {
            bail!(Refused(self.transport.sanitize_message(message)));
        }
        if let Some(message) = data.strip_prefix(b"\x03") {
            bail!("the server reported an error: {}", self.transport.sanitize_message(message));
        }
        let is_last = length == 0 && end == response.len();
        Ok((!is_last).then_some(start..end))
    }
}

impl Want {
    /// A ref's commit, without its history.
    pub fn commit(head: &Head, filter: Option<Filter>) -> Self {
        Self { ids: vec![head.object.clone()], is_shallow: true, filter }
    }

    /// Blobs, or trees with all that is below them.
    pub fn objects(ids: &BTreeSet<ObjectId>, filter: Option<Filter>) -> Self {
        Self { ids: ids.iter().map(ObjectId::to_string).collect(), is_shallow: false, filter }
    }
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the server reported an error: {}", self.0)
    }
}

impl std::error::Error for Refused {}

impl Advertisement {
    fn request(&self, want: &Want) -> Result<String> {
        ensure!(
            self.has("shallow") || self.has("fetch=shallow"),
            "the server does not support shallow fetches"
        );
        let mut lines: Vec<String> = want.ids.iter().map(|id| format!("want {id}")).collect();
        if want.is_shallow {
            lines.push("deepen 1".to_owned());
        }
        match want.filter {
            Some(Filter::NoBlobs) => lines.push("filter blob:none".to_owned()),
            Some(Filter::SmallBlobs) => lines.push(format!("filter blob:limit={SMALL_BLOB_BYTES_MAX}")),
            None => {}
        }
        if self.is_version_2 {
            let mut arguments = vec!["ofs-delta", "no-progress"];
            arguments.extend(lines.iter().map(String::as_str));
            arguments.push("done");
            return Ok(command("fetch", &arguments));
        }

        ensure!(self.has("side-band-64k"), "the server lacks the capability side-band-64k");
        let mut shared: Vec<&str> = CAPABILITIES.into_iter().filter(|name| self.has(name)).collect();
        shared.extend(want.filter.map(|_| "filter"));
        if let Some(first) = lines.first_mut() {
            *first = format!("{first} {}", shared.join(" "));
        }
        let packets: String = lines.iter().map(|line| packet(line)).collect();
        Ok(packets + FLUSH + &packet("done"))
    }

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
