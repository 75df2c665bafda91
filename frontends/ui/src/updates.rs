//! Handles the buttons that pause or resume a service's update, or roll the service back.

use super::error::HttpError;
use axum::body::Bytes;
use axum::extract::State;
use http::StatusCode;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use serde::Deserialize;

#[derive(Debug, Deserialize)]
struct ButtonRequest {
    service: String,
    /// The revision of the service that the user saw when clicking the button.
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

/// Performs the button's action, if the service still has the revision that the user saw.
pub(super) async fn handle_button(
    State(mut client): State<Client>,
    body: Bytes,
) -> Result<StatusCode, HttpError> {
    let ButtonRequest { service, revision, button } =
        serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let found = client.services(std::slice::from_ref(&service)).await.map_err(anyhow::Error::from)?;
    if found.services.first().is_none_or(|found| found.revision != revision) {
        let message = "The service has changed in the meantime. Review it and try again.";
        return Err(HttpError::new(StatusCode::CONFLICT, message));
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
                author: rswarm_cli::change_author(),
                ..Default::default()
            };
            client.control.rollback_service(request).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}
