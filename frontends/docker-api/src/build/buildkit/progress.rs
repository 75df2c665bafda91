//! Reports the steps of a build as BuildKit's vertexes.

use super::messages::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning, timestamp};
use crate::pb;
use crate::timestamp::now_ms;
use pb::build_step::State;
use rswarm_formats::terminal::escape;
use std::collections::BTreeMap;
use tokio::sync::mpsc;

/// The IDs of the synthetic steps shown before and after the daemon's own: loading the Dockerfile, and writing the
/// image.
const LOAD_STEP: u32 = 0;
const RESULT_STEP: u32 = u32::MAX;

pub(super) struct Progress {
    /// Distinguishes the steps of builds that the client displays together.
    build_id: String,
    updates: mpsc::Sender<StatusResponse>,
    /// The start time of each step, by step ID. It must stay the same across updates, or the client would show a second
    /// run of the step.
    started_ms: BTreeMap<u32, u64>,
}

impl Progress {
    pub(super) fn new(build_id: String, updates: mpsc::Sender<StatusResponse>) -> Self {
        Self { build_id, updates, started_ms: [(LOAD_STEP, now_ms())].into() }
    }

    pub(super) async fn report_dockerfile_loaded(&mut self, dockerfile: &str) {
        self.add_step(LOAD_STEP, format!("[internal] load build definition from {}", escape(dockerfile)))
            .await;
    }

    /// Reports the final `writing image` step. Scripts extract the image ID by matching this exact text.
    pub(super) async fn report_image_written(&mut self, image: &pb::BuildResult) {
        self.add_step(RESULT_STEP, format!("writing image {}", image.image_id)).await;
    }

    pub(super) async fn step(&mut self, step: pb::BuildStep) {
        let now = now_ms();
        let state = step.state();
        let started = *self.started_ms.entry(step.id).or_insert(now.saturating_sub(step.elapsed_us / 1000));
        let completed = (state != State::Running).then_some(now);
        let transfer = (step.done_bytes > 0).then(|| VertexStatus {
            id: "transferring".into(),
            vertex: self.digest(step.id),
            current: step.done_bytes,
            total: step.total_bytes,
            timestamp: Some(timestamp(now)),
            started: Some(timestamp(started)),
            completed: completed.map(timestamp),
        });
        let error = match state {
            State::Failed => "the step failed",
            // The client displays a step with this exact Go error text as `CANCELED`.
            State::Canceled => "context canceled",
            State::Running | State::Done | State::Cached => "",
        };
        let vertex = Vertex {
            digest: self.digest(step.id),
            name: step.name,
            cached: state == State::Cached,
            started: Some(timestamp(started)),
            completed: completed.map(timestamp),
            error: error.into(),
        };
        self.send(StatusResponse {
            vertexes: vec![vertex],
            transfers: Vec::from_iter(transfer),
            ..Default::default()
        })
        .await;
    }

    pub(super) async fn log(&self, step: u32, text: String) {
        let log =
            VertexLog { vertex: self.digest(step), timestamp: Some(timestamp(now_ms())), stream: 1, text };
        self.send(StatusResponse { logs: vec![log], ..Default::default() }).await;
    }

    pub(super) async fn warn(&self, text: String) {
        let warning = VertexWarning { vertex: self.digest(LOAD_STEP), level: 1, text };
        self.send(StatusResponse { warnings: vec![warning], ..Default::default() }).await;
    }

    async fn add_step(&mut self, id: u32, name: String) {
        self.step(pb::BuildStep { id, name, state: State::Done.into(), ..Default::default() }).await;
    }

    fn digest(&self, step: u32) -> String {
        format!("sha256:{}", rswarm_system::manifest::digest(format!("{} {step}", self.build_id).as_bytes()))
    }

    async fn send(&self, update: StatusResponse) {
        // The build continues if the client stops watching.
        let _ = self.updates.send(update).await;
    }
}
