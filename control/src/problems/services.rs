//! Problems of services: too few tasks, or tasks that keep failing, with the reasons.

use super::slots::{Look, Trouble};
use super::{Kind, Problem, Severity, Subject};
use crate::convergence;
use crate::model::{Service, UpdateConfig};
use crate::orchestrator::slots;
use crate::rollout;
use crate::state::State;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time in which the managers should have given each slot a task.
const OPENED: Duration = Duration::from_secs(60);

pub(super) fn problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let look = Look::new(state, now);
    state.services().flat_map(|service| of(&look, service)).collect()
}

/// The problems of a service, one for each kind of trouble in its slots.
fn of(look: &Look<'_>, service: &Service) -> Vec<Problem> {
    let slots = slots(look.state, service.id);
    let mut by_kind: BTreeMap<Kind, Vec<Trouble>> = BTreeMap::new();
    let mut down = 0;
    for tasks in slots.values() {
        if let Some(trouble) = look.trouble(service, tasks) {
            down += usize::from(trouble.is_down);
            by_kind.entry(trouble.kind).or_default().push(trouble);
        }
    }
    let wanted = convergence::wanted(look.state, service) as usize;
    let is_job = service.spec.mode.is_job();
    let missing = wanted.saturating_sub(slots.len());
    let without_tasks = match service.held {
        true => held(look, service, missing),
        false => unopened(look, service, missing),
    };
    down += usize::from(service.held);
    if let Some(trouble) = without_tasks {
        by_kind.entry(trouble.kind).or_default().push(trouble);
    }
    if let Some(trouble) = expired(look.state, service) {
        by_kind = BTreeMap::from([(trouble.kind, vec![trouble])]);
    }
    let progress = convergence::progress(look.state, service.id);
    let running = progress.map_or(0, |progress| progress.running as usize);
    let severity = if running == 0 && down > 0 && !is_job { Severity::Outage } else { Severity::Degraded };
    let name = &service.spec.name;
    let told = |(kind, troubles): (Kind, Vec<Trouble>)| {
        let first = troubles.first()?;
        let more = match troubles.len() - 1 {
            0 => String::new(),
            1 => "; 1 more likewise".into(),
            more => format!("; {more} more likewise"),
        };
        let count = match (is_job, wanted) {
            (true, _) => String::new(),
            (false, 1) => format!("{running} of 1 task runs; "),
            (false, wanted) => format!("{running} of {wanted} tasks run; "),
        };
        Some(Problem {
            severity: if kind == Kind::Limit { Severity::Warning } else { severity },
            kind,
            subject: Subject::Service(name.clone(), service.id),
            since: troubles.iter().filter_map(|trouble| trouble.since).min(),
            words: format!("{count}{}{more}", first.words),
            command: format!("rswarm why {name}"),
        })
    };
    by_kind.into_iter().filter_map(told).collect()
}

/// Slots that the managers have not opened in time.
fn unopened(look: &Look<'_>, service: &Service, missing: usize) -> Option<Trouble> {
    let since = service.spec_since.max(service.version_since);
    if missing == 0 || service.spec.mode.is_job() || since.after(OPENED) > look.now {
        return None;
    }
    let words = format!("the managers have made no task yet for {missing} of them");
    Some(Trouble { kind: Kind::Slow, since: Some(since), words, is_down: true })
}

/// A service that waits for others in vain, or for longer than usual if it has no deadline.
fn held(look: &Look<'_>, service: &Service, missing: usize) -> Option<Trouble> {
    if missing == 0 {
        return None;
    }
    let usual = service.spec_since.after(UpdateConfig::default().progress_deadline);
    let is_long = rollout::deadline(service).is_none() && usual <= look.now;
    let words = rollout::blocked(look.state, service, look.now)
        .or_else(|| convergence::held(look.state, service).filter(|_| is_long))?;
    Some(Trouble { kind: Kind::Slow, since: Some(service.spec_since), words, is_down: true })
}

fn expired(state: &State, service: &Service) -> Option<Trouble> {
    let since = service.expired_at?;
    let (done, all) = (convergence::completed(state, service), convergence::total(state, service));
    if done >= all {
        return None;
    }
    let words = format!("the job was stopped at its deadline, with {done} of {all} tasks done");
    Some(Trouble { kind: Kind::GivenUp, since: Some(since), words, is_down: true })
}
