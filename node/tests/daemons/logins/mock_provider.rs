//! An OIDC provider that checks the client's secret, PKCE and the redirect URI, and accepts each code once.

use super::profiles::Profile;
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
    pub profile: Profile,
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
    let mut reader = BufReader::new(&stream);
    let mut head = String::new();
    while reader.read_line(&mut head).unwrap() > 2 {}
    let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |it| it.parse().unwrap())];
    reader.read_exact(&mut body).unwrap();
    let request = head.split(" HTTP").next().unwrap();
    let json = state.lock().unwrap().respond(request, header("authorization: "), parse_form(&body));
    let status = if json["error"].is_null() { "200 OK" } else { "400 Bad Request" };
    let body = json.to_string();
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
}

impl ProviderState {
    fn respond(&mut self, request: &str, authorization: Option<&str>, form: Form) -> Value {
        match request {
            "GET /.well-known/openid-configuration" => self.metadata(),
            "GET /keys" => {
                self.key_requests += 1;
                let x = BASE64.encode(key_pair(self.key).public_key());
                json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": self.key.to_string(), "x": x}]})
            }
            "GET /userinfo" if authorization == Some("Bearer access") => self.profile.user_info(),
            "POST /device" => {
                self.authorize_device(authorization, form).unwrap_or_else(|error| json!({"error": error}))
            }
            "POST /token" => {
                self.issue_tokens(authorization, &form).unwrap_or_else(|error| json!({"error": error}))
            }
            _ => json!({"error": "invalid_request"}),
        }
    }

    fn metadata(&self) -> Value {
        let url = |path: &str| format!("{ISSUER}/{path}");
        json!({
            "issuer": ISSUER, "jwks_uri": url("keys"), "authorization_endpoint": url("auth"),
            "token_endpoint": url("token"), "userinfo_endpoint": url("userinfo"),
            "device_authorization_endpoint": self.profile.announces_device_endpoint().then(|| url("device")),
        })
    }

    /// The ID of the client that has authenticated.
    fn client(&self, authorization: Option<&str>, form: &Form) -> Result<String, &'static str> {
        let Some(header) = authorization else {
            return form
                .get("client_id")
                .filter(|_| self.profile.has_public_client())
                .cloned()
                .ok_or("invalid_client");
        };
        if form.contains_key("client_id") && self.profile.rejects_repeated_client_id() {
            return Err("invalid_request");
        }
        let has_header =
            |id: &&str| header == format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:s3cret%3A%26")));
        let client = ["rswarm", "device", "ui"]
            .into_iter()
            .find(has_header)
            .filter(|_| !self.profile.has_public_client());
        client.map(str::to_owned).ok_or("invalid_client")
    }

    fn authorize_device(&mut self, authorization: Option<&str>, form: Form) -> Result<Value, &'static str> {
        let client = self.client(authorization, &form)?;
        if client != self.profile.client_for(None)
            || self.profile.needs_client_id_in_form() && !form.contains_key("client_id")
        {
            return Err("invalid_client");
        }
        self.login = form;
        self.login.insert("client_id".into(), client);
        self.login.remove("nonce");
        let mut response = json!({"device_code": "code", "user_code": "ABCD", "interval": 1});
        response[self.profile.verification_key()] = format!("{ISSUER}/verify").into();
        Ok(response)
    }

    fn issue_tokens(&mut self, authorization: Option<&str>, form: &Form) -> Result<Value, &'static str> {
        let client = self.client(authorization, form)?;
        if std::mem::take(&mut self.is_pending) {
            return Err("authorization_pending");
        }
        let login = std::mem::take(&mut self.login);
        let redirect_uri = login.get("redirect_uri").map(String::as_str);
        let (grant_type, code) = match login.get("response_type") {
            Some(_) => ("authorization_code", "code"),
            None => ("urn:ietf:params:oauth:grant-type:device_code", "device_code"),
        };
        let is_valid = login.get("code_challenge") == Some(&s256(&form["code_verifier"]))
            && login.get("redirect_uri") == form.get("redirect_uri")
            && redirect_uri.is_none_or(|uri| self.profile.allows_redirect(uri))
            && [&login["code_challenge_method"], &login["scope"], &login["client_id"]]
                == ["S256", "openid", &client]
            && client == self.profile.client_for(redirect_uri)
            && [&form["grant_type"], &form[code]] == [grant_type, "code"];
        if !is_valid {
            return Err("invalid_grant");
        }

        let mut claims = self.profile.claims();
        claims["aud"] = client.into();
        let has_id_token = redirect_uri.is_some() || self.profile.has_id_token_for_devices();
        Ok(
            json!({"access_token": "access", "id_token": has_id_token.then(|| id_token(self.key, login.get("nonce"), &claims))}),
        )
    }
}
