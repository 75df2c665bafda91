//! The path of a request to the log: [`Control::prepare`] resolves and checks it, and its result is either simulated or
//! committed as one proposal.

mod resolve;
pub(super) mod runnable;
pub(super) mod wire;

use super::control::{Control, NamespaceLocks, is_already_applied, rejected, request_id};
use super::image_digests::ResolvedImages;
use rswarm_base::background::DRY_RUNS;
use rswarm_base::clock;
use rswarm_control::admission::{self, Request, RequestResult};
use rswarm_control::leader::rollout::RequestCommit;
use rswarm_control::report::dry_run::{DiffDepth, DryRunOutcome, change_warnings, simulate_admitted};
use rswarm_control::rules::access::View;
use rswarm_control::state::{RequestId, State};
use rswarm_proto::v1::declared_set::ResolveImage;
use rswarm_proto::v1::planned_request::What;
use tonic::Status;

/// A request as a client has sent it.
pub(super) struct Submitted {
    pub request: Request,
    /// Which images of a stack to resolve.
    pub resolve_image: ResolveImage,
    /// Whether a service may have an image that its registry lacks or denies.
    pub allows_unresolved_image: bool,
    /// Whether the client would have sent a stack's cron jobs and backups.
    pub supports_schedules: bool,
}

impl From<Request> for Submitted {
    fn from(request: Request) -> Self {
        Self {
            request,
            resolve_image: ResolveImage::Unspecified,
            allows_unresolved_image: false,
            supports_schedules: true,
        }
    }
}

/// What a request is prepared for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Commit(Option<RequestId>),
    /// Its images need not exist, because a dry run builds nothing and stores no logins.
    DryRun,
}

impl Purpose {
    fn request_id(self) -> Option<RequestId> {
        match self {
            Self::Commit(id) => id,
            Self::DryRun => None,
        }
    }
}

/// A request that has passed the checks which admission cannot make.
pub(super) struct Prepared {
    id: Option<RequestId>,
    /// The request, with IDs in place of names, and with the digests of its images.
    pub request: Request,
    /// The request together with its effects on the Kubernetes objects of its namespace, if it has any.
    batch: Option<(Request, NamespaceLocks)>,
    /// Whether an earlier attempt has been committed.
    pub is_repeated: bool,
    pub resolved: ResolvedImages,
}

impl Prepared {
    fn proposal(&self) -> &Request {
        self.batch.as_ref().map_or(&self.request, |(batch, _)| batch)
    }
}

/// The result of a request.
pub(super) struct Committed {
    pub result: RequestResult,
    /// The caller's view of the state, which may be newer than the request's log entry.
    pub state: View,
    pub entry: RequestCommit,
}

impl Control {
    /// Prepares the request of a call, against the caller's `view`.
    pub(super) async fn prepare_call(
        &self,
        view: &View,
        call: tonic::Request<What>,
    ) -> Result<Prepared, Status> {
        let id = request_id(&call)?;
        let origin_node = self.origin_node(&call);
        self.prepare(Purpose::Commit(id), &origin_node, view, wire::parse(call.into_inner())?).await
    }

    /// Resolves a request against the caller's `view`, and checks it. The command was run on `origin_node`.
    pub(super) async fn prepare(
        &self,
        purpose: Purpose,
        origin_node: &str,
        view: &View,
        mut submitted: Submitted,
    ) -> Result<Prepared, Status> {
        let is_repeated = is_already_applied(view, purpose.request_id());
        self.resolve_names(origin_node, view, &mut submitted, is_repeated)?;
        let mut resolved = ResolvedImages::default();
        if !is_repeated {
            resolved = self.resolve_images(origin_node, view, &mut submitted).await?;
        }
        Ok(Prepared { resolved, ..self.prepare_resolved(purpose, submitted.request).await? })
    }

