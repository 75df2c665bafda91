//! Handles an apply set's source files, which are stored with its release so that they can be edited and deployed
//! again.

use crate::admission::Rejection;
use crate::model::DeclaredSet;
use crate::state::State;
use crate::{level, rules::support};

/// Rejects a stack edit that is based on an outdated release. Drops the source files if older managers cannot store
/// them.
pub(super) fn admit(state: &State, set: &mut DeclaredSet) -> Result<(), Rejection> {
    if let Some(edited) = set.edited_release {
        support::require_feature_level(state, level::COMPOSE, "editing a stack")?;
        let last = state.releases_of(&set.owner).pop().map_or(0, |release| release.number);
        if last != edited {
            let owner = &set.owner;
            return Err(Rejection::Conflict(match (edited, last) {
                (0, _) => format!("stack {owner} already exists; edit it, or choose another name"),
                (_, 0) => format!("stack {owner} has been removed since you opened it"),
                _ => format!("you edited release {edited} of {owner}, but release {last} has replaced it"),
            }));
        }
    }
    if state.feature_level() < level::COMPOSE {
        set.source = Default::default();
    }
    Ok(())
}

/// Whether the apply set edits the source files of the last release. Such an edit creates a release even if no object
/// changes.
pub(super) fn is_edited(state: &State, set: &DeclaredSet) -> bool {
    let last = state.releases_of(&set.owner).pop();
    last.is_some_and(|last| set.edited_release == Some(last.number) && set.source != last.set.source)
}

#[cfg(test)]
mod tests {
    use crate::admission::Request;
    use crate::model::{AccessRole, DeclaredService, DeclaredSet, RedactedBytes};
    use crate::rules::access::{Caller, view};
    use crate::state::State;
    use crate::testing::{spec, testbed};
    use std::sync::Arc;

    fn deploy(text: &str, edited_release: Option<u64>) -> Request {
        let services =
            vec![DeclaredService { spec: spec("web", 1), fields: [].into(), networks: Vec::new() }];
        let source = RedactedBytes(text.as_bytes().into());
        Request::ApplySet(DeclaredSet {
            owner: "shop".into(),
            services,
            source,
            edited_release,
            ..Default::default()
        })
    }

    fn sources(state: &State) -> Vec<String> {
        state.releases().map(|it| String::from_utf8_lossy(&it.set.source.0).into_owned()).collect()
    }

    #[test]
    fn an_edit_is_neither_dropped_nor_overwritten() {
        let mut testbed = testbed();
        for (text, edited) in [("one", Some(0)), ("no edit", None), ("two", Some(1)), ("two", Some(2))] {
            testbed.submit(&deploy(text, edited)).expect("it is admitted");
        }
        assert!(testbed.message(&deploy("late", Some(1))).contains("release 2 has replaced it"));
        assert!(testbed.message(&deploy("new", Some(0))).contains("already exists"));
        assert_eq!(sources(&testbed.state), ["one", "two"]);
    }

    #[test]
    fn only_those_who_may_deploy_see_the_source() {
        let mut testbed = testbed();
        testbed.submit(&deploy("text", None)).expect("it is admitted");
        let state = Arc::new(State::clone(&testbed.state));
        for (role, seen) in
            [(AccessRole::Viewer, ""), (AccessRole::Operator, ""), (AccessRole::Editor, "text")]
        {
            assert_eq!(sources(&view(&state, &Caller::user("ann", role, "default"))), [seen]);
        }
    }
}
