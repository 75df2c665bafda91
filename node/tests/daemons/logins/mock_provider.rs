//! An OIDC provider that checks the client's secret, PKCE and the redirect URI, and accepts each code once.

use crate::sandbox::Sandbox;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

pub const ISSUER: &str = "http://127.0.0.1:5556";
pub const SECRET: &str = "s3cret:&";

type Form = BTreeMap<String, String>;

pub struct MockProvider {
    listener: TcpListener,
    pub state: Arc<Mutex<ProviderState>>,
}

#[derive(Default)]
pub struct ProviderState {
    pub key: u8,
    pub key_requests: u32,
    /// The parameters of the login in progress.
    pub login: Form,
    pub is_pending: bool,
}

impl MockProvider {
    pub fn start(sandbox: &Sandbox) -> Self {
        let listener = sandbox.netns.run(|| TcpListener::bind("127.0.0.1:5556")).unwrap().unwrap();
        let provider = Self { listener: listener.try_clone().unwrap(), state: Arc::default() };
        let state = provider.state.clone();
        std::thread::spawn(move || {
            listener.incoming().map_while(Result::ok).for_each(|it| serve(it, &state))
        });
        provider
    }
}

impl Drop for MockProvider {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

pub fn s256(text: &str) -> String {
    BASE64.encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()))
}

pub fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

pub fn parse_form(text: &[u8]) -> Form {
    url::form_urlencoded::parse(text).into_owned().collect()
}

/// A valid token, except for `overrides` of its claims or of `alg` and `kid`.
pub fn id_token(key: u8, nonce: Option<&String>, overrides: &Value) -> String {
    let mut header = json!({"alg": "EdDSA", "kid": key.to_string()});
    let mut claims = json!({
        "iss": ISSUER, "aud": "rswarm", "sub": "ann", "groups": ["dev"], "nonce": nonce, "iat": now(), "exp": now() + 60
    });
    for (name, value) in overrides.as_object().into_iter().flatten() {
        let part = if header.get(name).is_some() { &mut header } else { &mut claims };
        part[name] = value.clone();
    }
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(key_pair(key).sign(signed.as_bytes())))
}

fn key_pair(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

fn serve(mut stream: TcpStream, state: &Mutex<ProviderState>) {
    let (mut reader, mut head) = (BufReader::new(&stream), String::new());
    while reader.read_line(&mut head).unwrap() > 2 {}
    let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |it| it.parse().unwrap())];
    reader.read_exact(&mut body).unwrap();
    let is_client = header("authorization: Basic ") == Some(&BASE64_STANDARD.encode("rswarm:s3cret%3A%26"));
    let json =
        state.lock().unwrap().respond(head.split(" HTTP").next().unwrap(), is_client, parse_form(&body));
    let (status, body) =
        (if json["error"].is_null() { "200 OK" } else { "400 Bad Request" }, json.to_string());
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
}

impl ProviderState {
    fn respond(&mut self, request: &str, is_client: bool, form: Form) -> Value {
        let url = |path: &str| format!("{ISSUER}/{path}");
        match request {
            "GET /.well-known/openid-configuration" => json!({
                "issuer": ISSUER, "jwks_uri": url("keys"), "authorization_endpoint": url("auth"),
                "token_endpoint": url("token"), "device_authorization_endpoint": url("device"),
            }),
            "GET /keys" => {
                self.key_requests += 1;
                let x = BASE64.encode(key_pair(self.key).public_key());
                json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": self.key.to_string(), "x": x}]})
            }
            _ if !is_client => json!({"error": "invalid_client"}),
            "POST /device" => {
                self.login = form;
                self.login.remove("nonce");
                json!({"device_code": "code", "user_code": "ABCD", "verification_uri": url("verify"), "interval": 1})
            }
            "POST /token" if std::mem::take(&mut self.is_pending) => {
                json!({"error": "authorization_pending"})
            }
            "POST /token" => {
                let login = std::mem::take(&mut self.login);
                let (grant_type, code) = match login.get("response_type") {
                    Some(_) => ("authorization_code", "code"),
                    None => ("urn:ietf:params:oauth:grant-type:device_code", "device_code"),
                };
                let is_valid = login.get("code_challenge") == Some(&s256(&form["code_verifier"]))
                    && login.get("redirect_uri") == form.get("redirect_uri")
                    && [&login["code_challenge_method"], &login["scope"], &login["client_id"]]
                        == ["S256", "openid", "rswarm"]
                    && [&form["grant_type"], &form[code]] == [grant_type, "code"];
                match is_valid {
                    true => json!({"id_token": id_token(self.key, login.get("nonce"), &Value::Null)}),
                    false => json!({"error": "invalid_grant"}),
                }
            }
            _ => json!({"error": "invalid_request"}),
        }
    }
}
