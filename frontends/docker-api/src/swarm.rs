//! The `/swarm` endpoints: init, join, leave, join tokens and cluster settings.

use crate::nodes::parse_availability;
use crate::{Api, Call, Client, Failure, Reply, pb, versions};
use http::StatusCode;
use pb::change_autolock_request::Action as AutolockAction;
use rswarm_control::reconcile::address_pools::{DOCKER_DEFAULT_POOL, DOCKER_POOL_PREFIX};
use rswarm_formats::docker::get_ignoring_case;
use rswarm_formats::short::format_rfc3339;
use serde_json::{Value as Json, json};
use tonic::Code;

/// Docker's default listen address. The daemon has its own default.
const DOCKER_LISTEN_ADDR: &str = "0.0.0.0:2377";

pub(crate) async fn inspect(api: &Api) -> Result<Reply, Failure> {
    let mut client = api.client();
    let cluster = client.control.get_cluster(pb::GetClusterRequest {}).await?.into_inner();
    let tokens = match client.control.get_join_tokens(pb::GetJoinTokensRequest {}).await {
        // Read-only clients see everything but the tokens.
        Err(status) if status.code() == Code::PermissionDenied => pb::GetJoinTokensResponse::default(),
        tokens => tokens?.into_inner(),
    };
    let mut swarm = render(&cluster);
    swarm["JoinTokens"] = json!({ "Worker": tokens.worker, "Manager": tokens.manager });
    Ok(Reply::json(&swarm))
}

/// Renders the cluster as Docker's swarm object, without the join tokens.
pub(crate) fn render(cluster: &pb::GetClusterResponse) -> Json {
    let time = |at_ms: u64| format_rfc3339(at_ms.saturating_mul(1_000_000));
    json!({
        "ID": cluster.cluster_id,
        "Version": { "Index": cluster.version },
        "CreatedAt": time(cluster.created_at_ms),
        "UpdatedAt": time(cluster.updated_at_ms),
        "Spec": spec(cluster),
        "TLSInfo": { "TrustRoot": cluster.ca_cert_pem },
        "RootRotationInProgress": cluster.rotation.is_some(),
        "DefaultAddrPool": cluster.address_pools,
        "SubnetSize": cluster.address_pool_prefix,
    })
}

fn spec(cluster: &pb::GetClusterResponse) -> Json {
    json!({
        "Name": cluster.name,
        "Labels": {},
        "Orchestration": { "TaskHistoryRetentionLimit": cluster.task_history_limit },
        "Raft": {},
        "Dispatcher": {},
        "CAConfig": { "NodeCertExpiry": cluster.cert_expiry_ns },
        "TaskDefaults": {},
        "EncryptionConfig": { "AutoLockManagers": cluster.autolock },
    })
}

pub(crate) async fn init(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let body = call.read_json().await?;
    reject_unsupported(&body)?;
    let name = string_field(get_ignoring_case(&body, "Spec"), "Name");
    let mut changes =
        ClusterSpecChanges::between(&json!({ "Name": name }), get_ignoring_case(&body, "Spec"))?;
    if get_ignoring_case(&body, "AutoLockManagers") == true {
        changes.autolock = Some(AutolockAction::Enable);
    }
    let force_new_cluster = get_ignoring_case(&body, "ForceNewCluster") == true;
    let docker_pool =
        || pb::AddressPools { pools: vec![DOCKER_DEFAULT_POOL.into()], prefix: DOCKER_POOL_PREFIX };
    let request = pb::InitRequest {
        advertise_addr: string_field(&body, "AdvertiseAddr"),
        listen_addr: listen_addr(&body),
        name,
        availability: requested_availability(&body)?.into(),
        force_new_cluster,
        autolock: changes.autolock.is_some(),
        address_pools: address_pools(&body)?.or_else(|| (!force_new_cluster).then(docker_pool)),
        egress_target: String::new(),
    };
    let mut client = api.client();
    if !request.force_new_cluster {
        check_not_member(&mut client).await?;
    }
    let response = client.local.init(request).await?.into_inner();
    changes.apply(&mut client).await?;
    Ok(Reply::json(&response.node_id.into()))
}

