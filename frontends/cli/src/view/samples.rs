//! Sample objects for tests of the output.

use rswarm_control::model::*;
use rswarm_control::{FileObjectId, NetworkId, NodeId, PayloadId, RaftId, TaskId, Timestamp};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// 2026-11-20T23:07:07Z, three minutes after all sample objects were created.
pub const NOW_MS: u64 = 1_795_216_027_000;

const CREATED_AT: Timestamp = Timestamp(NOW_MS - 180_000);

fn sample_meta(number: u64) -> Meta {
    Meta { number, version: 7, created_at: CREATED_AT, updated_at: CREATED_AT }
}

/// A sample node, which is a manager if its ID is below 10.
pub fn sample_node(hostname: &str, id: u64) -> Node {
    let manager = id < 10;
    Node {
        id: NodeId(id),
        meta: sample_meta(id),
        hostname: hostname.into(),
        addr: format!("10.0.0.{id}:2377"),
        role: if manager { Role::Manager } else { Role::Worker },
        raft: manager.then_some(RaftId(id)),
        availability: Availability::Active,
        labels: Labels::new(),
        taints: Vec::new(),
        status: NodeStatus::Ready,
        status_since: CREATED_AT,
        message: String::new(),
        description: Description {
            capacity: Resources { nano_cpus: 2_000_000_000, memory_bytes: 4 << 30 },
            os: "linux".into(),
            arch: "x86_64".into(),
            kernel: "6.1.0".into(),
            engine_version: "0.1.0".into(),
            warnings: Vec::new(),
            labels: Labels::new(),
            generic: GenericResources::new(),
            devices: Default::default(),
            level: 2,
            packet_max: 1430,
            shutting_down: false,
            restarting: false,
            panic_warning: String::new(),
            shared_paths: Vec::new(),
            routes: Vec::new(),
        },
        session: 1,
        conditions: Vec::new(),
    }
}

/// A service of three replicas that uses most settings.
pub fn sample_service(name: &str) -> Service {
    let network = "000000000000n".parse().expect("an id");
    let mut container = ContainerSpec::new("rswarm/demo:1");
    container.image_digest =
        Some("sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb".into());
    container.args = vec!["serve".into()];
    container.env = vec![EnvVar { name: "A".into(), value: "1".into() }];
    container.mounts = vec![
        Mount::Bind {
            source: "/srv".into(),
            target: "/data".into(),
            read_only: true,
            propagation: Default::default(),
            scope: Default::default(),
        },
        Mount::Tmpfs {
            target: "/tmp".into(),
            size_bytes: Some(64 << 20),
            mode: None,
            exec: false,
            uid: 0,
            gid: 0,
        },
    ];
    let mut spec = ServiceSpec::new(name, 3, container);
    spec.labels = [("tier".into(), "front".into())].into();
    let task = Arc::make_mut(&mut spec.task);
    task.networks = vec![network];
    task.resources.limits = Resources { nano_cpus: 500_000_000, memory_bytes: 64 << 20 };
    task.placement.constraints = vec!["node.labels.disk==ssd".parse().expect("a constraint")];
    let protocol = Protocol::Tcp;
    let mode = PortMode::Ingress;
    spec.endpoint.ports = vec![PortSpec {
        published: Some(8080),
        target: 80,
        protocol,
        mode,
        proxy_protocol: false,
        host_ip: None,
    }];
    Service {
        id: "000000000000c".parse().expect("an id"),
        meta: sample_meta(3),
        spec,
        author: "ann@n1".into(),
        spec_since: CREATED_AT,
        revision: 1,
        previous: Vec::new(),
        spec_version: 1,
        run_of: None,
        record: None,
        skips_run: false,
        stop: None,
        version_since: CREATED_AT,
        expired_at: None,
        endpoint: Endpoint {
            vips: [(network, Ipv4Addr::new(10, 0, 1, 2))].into(),
            named_vips: Default::default(),
            ports: vec![PublishedPort {
                published: 8080,
                target: 80,
                protocol,
                mode,
                proxy_protocol: false,
                host_ip: None,
            }],
        },
        update_status: None,
        rebalance: None,
        declaration: None,
        held: false,
        autoscale: None,
        pins_host_paths: false,
        pending: None,
        rollout: Default::default(),
    }
}

/// A sample secret or config with two versions.
pub fn sample_file_object(kind: FileObjectKind, name: &str) -> FileObject {
    let version = |payload, size| FileObjectVersion {
        payload: PayloadId(payload),
        size,
        created_at: CREATED_AT,
        rejected: false,
        rotated: false,
    };
    FileObject {
        id: FileObjectId(5),
        meta: sample_meta(5),
        kind,
        name: name.into(),
        labels: [("tier".into(), "front".into())].into(),
        template: false,
        versions: [(1, version(6, 8)), (2, version(7, 10))].into(),
        declaration: None,
    }
}

/// A sample network with default settings.
pub fn sample_network() -> Network {
    Network {
        id: NetworkId(1),
        meta: Meta::default(),
        name: "backend".into(),
        vni: 4096,
        subnet: "10.0.1.0/24".parse().expect("a subnet"),
        gateway: Ipv4Addr::new(10, 0, 1, 1),
        mtu: 1400,
        labels: Labels::new(),
        attachable: false,
        internal: false,
        isolated: false,
        declaration: None,
        ip_range: None,
        offered_to: Default::default(),
        shared_with: Default::default(),
    }
}

/// A task of the sample service.
pub fn sample_task(id: u64, slot: u32, node: Option<u64>, desired: Desired, observed: Observed) -> Task {
    let service = sample_service("web");
    Task {
        id: TaskId(id),
        meta: sample_meta(id),
        service: service.id,
        service_name: "web".into(),
        slot: Slot::Replica(slot),
        spec: service.spec.task.clone(),
        spec_version: 1,
        node: node.map(NodeId),
        desired,
        observed,
        status: TaskStatus { at: CREATED_AT, ..TaskStatus::default() },
        addresses: Vec::new(),
        claims: ResourceClaims::new(),
        note: String::new(),
        start_at: CREATED_AT,
        restarts: 0,
        failures: 0,
        history: Vec::new(),
    }
}
