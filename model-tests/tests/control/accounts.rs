//! Users, groups, API tokens and logins.

mod browser;

use rswarm_control::admission::{Request, admit_as};
use rswarm_control::model::AccessRole::{Admin, Editor, Viewer};
use rswarm_control::model::AccountKind::{Group, User};
use rswarm_control::model::*;
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::accounts::{
    self, AccessUpdate, AccountAction, AccountOperation as Op, Login, LoginCredential,
};
use rswarm_control::{Change, WallTime};
use rswarm_model_tests::world::World;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;
const ISSUER: &str = "https://id.test";

struct Team {
    world: World,
    now: WallTime,
    sessions: u64,
}

impl Team {
    fn new() -> Self {
        let mut world = World::new();
        let create = |name: &str| Change::SetNamespace {
            name: name.into(),
            version: 0,
            namespace: Some(Box::default()),
        };
        world.commit(vec![create("shop"), create("blog")]).unwrap();
        Self { world, now: WallTime(1), sessions: 0 }
    }

    fn act(&mut self, identity: &Identity, operation: Op) -> Result<(), String> {
        self.submit(AccountAction::new(operation, identity, self.now))
    }

    fn submit(&mut self, action: AccountAction) -> Result<(), String> {
        let caller = self.resolve(&action.actor)?;
        let admitted =
            admit_as(&self.world.state, &caller, None, &Request::ChangeAccounts(action), self.world.now);
        self.world.commit(admitted.map_err(|error| error.to_string())?.0).unwrap();
        Ok(())
    }

    fn root(&mut self, operation: Op) -> Result<(), String> {
        self.act(&Caller::root().identity, operation)
    }

    fn resolve(&self, identity: &Identity) -> Result<Caller, String> {
        accounts::resolve(&self.world.state, identity, self.now)
    }

    fn log_in(&mut self, user: &str, credential: LoginCredential) -> Result<Identity, String> {
        self.sessions += 1;
        self.root(Op::LogIn(Login {
            user: user.into(),
            credential,
            session_id: self.sessions,
            csr_hash: self.sessions.to_string(),
            ttl: Some(Duration::from_millis(HOUR_MS)),
            home_namespace: String::new(),
            server_ip: None,
        }))?;
        Ok(accounts::user_identity(&self.world.state, user, self.sessions, WallTime(u64::MAX)))
    }

    fn user(&mut self, name: &str, role: AccessRole, namespace: &str) -> Identity {
        self.root(Op::AddUser {
            name: name.into(),
            grant: Some(Grant::new(role, namespace)),
            token: hashed(),
        })
        .unwrap();
        self.log_in(name, one_time("secret")).unwrap()
    }

    fn token(&mut self, creator: &Identity, name: &str, namespace: &str) -> Result<Identity, String> {
        self.act(
            creator,
            Op::CreateToken { name: name.into(), grant: Grant::new(Admin, namespace), token: hashed() },
        )?;
        accounts::token_identity(
            &self.world.state,
            &accounts::token_name(namespace, name),
            "secret",
            "ca",
            self.now,
        )
    }

    fn set_issuer(&mut self, issuer: &str) -> Result<(), String> {
        self.root(Op::UpdateSettings(AccessUpdate {
            issuer: Some(issuer.into()),
            client_id: Some("id".into()),
            ..Default::default()
        }))
    }
}

fn hashed() -> HashedToken {
    HashedToken {
        id: 1,
        secret_hash: "secret".into(),
        ca_hash: "ca".into(),
        expires_at: Some(WallTime(HOUR_MS)),
    }
}

fn one_time(secret: &str) -> LoginCredential {
    LoginCredential::OneTimeToken { secret_hash: secret.into(), ca_hash: "ca".into() }
}

/// A member of more groups than a session holds, of which `team` sorts last.
fn oidc(issuer: &str) -> LoginCredential {
    let groups = (0..200).map(|number| format!("g{number}")).chain(["team".into()]).collect();
    LoginCredential::Oidc { issuer: issuer.into(), display_name: "ann".into(), groups, omits_groups: false }
}

fn grant(kind: AccountKind, name: &str, role: AccessRole, namespace: &str) -> Op {
    Op::Grant { kind, name: name.into(), grant: Grant::new(role, namespace) }
}

fn disable(name: &str) -> Op {
    Op::SetDisabled { name: name.into(), disabled: true }
}

#[track_caller]
fn fails<T: std::fmt::Debug>(result: Result<T, String>, expected: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{result:?}");
}

