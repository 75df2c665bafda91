//! `post_start` and `pre_stop`.

use super::container::{command_args, parse_string};
use super::{Applied, Cursor, Draft, Key, Rejected, env, parse_object};
use rswarm_control::model::{EnvVar, LifecycleHook, Probe};

const HOOKS_DOC_LINK: &str = "see [Lifecycle hooks](container-options.md#lifecycle-hooks)";

pub(super) const KEYS: &[Key<Draft>] = &[
    (
        "post_start",
        Applied(|from, into| into.container.options.post_start = parse_hooks(from)),
        HOOKS_DOC_LINK,
    ),
    ("pre_stop", Applied(|from, into| into.container.options.pre_stop = parse_hooks(from)), HOOKS_DOC_LINK),
];

pub(super) const HOOK_KEYS: &[Key<LifecycleHook>] = &[
    ("command", Applied(|from, into| into.action = Some(Probe::Command(command_args(from)))), ""),
    ("environment", Applied(parse_environment), ""),
    ("privileged", Rejected, "a hook has the privileges of its container; use `user: root` or `cap_add`"),
    ("user", Applied(|from, into| into.user = parse_string(from)), ""),
    ("working_dir", Applied(|from, into| into.workdir = parse_string(from)), ""),
];

fn parse_hooks(from: &Cursor<'_>) -> Vec<LifecycleHook> {
    let parse = |item: &Cursor<'_>| {
        let mut hook = LifecycleHook::default();
        parse_object(item, &[HOOK_KEYS], &mut hook);
        if hook.action.is_none() {
            item.reject("`command` is missing");
        }
        hook
    };
    from.items().iter().map(parse).collect()
}

fn parse_environment(from: &Cursor<'_>, into: &mut LifecycleHook) {
    let variables = env::parse_environment(from).into_iter();
    into.env = variables.filter_map(|(name, value)| Some(EnvVar { name, value: value? })).collect();
}
