//! Explains a cron job: when it runs next, what its runs wait for, and why earlier times got no run.

use super::{Explainer, Explanation, HistoryEntry, Wait, truncate_waits};
use crate::leader::cron::{format_time, is_busy, next_start};
use crate::model::{CronJob, CronRun, CronRunState};
use crate::report::problems::{Subject, collect_problems};
use crate::time::Timestamp;

impl Explainer<'_> {
    pub(super) fn explain_cron_job(&self, job: &CronJob) -> Explanation {
        let name = &job.name;
        let schedule = &job.spec.schedule;
        let next = match next_start(job) {
            Some(at) => format!("is next due at {}", format_time(job, at)),
            None if job.suspended => "is suspended".into(),
            None => "has no next time yet".into(),
        };
        let summary = match job.active_runs().count() {
            0 => next,
            1 => format!("has 1 active run and {next}"),
            active => format!("has {active} active runs and {next}"),
        };
        let zone = if schedule.timezone.is_empty() { "UTC" } else { &schedule.timezone };
        let problems = collect_problems(self.full_state, self.now).into_iter();
        let job_problems =
            problems.filter(|problem| matches!(&problem.subject, Subject::CronJob(of) if of == name));
        let mut facts: Vec<_> = job_problems.map(|problem| ("Trouble", problem.message)).collect();
        facts.push(("Schedule", format!("{} ({zone})", schedule.expressions.join("; "))));
        facts.push(("Overlap", job.spec.overlap.to_string()));
        facts.extend(job.last_success.map(|at| ("Last success", format_time(job, at))));
        if job.suspended {
            facts.push(("What to do", format!("`rswarm cron resume {name}` resumes it")));
        }
        if let Some(run) =
            job.last_result().filter(|run| run.state == CronRunState::Failed && run.service.is_some())
        {
            let advice = format!(
                "`rswarm service logs {}` shows why it failed, and `rswarm cron run {name}` tries again",
                run.name
            );
            facts.push(("What to do", advice));
        }
        let history = job.history.iter().map(|run| HistoryEntry {
            at: Timestamp(run.scheduled_at.0),
            index: 0,
            subject: if run.name.is_empty() { name.clone() } else { run.name.clone() },
            event: run.state.to_string(),
            author: if run.manual { "a user" } else { "managers" }.into(),
            reason: run.message.clone(),
        });
        Explanation {
            id: name.clone(),
            name: name.clone(),
            summary,
            facts,
            waits: truncate_waits(job.active_runs().flat_map(|run| self.run_waits(job, run)).collect()),
            history: history.collect(),
            ..Explanation::default()
        }
    }

    fn run_waits(&self, job: &CronJob, run: &CronRun) -> Vec<Wait> {
        if let Some(service) = run.service.and_then(|id| self.state.service(id)) {
            return self.explain_service(service).waits;
        }
        let wait = |earlier_run: &CronRun| Wait {
            subject: run.name.clone(),
            condition: format!("run {} to stop", earlier_run.name),
            since: Some(Timestamp(run.scheduled_at.0).min(self.now)),
            next: None,
        };
        job.history.iter().filter(|earlier_run| is_busy(self.state, earlier_run)).map(wait).collect()
    }
}
