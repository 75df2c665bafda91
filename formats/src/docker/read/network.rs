//! Networks.

use crate::docker::fields::Fields;
use rswarm_control::admission::NetworkSpec;
use rswarm_control::model::Subnet;
use std::net::Ipv4Addr;

const MTU: &str = "com.docker.network.driver.mtu";
const VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";

pub(super) fn spec(from: &mut Fields) -> NetworkSpec {
    // Read-only state of an existing network, and an option of old clients that is always in effect.
    from.skip(&["Id", "Created", "Containers", "Services", "Peers", "Status", "CheckDuplicate"]);
    from.only("Driver", &["overlay"]);
    from.only("Scope", &["swarm"]);
    if from.has("EnableIPv4") && !from.flag("EnableIPv4") {
        from.reject("EnableIPv4", "IPv4 cannot be disabled");
    }
    let (subnet, gateway, ip_range) = from.object("IPAM", addresses);
    NetworkSpec {
        labels: from.pairs("Labels"),
        subnet,
        gateway,
        ip_range,
        mtu: from.object("Options", mtu),
        attachable: from.flag("Attachable"),
        internal: from.flag("Internal"),
        isolated: from.flag("Isolated"),
        ..NetworkSpec::new(from.text("Name").unwrap_or_default())
    }
}

fn addresses(from: &mut Fields) -> (Option<Subnet>, Option<Ipv4Addr>, Option<Subnet>) {
    from.only("Driver", &["default"]);
    let blocks = from.objects("Config", |from, _| {
        let subnet = from.parsed("Subnet", str::parse);
        let gateway = from.parsed("Gateway", str::parse);
        Some((subnet, gateway, from.parsed("IPRange", str::parse)))
    });
    if blocks.len() > 1 {
        from.reject("Config", "a network can have only one subnet");
    }
    blocks.first().copied().unwrap_or_default()
}

fn mtu(from: &mut Fields) -> Option<u32> {
    // `vni` is what rswarm shows.
    from.skip(&["vni"]);
    if from.has(VNI) {
        from.note(VNI, "the cluster assigns the ID");
        from.skip(&[VNI]);
    }
    if from.has("encrypted") {
        from.note("encrypted", "all networks are encrypted");
        from.skip(&["encrypted"]);
    }
    from.parsed(MTU, str::parse)
}
