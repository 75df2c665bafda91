//! A Service that selects several workloads, or switches between them, as its clients see it.

use crate::named_endpoints::{client_netns, resolve};
use crate::sandbox::{Sandbox, TIMEOUT};
use std::io::{self, Read, Write};
use std::net::TcpStream;

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {SELECTOR}, ports: [{port: 8000, targetPort: http, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 8000}}}}
";

const DEPLOYMENT: &str = "---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME, tier: web}}
    spec: {containers: [{name: web, image: rswarm/demo, args: [--port, 'PORT'], ports: [{name: http, containerPort: PORT}]}]}
";

const CLOSE_GREEN: &str = "---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: green}
spec: {podSelector: {matchLabels: {app: green}}}
";

/// The service that a response of the demo names; empty without one.
fn responder(response: &str) -> String {
    response.lines().find_map(|line| line.strip_prefix("service: ")).unwrap_or_default().to_owned()
}

fn get(mut stream: TcpStream) -> io::Result<String> {
    let mut response = String::new();
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
fn a_service_switches_and_balances_between_workloads_without_a_failed_request() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let apply = |selector: &str, more: &str| {
        let workloads = [("blue", "8080"), ("green", "9090")]
            .map(|(name, port)| DEPLOYMENT.replace("NAME", name).replace("PORT", port));
        let file = sandbox.path("web.yaml");
        std::fs::write(&file, SERVICE.replace("SELECTOR", selector) + &workloads.concat() + more)
            .expect("the sandbox is writable");
        node.rswarm(&["apply", "-f", file.to_str().expect("a UTF-8 path")]).success();
    };
    apply("app: blue", "");
    node.rswarm(&["service", "create", "-q", "--name", "client", "-e", "CLIENT=1", "rswarm/demo"]).success();
    let client = client_netns(&sandbox);
    let cluster_ip = resolve(&client, "web").expect("the Service resolves");
    let connect = || {
        client.run(|| TcpStream::connect_timeout(&(cluster_ip, 8000).into(), TIMEOUT)).expect("the namespace")
    };
    let responders = || {
        let [node_port, route] = [30080, 80].map(|port| sandbox.exchange(port, "GET /", "a.test"));
        [connect().and_then(get).unwrap_or_default(), node_port, route].map(|it| responder(&it))
    };
    // Waits until the cluster IP, the node port and the route have each led to exactly these workloads.
    let expect = |expected: [&[&str]; 3]| {
        node.until(&format!("{expected:?} respond"), |_| {
            let rounds = [(); 8].map(|()| responders());
            expected.iter().enumerate().all(|(path, names)| {
                std::collections::BTreeSet::from_iter(rounds.iter().map(|it| it[path].as_str()))
                    .iter()
                    .eq(*names)
            })
        });
    };
    expect([&["blue"]; 3]);
    let open = connect().expect("a connection");
    let both = &["blue", "green"][..];
    for (selector, names) in [("app: green", &["green"][..]), ("tier: web", both)] {
        std::thread::scope(|scope| {
            let switch = scope.spawn(|| apply(selector, ""));
            while !switch.is_finished() {
                let found = responders();
                assert!(found.iter().all(|it| !it.is_empty()), "{selector}: {found:?}");
            }
        });
        expect([names; 3]);
        assert_eq!(resolve(&client, "web"), Some(cluster_ip));
    }
    assert_eq!(responder(&get(open).expect("the connection stays open")), "blue");

    apply("tier: web", CLOSE_GREEN);
    expect([&["", "blue"], both, both]);
}
