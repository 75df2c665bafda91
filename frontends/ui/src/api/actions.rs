//! The actions that the web UI offers (scale, roll back, drain and so on), and the buttons and forms that start them.

use super::Permission;
use super::document::{Choice, Detail};
use rswarm_control::rules::access::Caller;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

macro_rules! actions {
    ($($variant:ident $name:literal $label:literal $command:literal $permission:ident,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub(super) enum Action { $(#[serde(rename = $name)] $variant,)+ }

        impl Action {
            pub(super) fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)+ }
            }

            /// The equivalent CLI command, without the name of the object that it acts on.
            pub(super) fn command(self) -> &'static str {
                match self { $(Self::$variant => $command,)+ }
            }

            pub(super) fn permission(self) -> Permission {
                match self { $(Self::$variant => Permission::$permission,)+ }
            }
        }
    };
}

actions! {
    Scale "service.scale" "Scale" "service scale" ScaleService,
    Restart "service.restart" "Restart" "service update --force" RestartService,
    RollBack "service.rollback" "Roll back" "service rollback" RollBack,
    Promote "service.promote" "Promote canary" "service promote" PauseUpdate,
    Pause "service.pause" "Pause update" "service pause" PauseUpdate,
    Resume "service.resume" "Resume update" "service resume" PauseUpdate,
    Remove "service.remove" "Remove" "service rm" WriteService,
    Deploy "stack.deploy" "Deploy" "stack deploy -c compose.yaml" WriteStack,
    RollBackStack "stack.rollback" "Roll back" "stack rollback" WriteStack,
    RemoveStack "stack.remove" "Remove" "stack rm" WriteStack,
    SyncNow "sync.now" "Sync now" "sync now" WriteStack,
    PauseSync "sync.pause" "Pause" "sync pause" PauseUpdate,
    ResumeSync "sync.resume" "Resume" "sync resume" WriteStack,
    Drain "node.drain" "Drain" "node update --availability drain" ManageNodes,
    Evacuate "node.evacuate" "Move volumes and drain" "node update --availability drain --move-volumes" ManageNodes,
    Activate "node.activate" "Activate" "node update --availability active" ManageNodes,
    MoveVolume "volume.move" "Move" "volume move" WriteVolume,
    BackUp "backup.run" "Back up now" "volume backup run" RunBackup,
    BackUpCluster "cluster.backup" "Back up now" "backup run" BackUpCluster,
    RunCron "cron.run" "Run now" "cron run" RunCronJob,
    SuspendCron "cron.suspend" "Suspend" "cron suspend" RunCronJob,
    ResumeCron "cron.resume" "Resume" "cron resume" RunCronJob,
    Renew "certificate.renew" "Renew" "http renew" ManageCertificates,
    RotateSecret "secret.rotate" "Rotate" "secret update" WriteFileObject,
    UpdateConfig "config.update" "Edit" "config update" WriteFileObject,
    TestAlert "alert.test" "Send a test" "alert test" ManageAlerts,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Button {
    action: Action,
    id: String,
    label: String,
    allowed: bool,
    danger: bool,
    fields: Vec<Value>,
}

impl Button {
    pub(super) fn new(action: Action, object: &Detail, caller: &Caller) -> Self {
        Self {
            action,
            id: object.id.clone(),
            label: action.label().into(),
            allowed: caller.can(action.permission(), &object.namespace),
            danger: matches!(action, Action::Remove | Action::RemoveStack | Action::Drain | Action::Evacuate),
            fields: Vec::new(),
        }
    }

    /// Sets the revision or release that this button rolls back to.
    pub(super) fn with_target(mut self, noun: &str, number: u64) -> Self {
        self.label = format!("{} to {noun} {number}", self.label);
        self.add_field("to", "", "hidden", &number.to_string());
        self
    }

    pub(super) fn add_field(&mut self, name: &str, label: &str, kind: &str, value: &str) -> &mut Self {
        self.fields.push(json!({ "name": name, "label": label, "type": kind, "value": value }));
        self
    }

    /// Adds a drop-down field named `to` for choosing the action's target. The first option is preselected.
    pub(super) fn add_targets(&mut self, label: &str, options: &[Choice], default: Option<u64>) {
        let value = default.map(|number| number.to_string()).or_else(|| Some(options.first()?.value.clone()));
        self.fields.push(
            json!({ "name": "to", "label": label, "type": "select", "value": value, "options": options }),
        );
    }
}

impl Detail {
    pub(super) fn add_action(&mut self, action: Action, caller: &Caller) -> &mut Button {
        self.actions.push(Button::new(action, self, caller));
        self.actions.last_mut().expect("a button was just added")
    }
}
