//! Requests of callers with roles, which the leader authorizes, admits and audits.

use super::World;
use rswarm_control::PayloadId;
use rswarm_control::admission::{Rejection, Request, RequestResult, admit_as, record_write};
use rswarm_control::model::{FileObjectSpec, RedactedBytes};
use rswarm_control::rules::access::Caller;
use rswarm_formats::draft::FileObjectDraft;
use rswarm_kubernetes::write::{Plan, Write, plan};

impl World {
    pub fn submit_as(&mut self, caller: &Caller, request: &Request) -> Result<RequestResult, Rejection> {
        let (mut changes, response) = admit_as(&self.state, caller, None, request, self.now)?;
        changes.extend(record_write(&self.state, caller, request, &changes));
        if !changes.is_empty() {
            crate::request_kinds::record(request, &mut self.accepted);
            self.commit(changes).expect("what was just admitted can be applied");
        }
        Ok(response)
    }

    /// Adds a request's effects on the Kubernetes objects of its namespace.
    pub fn prepare(&mut self, caller: &Caller, request: Request) -> Result<Request, Rejection> {
        rswarm_control::admission::authorize(&self.state, caller, &request)?;
        match Write::for_request(&self.state, &request) {
            Some(write) => Ok(Request::Batch(self.plan_write(caller, write)?.steps)),
            None => Ok(request),
        }
    }

    pub fn add_payload(&mut self, caller: &Caller, bytes: RedactedBytes) -> Result<PayloadId, Rejection> {
        match self.submit_as(caller, &Request::AddPayload(bytes))? {
            RequestResult::Payload(payload) => Ok(payload),
            other => panic!("an upload is answered with {other:?}"),
        }
    }

    /// Uploads the data of secrets and configs, and returns the specs that refer to it.
    pub fn upload(
        &mut self,
        caller: &Caller,
        drafts: Vec<FileObjectDraft>,
    ) -> Result<Vec<FileObjectSpec>, Rejection> {
        let upload = |FileObjectDraft { kind, name, labels, template, bytes }| {
            Ok(FileObjectSpec { kind, name, labels, template, payload: self.add_payload(caller, bytes)? })
        };
        drafts.into_iter().map(upload).collect()
    }

    /// Plans a write of Kubernetes objects, and uploads what it needs.
    pub fn plan_write(&mut self, caller: &Caller, mut write: Write) -> Result<Plan, Rejection> {
        write.authorize(caller)?;
        for _ in 0..2 {
            let mut plan = plan(&self.state, caller, &write, self.now, self.wall_time())?;
            if plan.diagnostics.has_errors() {
                return Err(Rejection::Invalid(plan.diagnostics.to_string()));
            }
            if plan.uploads.is_empty() {
                return Ok(plan);
            }
            while let Some(batch) = plan.take_upload_batch() {
                self.submit_as(caller, &batch)?;
            }
        }
        panic!("one round of uploads is enough");
    }
}
