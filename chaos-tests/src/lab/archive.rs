//! Saves a lab's node disks and record as a compressed tar archive, and loads it. A loaded lab boots as if it had
//! lost power when it was saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            ffi::OsStrExt,
            fs::{FileTypeExt, MetadataExt, OpenOptionsExt},
        },
    },
    path::{Component, Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, XattrFlags};
use serde::{Deserialize, Serialize};
use tar::{Archive, Builder, EntryType, Header};

use super::{
    Lab, NodeConfig, Progress, disks,
    record::{self, Cut, DegradedLink, NodeRecord, Record, Subnet},
    vm::Backend,
};

/// The format version, incremented when older binaries could not load a saved lab.
const FORMAT_VERSION: u32 = 1;
/// The first entry, which the others depend on.
const MANIFEST: &str = "lab.json";
/// The maximum size of a valid manifest.
const MANIFEST_MAX: u64 = 4 << 20;
/// The prefix of extended attributes in the archive. Values are hex-encoded, because the tar reader treats a line
/// feed as the end of a value.
const XATTR_PREFIX: &str = "RSWARM.xattr.";
/// Linux's size limit for an extended attribute.
const XATTR_MAX: usize = 64 << 10;
/// The chunk size for detecting holes in sparse files.
const CHUNK_SIZE: usize = 64 << 10;
const DEBIAN_UNSUPPORTED: &str =
    "labs of Debian nodes cannot be saved or loaded: their disks depend on a base image on the same machine";

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    format: u32,
    name: String,
    subnet: Subnet,
    backend: Backend,
    cuts: BTreeSet<Cut>,
    links: Vec<DegradedLink>,
    nodes: Vec<NodeRecord>,
    #[serde(default)]
    internet: bool,
    #[serde(default)]
    config: Option<NodeConfig>,
}

/// The name of the lab in a file.
pub fn saved_name(from: &Path) -> Result<String> {
    let file = File::open(from).with_context(|| format!("cannot open {}", from.display()))?;
    let mut archive = Archive::new(decoder(file)?);
    Ok(read_manifest(&mut archive.entries().context("not a tar archive")?)
        .with_context(|| not_a_lab(from))?
        .name)
}

fn not_a_lab(path: &Path) -> String {
    format!("{} is not an archive created by `rswarm lab save`", path.display())
}

fn decoder(file: File) -> Result<impl Read> {
    zstd::stream::read::Decoder::new(BufReader::with_capacity(1 << 20, file)).context("cannot decompress")
}

fn read_manifest<R: Read>(entries: &mut tar::Entries<'_, R>) -> Result<Manifest> {
    let first = entries.next().context("the archive is empty")??;
    ensure!(first.path()?.as_os_str() == MANIFEST, "the first entry is not {MANIFEST}");
    ensure!(first.size() <= MANIFEST_MAX, "{MANIFEST} is too long");
    let manifest: Manifest =
        serde_json::from_reader(first).with_context(|| format!("{MANIFEST} is damaged"))?;
    ensure!(manifest.format == FORMAT_VERSION, "the archive was written by another version of rswarm");
    record::check_name(&manifest.name)?;
    let mut numbers = BTreeSet::new();
    for node in &manifest.nodes {
        let has_valid_name = node.name == format!("n{}", node.number);
        let has_valid_number = (1..=record::NODES_MAX).contains(&node.number) && numbers.insert(node.number);
        ensure!(has_valid_name && has_valid_number, "invalid node \"{}\"", node.name);
    }
    ensure!(!manifest.nodes.is_empty(), "the archive has no nodes");
    Ok(manifest)
}

