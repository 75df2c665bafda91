//! A node between two networks, coexisting with the rules of common firewalls. Requires `ip`, `nft` and `iptables`.

use rswarm_netoverlay::{
    ProblemKind,
    host::{self, Egress, Firewall, FirewallKind},
};

use super::*;

const SERVER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);
const PRIVATE_SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const FORWARDING: &str = "net/ipv4/ip_forward";

const DOCKER: &str = "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER; iptables -P FORWARD DROP";
const ORACLE: &str = "iptables -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
    iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -p udp --sport 123 -j ACCEPT
    iptables -A INPUT -p tcp -m state --state NEW -m multiport --dports 22,8000:8080 -j ACCEPT
    iptables -A INPUT -j REJECT --reject-with icmp-host-prohibited
    iptables -A FORWARD -j REJECT --reject-with icmp-host-prohibited
    iptables -N InstanceServices; iptables -A OUTPUT -d 169.254.0.0/16 -j InstanceServices
    iptables -A InstanceServices -d 169.254.0.0/16 -p tcp -j REJECT --reject-with tcp-reset";
const UFW: &str =
    "for chain in user-input not-local before-forward after-logging-forward; do iptables -N ufw-$chain; done
    iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    iptables -A INPUT -j ufw-not-local; iptables -A INPUT -j ufw-user-input; iptables -P INPUT DROP
    iptables -A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN; iptables -A ufw-not-local -j DROP
    iptables -A ufw-user-input -p tcp --dport 8080 -j ACCEPT
    iptables -A ufw-user-input -s 10.0.0.0/16 -p udp --dport 2377 -j ACCEPT
    iptables -A FORWARD -j ufw-before-forward; iptables -A FORWARD -j ufw-after-logging-forward
    iptables -P FORWARD DROP";
const NFTABLES: &str = "nft 'table inet site {
    chain public { tcp dport { 22, 8000-8079 } accept; meta l4proto . th dport { udp . 53 } accept; }
    chain input {
        type filter hook input priority 10; ct state vmap { established : accept, invalid : drop }
        iif lo accept; iifname vmap { \"private\" : accept, \"public\" : jump public }
        limit rate 1/second log; reject with icmpx admin-prohibited; }
    chain forward { type filter hook forward priority 10; ct status dnat accept; reject; }
}'";

const FIREWALLD: &str = "nft 'table inet firewalld {
    chain filter_IN_edge { tcp dport 22 accept; reject with icmpx admin-prohibited; }
    chain filter_IN_home { reject with icmpx admin-prohibited; }
    chain filter_INPUT_ZONES { iifname \"public\" goto filter_IN_edge; goto filter_IN_home; }
    chain filter_INPUT { type filter hook input priority 10; iifname lo accept; jump filter_INPUT_ZONES; }
}'";

/// The host's neighbors, each with a server on port 80 and its default route through the host.
struct Neighbors {
    host: Netns,
    public: Netns,
    private: Netns,
}

impl Neighbors {
    async fn new(links: &Links) -> Self {
        links.netns().set_sysctls(&[(FORWARDING, "0")]).unwrap();
        let public = Self::attach(links, "public", SERVER).await;
        let private = Self::attach(links, "private", PRIVATE_SERVER).await;
        sh(&format!("ip route add default via {SERVER}"));
        Self { host: links.netns().clone(), public, private }
    }

    async fn attach(links: &Links, name: &str, address: Ipv4Addr) -> Netns {
        let netns = Netns::anonymous().unwrap();
        let host = Ipv4Addr::from(u32::from(address) - 1);
        links.create_veth(name, 1500, "eth0", &netns).await.unwrap();
        sh(&format!("ip address add {host}/24 dev {name} && ip link set {name} up"));
        let setup = format!(
            "ip address add {address}/24 dev eth0; ip link set eth0 up; ip route add default via {host}"
        );
        netns.run(|| sh(&setup)).unwrap();
        serve(&netns, name);
        netns
    }

    fn are_routed(&self) -> bool {
        reaches(&self.public, PRIVATE_SERVER, 80) || reaches(&self.private, SERVER, 80)
    }
}