pub(crate) async fn join(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let body = call.read_json().await?;
    reject_unsupported(&body)?;
    let addrs = get_ignoring_case(&body, "RemoteAddrs").as_array().into_iter().flatten();
    let request = pb::JoinRequest {
        token: string_field(&body, "JoinToken"),
        addrs: addrs.filter_map(Json::as_str).map(str::to_owned).collect(),
        advertise_addr: string_field(&body, "AdvertiseAddr"),
        listen_addr: listen_addr(&body),
        availability: requested_availability(&body)?.into(),
        egress_target: String::new(),
    };
    let mut client = api.client();
    check_not_member(&mut client).await?;
    client.local.join(request).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(crate) async fn leave(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let request = pb::LeaveRequest { force: call.query_flag("force"), ..Default::default() };
    match api.client().local.leave(request).await {
        Ok(_) => Ok(Reply::empty(StatusCode::OK)),
        // Map the rejection to 503 only without `force`, because Docker's SDK treats 503 as success for a forced leave.
        Err(status) if status.code() == Code::FailedPrecondition && !call.query_flag("force") => {
            Err(Failure { status: StatusCode::SERVICE_UNAVAILABLE, ..status.into() })
        }
        Err(status) => Err(status.into()),
    }
}

/// Fails if the node is already in a cluster. Clients match on the error's status code and first sentence.
async fn check_not_member(client: &mut Client) -> Result<(), Failure> {
    if client.brief_status().await?.state() != pb::status_response::State::Active {
        return Ok(());
    }
    let message =
        "This node is already part of a swarm. Use `docker swarm leave` to leave it and join another one.";
    Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, message))
}

pub(crate) async fn update(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let version = versions::read(call)?;
    let mut desired = call.read_json().await?;
    let mut client = api.client();
    let cluster = client.control.get_cluster(pb::GetClusterRequest {}).await?.into_inner();
    if version != cluster.version {
        return Err(versions::out_of_sequence("the swarm"));
    }
    // Docker cannot change address pools, so its spec has no keys for them. Accept the key names of `/swarm/init`.
    let address_pools = address_pools(&desired)?;
    if let Some(spec) = desired.as_object_mut() {
        spec.retain(|key, _| !["defaultaddrpool", "subnetsize"].contains(&key.to_lowercase().as_str()));
    }
    let mut changes = ClusterSpecChanges::between(&spec(&cluster), &desired)?;
    if call.query_flag("rotateManagerUnlockKey") {
        changes.autolock.get_or_insert(AutolockAction::Rotate);
    }
    if address_pools.is_some() {
        client
            .control
            .update_cluster(pb::UpdateClusterRequest { address_pools, ..Default::default() })
            .await?;
    }
    changes.apply(&mut client).await?;
    for (key, role) in [("rotateWorkerToken", pb::Role::Worker), ("rotateManagerToken", pb::Role::Manager)] {
        if call.query_flag(key) {
            client.control.rotate_join_token(pb::RotateJoinTokenRequest { role: role.into() }).await?;
        }
    }
    Ok(Reply::empty(StatusCode::OK))
}

/// Responds with the managers' unlock key, which is empty if autolock is off.
pub(crate) async fn unlock_key(api: &Api) -> Result<Reply, Failure> {
    let mut client = api.client();
    let key = if client.control.get_cluster(pb::GetClusterRequest {}).await?.get_ref().autolock {
        client.autolock.get_unlock_key(pb::GetUnlockKeyRequest {}).await?.into_inner().key
    } else {
        String::new()
    };
    Ok(Reply::json(&json!({ "UnlockKey": key })))
}

