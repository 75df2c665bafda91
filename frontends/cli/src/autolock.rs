//! `rswarm unlock`, `rswarm unlock-key` and `rswarm update --autolock`

use crate::prompt::prompt_user;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_autolock_request::Action;
use std::io::{BufRead as _, IsTerminal as _, Read as _, Write as _};

/// Maximum number of bytes read for a key.
const KEY_BYTES_MAX: u64 = 1024;

/// Unlock this manager, with the key from a prompt or standard input
#[derive(Debug, clap::Args)]
pub struct Unlock {}

/// Display or rotate the key that unlocks managers
#[derive(Debug, clap::Args)]
pub struct UnlockKey {
    /// Rotate the key, invalidating the old one
    #[arg(long)]
    rotate: bool,
    /// Only display the key
    #[arg(short, long)]
    quiet: bool,
}

/// The autolock option of `rswarm update`.
#[derive(Debug, clap::Args)]
pub struct AutolockOptions {
    /// Encrypt the managers' keys on disk; a manager then needs `rswarm unlock` after a reboot
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    autolock: Option<bool>,
}

impl Unlock {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        if !client.brief_status().await?.locked {
            return Err(Failure::general("this node is not locked").into());
        }
        let mut key = String::new();
        if std::io::stdin().is_terminal() {
            key = prompt_user(cx, "Enter the unlock key: ", true, "pass the key on standard input")?;
        } else {
            std::io::stdin().lock().take(KEY_BYTES_MAX).read_line(&mut key).context("cannot read the key")?;
        }
        let unlocked = client.manager_lock.unlock(pb::UnlockRequest { key }).await;
        unlocked.into_message().context("cannot unlock this manager")?;
        cx.print("Manager unlocked.\n")
    }
}

impl UnlockKey {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.rotate {
            return change_autolock(cx, Action::Rotate, self.quiet).await;
        }
        let mut client = cx.client().await?;
        let response = client.autolock.get_unlock_key(pb::GetUnlockKeyRequest {}).await;
        let key = response.into_message().context("cannot read the unlock key")?.key;
        if key.is_empty() {
            let failure = Failure::general("there is no unlock key, because autolock is off");
            return Err(failure.with_help("turn it on with `rswarm update --autolock`").into());
        }
        print_key(cx, &key, self.quiet)?;
        let pending = client.autolock.list_pending_managers(pb::ListPendingManagersRequest {}).await;
        Ok(cx.print_warnings(&pending.into_message().context("cannot check the managers")?.messages)?)
    }
}

impl AutolockOptions {
    pub fn is_set(&self) -> bool {
        self.autolock.is_some()
    }

    pub async fn apply(self, cx: &mut Context) -> Result<()> {
        let Some(is_on) = self.autolock else { return Ok(()) };
        change_autolock(cx, if is_on { Action::Enable } else { Action::Disable }, false).await
    }
}

async fn change_autolock(cx: &mut Context, action: Action, quiet: bool) -> Result<()> {
    let mut client = cx.client().await?;
    let response = client.autolock.change_autolock(pb::ChangeAutolockRequest { action: action.into() }).await;
    // Print the new key first: it is already in effect, so the user needs it even if a later step fails.
    print_key(cx, &response.into_message().context("cannot change the unlock key")?.key, quiet)?;
    let pending = rswarm_client::autolock::wait_for_managers(&mut client).await;
    let pending = pending.context("the change is stored, but the managers have not confirmed it")?;
    if pending.is_empty() {
        return Ok(());
    }
    cx.print_warnings(&pending)?;
    let failure = Failure::general("the change is stored, but not all managers have applied it");
    Err(failure.with_help("they apply it once they are online and unlocked; see `rswarm status`").into())
}

fn print_key(cx: &mut Context, key: &str, quiet: bool) -> Result<()> {
    if quiet {
        writeln!(cx.out, "{key}")?
    } else {
        cx.print(unlock_instructions(key).trim_start())?
    }
    Ok(cx.out.flush()?)
}

/// A paragraph that shows the unlock key; empty if there is none.
pub fn unlock_instructions(key: &str) -> String {
    match key {
        "" => String::new(),
        key => format!(
            "\nTo unlock a manager after it restarts, run `rswarm unlock` and enter this key:\n\n    {key}\n\n\
             Store the key in a password manager. Without it, a manager cannot be restarted.\n"
        ),
    }
}
