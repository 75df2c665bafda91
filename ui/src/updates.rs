//! The buttons of a service: pause and resume its update, and return to its earlier spec.

use super::refusal::Refusal;
use super::reply::{self, Reply};
use http::StatusCode;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use serde::Deserialize;

#[derive(Debug, Deserialize)]
struct Pressed {
    service: String,
    /// The revision of the service that the page showed.
    revision: u64,
    button: Button,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Button {
    Pause,
    Resume,
    Rollback,
}

/// Carries out what the button says, if the service is still the one that the user saw.
pub(super) async fn answer(mut client: Client, body: &[u8]) -> Result<Reply, Refusal> {
    let Pressed { service, revision, button } = serde_json::from_slice(body).map_err(Refusal::invalid)?;
    let found = client.services(std::slice::from_ref(&service)).await.map_err(anyhow::Error::from)?;
    if found.services.first().is_none_or(|found| found.revision != revision) {
        let words = "The service was changed meanwhile. Look at it again, and then decide.";
        return Err(Refusal::new(StatusCode::CONFLICT, words));
    }
    match button {
        Button::Pause | Button::Resume => {
            let pause = matches!(button, Button::Pause);
            client.control.pause_update(pb::PauseUpdateRequest { service, pause }).await?;
        }
        Button::Rollback => {
            let request = pb::RollbackServiceRequest {
                service,
                to: 0,
                author: rswarm_cli::author(),
                abandon_data: false,
            };
            client.control.rollback_service(request).await?;
        }
    }
    Ok(reply::done())
}
