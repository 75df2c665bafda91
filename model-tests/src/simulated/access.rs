//! Users, their roles, and what they can read.

use super::{Outcome, Simulated, invalid};
use crate::history::{Key, Step, TEAM};
use crate::verb::{Role, Verb};
use rswarm_control::WallTime;
use rswarm_control::admission::{Rejection, Request, find_any};
use rswarm_control::model::{AccessRole, AccountKind, DEFAULT_NAMESPACE, Grant, HashedToken, Namespace};
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::report::explain::explain_in_view;
use rswarm_control::report::problems::collect_problems;
use rswarm_control::rules::access::{Action, Caller, View, view};
use rswarm_control::rules::accounts::{self, AccountAction, AccountOperation, Login, LoginCredential};
use rswarm_formats::docker::service::render_service;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use std::sync::Arc;

const SESSION: u64 = 1;

impl Simulated {
    pub(super) fn add_namespace_and_users(&mut self) -> Result<(), Rejection> {
        let root = Caller::root();
        let team = Namespace { hosts: ["*".to_owned()].into(), ..Namespace::default() };
        let action = NamespaceAction::Create(Box::new(team));
        self.world.submit_as(&root, &Request::ChangeNamespace { name: TEAM.into(), action })?;

        for role in [Role::Viewer, Role::Operator, Role::Editor, Role::Admin] {
            let token =
                HashedToken { id: 1, secret_hash: "secret".into(), ca_hash: "ca".into(), expires_at: None };
            let login = Login {
                user: role.to_string(),
                credential: LoginCredential::OneTimeToken {
                    secret_hash: "secret".into(),
                    ca_hash: "ca".into(),
                },
                session_id: SESSION,
                csr_hash: role.to_string(),
                ttl: None,
                home_namespace: String::new(),
                server_ip: None,
            };
            let user = AccountOperation::AddUser { name: role.to_string(), grant: Some(grant(role)), token };
            self.change_accounts(&root, user)?;
            self.change_accounts(&root, AccountOperation::LogIn(login))?;
        }
        let grant = Grant::new(AccessRole::Admin, TEAM);
        self.change_accounts(
            &root,
            AccountOperation::Grant { kind: AccountKind::User, name: Role::Admin.to_string(), grant },
        )?;
        Ok(())
    }

    pub(super) fn caller(&self, step: &Step) -> Caller {
        if step.user() == Role::Root {
            return Caller::root();
        }
        let identity =
            accounts::user_identity(&self.world.state, step.user().word(), SESSION, WallTime(u64::MAX));
        accounts::resolve(&self.world.state, &identity, WallTime(super::START.0))
            .expect("the user is logged in")
    }

    /// What the step's user can see.
    pub(super) fn view(&self, step: &Step) -> View {
        view(&Arc::new(self.world.state.clone()), &self.caller(step))
    }

    pub(super) fn role_command(&mut self, step: &Step) -> Outcome {
        let kind = AccountKind::User;
        let name = step.target.clone();
        let grant = grant(step.get(Key::Role).unwrap_or(Role::Viewer));
        match step.verb {
            Verb::RoleGrant => {
                self.change_accounts(&self.caller(step), AccountOperation::Grant { kind, name, grant })
            }
            Verb::RoleRevoke => {
                let revocation = AccountOperation::Revoke { kind, name, grant };
                let action =
                    AccountAction::new(revocation, &self.caller(step).identity, self.world.wall_time());
                self.send(step, Request::ChangeAccounts(action)).map(|()| Vec::new())
            }
            Verb::KubectlBind | Verb::KubectlUnbind => self.kubectl(step),
            other => unreachable!("{other} is not about a user"),
        }
    }

    /// Everything that `why`, `status`, `inspect`, `service ps` and `kubectl get` print about a service.
    pub(super) fn read(&self, step: &Step) -> Outcome {
        self.caller(step).require(Action::Explain, step.namespace())?;
        let view = self.view(step);
        let object = find_any(&view, &step.target, "service")?;
        let why = explain_in_view(&self.world.state, &view, &self.world.heartbeats, self.world.now, object);
        let why = why.ok_or_else(|| invalid("the service is gone"))?;

        let mut lines = vec![format!("why: {why:?}")];
        lines.extend(
            collect_problems(&view, self.world.now)
                .iter()
                .map(|problem| format!("status: {}", problem.message)),
        );
        lines
            .extend(view.services().map(|service| format!("inspect: {}", render_service(service).to_json())));
        lines.extend(view.tasks().map(|task| format!("ps: {}", task.status_text())));
        lines.extend(view.releases().map(|release| format!("history: {}", release.reason)));
        lines.extend(view.events().map(|event| format!("events: {event:?}")));
        for resource in ["Deployment", "ReplicaSet", "Pod"].into_iter().filter_map(Resource::for_kind) {
            lines.extend(
                status::list(&view, resource, None).iter().map(|object| format!("kubectl: {}", object.0)),
            );
        }
        Ok(lines)
    }

    fn change_accounts(&mut self, caller: &Caller, operation: AccountOperation) -> Outcome {
        let action = AccountAction::new(operation, &caller.identity, WallTime(super::START.0));
        self.world.submit_as(caller, &Request::ChangeAccounts(action))?;
        Ok(Vec::new())
    }
}

fn grant(role: Role) -> Grant {
    let role = match role {
        Role::Nobody | Role::Viewer => AccessRole::Viewer,
        Role::Operator => AccessRole::Operator,
        Role::Editor => AccessRole::Editor,
        Role::Admin | Role::Root => AccessRole::Admin,
    };
    Grant::new(role, DEFAULT_NAMESPACE)
}