    /// Like [`Self::prepare`], for a request that has nothing left to resolve, such as that of a saved plan.
    pub(super) async fn prepare_resolved(
        &self,
        purpose: Purpose,
        mut request: Request,
    ) -> Result<Prepared, Status> {
        let id = purpose.request_id();
        let state = self.unrestricted_state()?;
        let is_repeated = is_already_applied(&state, id);
        let mut batch = None;
        if !is_repeated {
            admission::authorize(&state, self.caller(), &request).map_err(rejected)?;
            self.check_images_and_uploads(&state, &mut request, purpose).await?;
            self.check_uploads(&state, &request).await?;
            batch = self.plan_manifest_changes(&state, &request).await?;
        }
        Ok(Prepared { id, request, batch, is_repeated, resolved: ResolvedImages::default() })
    }

    /// Predicts what committing the request would do.
    pub(super) async fn simulate(&self, prepared: &Prepared) -> Result<DryRunOutcome, Status> {
        self.simulate_with_warnings(prepared, DiffDepth::Complete).await.map(|(outcome, _)| outcome)
    }

    /// Like [`Self::simulate`], with the warnings that the response to the request would have.
    pub(super) async fn simulate_with_warnings(
        &self,
        prepared: &Prepared,
        depth: DiffDepth,
    ) -> Result<(DryRunOutcome, Vec<String>), Status> {
        let request = prepared.proposal().clone();
        let batched_request = prepared.batch.as_ref().map(|_| prepared.request.clone());
        self.manager()?.cluster().check_quorum(None, &request).await?;

        let state = self.unrestricted_state()?;
        let now = clock::cluster_time_after(state.cluster_time());
        let caller = self.caller().clone();
        // A large update has many steps, which must not delay other calls.
        let simulation = DRY_RUNS.run_until_abandoned(move |abandoned| {
            let (changes, _) = admission::admit_as(&state, &caller, None, &request, now)?;
            rswarm_manager::interpreted_secrets::check(&state, &changes, now)?;
            let submitted = batched_request.as_ref().unwrap_or(&request);
            let warnings = change_warnings(&state, submitted, changes.clone(), now);
            let is_abandoned = || abandoned.is_cancelled();
            let outcome = simulate_admitted(&state, &caller, (&request, changes), depth, now, &is_abandoned);
            outcome.map(|outcome| (outcome, warnings))
        });
        let result =
            simulation.await.map_err(|error| Status::internal(format!("the dry run failed: {error}")))?;
        result.map_err(rejected)
    }

    /// Checks that the request of a saved plan still has the `planned` outcome.
    pub(super) async fn check_plan(
        &self,
        prepared: &Prepared,
        planned: &DryRunOutcome,
    ) -> Result<(), Status> {
        if prepared.is_repeated {
            return Ok(());
        }
        match planned.describe_drift(&self.simulate(prepared).await?) {
            None => Ok(()),
            Some(drift) => Err(Status::failed_precondition(format!(
                "the plan is out of date: {drift}\nhelp: review the current changes with --dry-run, and create a new plan"
            ))),
        }
    }

    pub(super) async fn commit(&self, prepared: &Prepared) -> Result<Committed, Status> {
        let cluster = self.cluster()?;
        let state = self.unrestricted_state()?;
        let repeated_id = prepared.id.filter(|_| is_already_applied(&state, prepared.id));
        let applied_at = repeated_id.and_then(|id| state.request_applied_at(id));

        let (result, index) = cluster.admit_once(prepared.id, prepared.proposal()).await?;
        let entry = applied_at.map_or(RequestCommit::Index(index), RequestCommit::At);
        Ok(Committed { result, state: cluster.state(), entry })
    }

    /// Prepares and commits a request that has nothing to resolve.
    pub(super) async fn submit(&self, id: Option<RequestId>, request: Request) -> Result<Committed, Status> {
        self.commit(&self.prepare_resolved(Purpose::Commit(id), request).await?).await
    }

    pub(super) async fn check_uploads(&self, state: &State, request: &Request) -> Result<(), Status> {
        let member = self.member()?;
        // For non-admins, run admission first: the upload check reads volumes on other nodes, and must not read those
        // of other namespaces.
        if !self.caller().is_cluster_admin() && !admission::introduced_uploads(state, request).is_empty() {
            let now = clock::cluster_time_after(state.cluster_time());
            admission::admit_as(state, self.caller(), None, request, now).map_err(rejected)?;
        }
        super::upload_checks::replicate_and_check(&member, state, request).await
    }
}
