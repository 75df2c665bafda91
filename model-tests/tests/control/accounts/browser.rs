//! Browser sessions and login links.

use super::*;
use rswarm_control::rules::accounts::{BrowserCredential, BrowserLogin, LINK_LIFETIME, NewSession};

impl Team {
    fn with_ui() -> Self {
        let mut team = Self::new();
        team.set_ui_host("ui.test");
        team
    }

    fn set_ui_host(&mut self, host: &str) {
        self.root(Op::UpdateSettings(AccessUpdate { ui_host: Some(host.into()), ..Default::default() }))
            .unwrap();
    }

    fn new_session(&mut self, account: &str) -> NewSession {
        self.sessions += 100;
        NewSession { account: account.into(), id: self.sessions, secret_hash: self.sessions.to_string() }
    }

    fn browse(&mut self, account: &str, credential: &BrowserCredential) -> Result<Identity, String> {
        let session = self.new_session(account);
        let login =
            Op::LogInBrowser(BrowserLogin { session: session.clone(), credential: credential.clone() });
        self.root(login.clone())?;
        self.root(login).expect("a retry succeeds");
        Ok(accounts::browser_identity(&self.world.state, account, &session.secret_hash).unwrap())
    }

    fn link(&mut self, actor: &Identity, account: &str) -> Result<BrowserCredential, String> {
        let session = self.new_session(account);
        let secret_hash = session.secret_hash.clone();
        self.act(actor, Op::CreateLink { session, ttl: None })?;
        assert_eq!(
            accounts::browser_identity(&self.world.state, account, &secret_hash),
            None,
            "a link is no cookie"
        );
        Ok(BrowserCredential::Link { secret_hash })
    }
}

#[test]
fn a_link_works_once_briefly_and_only_for_its_user() {
    let mut team = Team::with_ui();
    let ann = team.user("ann", Viewer, "shop");
    let bob = team.user("bob", Admin, "shop");
    assert!(team.link(&bob, "user:ann").is_err());
    let [link, late] = [&ann, &Caller::root().identity].map(|actor| team.link(actor, "user:ann").unwrap());
    assert!(team.browse("user:bob", &link).is_err());
    let browser = team.browse("user:ann", &link).unwrap();
    let cookie = BrowserCredential::Link { secret_hash: browser.generation.to_string() };
    assert_eq!(team.resolve(&browser).unwrap().grants(), [Grant::new(Viewer, "shop")]);
    assert!(team.browse("user:ann", &link).is_err() && team.browse("user:ann", &cookie).is_err());
    assert!(team.link(&browser, "user:ann").is_err());
    assert_eq!(accounts::browser_identity(&team.world.state, "user:ann", ""), None);
    team.now = team.now.after(LINK_LIFETIME);
    assert!(team.browse("user:ann", &late).is_err());
}

#[test]
fn sessions_of_users_and_tokens_end() {
    let causes: [fn(&mut Team, &Identity); 5] = [
        |team, browser| team.act(browser, Op::LogOut).unwrap(),
        |team, _| team.now = WallTime(12 * HOUR_MS + 1),
        |team, _| team.root(Op::SetDisabled { name: "ann".into(), disabled: true }).unwrap(),
        |team, _| team.root(Op::RemoveUser { name: "ann".into() }).unwrap(),
        |team, _| ["", "ui.test"].into_iter().for_each(|host| team.set_ui_host(host)),
    ];
    for (number, end) in causes.into_iter().enumerate() {
        for account in ["user:ann", "token:shop/ci"] {
            let mut team = Team::with_ui();
            let ann = team.user("ann", Admin, "shop");
            team.token(&ann, "ci", "shop").unwrap();
            let token = |secret: &str| BrowserCredential::ApiToken {
                secret_hash: secret.into(),
                ca_hash: "ca".into(),
            };
            assert!(team.browse("token:shop/ci", &token("wrong")).is_err());
            let credential = team.link(&ann, account).unwrap_or(token("secret"));
            let browser = team.browse(account, &credential).unwrap();
            team.resolve(&browser).unwrap();
            end(&mut team, &browser);
            assert!(team.resolve(&browser).is_err(), "{account}, cause {number}");
        }
    }
}

#[test]
fn a_link_keeps_the_groups_and_the_expiry_of_an_oidc_login() {
    let mut team = Team::with_ui();
    team.set_issuer(ISSUER).unwrap();
    let credential = BrowserCredential::User(oidc(ISSUER));
    assert!(team.browse("user:oidc:ann", &credential).unwrap_err().contains("no role"));
    team.root(grant(Group, "team", Editor, "shop")).unwrap();
    let ann = team.log_in("oidc:ann", oidc(ISSUER)).unwrap();
    assert!(team.link(&Caller::root().identity, "user:oidc:ann").is_err());
    let link = team.link(&ann, "user:oidc:ann").unwrap();
    let browser = team.browse("user:oidc:ann", &link).unwrap();
    assert_eq!(team.resolve(&browser).unwrap().grants(), [Grant::new(Editor, "shop")]);
    assert_eq!(browser.expires_at, Some(WallTime(HOUR_MS + 1)));

    for _ in 0..8 {
        team.browse("user:oidc:ann", &credential).unwrap();
    }
    assert!(
        team.resolve(&browser).is_err() && team.resolve(&ann).is_ok(),
        "browsers displace only each other"
    );
}

#[test]
fn providers_redirect_only_to_the_web_ui() {
    let team = Team::with_ui();
    let is_allowed = |origin| {
        rswarm_control::rules::http::ui::is_callback(&team.world.state, &format!("{origin}/login/callback"))
    };
    assert!(["https://ui.test", "https://ui.test:8443"].into_iter().all(is_allowed));
    assert!(
        !["http://ui.test", "https://ui.test.example", "https://ui.test:1@a.test"]
            .into_iter()
            .any(is_allowed)
    );
}
