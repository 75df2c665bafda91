//! Pre-commit checks for a request with uploads: a majority of the managers must have the files, and the files must not
//! conflict with files written by containers.

use crate::member::Member;
use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_base::uploads::{blocking, client, error_status, remote_error};
use rswarm_containers::upload::PathSample;
use rswarm_containers::volume;
use rswarm_control::admission::{Request, introduced_uploads, require_feature_level};
use rswarm_control::model::{Node, OnConflict, Role};
use rswarm_control::rules::access::{self, Action, Caller};
use rswarm_control::state::State;
use rswarm_control::{level, rules::uploads};
use rswarm_proto::v1 as pb;
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tonic::{Code, Status};

/// How long a node may take to compare an upload with the files in its copy of a volume.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(120);
const PULL_TIMEOUT: Duration = Duration::from_secs(1800);
const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(3);
const SUBMISSIONS_MAX: usize = 4096;

/// The upload manifests that clients other than cluster admins have recently sent to this manager, newest first.
static SUBMISSIONS: Mutex<VecDeque<pb::UploadSubmission>> = Mutex::new(VecDeque::new());

pub(super) fn submission(caller: &Caller, digest: &str) -> pb::UploadSubmission {
    pb::UploadSubmission { digest: digest.to_owned(), client: caller.identity.to_string() }
}

pub(super) fn record_submission(submission: pb::UploadSubmission) {
    let mut submissions = SUBMISSIONS.lock().unwrap_or_else(PoisonError::into_inner);
    submissions.push_front(submission);
    submissions.truncate(SUBMISSIONS_MAX);
}

pub(super) fn was_submitted_here(submission: &pb::UploadSubmission) -> bool {
    SUBMISSIONS.lock().unwrap_or_else(PoisonError::into_inner).contains(submission)
}

/// Whether the caller has recently sent an upload's manifest to any manager.
pub(super) async fn was_submitted_anywhere(
    member: &Member,
    state: &State,
    caller: &Caller,
    digest: &str,
) -> bool {
    let submission = submission(caller, digest);
    if was_submitted_here(&submission) {
        return true;
    }
    let other_managers: Vec<_> =
        state.nodes().filter(|node| node.role == Role::Manager && node.id != member.node).collect();
    for node in other_managers {
        let query = async {
            let mut client = client(member.dialer(), &node.id.to_string(), &node.addr).await.ok()?;
            Some(client.was_submitted(submission.clone()).await.ok()?.into_inner().was_submitted)
        };
        if tokio::time::timeout(SUBMISSION_TIMEOUT, query).await == Ok(Some(true)) {
            return true;
        }
    }
    false
}

/// Returns the digests of the retained uploads in all namespaces where the caller may write volumes, and thus read
/// their files.
pub(super) fn readable_upload_digests(state: &Arc<State>, caller: &Caller) -> BTreeSet<String> {
    let grants = caller.grants().iter().filter(|grant| grant.role >= Action::WriteVolume.role());
    let editor = Caller::new(caller.identity.clone(), grants.cloned().collect());
    uploads::retained_digests(&access::view(state, &editor))
}

pub(super) fn unknown_upload() -> Status {
    Status::not_found("the namespace has no such upload: deploy the project again to send its files")
}

/// Replicates the uploads that a request introduces to a majority of the managers, and checks them for conflicts with
/// files written by containers.
pub(super) async fn replicate_and_check(
    member: &Arc<Member>,
    state: &State,
    request: &Request,
) -> Result<(), Status> {
    for (volume, upload) in introduced_uploads(state, request) {
        require_feature_level(state, level::VOLUME_OBJECTS, "relative bind mounts")
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let path = upload.path.escape_debug().to_string();
        let stored = replicate_to_quorum(member, state, &upload.digest).await;
        stored.with_context(|| format!("cannot store the files of {path}")).map_err(error_status)?;
        if volume.is_empty() || upload.on_conflict == OnConflict::Keep {
            continue;
        }
        let store = member.host_services().uploads.clone();
        let digest = upload.digest.clone();
        let manifest = blocking(move || store.manifest_bytes(&digest)).await.map_err(error_status)?.into();
        let checks_room = upload.on_conflict == OnConflict::Replace;
        let request =
            pb::CompareRequest { volume: volume.clone(), manifest, checks_room, ..Default::default() };
        let compared = compare(member, state, request).await.map_err(error_status)?;
        if let Some(pb::compare_response::Paths { paths, count }) = compared.written.filter(|_| !checks_room)
        {
            return Err(error_status(
                volume::Error::upload_conflict(&volume, &upload, &PathSample { paths, count }).into(),
            ));
        }
    }
    Ok(())
}

/// Returns once this manager and a majority of all managers have an upload. The rest keep fetching it.
pub(super) async fn replicate_to_quorum(member: &Arc<Member>, state: &State, digest: &str) -> Result<()> {
    member.agent().upload_fetcher().ensure_present(digest).await?;
    let peers: Vec<&Arc<Node>> = state
        .nodes()
        .filter(|node| node.role == Role::Manager && node.raft.is_some() && node.id != member.node)
        .collect();
    let pull = |node: &&Arc<Node>| {
        let node = Arc::clone(node);
        let dialer = member.dialer().clone();
        let digest = digest.to_owned();
        rswarm_base::background::spawn(async move {
            let pulled = async {
                let mut client = client(&dialer, &node.id.to_string(), &node.addr).await?;
                let pulled = tokio::time::timeout(PULL_TIMEOUT, client.pull(pb::UploadName { digest })).await;
                pulled.context("the node did not respond")?.map_err(remote_error)
            };
            pulled.await.map(drop).map_err(|error| format!("{}: {error:#}", node.hostname))
        })
    };
    let mut pulls: FuturesUnordered<_> = peers.iter().map(pull).collect();
    let mut needed = peers.len().div_ceil(2);
    let mut reasons = Vec::new();
    while needed > 0 {
        match pulls.next().await {
            Some(Ok(Ok(()))) => needed -= 1,
            Some(Ok(Err(reason))) => reasons.push(reason),
            Some(Err(error)) => reasons.push(error.to_string()),
            None => bail!("a majority of the managers must store the files ({})", reasons.join("; ")),
        }
    }
    Ok(())
}

/// Queries each node that has the volume until a node reports files written by containers. A manifest comparison
/// skips unreachable nodes, because each node repeats the check before merging.
pub(super) async fn compare(
    member: &Member,
    state: &State,
    request: pb::CompareRequest,
) -> Result<pb::CompareResponse> {
    let mut last = pb::CompareResponse::default();
    for node in uploads::nodes_with_copy(state, &request.volume) {
        let query = async {
            let mut client = client(member.dialer(), &node.id.to_string(), &node.addr).await.ok()?;
            tokio::time::timeout(COMPARE_TIMEOUT, client.compare(request.clone())).await.ok()
        };
        let reason = match if node.status.is_lost() { None } else { query.await } {
            Some(Ok(response)) if response.get_ref().written.is_some() => return Ok(response.into_inner()),
            Some(Ok(response)) => {
                last = response.into_inner();
                continue;
            }
            Some(Err(status)) if status.code() == Code::FailedPrecondition => status.message().to_owned(),
            _ if request.manifest.is_empty() && !request.wants_base => "the node did not respond".to_owned(),
            _ => continue,
        };
        bail!("cannot check volume {} on {}: {reason}", request.volume, node.hostname);
    }
    Ok(last)
}