#[test]
fn a_grant_from_another_team_does_not_move_a_user() {
    let mut team = Team::new();
    let name = accounts::oidc_user_name("ann");
    team.set_issuer(ISSUER).unwrap();
    team.root(grant(Group, "team", Editor, "shop")).unwrap();
    team.log_in(&name, oidc(ISSUER)).unwrap();
    team.root(grant(Group, "team", Viewer, "blog")).unwrap();
    assert_eq!(accounts::user_identity(&team.world.state, &name, 1, team.now).home_namespace, "shop");
    team.now.0 += HOUR_MS;
    let next = team.log_in(&name, oidc(ISSUER)).unwrap();
    assert_eq!(next.home_namespace, "shop");
    let denied = team.resolve(&next).unwrap().require(Action::WriteStack, "default");
    fails(denied.map_err(|error| error.to_string()), "--namespace");
}

#[test]
fn a_call_ends_only_with_a_grant_that_it_may_use() {
    let after = Caller::user("ann", Editor, "shop");
    for (role, namespace, scope, action, continues) in [
        (Admin, "blog", Some("shop"), Action::Exec, true),
        (Viewer, "*", Some("shop"), Action::ReadLogs, true),
        (Admin, "blog", Some("shop"), Action::WriteVolume, false),
        (Viewer, "blog", None, Action::Exec, true),
        (Viewer, "blog", None, Action::ReadEvents, false),
        (Viewer, "*", Some("blog"), Action::ReadLogs, false),
        (Admin, "*", Some("shop"), Action::Exec, false),
    ] {
        let grants = vec![Grant::new(Editor, "shop"), Grant::new(role, namespace)];
        let mut before = Caller::new(after.identity.clone(), grants);
        before.scope = scope.map(Into::into);
        assert_eq!(before.may_continue(action, &after), continues, "{before:?}");
    }
}

#[test]
fn a_one_time_token_works_once_and_expires() {
    let mut team = Team::new();
    let ann = team.user("ann", Viewer, "shop");
    assert_eq!(ann.home_namespace, "shop");
    assert_eq!(
        team.log_in("ann", one_time("secret")).unwrap_err(),
        team.log_in("nobody", one_time("")).unwrap_err()
    );
    team.root(Op::ResetUser { name: "ann".into(), token: hashed() }).unwrap();
    fails(team.resolve(&ann), "revoked");
    fails(team.log_in("ann", one_time("wrong")), "invalid");
    team.now.0 += HOUR_MS;
    fails(team.log_in("ann", one_time("secret")), "expired");
}

#[test]
fn a_login_can_be_retried_briefly_and_lasts_thirty_days() {
    let mut team = Team::new();
    let ann = team.user("ann", Viewer, "shop");
    for (delay_ms, succeeds) in [(1000, true), (60_000, false)] {
        team.sessions = 0;
        team.now = WallTime(delay_ms);
        assert_eq!(team.log_in("ann", one_time("secret")).is_ok(), succeeds);
    }
    team.now = WallTime(30 * 24 * HOUR_MS);
    team.resolve(&ann).unwrap();
    fails(team.resolve(&Identity { expires_at: Some(team.now), ..ann.clone() }), "expired");
    team.now.0 += 1;
    fails(team.resolve(&ann), "expired");
}

#[test]
fn credentials_end_with_their_user_and_do_not_return_with_the_name() {
    let mut team = Team::new();
    let ann = team.user("ann", Admin, "shop");
    let child = team.token(&ann, "ci", "shop").unwrap();
    let all = [team.token(&child, "nested", "shop").unwrap(), child, ann];
    team.root(disable("ann")).unwrap();
    all.iter().for_each(|identity| fails(team.resolve(identity), "disabled"));
    team.root(Op::SetDisabled { name: "ann".into(), disabled: false }).unwrap();
    assert!(all.iter().all(|identity| team.resolve(identity).is_ok()));
    team.root(Op::RemoveUser { name: "ann".into() }).unwrap();
    let successor = team.user("ann", Viewer, "shop");
    assert!(all.iter().all(|identity| team.resolve(identity).is_err()));
    team.act(&successor, Op::LogOut).unwrap();
    fails(team.resolve(&successor), "revoked");
}

