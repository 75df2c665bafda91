//! The responses of an [`AcmeServer`] to ACME requests (RFC 8555).

use super::{AcmeServer, Order, set_validity, token, url};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{CertificateSigningRequestParams, Issuer};
use serde_json::{Value, json};

/// The status, headers and body of a response.
type HttpResponse = (u16, Vec<(&'static str, String)>, String);

impl AcmeServer {
    /// The response to a request about an order. `None` if the request is invalid.
    pub(super) fn route(&self, kind: &str, number: usize, payload: &Value) -> Option<HttpResponse> {
        let body = match kind {
            "directory" => {
                let urls = json!({
                    "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("new-order"),
                });
                urls.to_string()
            }
            "account" => {
                let headers = vec![("location", url(&format!("account/{number}")))];
                return Some((201, headers, json!({ "status": "valid" }).to_string()));
            }
            "new-order" => return self.create_order(payload),
            "authorization" => authorization(self.state().orders.get(number)?, number),
            "challenge" | "handshake" | "record" if self.state().are_validations_repeated => {
                let problem = json!({
                    "type": "urn:ietf:params:acme:error:malformed", "detail": "the challenge is not pending",
                });
                return Some((400, vec![], problem.to_string()));
            }
            "challenge" => challenge("http-01", "processing", kind, number).to_string(),
            "handshake" => challenge("tls-alpn-01", "processing", kind, number).to_string(),
            "record" => challenge("dns-01", "processing", kind, number).to_string(),
            "finalize" => {
                let chain = self.sign(payload["csr"].as_str()?)?;
                let mut state = self.state();
                let order = state.orders.get_mut(number)?;
                order.status = "valid";
                order.chain = chain;
                order_json(order, number)
            }
            "order" => order_json(self.state().orders.get(number)?, number),
            "certificate" => self.state().orders.get(number)?.chain.clone(),
            // Every response carries a nonce.
            _ => String::new(),
        };
        Some((200, vec![], body))
    }

    fn create_order(&self, payload: &Value) -> Option<HttpResponse> {
        let mut state = self.state();
        if let Some(seconds) = state.retry_after_secs {
            let problem = json!({
                "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders", "status": 429,
            });
            return Some((429, vec![("retry-after", seconds.to_string())], problem.to_string()));
        }
        let host = payload["identifiers"][0]["value"].as_str()?.to_owned();
        let number = state.orders.len();
        let order = Order { host, status: "pending", chain: String::new() };
        let body = order_json(&order, number);
        state.orders.push(order);
        Some((201, vec![("location", url(&format!("order/{number}")))], body))
    }

    /// Signs a DER-encoded CSR. `None` if it is invalid.
    fn sign(&self, csr: &str) -> Option<String> {
        let csr = URL_SAFE_NO_PAD.decode(csr).ok()?;
        let mut csr = CertificateSigningRequestParams::from_der(&csr.into()).ok()?;
        set_validity(&mut csr.params);
        let certificate = csr.signed_by(&Issuer::from_params(&self.root, &self.key)).ok()?;
        Some(format!("{}{}", certificate.pem(), self.root_pem))
    }
}

/// The challenges for an order's host. Wildcard domains get only DNS-01.
fn authorization(order: &Order, number: usize) -> String {
    let host = order.host.as_str();
    let status = if matches!(order.status, "ready" | "valid") { "valid" } else { "pending" };
    let domain = host.strip_prefix("*.");
    let mut challenges = vec![challenge("dns-01", "pending", "record", number)];
    if domain.is_none() {
        challenges.push(challenge("http-01", "pending", "challenge", number));
        challenges.push(challenge("tls-alpn-01", "pending", "handshake", number));
    }
    let authorization = json!({
        "identifier": { "type": "dns", "value": domain.unwrap_or(host) },
        "wildcard": domain.is_some(),
        "status": status,
        "challenges": challenges,
    });
    authorization.to_string()
}

fn challenge(name: &str, status: &str, path: &str, number: usize) -> Value {
    let url = url(&format!("{path}/{number}"));
    json!({ "type": name, "status": status, "url": url, "token": token(number) })
}

fn order_json(order: &Order, number: usize) -> String {
    let url_for = |kind: &str| url(&format!("{kind}/{number}"));
    let mut body = json!({
        "status": order.status,
        "identifiers": [{ "type": "dns", "value": order.host }],
        "authorizations": [url_for("authorization")],
        "finalize": url_for("finalize"),
    });
    if order.status == "valid" {
        body["certificate"] = url_for("certificate").into();
    }
    body.to_string()
}
