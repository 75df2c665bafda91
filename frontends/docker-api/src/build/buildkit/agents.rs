//! Forwards the messages of build steps to the client's SSH agents.

use super::grpc::{Writer, decode};
use super::messages::Data;
use super::session::{Responses, Session};
use crate::pb;
use bytes::Bytes;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Mutex;
use tonic::{Code, Status};

/// The maximum size of an SSH agent message, the same as in OpenSSH.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
const CANDIDATES_MAX: usize = 256;

/// One build's idle connections to the client's SSH agents, by connection ID.
#[derive(Default)]
pub(crate) struct Agents(Mutex<BTreeMap<u64, (Writer, Responses)>>);

impl Agents {
    pub(crate) async fn forward(
        &self,
        session: &Session,
        request: pb::BuildAgentRequest,
    ) -> Result<Option<Bytes>, Status> {
        let open = self.0.lock().await.remove(&request.connection);
        let (requests, mut responses) = match open {
            _ if request.message.is_empty() => return Ok(None),
            Some(open) => open,
            None => {
                session.call("moby.sshforward.v1.SSH/ForwardAgent", &[("buildkit.ssh.id", request.ssh_id)])?
            }
        };
        let data = [&(request.message.len() as u32).to_be_bytes()[..], &request.message].concat().into();
        requests.send(Data { data }.encode_to_vec()).await;
        let mut response = Vec::new();
        while response.len() <= MESSAGE_BYTES_MAX {
            response.extend_from_slice(&decode::<Data>(responses.receive().await?)?.data);
            if let Some((length, message)) = response.split_first_chunk()
                && message.len() == u32::from_be_bytes(*length) as usize
            {
                self.0.lock().await.insert(request.connection, (requests, responses));
                return Ok(Some(Bytes::copy_from_slice(message)));
            }
        }
        Err(Status::invalid_argument("the SSH agent's response is larger than 256 KiB"))
    }
}

/// Returns the IDs of the SSH agents that the client forwards. The client has no RPC to list them, so each ID that the
/// build might use is probed.
pub(super) async fn forwarded_agent_ids(
    session: &Session,
    start: &pb::BuildStart,
) -> Result<Vec<String>, Status> {
    let mut ids = Vec::new();
    for id in candidate_ids(&String::from_utf8_lossy(&start.dockerfile), &start.args) {
        match session.look_up("moby.sshforward.v1.SSH/CheckAgent", id.clone()).await {
            Ok(Some(_)) => ids.push(id),
            Ok(None) => break,
            // The client has other agents, but not this one.
            Err(status) if status.code() == Code::Unknown => {}
            Err(status) => return Err(status),
        }
    }
    Ok(ids)
}

/// Returns the SSH agent IDs that a Dockerfile might use: `default`, and every `id=` value. If an ID contains a
/// variable, all build arguments and other `key=value` values are candidates too.
fn candidate_ids(dockerfile: &str, args: &BTreeMap<String, String>) -> Vec<String> {
    let text = dockerfile.replace(['"', '\'', '\\'], "");
    let pairs = || {
        text.split(|c: char| c == ',' || c.is_whitespace())
            .filter_map(|word| word.trim_start_matches("--mount=").split_once('='))
    };
    let mut ids = vec!["default"];
    ids.extend(pairs().filter(|(key, _)| key.eq_ignore_ascii_case("id")).map(|(_, id)| id));
    if ids.iter().any(|id| id.contains('$')) {
        ids.extend(args.values().map(String::as_str).chain(pairs().map(|(_, value)| value)));
    }
    let mut seen = BTreeSet::from([""]);
    ids.into_iter().filter(|id| seen.insert(id)).take(CANDIDATES_MAX).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_ids_are_found_in_mounts_and_variables() {
        let ids = |dockerfile| candidate_ids(dockerfile, &[("KEY".into(), "work".into())].into());
        assert_eq!(ids("RUN --mount=type=ssh,id=\"a\" --mount=id=b,type=ssh true"), ["default", "a", "b"]);
        assert!(ids("RUN --mount=type=ssh,id=$KEY true").contains(&"work".to_owned()));
    }
}