#[test]
fn an_admin_manages_only_their_namespace() {
    let mut team = Team::new();
    let ann = team.user("ann", Admin, "default");
    let bob = team.user("bob", Editor, "default");
    team.token(&Caller::root().identity, "global", "*").unwrap();
    for (actor, namespace) in [(&ann, "blog"), (&ann, "*"), (&ann, "absent"), (&bob, "default")] {
        fails(team.act(actor, grant(User, "bob", Viewer, namespace)), "may not");
        fails(team.token(actor, "ci", namespace), "may not");
    }
    fails(team.token(&ann, "blog/ci", "default"), "invalid token name");
    fails(
        team.act(&ann, Op::RemoveToken { name: "global".into(), namespace: "default".into() }),
        "no such token",
    );
    fails(team.act(&ann, disable("bob")), "cluster admin");
    team.act(&ann, grant(User, "bob", Viewer, "default")).unwrap();
    assert_eq!(team.resolve(&bob).unwrap().grants(), [Grant::new(Viewer, "default")]);
}

#[test]
fn only_force_on_a_socket_removes_the_last_cluster_admin() {
    let mut team = Team::new();
    let (ann, _) = (team.user("ann", Admin, "*"), team.user("bob", Admin, "*"));
    team.act(&ann, disable("bob")).unwrap();
    for operation in [disable("ann"), Op::RemoveUser { name: "ann".into() }, grant(User, "ann", Editor, "*")]
    {
        fails(team.root(operation), "last cluster admin");
    }
    let forced = |actor: &Identity| AccountAction {
        force: true,
        ..AccountAction::new(disable("ann"), actor, WallTime(1))
    };
    fails(team.submit(forced(&ann)), "socket");
    team.submit(forced(&Caller::root().identity)).unwrap();
}

#[test]
fn an_oidc_user_has_their_groups_only_for_one_certificate_and_issuer() {
    let mut team = Team::new();
    let name = accounts::oidc_user_name("ann");
    team.user("ann", Admin, "*");
    team.set_issuer(ISSUER).unwrap();
    fails(team.log_in(&name, oidc(ISSUER)), "has no role");
    team.root(grant(Group, "team", Editor, "shop")).unwrap();
    let first = team.log_in(&name, oidc(ISSUER)).unwrap();
    assert_eq!(team.resolve(&first).unwrap().grants(), [Grant::new(Editor, "shop")]);
    team.now.0 += HOUR_MS;
    fails(team.resolve(&first), "expired");
    let later = Vec::from_iter((0..20).map(|_| team.log_in(&name, oidc(ISSUER)).unwrap()));
    assert_eq!(later.iter().filter(|identity| team.resolve(identity).is_ok()).count(), 8);
    team.set_issuer("https://other.test").unwrap();
    fails(team.resolve(&later[19]), "former OIDC provider");
    fails(team.log_in(&name, oidc("https://other.test")), "another OIDC issuer");
    team.set_issuer(ISSUER).unwrap();
    team.root(disable(&name)).unwrap();
    fails(team.log_in(&name, oidc(ISSUER)), "disabled");
}

#[test]
fn grants_and_tokens_are_removed_with_their_namespace() {
    let mut team = Team::new();
    let ann = team.user("ann", Admin, "shop");
    let token = team.token(&ann, "ci", "shop").unwrap();
    team.world.commit(accounts::changes_for_removed_namespace(&team.world.state, "shop")).unwrap();
    assert!(team.resolve(&ann).unwrap().grants().is_empty());
    fails(team.resolve(&token), "removed");
}

#[test]
fn invalid_names_and_issuers_are_rejected() {
    let mut team = Team::new();
    for name in ["", "oidc:ann", "a/node/b", "a\x1b", &"a".repeat(65)] {
        fails(
            team.root(Op::AddUser { name: name.into(), grant: None, token: hashed() }),
            "invalid user name",
        );
    }
    for issuer in
        ["id.test", "http://id.test", "http://localhost:1@id.test", "http://localhost.test", "https://"]
    {
        fails(team.set_issuer(issuer), "https://");
    }
}

#[test]
#[ignore = "measures time; the job `tests` of .ci/full runs it"]
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it measures real time")]
fn resolving_a_caller_among_a_thousand_grants_takes_two_microseconds() {
    let mut team = Team::new();
    let users = Vec::from_iter((0..1000).map(|number| team.user(&format!("user-{number}"), Viewer, "shop")));
    let round = |_| {
        let start = std::time::Instant::now();
        assert!(users.iter().all(|user| team.resolve(user).is_ok()));
        start.elapsed() / 1000
    };
    let best = (0..50).map(round).min().unwrap();
    println!("{best:?} per call");
    assert!(best <= Duration::from_micros(2));
}
