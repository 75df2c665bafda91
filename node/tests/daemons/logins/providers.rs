//! The manual's settings for each provider, with both flows of the CLI.

use super::mock_provider::{ISSUER, MockProvider, parse_form};
use super::profiles::Profile;
use super::{ADDRESS, Credential, anonymously, at_home, ca_hash, log_in, new_request, oidc, pb, run};
use crate::sandbox::{Node, Sandbox};
use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};

/// Runs `auth login --oidc`, and plays the browser of a user who consents. Returns all that the command has printed.
fn log_in_with_browser(node: &Node<'_>, provider: &MockProvider) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.args(["auth", "login", ADDRESS, "--oidc", "--no-open", "--ca-hash", &ca_hash(node)]);
    command
        .env_clear()
        .env("HOME", node.sandbox.path("browser"))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = node.sandbox.netns.run(|| command.spawn()).unwrap().unwrap();
    let mut printed = String::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap) {
        if let Some(query) = line.strip_prefix(&format!("{ISSUER}/auth?")) {
            let login = parse_form(query.as_bytes());
            let port = url::Url::parse(&login["redirect_uri"]).unwrap().port().unwrap();
            let redirect = format!("GET /callback?code=code&state={}", login["state"]);
            provider.state.lock().unwrap().login = login;
            node.sandbox.exchange(port, &redirect, "localhost");
        }
        printed += &line;
    }
    printed += &io::read_to_string(child.stdout.take().unwrap()).unwrap();
    child.wait().unwrap();
    printed
}

#[test]
fn browser_and_device_logins_work_with_each_provider() {
    let Some(sandbox) = Sandbox::open() else { return };
    let provider = MockProvider::start(&sandbox);
    let node = oidc::manager(&sandbox, ISSUER);
    run(&node, "role grant editor --group example.org");
    run(&node, "role grant editor --group /dev");
    let secret_file = sandbox.path("secret").display().to_string();
    let secret = format!("--oidc-client-secret-file {secret_file}");
    let device_client =
        format!("--oidc-device-client-id device --oidc-device-client-secret-file {secret_file}");
    for (profile, options) in [
        (Profile::Google, format!("{secret} {device_client} --oidc-groups-claim hd")),
        (Profile::Entra, "--oidc-redirect-uri http://localhost/callback".to_owned()),
        (Profile::Okta, format!("{secret} --oidc-redirect-uri http://127.0.0.1:8250/callback")),
        (Profile::GitLab, format!("{secret} --oidc-device-endpoint {ISSUER}/device")),
        (Profile::Keycloak, String::new()),
        (Profile::Authentik, secret.clone()),
    ] {
        provider.state.lock().unwrap().profile = profile;
        run(&node, "update --oidc-issuer none");
        let settings =
            run(&node, &format!("update --oidc-issuer {ISSUER} --oidc-client-id rswarm {options}"));
        assert!(!settings.contains("s3cret"), "{settings}");

        let browser = log_in_with_browser(&node, &provider);
        assert!(browser.contains("oidc:ann. Roles: editor in default"), "{profile:?}: {browser}");
        let device = at_home(&node, &format!("auth login {ADDRESS} --device --ca-hash {}", ca_hash(&node)));
        assert!(device.out.contains("oidc:ann. Roles: editor in default"), "{profile:?}: {device}");
    }
}

#[test]
fn a_user_with_too_many_groups_learns_why_none_counts() {
    let Some(sandbox) = Sandbox::open() else { return };
    let provider = MockProvider::start(&sandbox);
    provider.state.lock().unwrap().profile = Profile::EntraOverage;
    let node = oidc::manager(&sandbox, ISSUER);
    run(&node, "update --oidc-client-secret-file none --oidc-redirect-uri http://localhost/callback");
    let printed = log_in_with_browser(&node, &provider);
    assert!(printed.contains("only the groups that are assigned to the application"), "{printed}");

    run(&node, "role grant viewer --user oidc:ann");
    assert!(log_in_with_browser(&node, &provider).contains("Roles: viewer"));
}

#[test]
fn the_web_ui_can_have_its_own_client_whose_secret_nobody_reads() {
    let Some(sandbox) = Sandbox::open() else { return };
    let provider = MockProvider::start(&sandbox);
    provider.state.lock().unwrap().profile = Profile::Google;
    let node = oidc::manager(&sandbox, ISSUER);
    let client =
        format!("--oidc-ui-client-id ui --oidc-ui-client-secret-file {}", sandbox.path("secret").display());
    run(&node, &format!("update --ui-host ui.ops.test --oidc-groups-claim hd {client}"));
    run(&node, "role grant editor --group example.org");

    let request =
        pb::LogInRequest { redirect_uri: "https://ui.ops.test/login/callback".into(), ..new_request() };
    let start = pb::StartOidcLoginRequest {
        csr_pem: request.csr_pem.clone(),
        redirect_uri: request.redirect_uri.clone(),
        ..Default::default()
    };
    let started = anonymously(&node, async |mut client| client.login.start_oidc_login(start).await)
        .unwrap()
        .into_inner();
    provider.state.lock().unwrap().login = parse_form(started.url.split_once('?').unwrap().1.as_bytes());
    let request = pb::LogInRequest { code_verifier: started.code_verifier, ..request };
    assert_eq!(
        log_in(&node, &request, Credential::AuthorizationCode("code".into())).unwrap().unwrap().user,
        "oidc:ann"
    );

    let settings = node
        .call(async |mut client| client.accounts.get_access_settings(pb::GetAccessSettingsRequest {}).await);
    let settings = settings.unwrap().into_inner().settings.unwrap();
    assert_eq!(settings.oidc.unwrap().ui_client.unwrap().secret, "***");
    assert!(![run(&node, "audit"), node.log()].concat().contains("s3cret"));
}