impl Lab {
    /// Writes the lab into a file. Every node must be off or paused.
    pub fn save(&self, to: &Path, progress: Progress<'_>) -> Result<()> {
        let _lock = self.lock()?;
        let record = self.record()?;
        if record.daemon.is_some() {
            bail!("cannot save lab \"{}\": its nodes run a command other than the rswarm daemon", self.name);
        }
        ensure!(!record.backend.is_debian(), "{DEBIAN_UNSUPPORTED}");
        let is_running = |node: &&NodeRecord| {
            node.init.is_some_and(|init| init.is_alive() && !self.is_paused(record.backend, node, init))
        };
        let running: Vec<&str> =
            record.nodes.iter().filter(is_running).map(|node| node.name.as_str()).collect();
        if !running.is_empty() {
            let nodes = running.join(" ");
            bail!(
                "cannot save running nodes ({nodes}): run `rswarm lab pause --name {} {nodes}` first",
                self.name
            );
        }
        let manifest = Manifest {
            format: FORMAT_VERSION,
            name: record.name.clone(),
            subnet: record.subnet.context("the lab has no network yet")?,
            backend: record.backend,
            cuts: record.cuts.clone(),
            links: record.links.clone(),
            internet: record.internet,
            config: record.config.clone(),
            nodes: record.nodes.iter().map(|node| NodeRecord { init: None, ..node.clone() }).collect(),
        };
        let temp_path = {
            let mut name = to.file_name().context("the path has no file name")?.to_owned();
            name.push(".part");
            to.with_file_name(name)
        };
        let written = self
            .write_archive(&temp_path, &manifest, progress)
            .and_then(|()| Ok(fs::rename(&temp_path, to)?));
        written
            .inspect_err(|_| {
                // Best effort: half an archive is of no use.
                let _ = fs::remove_file(&temp_path);
            })
            .with_context(|| format!("cannot write {}", to.display()))
    }

    fn write_archive(&self, temp_path: &Path, manifest: &Manifest, progress: Progress<'_>) -> Result<()> {
        // The archive holds the nodes' keys, so it must not inherit the mode of a leftover file.
        let _ = fs::remove_file(temp_path);
        let file = File::options().write(true).create_new(true).mode(0o600).open(temp_path)?;
        let out = BufWriter::with_capacity(1 << 20, file.try_clone()?);
        let mut encoder = zstd::stream::write::Encoder::new(out, 3)?;
        encoder.include_checksum(true)?;
        let mut archive = Builder::new(encoder);
        let text = serde_json::to_vec_pretty(manifest)?;
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        archive.append_data(&mut header, MANIFEST, text.as_slice())?;
        for node in &manifest.nodes {
            progress(&node.name, "saving");
            let mut writer = ArchiveWriter { archive: &mut archive, seen: BTreeMap::new() };
            writer.append_tree(&self.directory.join(&node.name), Path::new(&node.name))?;
        }
        archive.into_inner()?.finish()?.into_inner().map_err(|error| error.into_error())?;
        Ok(file.sync_all()?)
    }

