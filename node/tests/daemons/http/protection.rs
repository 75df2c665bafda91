//! Routes that protect a site, and reports of what a visitor would get.

use super::status_line;
use crate::sandbox::Sandbox;
use crate::tls;

const OK: &str = "HTTP/1.1 200 OK";
/// The password is `secret`.
const USERS: &str = "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";

fn write(sandbox: &Sandbox, name: &str, text: &str) -> String {
    std::fs::write(sandbox.path(name), text).expect("a file");
    sandbox.path(name).to_str().expect("a UTF-8 path").to_owned()
}

#[test]
fn a_stack_protects_its_routes_with_its_own_secret_config_and_auth_service() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    write(&sandbox, "users", USERS);
    let file = "services:
  auth: {image: rswarm/demo}
  web:
    image: rswarm/demo
    x-http:
      - {route: a.test, basic-auth: users}
      - b.test,maintenance=page
      - {route: c.test, forward-auth: 'http://auth/', header: {X-Checked: 'yes, by auth'}}
secrets: {users: {file: ./users}}
configs: {page: {content: Back at noon}}
";
    node.rswarm(&["stack", "deploy", "-c", &write(&sandbox, "stack.yaml", file), "shop"]).success();
    let login = || sandbox.exchange(80, "GET /", "a.test\r\nAuthorization: Basic YW5uOnNlY3JldA==");
    node.until("the password is accepted", |_| login().starts_with(OK));
    assert_eq!(status_line(&sandbox, "a.test"), "HTTP/1.1 401 Unauthorized");
    assert!(sandbox.exchange(80, "GET /", "b.test").ends_with("Back at noon"));
    node.until("the auth service lets requests pass", |_| status_line(&sandbox, "c.test") == OK);
    assert!(sandbox.exchange(80, "GET /", "c.test").contains("x-checked: yes, by auth"));

    node.stop();
    assert_eq!(status_line(&sandbox, "a.test"), "HTTP/1.1 401 Unauthorized");
    node.start();
    let other = write(&sandbox, "other", "bob:{SHA}x=\n");
    node.until("the secret is updated", |node| {
        node.rswarm(&["secret", "update", "shop_users", &other]).code == 0
    });
    node.until("the former password is rejected", |_| login().starts_with("HTTP/1.1 401 "));
    node.rswarm(&["service", "scale", "shop_auth=0"]).success();
    node.until("nothing passes without the auth service", |_| {
        status_line(&sandbox, "c.test") == "HTTP/1.1 502 Bad Gateway"
    });
    node.rswarm(&["http", "why", "http://c.test"]).rejected(1, &["shop_auth is scaled to 0"]);
}

#[test]
fn a_route_that_gets_a_password_keeps_serving_those_who_know_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    node.rswarm(&["secret", "create", "users", &write(&sandbox, "users", USERS)]).success();
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", "a.test", "rswarm/demo"]).success();
    node.until("the route is served", |_| status_line(&sandbox, "a.test") == OK);

    std::thread::scope(|scope| {
        let update = scope.spawn(|| {
            node.rswarm(&["service", "update", "-q", "--http-add", "a.test,basic-auth=users", "web"])
                .success();
            node.until("a password is needed", |_| status_line(&sandbox, "a.test").contains("401"));
        });
        while !update.is_finished() {
            let response = sandbox.exchange(80, "GET /", "a.test\r\nAuthorization: Basic YW5uOnNlY3JldA==");
            assert!(response.starts_with(OK), "{response}");
        }
    });
}

#[test]
fn container_labels_use_the_images_port_and_are_previewed_before_they_are_published() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let rule = "--container-label=traefik.http.routers.web.rule=Host(`a.test`)";
    node.rswarm(&["service", "create", "-q", "--name", "web", rule, "rswarm/demo"]).success();
    let preview = node.rswarm(&["http", "enable", "--dry-run"]);
    assert!(
        preview.out.contains("a.test") && preview.err.contains("without the label traefik.enable=true"),
        "{preview}"
    );
    node.rswarm(&["http", "enable", "--exposed-by-default=false"]).success();
    assert_eq!(node.rswarm(&["http", "ls", "-q"]).success(), "");
    node.rswarm(&["service", "update", "-q", "--label-add", "traefik.enable=true", "web"]).success();
    node.until("requests reach the exposed port", |_| status_line(&sandbox, "a.test") == OK);
}

#[test]
fn status_names_routes_without_a_certificate_or_an_open_port() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let routes = ["--http", "https://sec.example.com", "--http", "a.test=8080"];
    let created =
        node.rswarm(&[&["service", "create", "-d", "--name", "web"][..], &routes, &["rswarm/demo"]].concat());
    assert!(created.err.contains("sec.example.com has no certificate"), "{created}");
    node.until("both are listed", |node| {
        let status = node.rswarm(&["status"]).out;
        status.contains("no certificate") && status.contains("listens on port 8080")
    });
    node.rswarm(&["http", "why", "http://sec.example.com/"]).rejected(1, &["no certificate"]);
}

#[test]
fn an_unusable_certificate_is_rejected_and_the_former_one_stays() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let [old, new] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate"));
    let good = write(&sandbox, "good", &(old.cert.pem() + &old.signing_key.serialize_pem()));
    node.rswarm(&["secret", "create", "--label", "rswarm.certificate", "cert", &good]).success();
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", "https://a.test", "rswarm/demo"])
        .success();
    let mut future = rcgen::CertificateParams::new(["a.test".to_owned()]).expect("a name");
    future.not_before = rcgen::date_time_ymd(2200, 1, 1);
    let future = future.self_signed(&new.signing_key).expect("a certificate");
    for (pem, reason) in [
        (future.pem() + &new.signing_key.serialize_pem(), "not valid yet"),
        (new.cert.pem() + &old.signing_key.serialize_pem(), "does not match"),
        (new.cert.pem(), "no unencrypted private key"),
    ] {
        node.rswarm(&["secret", "update", "cert", &write(&sandbox, "bad", &pem)])
            .rejected(1, &["secret cert", reason]);
    }
    node.until("the former one is served", |_| {
        tls::get(&sandbox, &old.cert.pem(), "a.test").is_some_and(|it| it.status == OK)
    });
    assert!(node.rswarm(&["http", "ls", "--format", "{{.Certificate}}"]).success().starts_with("until "));
}

#[test]
fn private_names_get_certificates_from_the_clusters_ca_which_are_replaced_on_request() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    node.rswarm(&["http", "enable"]).success();
    node.rswarm(&[
        "service",
        "create",
        "-q",
        "--name",
        "web",
        "--http",
        "https://*.app.internal",
        "rswarm/demo",
    ])
    .success();
    let root = node.rswarm(&["http", "ca"]).success();
    assert!(!root.contains("PRIVATE KEY"));
    let served =
        || tls::get(&sandbox, &root, "a.app.internal").filter(|it| it.status == OK).map(|it| it.certificate);
    node.until("the host has a certificate", |_| served().is_some());
    let first = served();
    assert!(node.rswarm(&["http", "renew", "a.app.internal"]).success().contains("*.app.internal: issued"));
    node.until("it has another", |_| served().is_some_and(|it| Some(it) != first));
    node.rswarm(&["http", "renew", "b.internal"]).rejected(1, &["no HTTPS route names it"]);
}
