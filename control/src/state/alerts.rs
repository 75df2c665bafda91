//! Queries about the receivers and silences of alerts.

use super::{Change, State};
use crate::model::{AlertReceiver, AlertSilence};
use std::sync::Arc;

impl State {
    /// The receiver with this name.
    pub fn alert_receiver(&self, name: &str) -> Option<&Arc<AlertReceiver>> {
        self.alert_receivers.get(name)
    }

    /// The alert silence with this ID, which may have expired.
    pub fn alert_silence(&self, id: &str) -> Option<&Arc<AlertSilence>> {
        self.alert_silences.get(id)
    }
}

impl AlertReceiver {
    /// The change that stores this alert receiver; `None` if the state already has an identical one.
    pub fn into_change(self, state: &State) -> Option<Change> {
        let name = self.name.clone();
        let version = self.version;
        let has_changed = state.alert_receiver(&name).is_none_or(|stored| **stored != self);
        has_changed.then(|| Change::SetAlertReceiver { name, version, receiver: Some(Box::new(self)) })
    }
}

impl AlertSilence {
    /// The change that removes this silence.
    pub(crate) fn removal(&self) -> Change {
        Change::SetAlertSilence { id: self.id.clone(), silence: None }
    }
}