    /// Creates a lab from an archive, under its saved name or another, and powers on all nodes. If the original lab
    /// still uses its subnet, the host has no link to the new one.
    pub fn load(
        base: &Path,
        name: &str,
        from: &Path,
        program: &Path,
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<Self> {
        record::check_name(name)?;
        super::require_root()?;
        let file = File::open(from).with_context(|| format!("cannot open {}", from.display()))?;
        let mut archive = Archive::new(decoder(file)?);
        let mut entries = archive.entries().context("not a tar archive").with_context(|| not_a_lab(from))?;
        let manifest = read_manifest(&mut entries).with_context(|| not_a_lab(from))?;
        ensure!(!manifest.backend.is_debian(), "{DEBIAN_UNSUPPORTED}");
        manifest.backend.check()?;
        let mut lab = Self::with_directory(base, name)?;
        let lock = lab.lock()?;
        if Record::read(&lab.directory)?.is_some() {
            bail!(
                "lab \"{name}\" already exists: choose another --name, or run `rswarm lab down --name {name}` first"
            );
        }
        lab.owned = true;
        let program = fs::canonicalize(program)
            .with_context(|| format!("cannot find the binary {}", program.display()))?;
        let mut record = Record::new(name, program, None)?;
        record.backend = manifest.backend;
        record.internet = manifest.internet;
        record.config = manifest.config;
        record.subnet = Some(manifest.subnet);
        record.nodes = manifest.nodes.into_iter().map(|node| NodeRecord { init: None, ..node }).collect();
        let has_node = |node: &String| record.nodes.iter().any(|recorded| recorded.name == *node);
        let cuts = manifest.cuts.into_iter().filter(|cut| has_node(&cut.from) && has_node(&cut.to));
        let links = manifest.links.into_iter().filter(|link| has_node(&link.from) && has_node(&link.to));
        record.cuts = cuts.collect();
        record.links = links.collect();
        record.write(&lab.directory)?;
        for node in &record.nodes {
            let state = lab.directory.join(&node.name).join("state");
            record::create_private_directory(&state)?;
            disks::ensure_mounted(&state, node)?;
        }
        progress(name, "restoring disks");
        if record.internet {
            progress(name, "has Internet access, as when it was saved");
        }
        let root = rustix::fs::open(
            &lab.directory,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        for entry in entries {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let mut entry = entry.with_context(|| format!("{} is damaged", from.display()))?;
            let path = entry.path()?.into_owned();
            let is_in_node = matches!(path.components().next(), Some(Component::Normal(first))
                if record.nodes.iter().any(|node| first == OsStr::new(&node.name)));
            ensure!(is_in_node, "{}: unexpected entry {}", not_a_lab(from), path.display());
            extract_entry(&root, &path, &mut entry)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        lab.restore_network(&mut record, progress)?;
        let names: Vec<String> = record.nodes.iter().map(|node| node.name.clone()).collect();
        lab.boot_all(&mut record, &names, progress, interrupted)?;
        record.write(&lab.directory)?;
        drop(lock);
        Ok(lab)
    }

    /// Connects the lab to its saved subnet, detached from the host if the original lab still uses that subnet.
    fn restore_network(&self, record: &mut Record, progress: Progress<'_>) -> Result<()> {
        if let Err(error) = self.connect(record) {
            let Some(switch) = record.switch.filter(|switch| switch.is_alive()) else { return Err(error) };
            record.detached = true;
            progress(
                &self.name,
                "its subnet is already in use, so its nodes are reachable only through `rswarm lab exec`",
            );
            self.connect_switch(record, switch)?;
        }
        record.write(&self.directory)
    }
}

/// An archive being written, and the hard-linked files already in it.
struct ArchiveWriter<'a, W: io::Write> {
    archive: &'a mut Builder<W>,
    seen: BTreeMap<(u64, u64), PathBuf>,
}

impl<W: io::Write> ArchiveWriter<'_, W> {
    fn append_tree(&mut self, from: &Path, to: &Path) -> Result<()> {
        self.append_entry(from, to).with_context(|| format!("cannot save {}", from.display()))?;
        if !fs::symlink_metadata(from)?.is_dir() {
            return Ok(());
        }
        let mut names: Vec<_> = fs::read_dir(from)?
            .map(|entry| entry.map(|dir_entry| dir_entry.file_name()))
            .collect::<Result<_, _>>()?;
        names.sort();
        names.iter().try_for_each(|name| self.append_tree(&from.join(name), &to.join(name)))
    }

    fn append_entry(&mut self, from: &Path, to: &Path) -> Result<()> {
        let metadata = fs::symlink_metadata(from)?;
        let kind = metadata.file_type();
        if kind.is_socket() {
            // The listener of a saved socket is gone.
            return Ok(());
        }
        let mut header = Header::new_gnu();
        header.set_metadata(&metadata);
        if metadata.nlink() > 1 && !kind.is_dir() {
            if let Some(first) = self.seen.get(&(metadata.dev(), metadata.ino())) {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return Ok(self.archive.append_link(&mut header, to, first)?);
            }
            self.seen.insert((metadata.dev(), metadata.ino()), to.to_owned());
        }
        let attributes = read_xattrs(from)?;
        let pax_records: Vec<(String, String)> =
            attributes.iter().map(|(name, value)| (format!("{XATTR_PREFIX}{name}"), hex(value))).collect();
        if !pax_records.is_empty() {
            let pairs = pax_records.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
            self.archive.append_pax_extensions(pairs)?;
        }
        if kind.is_file() {
            let file = File::open(from)?;
            header.set_size(metadata.len());
            // A file does not change while its node is frozen or off.
            return Ok(self.archive.append_data(&mut header, to, file.take(metadata.len()))?);
        }
        header.set_size(0);
        if kind.is_symlink() {
            return Ok(self.archive.append_link(&mut header, to, fs::read_link(from)?)?);
        }
        if kind.is_block_device() || kind.is_char_device() {
            header.set_device_major(rustix::fs::major(metadata.rdev()))?;
            header.set_device_minor(rustix::fs::minor(metadata.rdev()))?;
        }
        Ok(self.archive.append_data(&mut header, to, io::empty())?)
    }
}

fn read_xattrs(path: &Path) -> Result<Vec<(String, Vec<u8>)>> {
    let mut names = vec![0; XATTR_MAX];
    let length = match rustix::fs::llistxattr(path, &mut names) {
        Ok(length) => length,
        Err(rustix::io::Errno::NOTSUP) => 0,
        Err(error) => return Err(error).context("cannot list extended attributes"),
    };
    let mut xattrs = Vec::new();
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; XATTR_MAX];
        let length = rustix::fs::lgetxattr(path, OsStr::from_bytes(name), &mut value);
        let length = length.context("cannot read extended attributes")?;
        value.truncate(length);
        xattrs.push((
            String::from_utf8(name.to_vec()).context("an extended attribute name is not valid UTF-8")?,
            value,
        ));
    }
    Ok(xattrs)
}

