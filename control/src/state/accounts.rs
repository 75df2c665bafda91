//! Queries about accounts.

use super::State;
use crate::model::{Account, AccountKind, OidcSettings};
use std::sync::Arc;

impl State {
    /// The record of the account with this key.
    pub fn account(&self, key: &str) -> Option<&Arc<Account>> {
        self.accounts.get(key)
    }

    /// The accounts of one kind, sorted by name.
    pub fn accounts_of(&self, kind: AccountKind) -> impl Iterator<Item = &Arc<Account>> {
        self.accounts.range(kind.key("")..).map(|(_, account)| account).take_while(move |it| it.is(kind))
    }

    /// The cluster's OIDC provider, if it has one.
    pub fn oidc_settings(&self) -> Option<&OidcSettings> {
        self.cluster()?.settings.access.oidc.as_deref()
    }
}
