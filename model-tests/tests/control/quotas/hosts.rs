//! Which namespace may serve a hostname.

use super::*;
use rswarm_control::admission::{RequestResult, SyncAction};
use rswarm_control::model::SyncSpec;

pub(super) fn port(published: u16) -> PortSpec {
    let protocol = Protocol::Tcp;
    let mode = PortMode::Ingress;
    PortSpec { published: Some(published), target: 80, protocol, mode, proxy_protocol: false, host_ip: None }
}

pub(super) fn secret(world: &mut World, name: &str, text: &str, labels: Labels) -> Request {
    let added = world.submit(&Request::AddPayload(RedactedBytes(format!("{text}\n").as_bytes().into())));
    let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
    Request::CreateFileObject(FileObjectSpec {
        kind: FileObjectKind::Secret,
        name: name.into(),
        labels,
        payload,
        template: false,
    })
}

/// Creates an object with a certificate (`cert HOST`), a webhook (`hook HOST`), a port, a Traefik label or a route.
fn claim(world: &mut World, name: &str, text: &str) -> Outcome {
    let mut spec = spec(name, 0, "demo");
    let request = if let Some(host) = text.strip_prefix("cert ") {
        secret(world, name, host, [(CERTIFICATE_LABEL.into(), String::new())].into())
    } else if let Some(host) = text.strip_prefix("hook ") {
        let spec = SyncSpec { webhook_host: host.into(), ..SyncSpec::new("https://git.test/a.git") }.into();
        let action = SyncAction::Add { spec, secrets: Default::default(), confirmed_commit: String::new() };
        Request::ChangeSync { name: name.into(), action }
    } else {
        match (text.parse(), text.split_once('=')) {
            (Ok(number), _) => spec.endpoint.ports.push(port(number)),
            (_, Some((label, value))) => spec.labels.extend([(format!("traefik.{label}"), value.into())]),
            _ => spec.endpoint.http.push(text.parse().expect("a route")),
        }
        Request::CreateService { spec, networks: vec![] }
    };
    let (changes, _) = admit(&world.state, &request, world.now).map_err(|it| it.to_string())?;
    let names = |bytes: &[u8]| vec![String::from_utf8_lossy(bytes).trim().to_owned()];
    namespaces::check_certificates(&world.state, &changes, &names).map_err(|it| it.to_string())?;
    submit(world, &request)
}

/// Ways to get the requests or the certificate for `www.blog.test`.
const CLAIMS: [&str; 14] = [
    "hook www.blog.test",
    "WWW.blog.test/admin",
    "*.blog.test",
    "443",
    "cert www.blog.test",
    "cert *.blog.test",
    "http.routers.a.rule=Host(`a.shop.test`) || Host(`www.blog.test`)",
    "http.routers.a.rule=Host(`a.shop.test`) || PathPrefix(`/`)",
    "http.routers.a.rule=!Host(`a.shop.test`)",
    "http.routers.a.rule=Host(`a.shop.test`",
    "HTTP.Routers.a.Rule=HostRegexp(`.+`)",
    "http.routers.a.tls.domains[0].main=www.blog.test",
    "tcp.routers.a.rule=HostSNI(`www.blog.test`)",
    "tcp.routers.a.rule=HostSNI(`*`)",
];

#[test]
fn a_webhook_holds_its_path_and_its_host_like_a_route() -> Outcome {
    let world = &mut cluster(&[]);
    claim(world, "shop/ops", "hook a.test")?;
    assert_rejected(claim(world, "blog/web", "a.test"), "another namespace");
    assert_rejected(claim(world, "shop/web", "a.test/hooks/sync/shop/ops"), "has its webhook");
    claim(world, "shop/web", "a.test/hooks/sync/shop/ci")?;
    assert_rejected(claim(world, "shop/ci", "hook a.test"), "already serves");
    assert_rejected(claim(world, "shop/ci", "hook *.a.test"), "invalid webhook host");
    Ok(())
}

#[test]
fn the_hosts_quota_covers_routes_labels_and_certificates() -> Outcome {
    let world = &mut cluster(&[]);
    configure(world, |it| it.hosts = ["*.shop.test".to_owned()].into());
    for text in CLAIMS.into_iter().chain(["*", "myshop.test", "shop.test"]) {
        assert_rejected(claim(world, "shop/web", text), "hosts quota");
    }
    claim(world, "shop/web", "a.b.shop.test")?;
    assert_rejected(claim(world, "shop/twin", "a.b.shop.test"), "already serves");
    claim(world, "shop/cert", "cert *.shop.test")?;
    configure(world, |it| it.hosts = ["other.test".to_owned()].into());
    assert_problem(world, "violates the hosts quota");
    scale(world, 1)
}

#[test]
fn no_namespace_takes_over_the_host_of_another() -> Outcome {
    let world = &mut cluster(&[]);
    claim(world, "shared", "cert *.blog.test")?;
    claim(world, "redirect", "http.routers.a.rule=HostRegexp(`.*`)")?;
    claim(world, "blog/web", "www.blog.test")?;
    for text in CLAIMS {
        assert_rejected(claim(world, "shop/web", text), "may not claim");
        if text != "cert *.blog.test" {
            assert_rejected(claim(world, "web", text), "may not claim");
        }
    }
    let mut redirect = world.state.service_by_name("redirect").expect("it exists").spec.clone();
    redirect.labels.insert("traefik.http.routers.a.priority".into(), "999".into());
    assert_rejected(submit(world, &update(redirect)), "may not claim");
    claim(world, "shop/cert", "cert shop.test")?;
    assert_rejected(claim(world, "blog/other", "shop.test"), "overlaps");
    claim(world, "blog/api", "www.blog.test/api")?;
    configure(world, |it| it.hosts = ["www.blog.test".to_owned()].into());
    claim(world, "shop/web", "www.blog.test/shop")
}

#[test]
fn the_web_ui_keeps_its_host_ports_and_certificate() {
    use rswarm_control::rules::accounts::{AccessUpdate, AccountAction, AccountOperation};
    let serve = |world: &mut World, host: &str| {
        let update = AccountOperation::UpdateSettings(AccessUpdate {
            ui_host: Some(host.into()),
            ..Default::default()
        });
        let root = rswarm_control::rules::access::Caller::root().identity;
        world.submit(&Request::ChangeAccounts(AccountAction::new(update, &root, rswarm_control::WallTime(1))))
    };
    let mut world = World::new();
    let shop = rswarm_control::Change::SetNamespace {
        name: "shop".into(),
        version: 0,
        namespace: Some(Box::default()),
    };
    world.commit(vec![shop]).unwrap();
    claim(&mut world, "web", "www.blog.test/app").unwrap();
    for host in
        ["www.blog.test", "https://ui.test", "ui.test:443", "ui.test/a", "*.ui.test", "192.0.2.1", "ui"]
    {
        assert!(serve(&mut world, host).is_err(), "{host}");
    }
    serve(&mut world, "UI.ops.test").unwrap();
    for text in ["ui.ops.test", "UI.ops.test/login", "80", "443"] {
        assert!(claim(&mut world, "other", text).unwrap_err().contains("web UI"), "{text}");
    }
    for text in ["cert ui.ops.test", "cert *.ops.test"] {
        assert!(claim(&mut world, "shop/other", text).unwrap_err().contains("overlaps"), "{text}");
    }
    claim(&mut world, "own", "cert ui.ops.test").unwrap();
}