fn reaches(from: &Netns, to: Ipv4Addr, port: u16) -> bool {
    from.run(|| TcpStream::connect_timeout(&(to, port).into(), Duration::from_millis(200))).unwrap().is_ok()
}

/// The node that has an uplink, with its container.
async fn node() -> (Machine, Netns) {
    let machine = Machine::start(&Arc::new(TestCa::new()), 2);
    let mut table = table(3);
    table.nodes.drain(..2);
    table.endpoints.drain(..2);
    table.services[0].backends.drain(..2);
    table.ports[0].backends.drain(..2);
    let container = machine.join(&table).await;
    (machine, container)
}

fn with_firewall_tools<F: Future<Output = ()>>(body: impl FnOnce(Links) -> F + Send + 'static) {
    let has = |program| std::process::Command::new(program).arg("--version").output().is_ok();
    if ["nft", "iptables-nft", "iptables-legacy"].into_iter().all(has) {
        on_a_host(body);
    } else {
        rswarm_testing::skip_missing_program!("needs nft and iptables");
    }
}

#[test]
fn egress_works_beside_iptables_firewalls_and_after_their_reloads() {
    for (rules, program) in [(DOCKER, "nft"), (UFW, "nft"), (ORACLE, "nft"), (DOCKER, "legacy")] {
        with_firewall_tools(move |links| async move {
            let program = format!("iptables-{program}");
            let rules = rules.replace("iptables", &program);
            let _neighbors = Neighbors::new(&links).await;
            sh(&rules);
            let before = sh(&format!("{program} -S"));
            let (machine, container) = node().await;
            assert_eq!(greeting(&mut dial(&container, SERVER).unwrap()).unwrap(), "public 198.51.100.1");
            eventually("it reaches its own node's published port", async || {
                reaches(&container, underlay(2), PORT)
            })
            .await;
            sh(&format!("nft flush ruleset; {program} -F; {program} -X\n{rules}"));
            eventually("egress is back", async || {
                reaches(&container, SERVER, 80)
                    && greeting(&mut dial(&container, SERVER).unwrap()).unwrap() == "public 198.51.100.1"
            })
            .await;
            eventually("no problem is left", async || machine.overlay.problems().await.is_empty()).await;
            purge(vec![machine]).await;
            assert_eq!(sh(&format!("{program} -S")), before);
        });
    }
}

#[test]
fn traffic_that_an_unmanaged_firewall_blocks_is_reported_with_a_command_that_works() {
    with_firewall_tools(|links| async move {
        let neighbors = Neighbors::new(&links).await;
        let (machine, container) = node().await;
        sh(&NFTABLES.replace("\"private\" : accept, ", ""));
        eventually("both are reported", async || machine.overlay.problems().await.len() == 2).await;
        assert!(!reaches(&container, SERVER, 80) && !reaches(&neighbors.public, underlay(2), PORT));
        let problems = machine.overlay.problems().await;
        let port = ProblemKind::PortBlocked { protocol: Protocol::Tcp, port: PORT, service: "web".into() };
        assert_eq!([&problems[0].kind, &problems[1].kind], [&port, &ProblemKind::EgressBlocked]);
        problems.iter().for_each(|problem| drop(sh(&problem.fix)));
        assert!(dial(&container, SERVER).is_ok());
        eventually("the port is open", async || reaches(&neighbors.public, underlay(2), PORT)).await;
        eventually("no problem is left", async || machine.overlay.problems().await.is_empty()).await;
        purge(vec![machine]).await;
    });
}

