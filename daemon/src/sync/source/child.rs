//! The sandboxed child process of a Git sync. Each process performs one job and exits.

use super::protocol::{COMMAND, Job, json_line, split_message};
use super::sandbox::{confine_to_checkout, confine_to_network, enter_sync_cgroup};
use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message as _;
use rswarm_formats::files::repository::{ErrorKind, Layout, PrepareOptions, SourceError, StackSource};
use rswarm_formats::short::glob;
use rswarm_git::{AllowedSigners, Client, Commit, Remote, TooLarge};
use rswarm_proto::v1 as pb;
use serde_json::{Value, json};
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use tokio::runtime::{Builder, Runtime};

type Discover = fn(&Path, &Layout) -> Result<Vec<StackSource>, SourceError>;
type Prepare =
    fn(&Path, &Layout, &PrepareOptions, UnixStream) -> Result<(pb::DeclaredSet, Vec<String>), SourceError>;

/// Runs a sync process, if this process was started for that purpose. The CLI's crate supplies the functions that read
/// Compose files.
pub fn dispatch(discover: Discover, prepare: Prepare) -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|first| first == COMMAND)?;
    // Continue if the cgroup cannot be created, because the Git client and the Compose parser enforce their own limits.
    let _ = enter_sync_cgroup(&std::env::args().nth(2)?);
    Some(if serve_sync_job(discover, prepare).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn serve_sync_job(discover: Discover, prepare: Prepare) -> Result<()> {
    let (mut daemon, mut message) = (UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?), Vec::new());
    daemon.read_to_end(&mut message)?;
    let (outcome, attachment) = match perform_sync_job(message, discover, prepare) {
        Ok((value, attachment)) => (Ok(value), attachment),
        Err(error) => {
            let kind = if error.is::<TooLarge>() { ErrorKind::Invalid } else { ErrorKind::Unavailable };
            (Err(error.downcast().unwrap_or_else(|error| kind.error(error))), Bytes::new())
        }
    };
    daemon.write_all(json_line(&outcome)?.as_bytes())?;
    Ok(daemon.write_all(&attachment)?)
}

fn perform_sync_job(message: Vec<u8>, discover: Discover, prepare: Prepare) -> Result<(Value, Bytes)> {
    let (job, files) = split_message(message)?;
    let check_out = |layout: &Layout| confine_to_checkout(files, &layout.repository_name);
    Ok(match job {
        Job::Poll(remote, revision) => {
            let (mut client, runtime) = confined_client(remote)?;
            let refs = runtime.block_on(client.list_refs(&revision))?;
            (json!(revision.select(refs, glob::matches)?), Bytes::new())
        }
        Job::Fetch { remote, head, signers } => {
            let (mut client, runtime) = confined_client(remote)?;
            let signers = (!signers.is_empty()).then(|| AllowedSigners::parse(&signers)).transpose()?;
            let commit =
                Commit::from_pack(runtime.block_on(client.download(&head))?, &head, signers.as_ref());
            let commit = commit.map_err(|error| ErrorKind::Invalid.error(error))?;
            (json!(commit), commit.files)
        }
        Job::Discover(layout) => (json!(discover(&check_out(&layout)?, &layout)?), Bytes::new()),
        Job::Prepare(layout, options) => {
            let api = io::stdout().as_fd().try_clone_to_owned()?.into();
            let (set, warnings) = prepare(&check_out(&layout)?, &layout, &options, api)?;
            (json!(warnings), set.encode_to_vec().into())
        }
    })
}

fn confined_client(remote: Remote) -> Result<(Client, Runtime)> {
    // Create the Git client before entering the sandbox, because it reads the system's CA certificates.
    let client = Client::new(remote, reject_host_address)?;
    confine_to_network()?;
    Ok((client, Builder::new_current_thread().enable_all().build()?))
}

fn reject_host_address(address: IpAddr) -> Result<()> {
    ensure!(
        !rswarm_control::image_access::is_host_address(address),
        "{address} is a loopback or link-local address, so a cluster admin must add this sync"
    );
    Ok(())
}
