//! Completion candidates for object names, such as services and nodes. The scripts from `rswarm completion` call this
//! command.

use crate::parser::expand_alias;
use crate::{Context, pb};
use anyhow::Result;
use clap::{Arg, Command};
use rswarm_control::model::FileObjectKind;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::Write as _;
use std::time::Duration;

/// Print the object names that can complete a command line
#[derive(Debug, clap::Args)]
#[command(hide = true)]
pub struct Candidates {
    /// Command line up to the word to complete, starting with the binary name
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<OsString>,
}

/// Timeout for the daemon. The shell shows nothing while it waits.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(3);

impl Candidates {
    /// Runs the command. Prints no names without a daemon or a leader.
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let mut root = (cx.build_command)();
        root.build();
        if let Some(namespace) = take_namespace(&mut self.words) {
            cx.target.namespace = Some(namespace);
        }
        // Offer nothing if the command line selects another daemon: `cx` targets the default daemon, so the names would
        // come from the wrong cluster.
        let first = self.words.get(1).map(|word| word.to_string_lossy()).unwrap_or_default();
        if ["-H", "--host", "--context", "context"].iter().any(|prefix| first.starts_with(prefix)) {
            return Ok(());
        }
        let mut args = expand_alias(&root, self.words);
        let option = split_option(&mut args);
        let (Some(kinds), Some(last)) = (expected_value_name(&root, &args), args.last()) else {
            return Ok(());
        };
        let mut names = BTreeSet::new();
        // If the daemon is slow or returns an error, the names received so far are still useful.
        let _ = tokio::time::timeout(DAEMON_TIMEOUT, collect_names(cx, &kinds, &mut names)).await;
        let begin = last.to_string_lossy();
        for name in names.iter().filter(|name| name.starts_with(&*begin)) {
            writeln!(cx.out, "{option}{name}")?;
        }
        Ok(())
    }
}

/// Removes `--namespace` and its value from the words before the one to complete, and returns the value.
fn take_namespace(words: &mut Vec<OsString>) -> Option<String> {
    let before: Vec<&str> =
        words.split_last()?.1.iter().map(|word| word.to_str().unwrap_or_default()).collect();
    let at = before.iter().position(|word| word.starts_with("--namespace"))?;
    let (count, value) = match before[at..] {
        ["--namespace", "=", ..] => (3, *before.get(at + 2)?),
        ["--namespace", value, ..] => (2, value),
        _ => (1, before[at].strip_prefix("--namespace=")?),
    };
    let value = value.trim_matches(['\'', '"']).to_owned();
    words.drain(at..at + count);
    Some(value)
}

/// Splits the last word if it is an option with a partial value, such as `--network=ba`. Returns the part before the
/// value.
fn split_option(args: &mut Vec<OsString>) -> String {
    let last = args.pop().unwrap_or_default().to_string_lossy().into_owned();
    match last.split_once('=') {
        Some((option, value)) if option.starts_with("--") => {
            args.extend([OsString::from(option), OsString::from(value)]);
            format!("{option}=")
        }
        _ => {
            args.push(last.into());
            String::new()
        }
    }
}

/// The value name of the argument being completed: `SERVICE`, `TASK|SERVICE|NODE`.
fn expected_value_name(root: &Command, args: &[OsString]) -> Option<String> {
    let (last, before) = args.get(1..)?.split_last()?;
    let mut command = root;
    let mut position = 0;
    let mut option = None;
    // Bash treats `=`, `:` and whatever follows them as separate words.
    let mut is_continuation = false;
    for word in before.iter().map(|word| word.to_string_lossy()) {
        if word == "=" || word == ":" {
            is_continuation = true;
            continue;
        }
        let is_rest = std::mem::take(&mut is_continuation) && option.is_none();
        if is_rest || option.take().is_some() {
            continue;
        }
        option = option_before_value(command, &word);
        if word.starts_with('-') {
            continue;
        }
        match command.find_subcommand(&*word) {
            // Offer no names for `rswarm lab`, whose nodes do not belong to this node's cluster.
            Some(lab) if lab.get_name() == "lab" => return None,
            Some(next) => (command, position) = (next, 0),
            None => position += 1,
        }
    }
    let arg = match option {
        Some(option) => option,
        None if is_continuation => return None,
        None if last.to_string_lossy().starts_with('-') => return None,
        None => command.get_positionals().nth(position).or_else(|| {
            let last = command.get_positionals().last()?;
            last.get_num_args().is_some_and(|count| count.max_values() > 1).then_some(last)
        })?,
    };
    let value_name = arg.get_value_names().and_then(|names| names.first());
    Some(value_name.map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string))
}

/// The option that `word` names, if that option takes the next word as its value.
fn option_before_value<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let matches_word = |arg: &&Arg| match word.strip_prefix("--") {
        Some(name) => arg.get_long() == Some(name),
        None => word.starts_with('-') && arg.get_short().is_some_and(|short| word.ends_with(short)),
    };
    let has_value = |arg: &&Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    command.get_arguments().filter(has_value).find(matches_word)
}