/// Extracts one entry below `root`. Neither its path nor an earlier symlink can make it escape.
fn extract_entry<R: Read>(root: &OwnedFd, path: &Path, entry: &mut tar::Entry<'_, R>) -> Result<()> {
    ensure!(
        path.components().all(|part| matches!(part, Component::Normal(_))),
        "the path escapes the lab directory"
    );
    let (parent, name) = open_parent_beneath(root, path)?;
    let header = entry.header().clone();
    let mode = Mode::from_raw_mode(header.mode()? & 0o7777);
    let attributes = entry_xattrs(entry)?;
    let kind = header.entry_type();
    match kind {
        EntryType::Directory => match rustix::fs::mkdirat(&parent, &name, Mode::RWXU) {
            Err(rustix::io::Errno::EXIST) => {}
            created => created?,
        },
        EntryType::Regular | EntryType::Continuous => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let mut file = File::from(rustix::fs::openat(&parent, &name, flags, Mode::RUSR | Mode::WUSR)?);
            copy_sparse(entry, &mut file)?;
        }
        EntryType::Symlink => {
            let to = entry.link_name()?.context("the link has no target")?;
            rustix::fs::symlinkat(to.as_os_str(), &parent, &name)?;
        }
        EntryType::Link => {
            let to = entry.link_name()?.context("the link has no target")?.into_owned();
            ensure!(
                to.components().all(|part| matches!(part, Component::Normal(_))),
                "the path escapes the lab directory"
            );
            let (target_parent, other) = open_parent_beneath(root, &to)?;
            return Ok(rustix::fs::linkat(&target_parent, &other, &parent, &name, AtFlags::empty())?);
        }
        EntryType::Char | EntryType::Block | EntryType::Fifo => {
            let number = |part: Option<u32>| part.unwrap_or(0);
            let device = rustix::fs::makedev(number(header.device_major()?), number(header.device_minor()?));
            let file_type = match kind {
                EntryType::Char => FileType::CharacterDevice,
                EntryType::Block => FileType::BlockDevice,
                _ => FileType::Fifo,
            };
            rustix::fs::mknodat(&parent, &name, file_type, Mode::RUSR | Mode::WUSR, device)?;
        }
        other => bail!("unsupported entry type {other:?}"),
    }
    let uid = u32::try_from(header.uid()?)?;
    let gid = u32::try_from(header.gid()?)?;
    let uid = rustix::fs::Uid::from_raw(uid);
    let gid = rustix::fs::Gid::from_raw(gid);
    rustix::fs::chownat(&parent, &name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    if kind != EntryType::Symlink {
        // The entry was just created, so it is not a symlink.
        rustix::fs::chmodat(&parent, &name, mode, AtFlags::empty())?;
    }
    if !attributes.is_empty() {
        let dir = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&parent));
        let entry_path = Path::new(&dir).join(&name);
        for (key, value) in attributes {
            let set = rustix::fs::lsetxattr(&entry_path, key.as_str(), &value, XattrFlags::empty());
            set.with_context(|| format!("cannot set extended attribute {key}"))?;
        }
    }
    Ok(())
}

