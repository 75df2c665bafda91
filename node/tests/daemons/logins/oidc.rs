//! OIDC logins, against a mock and against the certified `oidc-provider` package of npm.

use super::mock_provider::{ISSUER, MockProvider, SECRET, id_token, now, parse_form, s256};
use super::{ADDRESS, Credential, anonymously, at_home, ca_hash, log_in, new_request, pb, run};
use crate::sandbox::{Node, Sandbox};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

pub(super) fn manager<'a>(sandbox: &'a Sandbox, issuer: &str) -> Node<'a> {
    let node = sandbox.manager("n1");
    let secret = sandbox.path("secret");
    fs::write(&secret, SECRET).unwrap();
    let client = format!("--oidc-client-id rswarm --oidc-client-secret-file {}", secret.display());
    run(&node, &format!("update --api-addr :2378 --oidc-issuer {issuer} {client}"));
    run(&node, "role grant editor --group dev");
    node
}

#[test]
fn invalid_id_tokens_are_rejected_and_keys_are_refreshed_once() {
    let Some(sandbox) = Sandbox::open() else { return };
    let provider = MockProvider::start(&sandbox);
    let node = manager(&sandbox, ISSUER);
    let attempt = |key, overrides: &Value| {
        let request = new_request();
        log_in(&node, &request, Credential::IdToken(id_token(key, Some(&s256(&request.csr_pem)), overrides)))
    };
    attempt(0, &json!({"exp": now() - 30})).unwrap();
    provider.state.lock().unwrap().key = 1;
    attempt(1, &Value::Null).unwrap();
    for (key, overrides, expected) in [
        (1, json!({"exp": now() - 61}), "expired"),
        (1, json!({"aud": "other"}), "audience"),
        (1, json!({"aud": ["rswarm", "other"], "azp": "other"}), "audience"),
        (1, json!({"iss": "https://other.test"}), "issuer"),
        (1, json!({"nbf": now() + 120}), "not valid yet"),
        (1, json!({"nonce": null}), "nonce"),
        (1, json!({"alg": "none"}), "algorithm"),
        (1, json!({"alg": "HS256"}), "algorithm"),
        (2, json!({"kid": "1"}), "invalid signature"),
        (2, json!({}), "unknown key"),
        (2, json!({}), "too many failed attempts"),
    ] {
        let result = attempt(key, &overrides);
        assert!(result.as_ref().is_err_and(|it| it.message().contains(expected)), "{overrides}: {result:?}");
    }
    attempt(1, &Value::Null).unwrap();
    assert_eq!(provider.state.lock().unwrap().key_requests, 2);
}

#[test]
fn a_code_works_only_for_its_key_and_sessions_outlast_the_provider() {
    let Some(sandbox) = Sandbox::open() else { return };
    let provider = MockProvider::start(&sandbox);
    let node = manager(&sandbox, ISSUER);
    let own = new_request();
    let redirect_uri = "http://127.0.0.1:1/callback";
    let redeem = |request: pb::LogInRequest| {
        let start = pb::StartOidcLoginRequest {
            csr_pem: own.csr_pem.clone(),
            redirect_uri: redirect_uri.into(),
            ..Default::default()
        };
        let started = anonymously(&node, async |mut client| client.login.start_oidc_login(start).await);
        let pb::StartOidcLoginResponse { url, code_verifier, .. } = started.unwrap().into_inner();
        provider.state.lock().unwrap().login = parse_form(url.split_once('?').unwrap().1.as_bytes());
        let request = pb::LogInRequest { code_verifier, redirect_uri: redirect_uri.into(), ..request };
        log_in(&node, &request, Credential::AuthorizationCode("code".into()))
    };
    assert!(redeem(new_request()).unwrap_err().message().contains("nonce"));
    let issued = redeem(own.clone()).unwrap().unwrap();
    assert_eq!((&*issued.user, issued.renewable_until_ms), ("oidc:ann", issued.expires_at_ms));

    provider.state.lock().unwrap().is_pending = true;
    let login = format!("auth login {ADDRESS} --name prod --device --ca-hash {}", ca_hash(&node));
    assert!(at_home(&node, &login).success().contains("editor in default"));
    drop(provider);
    at_home(&node, &login).rejected(1, &["127.0.0.1:5556"]);
    at_home(&node, "--context prod service ls").success();
    node.until("the logins are audited", |node| run(node, "audit --user oidc:ann").contains("auth.login"));
    assert!(![run(&node, "audit"), run(&node, "auth settings"), node.log()].concat().contains("s3cret"));
}

#[test]
fn both_flows_work_with_a_certified_provider() {
    let Some(prefix) = std::env::var_os("RSWARM_OIDC_PROVIDER") else {
        return rswarm_testing::skip_missing_program!(
            "RSWARM_OIDC_PROVIDER names no npm prefix with oidc-provider"
        );
    };
    let Some(sandbox) = Sandbox::open() else { return };
    let node = manager(&sandbox, "https://127.0.0.1:5556");
    let ca = sandbox.path("provider.pem");
    let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&ca, tls.cert.pem()).unwrap();
    run(&node, &format!("update --oidc-ca {}", ca.display()));
    let mut script = Command::new("node");
    script.args(["--input-type=module", "-e", include_str!("certified_provider.mjs")]).current_dir(prefix);
    script.env_clear().env("PATH", std::env::var("PATH").unwrap()).env("HOME", sandbox.path("home"));
    script
        .env("NODE_EXTRA_CA_CERTS", ca)
        .env("TLS_KEY", tls.signing_key.serialize_pem())
        .env("SECRET", SECRET);
    script.env("BINARY", env!("CARGO_BIN_EXE_rswarm")).env("CA_HASH", ca_hash(&node));
    let output = sandbox.netns.run(|| script.output()).unwrap().unwrap();
    let logins =
        String::from_utf8_lossy(&output.stdout).matches("oidc:ann. Roles: editor in default").count();
    assert!(output.status.success() && logins == 2, "{output:?}");
}