#[test]
fn blocked_ports_are_predicted_as_the_kernel_decides() {
    for (rules, kind, fix) in [
        (UFW, FirewallKind::Ufw, "ufw allow 443/tcp"),
        (ORACLE, FirewallKind::Iptables, "iptables -I INPUT -p tcp --dport 443 -j ACCEPT"),
        (
            FIREWALLD,
            FirewallKind::Firewalld,
            "firewall-cmd --permanent --add-port=443/tcp --zone=edge && firewall-cmd --reload",
        ),
        (NFTABLES, FirewallKind::Nftables, "nft insert rule inet site input tcp dport 443 accept"),
    ] {
        with_firewall_tools(move |links| async move {
            let neighbors = Neighbors::new(&links).await;
            assert_eq!(Firewall::inspect().await.unwrap().kinds(), []);
            sh(rules);
            let firewall = Firewall::inspect().await.unwrap();
            assert_eq!(firewall.kinds(), [kind]);
            let local = Ipv4Addr::new(198, 51, 100, 1);
            let blocks =
                |protocol, port, from| firewall.blocks_port(protocol, port, Some(local.into()), from);
            for port in [22, 443, 8000, 8079, 8080, 8081] {
                let _listener = TcpListener::bind((local, port)).unwrap();
                let is_open = blocks(Protocol::Tcp, port, None).is_none();
                eventually(&format!("{kind}, port {port}"), async || {
                    reaches(&neighbors.public, local, port) == is_open
                })
                .await;
            }
            assert_eq!(blocks(Protocol::Tcp, 443, None).unwrap().fix, fix);
            assert!(blocks(Protocol::Udp, 2377, Some(SERVER.into())).is_some());
            assert_eq!(
                blocks(Protocol::Udp, 2377, None).is_none(),
                kind == FirewallKind::Ufw,
                "open to some"
            );
            let anywhere = firewall.blocks_port(Protocol::Tcp, 443, None, None);
            assert_eq!(anywhere.is_none(), kind == FirewallKind::Nftables, "open on the private interface");
        });
    }
}

#[test]
fn a_node_routes_only_once_another_program_turns_forwarding_on_and_never_turns_it_off() {
    with_firewall_tools(|links| async move {
        let neighbors = Neighbors::new(&links).await;
        let (machine, container) = node().await;
        for flush in ["true", "nft flush ruleset", "nft flush table ip rswarm"] {
            sh(flush);
            eventually("the rules are back", async || {
                sh("nft list ruleset").contains("iifname \"public\" drop")
            })
            .await;
            assert!(dial(&container, SERVER).is_ok() && dial(&container, PRIVATE_SERVER).is_ok());
            assert!(!neighbors.are_routed(), "after {flush}");
        }
        sh("nft list ruleset | nft --check --file /dev/stdin");
        let late = Ipv4Addr::new(10, 9, 0, 2);
        let vpn = Neighbors::attach(&links, "vpn", late).await;
        eventually("a later interface is reached", async || reaches(&container, late, 80)).await;
        assert!(!reaches(&vpn, SERVER, 80));

        neighbors.host.set_sysctls(&[(FORWARDING, "1")]).unwrap();
        eventually("the other program's packets pass", async || reaches(&vpn, SERVER, 80)).await;
        purge(vec![machine]).await;
        assert!(dial(&vpn, SERVER).is_ok());
    });
}

#[test]
fn a_connection_that_was_routed_without_the_filter_does_not_continue() {
    with_firewall_tools(|links| async move {
        let neighbors = Neighbors::new(&links).await;
        let (machine, container) = node().await;
        let listener = neighbors.private.run(|| TcpListener::bind((PRIVATE_SERVER, 81))).unwrap().unwrap();
        neighbors.host.set_sysctls(&[(FORWARDING, "1")]).unwrap();
        eventually("the node routes", async || neighbors.are_routed()).await;
        let client = neighbors.public.run(|| TcpStream::connect((PRIVATE_SERVER, 81))).unwrap().unwrap();
        let (server, _) = listener.accept().unwrap();
        neighbors.host.set_sysctls(&[(FORWARDING, "0")]).unwrap();
        eventually("the filter is back", async || reaches(&container, SERVER, 80)).await;
        std::io::Write::write_all(&mut &client, b"x").unwrap();
        server.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        assert!(server.peek(&mut [0]).is_err());
        purge(vec![machine]).await;
    });
}