fn entry_xattrs<R: Read>(entry: &mut tar::Entry<'_, R>) -> Result<Vec<(String, Vec<u8>)>> {
    let Some(extensions) = entry.pax_extensions()? else { return Ok(Vec::new()) };
    let mut xattrs = Vec::new();
    for extension in extensions {
        let extension = extension?;
        if let Some(name) = extension.key().ok().and_then(|key| key.strip_prefix(XATTR_PREFIX)) {
            xattrs
                .push((name.to_owned(), unhex(extension.value_bytes()).context("an attribute is damaged")?));
        }
    }
    Ok(xattrs)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let pair = |pair: &[u8]| match pair {
        [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    };
    digits.chunks(2).map(pair).collect()
}

/// Opens an entry's parent directory without following symlinks, and returns it with the entry's name.
fn open_parent_beneath(root: &OwnedFd, path: &Path) -> Result<(OwnedFd, PathBuf)> {
    let name = path.file_name().context("the entry has no file name")?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
    let opened = rustix::fs::openat2(root.as_fd(), parent, flags, Mode::empty(), resolve);
    Ok((opened.context("cannot open the parent directory")?, name.into()))
}

/// Skips runs of zeros, because VM disks are mostly empty.
fn copy_sparse(from: &mut impl Read, to: &mut File) -> Result<()> {
    use std::os::unix::fs::FileExt;
    let mut chunk = vec![0; CHUNK_SIZE];
    let mut offset = 0_u64;
    loop {
        let mut filled = 0;
        while filled < CHUNK_SIZE {
            match from.read(&mut chunk[filled..])? {
                0 => break,
                count => filled += count,
            }
        }
        let data = &chunk[..filled];
        if data.iter().any(|byte| *byte != 0) {
            to.write_all_at(data, offset)?;
        }
        offset += filled as u64;
        if filled < CHUNK_SIZE {
            return Ok(to.set_len(offset)?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{FileExt, PermissionsExt, symlink};

    fn root_of(path: &Path) -> OwnedFd {
        rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).unwrap()
    }

    fn unpack(bytes: &[u8], to: &Path) -> Result<()> {
        let mut archive = Archive::new(bytes);
        let root = root_of(to);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let path = entry.path()?.into_owned();
            extract_entry(&root, &path, &mut entry)?;
        }
        Ok(())
    }

    #[test]
    fn a_directory_tree_round_trips() {
        if !nix::unistd::geteuid().is_root() {
            rswarm_testing::skip!("files of other users need root");
            return;
        }
        let from = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        let node_dir = from.path().join("n1");
        fs::create_dir_all(node_dir.join("state/deep")).unwrap();
        fs::write(node_dir.join("state/text"), "words").unwrap();
        std::os::unix::fs::chown(node_dir.join("state/text"), Some(7), Some(8)).unwrap();
        fs::set_permissions(node_dir.join("state/text"), fs::Permissions::from_mode(0o4751)).unwrap();
        fs::hard_link(node_dir.join("state/text"), node_dir.join("state/same")).unwrap();
        symlink("/etc/passwd", node_dir.join("state/link")).unwrap();
        let sparse = File::create(node_dir.join("disk")).unwrap();
        sparse.write_all_at(b"end", 40 << 20).unwrap();
        rustix::fs::mknodat(root_of(&node_dir), "gone", FileType::CharacterDevice, Mode::empty(), 0).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(node_dir.join("socket")).unwrap();
        let tagged = rustix::fs::lsetxattr(
            node_dir.join("state/deep"),
            "trusted.tag",
            b"t\0\n\xff",
            XattrFlags::empty(),
        );

        let mut archive = Builder::new(Vec::new());
        ArchiveWriter { archive: &mut archive, seen: BTreeMap::new() }
            .append_tree(&node_dir, Path::new("n1"))
            .unwrap();
        unpack(&archive.into_inner().unwrap(), to.path()).unwrap();

        let restored = to.path().join("n1");
        let text = fs::metadata(restored.join("state/text")).unwrap();
        assert_eq!((text.mode() & 0o7777, text.uid(), text.gid(), text.nlink()), (0o4751, 7, 8, 2));
        assert_eq!(fs::read(restored.join("state/same")).unwrap(), b"words");
        assert_eq!(fs::read_link(restored.join("state/link")).unwrap(), Path::new("/etc/passwd"));
        let disk = fs::metadata(restored.join("disk")).unwrap();
        assert!(disk.len() == (40 << 20) + 3 && disk.blocks() < 1000, "{} blocks", disk.blocks());
        assert!(fs::symlink_metadata(restored.join("gone")).unwrap().file_type().is_char_device());
        assert!(!restored.join("socket").exists());
        if tagged.is_ok() {
            assert_eq!(
                read_xattrs(&restored.join("state/deep")).unwrap(),
                [("trusted.tag".into(), b"t\0\n\xff".to_vec())]
            );
        }
    }

    #[test]
    fn entries_cannot_escape_the_root() {
        let outside = tempfile::tempdir().unwrap();
        let entry = |kind: EntryType, name: &str, link: Option<&Path>| {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o600);
            header.set_uid(nix::unistd::geteuid().as_raw().into());
            header.set_gid(nix::unistd::getegid().as_raw().into());
            header.set_size(0);
            if let Some(link) = link {
                header.set_link_name(link).unwrap();
            }
            // A name that `Builder` would refuse to write.
            header.as_gnu_mut().unwrap().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_cksum();
            header
        };
        let cases = [
            vec![entry(EntryType::Regular, "../evil", None)],
            vec![entry(EntryType::Regular, "/evil", None)],
            vec![
                entry(EntryType::Symlink, "way", Some(outside.path())),
                entry(EntryType::Regular, "way/evil", None),
            ],
            vec![entry(EntryType::Link, "evil", Some(Path::new("../../etc/passwd")))],
        ];
        for headers in cases {
            let to = tempfile::tempdir().unwrap();
            let mut archive = Builder::new(Vec::new());
            headers.iter().for_each(|header| archive.append(header, io::empty()).unwrap());
            assert!(unpack(&archive.into_inner().unwrap(), to.path()).is_err());
            assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn a_file_that_is_not_a_lab_archive_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x");
        for bytes in [&b"rubbish"[..], &zstd::encode_all(&b"rubbish"[..], 1).unwrap(), b""] {
            fs::write(&file, bytes).unwrap();
            let error = format!("{:#}", saved_name(&file).unwrap_err());
            assert!(error.contains("rswarm lab save") || error.contains("decompress"), "{error}");
        }
    }
}