/// Collects the names of all objects whose kind appears in `kinds`, a value name such as `TASK|SERVICE`.
async fn collect_names(cx: &Context, kinds: &str, names: &mut BTreeSet<String>) -> Result<()> {
    let mut client = cx.client().await?;
    // This node's own objects come first, because they need no leader.
    if kinds.contains("VOLUME") {
        let volumes = client.local.list_volumes(pb::ListVolumesRequest::default()).await?.into_inner();
        names.extend(volumes.volumes.into_iter().map(|volume| volume.name));
    }
    if kinds.contains("IMAGE") {
        let images = client.local.list_images(pb::ListImagesRequest {}).await?.into_inner().images;
        names.extend(images.into_iter().flat_map(|image| image.references));
    }
    if kinds.contains("SERVICE") {
        let services = client.services(&[]).await?.services.into_iter().filter_map(|service| service.spec);
        names.extend(services.map(|spec| spec.name));
    }
    if kinds.contains("STACK") {
        let sets = client.control.list_sets(pb::ListSetsRequest::default()).await?.into_inner().sets;
        names.extend(sets.into_iter().map(|set| set.owner));
    }
    if kinds.contains("TASK") {
        let tasks = client.tasks(pb::ListTasksRequest::default()).await?.tasks;
        let tasks: Vec<rswarm_control::model::Task> = rswarm_client::decode_all(tasks)?;
        names.extend(tasks.iter().filter(|task| task.is_live()).map(rswarm_control::model::Task::name));
    }
    if kinds.contains("NODE") {
        names.extend(client.nodes().await?.nodes.into_iter().map(|node| node.hostname));
    }
    if kinds.contains("NETWORK") {
        names.extend(client.networks(&[]).await?.into_iter().map(|network| network.name));
    }
    for (word, kind) in [("SECRET", FileObjectKind::Secret), ("CONFIG", FileObjectKind::Config)] {
        if kinds.contains(word) {
            let file_objects = crate::file_object::list(&mut client, kind, &[], false).await?;
            names.extend(file_objects.into_iter().map(|(file_object, _)| file_object.name));
        }
    }
    // Query the remaining kinds last, because an older daemon rejects these requests.
    if kinds == "NAMESPACE" {
        let response =
            client.namespaces.list_namespaces(pb::ListNamespacesRequest::default()).await?.into_inner();
        names.extend(response.namespaces.into_iter().filter_map(|status| Some(status.namespace?.name)));
    }
    if kinds == "USER_NAME" {
        let response = client.accounts.list_users(pb::ListUsersRequest::default()).await?.into_inner();
        names.extend(response.users.into_iter().map(|user| user.name));
    }
    if kinds == "TOKEN_NAME" {
        let response = client.accounts.list_tokens(pb::ListTokensRequest {}).await?.into_inner();
        names.extend(response.tokens.into_iter().map(|token| token.name));
    }
    if kinds.contains("SYNC") {
        names.extend(client.git_syncs("").await?.into_iter().map(|sync| sync.name));
    }
    if kinds.contains("CRON_JOB") {
        for job in client.cron_jobs().await? {
            let runs = job.history.into_iter().filter(|run| kinds.contains("RUN") && run.service.is_some());
            names.extend(runs.map(|run| run.name).chain([job.name]));
        }
    }
    if kinds == "VOLUME" {
        let response = client.backup_policies().await?;
        let volumes = response.policies.into_iter().map(|policy| policy.volume);
        names.extend(volumes.filter(|name| !name.is_empty()).chain(response.unprotected));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[derive(clap::Parser)]
    struct Program {
        #[command(subcommand)]
        _command: crate::Command,
    }

    #[test]
    fn a_value_may_follow_its_option_in_one_word() {
        let mut args = ["rswarm", "--network=ba"].map(OsString::from).to_vec();
        assert_eq!(split_option(&mut args), "--network=");
        assert_eq!(args, ["rswarm", "--network", "ba"]);
        assert_eq!(split_option(&mut args), "");
        assert_eq!(args, ["rswarm", "--network", "ba"]);
    }

    #[test]
    fn the_cursor_position_determines_the_expected_value() {
        let mut root = Program::command();
        root.build();
        let expected = |line: &str| {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            expected_value_name(&root, &args).unwrap_or_default()
        };
        for (line, kinds) in [
            ("rswarm service rm ", "SERVICE"),
            ("rswarm service rm web d", "SERVICE"),
            ("rswarm service update --image nginx:1 -d w", "SERVICE"),
            ("rswarm service update --network-rm ", "NETWORK"),
            ("rswarm secret rm db_password ", "SECRET"),
            ("rswarm config update ", "CONFIG"),
            ("rswarm exec -it ", "TASK"),
            ("rswarm logs ", "SERVICE|TASK"),
            ("rswarm cron update ", "CRON_JOB"),
            ("rswarm volume backup run ", "VOLUME"),
            ("rswarm node ps ", "NODE"),
            ("rswarm image rm ", "IMAGE"),
            ("rswarm stack rm shop ", "STACK"),
            ("rswarm service update --network-rm = ba", "NETWORK"),
            ("rswarm service update --env-add A = 1 w", "SERVICE"),
            ("rswarm service update --publish-add 8080 : 80 w", "SERVICE"),
            ("rswarm service scale web = 3", ""),
            ("rswarm service update --for", ""),
            ("rswarm service ", ""),
            ("rswarm serv", ""),
        ] {
            assert_eq!(expected(line), kinds, "{line}");
        }
    }
}
