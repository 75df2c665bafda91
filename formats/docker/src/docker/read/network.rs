//! Parses networks from Docker's JSON.

use crate::docker::fields::Fields;
use rswarm_control::admission::NetworkSpec;
use rswarm_control::model::Subnet;
use rswarm_control::util::spelling::sanitize_for_display;
use std::net::Ipv4Addr;

const MTU_OPTION: &str = "com.docker.network.driver.mtu";
const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

pub(super) fn parse_spec(from: &mut Fields) -> NetworkSpec {
    // Ignore the read-only fields of an existing network, and the legacy `CheckDuplicate` option, which is always in
    // effect.
    from.skip(&["Id", "Created", "Containers", "Services", "Peers", "Status", "CheckDuplicate"]);
    from.skip(&["OfferedTo", "SharedWith"]);
    from.parse_with("Driver", |driver| match driver {
        "overlay" => Ok(()),
        _ => Err(format!("`{}` is not supported; use `--driver overlay`", sanitize_for_display(driver))),
    });
    from.accept_only("Scope", &["swarm"]);
    if from.has("EnableIPv4") && !from.boolean("EnableIPv4") {
        from.reject("EnableIPv4", "IPv4 cannot be disabled");
    }
    let (subnet, gateway, ip_range) = from.object("IPAM", parse_ipam);
    NetworkSpec {
        labels: from.string_map("Labels"),
        subnet,
        gateway,
        ip_range,
        mtu: from.object("Options", parse_mtu),
        attachable: from.boolean("Attachable"),
        internal: from.boolean("Internal"),
        isolated: from.boolean("Isolated"),
        ..NetworkSpec::new(from.text("Name").unwrap_or_default())
    }
}

fn parse_ipam(from: &mut Fields) -> (Option<Subnet>, Option<Ipv4Addr>, Option<Subnet>) {
    from.accept_only("Driver", &["default"]);
    let blocks = from.objects("Config", |from, _| {
        let subnet = from.parse_with("Subnet", str::parse);
        let gateway = from.parse_with("Gateway", str::parse);
        Some((subnet, gateway, from.parse_with("IPRange", str::parse)))
    });
    if blocks.len() > 1 {
        from.reject("Config", "a network can have only one subnet");
    }
    blocks.first().copied().unwrap_or_default()
}

fn parse_mtu(from: &mut Fields) -> Option<u32> {
    // `vni` is a read-only field in rswarm's own output.
    from.skip(&["vni"]);
    if from.has(VNI_OPTION) {
        from.warn(VNI_OPTION, "ignored: the cluster assigns the ID");
        from.skip(&[VNI_OPTION]);
    }
    if from.has("encrypted") {
        from.warn("encrypted", "ignored: all networks are encrypted");
        from.skip(&["encrypted"]);
    }
    from.parse_with(MTU_OPTION, str::parse)
}
