//! Handles requests about cron jobs.

use super::control::{Control, is_already_applied, parse_spec, rejected, request_id};
use super::image_digests::OnRefusal;
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{CronAction, Request as AdmissionRequest, find_cron_job};
use rswarm_control::model::{CronJob, CronSpec};
use rswarm_control::rules::access::{Action, View};
use rswarm_control::state::RequestId;
use rswarm_control::{WallTime, cron_job_warnings, leader::cron, reconcile::volumes};
use rswarm_proto::v1 as pb;
use tonic::{Request, Response, Status};

/// The number of upcoming start times that a response lists for a cron job.
const UPCOMING_COUNT: usize = 3;

#[tonic::async_trait]
impl pb::cron_jobs_server::CronJobs for Control {
    async fn list_cron_jobs(
        &self,
        request: Request<pb::ListCronJobsRequest>,
    ) -> Reply<pb::ListCronJobsResponse> {
        let view = self.read_state(&request).await?;
        let jobs = match request.get_ref().name.as_str() {
            "" => view.state.cron_jobs().cloned().collect(),
            name => vec![find_cron_job(&view.state, name).map_err(rejected)?],
        };
        let cron_jobs = jobs.iter().map(|job| pb::CronJob::from(&**job)).collect();
        let held = view.state.holds(rswarm_control::model::Activity::CronJobs);
        view.respond(pb::ListCronJobsResponse { cron_jobs, held })
    }

    async fn create_cron_job(
        &self,
        request: Request<pb::PutCronJobRequest>,
    ) -> Reply<pb::PutCronJobResponse> {
        self.put_cron_job(request, false).await
    }

    async fn update_cron_job(
        &self,
        request: Request<pb::PutCronJobRequest>,
    ) -> Reply<pb::PutCronJobResponse> {
        self.put_cron_job(request, true).await
    }

    async fn suspend_cron_job(
        &self,
        request: Request<pb::SuspendCronJobRequest>,
    ) -> Reply<pb::PutCronJobResponse> {
        let pb::SuspendCronJobRequest { name, suspended } = request.get_ref();
        let action = if *suspended { CronAction::Suspend } else { CronAction::Resume };
        let (state, _) = self.change_cron_job(request_id(&request)?, name, action).await?;
        put_response(&state, name, Vec::new())
    }

    async fn run_cron_job(&self, request: Request<pb::CronJobRequest>) -> Reply<pb::CronRun> {
        let name = &request.get_ref().name;
        let (state, now) = self.change_cron_job(request_id(&request)?, name, CronAction::Run).await?;
        let job = find_cron_job(&state, name).map_err(rejected)?;
        let mut manual = job.history.iter().rev().filter(|run| run.manual);
        // Find the run that this request created: admission shifts its time by whole seconds if another run has the
        // same time. A retried request creates none, so fall back to the latest manual run.
        let requested_run = manual
            .clone()
            .find(|run| run.scheduled_at >= now && run.scheduled_at.since(now).subsec_millis() == 0);
        let run = requested_run.or_else(|| manual.next());
        let run =
            run.ok_or_else(|| Status::not_found(format!("the run is no longer in the history of {name}")))?;
        Ok(Response::new(run.into()))
    }

    async fn remove_cron_job(
        &self,
        request: Request<pb::CronJobRequest>,
    ) -> Reply<pb::RemoveCronJobResponse> {
        self.change_cron_job(request_id(&request)?, &request.get_ref().name, CronAction::Remove).await?;
        Ok(Response::new(pb::RemoveCronJobResponse {}))
    }
}

impl Control {
    async fn put_cron_job(
        &self,
        request: Request<pb::PutCronJobRequest>,
        is_update: bool,
    ) -> Reply<pb::PutCronJobResponse> {
        let request_id = request_id(&request)?;
        let origin_node = self.origin_node(&request);
        let pb::PutCronJobRequest { spec, job, networks, version } = request.into_inner();
        let spec = spec.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
        let spec =
            CronSpec::try_from(spec).map_err(|error| Status::invalid_argument(format!("spec.{error}")))?;
        let mut job = Box::new(parse_spec(job)?);
        self.authorize_object(Action::WriteCronJob, &job.name)?;
        let name = job.name.clone();
        let state = self.read_linearizable().await?;
        if is_already_applied(&state, request_id) {
            return put_response(&state, &name, Vec::new());
        }
        let before = is_update.then(|| find_cron_job(&state, &name)).transpose().map_err(rejected)?;
        let before = before.as_ref().map(|before| &before.job);
        let mut warnings =
            self.pin_digests(&origin_node, &mut job, before, OnRefusal::Reject).await?.warnings;
        warnings.extend(volumes::missing_data_warnings(&state, &job, before));
        let action = if is_update {
            CronAction::Update { version, spec, job, networks }
        } else {
            CronAction::Create { spec, job, networks }
        };
        let (state, _) = self.change_cron_job(request_id, &name, action).await?;
        warnings.extend(cron_job_warnings(&*self.unrestricted_state()?, &name));
        put_response(&state, &name, warnings)
    }

    /// Applies `action` to a cron job. Returns the resulting state and the request's wall time.
    async fn change_cron_job(
        &self,
        request_id: Option<RequestId>,
        name: &str,
        action: CronAction,
    ) -> Result<(View, WallTime), Status> {
        // Require read access, because the response is built from the caller's view. Admission authorizes the change
        // itself.
        self.authorize_object(Action::ReadObjects, name)?;
        let now = self.manager()?.wall_time().await?;
        let (_, state) = self
            .admit(request_id, AdmissionRequest::ChangeCronJob { name: name.to_owned(), action, now })
            .await?;
        Ok((state, now))
    }
}

fn put_response(state: &View, name: &str, warnings: Vec<String>) -> Reply<pb::PutCronJobResponse> {
    let job: &CronJob = &*find_cron_job(state, name).map_err(rejected)?;
    let upcoming_ms = cron::upcoming_starts(job).take(UPCOMING_COUNT).map(|at| at.0).collect();
    Ok(Response::new(pb::PutCronJobResponse { cron_job: Some(job.into()), upcoming_ms, warnings }))
}