pub(crate) async fn unlock(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let mut client = api.client();
    if !client.brief_status().await?.locked {
        return Err(Failure::new(StatusCode::CONFLICT, "swarm is not locked"));
    }
    let key = string_field(&call.read_json().await?, "UnlockKey");
    client.manager_lock.unlock(pb::UnlockRequest { key }).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// The settings of a cluster that Docker's clients may change.
#[derive(Debug, Default, PartialEq, Eq)]
struct ClusterSpecChanges {
    task_history_limit: Option<u32>,
    rotate_root: bool,
    autolock: Option<AutolockAction>,
}

impl ClusterSpecChanges {
    /// The changes from one spec to another. Clients send the whole spec back, so only values that differ are changes.
    fn between(now: &Json, desired: &Json) -> Result<Self, Failure> {
        const LIMIT: &str = "Orchestration.TaskHistoryRetentionLimit";
        const ROTATE: &str = "CAConfig.ForceRotate";
        const AUTOLOCK: &str = "EncryptionConfig.AutoLockManagers";
        let mut changed_paths = Vec::new();
        collect_changed_paths("", now, desired, &mut changed_paths);
        if let Some(path) = changed_paths
            .iter()
            .find(|path| ![LIMIT, ROTATE, AUTOLOCK].iter().any(|it| it.eq_ignore_ascii_case(path)))
        {
            return Err(unsupported_error(path));
        }
        let limit = |spec: &Json| {
            get_ignoring_case(get_ignoring_case(spec, "Orchestration"), "TaskHistoryRetentionLimit").clone()
        };
        let task_history_limit = match limit(desired) {
            Json::Null => None,
            same if same == limit(now) => None,
            other => {
                let number = other.as_u64().and_then(|number| u32::try_from(number).ok());
                Some(number.ok_or_else(|| Failure::invalid(format!("invalid {LIMIT}: {other}")))?)
            }
        };
        let locks = |spec: &Json| {
            get_ignoring_case(get_ignoring_case(spec, "EncryptionConfig"), "AutoLockManagers").clone()
        };
        let autolock = match (locks(now) == true, locks(desired)) {
            (false, Json::Bool(true)) => Some(AutolockAction::Enable),
            (true, Json::Bool(false)) => Some(AutolockAction::Disable),
            (_, Json::Null | Json::Bool(_)) => None,
            (_, other) => return Err(Failure::invalid(format!("invalid {AUTOLOCK}: {other}"))),
        };
        Ok(Self {
            autolock,
            task_history_limit,
            rotate_root: changed_paths.iter().any(|path| path.eq_ignore_ascii_case(ROTATE)),
        })
    }

    async fn apply(self, client: &mut Client) -> Result<(), Failure> {
        if self.task_history_limit.is_some() {
            let task_history_limit = self.task_history_limit;
            let request = pb::UpdateClusterRequest { task_history_limit, ..Default::default() };
            client.control.update_cluster(request).await?;
        }
        if self.rotate_root {
            client.control.rotate_root(pb::RotateRootRequest {}).await?;
        }
        if let Some(action) = self.autolock {
            client.autolock.change_autolock(pb::ChangeAutolockRequest { action: action.into() }).await?;
            // Ignore errors, because Docker's CLI would then not print the new unlock key. `rswarm status` lists the
            // managers that have yet to apply the change.
            let _ = rswarm_client::autolock::wait_for_managers(client).await;
        }
        Ok(())
    }
}

/// Collects the paths of all non-empty values in `desired` that differ from `now`.
fn collect_changed_paths(path: &str, now: &Json, desired: &Json, changed_paths: &mut Vec<String>) {
    let is_empty = match desired {
        Json::Object(fields) => {
            for (name, value) in fields {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                collect_changed_paths(&path, get_ignoring_case(now, name), value, changed_paths);
            }
            return;
        }
        Json::Null => true,
        Json::Bool(yes) => !yes,
        Json::Number(number) => number.as_u64() == Some(0),
        Json::String(text) => text.is_empty(),
        Json::Array(values) => values.is_empty(),
    };
    if !is_empty && desired != now {
        changed_paths.push(path.to_owned());
    }
}

/// Rejects unsupported settings instead of silently ignoring them.
fn reject_unsupported(body: &Json) -> Result<(), Failure> {
    // Accept only the defaults: the advertised address, from which container traffic is sent, and Docker's default
    // port.
    let default = json!({ "DataPathAddr": get_ignoring_case(body, "AdvertiseAddr"), "DataPathPort": 4789 });
    for key in ["DataPathAddr", "DataPathPort"] {
        let mut paths = Vec::new();
        collect_changed_paths(key, &default[key], get_ignoring_case(body, key), &mut paths);
        if let Some(path) = paths.first() {
            return Err(unsupported_error(path));
        }
    }
    Ok(())
}

/// `DefaultAddrPool` and `SubnetSize`; `None` if they are empty or Docker's default.
fn address_pools(body: &Json) -> Result<Option<pb::AddressPools>, Failure> {
    let invalid = |key: &str| Failure::invalid(format!("invalid {key}: {}", get_ignoring_case(body, key)));
    let pools: Option<Vec<String>> =
        serde_json::from_value(get_ignoring_case(body, "DefaultAddrPool").clone())
            .map_err(|_| invalid("DefaultAddrPool"))?;
    let prefix: Option<u32> = serde_json::from_value(get_ignoring_case(body, "SubnetSize").clone())
        .map_err(|_| invalid("SubnetSize"))?;
    let pools = pools.unwrap_or_default();
    let prefix = prefix.unwrap_or_default();
    Ok((!pools.is_empty() || ![0, DOCKER_POOL_PREFIX].contains(&prefix))
        .then_some(pb::AddressPools { pools, prefix }))
}

fn unsupported_error(field: &str) -> Failure {
    Failure::unsupported(format!("setting {field} is not supported by rswarm"))
}

fn string_field(body: &Json, key: &str) -> String {
    get_ignoring_case(body, key).as_str().unwrap_or_default().to_owned()
}

fn listen_addr(body: &Json) -> String {
    Some(string_field(body, "ListenAddr")).filter(|addr| addr != DOCKER_LISTEN_ADDR).unwrap_or_default()
}

fn requested_availability(body: &Json) -> Result<pb::Availability, Failure> {
    match get_ignoring_case(body, "Availability").as_str() {
        None | Some("") => Ok(pb::Availability::Active),
        Some(_) => parse_availability(get_ignoring_case(body, "Availability")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_is_changed() {
        let cluster = pb::GetClusterResponse {
            name: "default".into(),
            task_history_limit: 5,
            cert_expiry_ns: 7_776_000_000_000_000,
            ..Default::default()
        };
        let now = spec(&cluster);
        let with = |path: [&str; 2], value: Json| {
            let mut wanted = now.clone();
            wanted["Raft"] = json!({ "ElectionTick": 0, "HeartbeatTick": 0 });
            wanted[path[0]][path[1]] = value;
            ClusterSpecChanges::between(&now, &wanted).map_err(|failure| failure.message)
        };
        let limit = ["Orchestration", "TaskHistoryRetentionLimit"];
        let limited = |limit| {
            Ok(ClusterSpecChanges { task_history_limit: Some(limit), ..ClusterSpecChanges::default() })
        };
        assert_eq!(with(limit, json!(5)), Ok(ClusterSpecChanges::default()));
        assert_eq!((with(limit, json!(3)), with(limit, json!(0))), (limited(3), limited(0)));
        assert!(with(limit, json!(-1)).is_err());
        assert!(with(["CAConfig", "ForceRotate"], json!(1)).is_ok_and(|changes| changes.rotate_root));
        assert_eq!(
            with(["Dispatcher", "HeartbeatPeriod"], json!(6_000_000_000_u64)),
            Err("setting Dispatcher.HeartbeatPeriod is not supported by rswarm".into())
        );
        assert!(
            with(["EncryptionConfig", "AutoLockManagers"], json!(true)).is_ok_and(|it| it.autolock.is_some())
        );
    }

    #[test]
    fn dockers_defaults_are_accepted() {
        let mut body = json!({
            "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.99.0.1", "DataPathAddr": "", "DataPathPort": 0,
            "ForceNewCluster": false, "AutoLockManagers": false, "Availability": "", "DefaultAddrPool": [],
            "SubnetSize": 24,
        });
        assert!(reject_unsupported(&body).is_ok());
        assert_eq!(listen_addr(&body), "");
        assert_eq!(requested_availability(&body).ok(), Some(pb::Availability::Active));
        body["DefaultAddrPool"] = json!(["10.1.0.0/16"]);
        body["ListenAddr"] = json!("eth1");
        let pools = pb::AddressPools { pools: vec!["10.1.0.0/16".into()], prefix: 24 };
        assert_eq!(address_pools(&body).ok(), Some(Some(pools)));
        body["DataPathPort"] = json!(1234);
        assert!(reject_unsupported(&body).is_err());
        assert_eq!(listen_addr(&body), "eth1");
    }
}