#[test]
fn forwarding_that_an_older_version_turned_on_stays_on_only_for_other_programs() {
    for has_docker in [false, true] {
        with_firewall_tools(move |links| async move {
            let neighbors = Neighbors::new(&links).await;
            // The state that the older version leaves behind: an uplink, the marker table, and the sysctl.
            sh(
                "ip link add name ruaaaaaaaaaaaaa type veth peer name old; nft add table ip rswarm_forward_was_off",
            );
            neighbors.host.set_sysctls(&[(FORWARDING, "1")]).unwrap();
            let guest = Neighbors::attach(&links, "guest", [172, 17, 0, 2].into()).await;
            if has_docker {
                sh("ip link add name docker0 up type bridge; ip address flush dev guest
                    ip link set guest master docker0; ip address add 172.17.0.1/24 dev docker0");
            }
            let (machine, container) = node().await;
            assert!(dial(&container, SERVER).is_ok() && !neighbors.are_routed());
            eventually("only Docker's packets pass", async || reaches(&guest, SERVER, 80) == has_docker)
                .await;
            links.delete("ruaaaaaaaaaaaaa").await.unwrap();
            purge(vec![machine]).await;
            assert_eq!(neighbors.host.sysctl(FORWARDING).unwrap() == "1", has_docker);
            assert_eq!(sh("nft list tables"), "");
        });
    }
}

#[test]
fn the_egress_probe_finds_the_cause_and_leaves_nothing() {
    with_firewall_tools(|links| async move {
        let neighbors = Neighbors::new(&links).await;
        let dns = neighbors.public.run(|| UdpSocket::bind((SERVER, 53)).unwrap()).unwrap();
        std::thread::spawn(move || {
            while dns.recv_from(&mut [0; 512]).and_then(|(_, from)| dns.send_to(b"x", from)).is_ok() {}
        });
        let probe = async |address: Ipv4Addr, port| {
            host::probe_egress((address, port).into(), TIMEOUT).await.unwrap()
        };
        sh(DOCKER);
        let state =
            || sh("ip -o link | cut -d: -f2; nft -s list ruleset; cat /proc/sys/net/ipv4/conf/*/forwarding");
        let before = state();
        for port in [53, 80, 81] {
            assert_eq!(probe(SERVER, port).await, Egress::Reachable, "port {port}");
        }
        assert_eq!(state(), before);
        assert!(matches!(probe(CLIENT, 53).await, Egress::Untestable { .. }));
        sh("ip route add unreachable 10.66.0.0/16");
        assert!(matches!(probe([10, 66, 0, 1].into(), 80).await, Egress::HostUnreachable { .. }));

        let (machine, container) = node().await;
        sh(NFTABLES);
        // This firewall's reject looks like the refusal of a closed port.
        let Egress::ContainersBlocked { by, fix, .. } = probe(SERVER, 81).await else {
            panic!("it is blocked")
        };
        assert_eq!(by.as_deref(), Some("nftables chain forward of table inet site"));
        sh(&fix);
        assert_eq!(probe(SERVER, 80).await, Egress::Reachable);
        assert!(dial(&container, SERVER).is_ok(), "the daemon's rules have stayed");

        let subnets: Vec<String> = host::subnets().await.unwrap().iter().map(ToString::to_string).collect();
        let own = ["192.0.2.1/32", "192.0.2.2/32", "192.0.2.3/32"];
        assert_eq!(
            subnets,
            [&["10.0.0.0/24", "10.66.0.0/16"], &own[..], &["198.51.100.0/24", "203.0.113.9/32"]].concat()
        );
        let missing = host::missing_features().await.unwrap();
        assert!(missing.iter().all(|feature| !feature.required), "{missing:?}");
        purge(vec![machine]).await;
    });
}

#[test]
fn a_port_in_use_and_a_peer_behind_the_firewall_are_problems_with_stable_texts() {
    with_firewall_tools(|_| async {
        let taken = TcpListener::bind((underlay(0), PORT)).unwrap();
        sh(&format!("iptables-nft -A INPUT -d {} -p udp -j DROP", underlay(0)));
        let ca = Arc::new(TestCa::new());
        let machines = vec![Machine::start(&ca, 0), Machine::start(&ca, 1)];
        apply_everywhere(&machines, &table(2)).await;
        let problems = async || machines[0].overlay.problems().await;
        eventually("both are reported", async || problems().await.len() == 2).await;
        let first = problems().await;
        assert_eq!(first[0].kind, ProblemKind::PeerUnreachable { peer: id(1) });
        assert_eq!(first[1].message, "port 8080/tcp of service web is in use by another program");
        assert_eq!(problems().await, first);
        drop(taken);
        sh("iptables-nft -F");
        eventually("both are gone", async || problems().await.is_empty()).await;
        purge(machines).await;
    });
}
