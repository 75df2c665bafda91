//! `kubectl logs`

use super::target;
use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use rswarm_control::level::POD_RUNTIME;
use rswarm_control::model::{ContainerState, Observed, Task};
use rswarm_control::rules::access::View;
use rswarm_formats::short::{format_rfc3339, parse_time_ms};
use rswarm_proto::v1 as pb;
use std::time::{Duration, UNIX_EPOCH};

/// How long `kubectl logs -f` waits for a first line before the response starts. After that, an error from the node can
/// no longer be reported as an HTTP status.
const FIRST_LINE_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) async fn serve(call: &mut Call) -> Result<Response> {
    let state = call.view().await?;
    let task = target::find_task(call, &state)?;
    let number = |name: &str| {
        let parsed = call.param(name).map(str::parse::<u64>).transpose();
        parsed.map_err(|_| ApiError::bad_request(format!("{name}: expected a number that is not negative")))
    };
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let since_ms = match call.param("sinceTime") {
        Some(time) => parse_time_ms(time, now_ms).map_err(ApiError::bad_request)?,
        None => {
            number("sinceSeconds")?.map_or(0, |seconds| now_ms.saturating_sub(seconds.saturating_mul(1000)))
        }
    };
    let mut request = pb::LogsRequest {
        of: target::container_reference(&task, target::find_container(call, &task)?),
        follow: call.flag("follow") && !call.flag("previous"),
        tail: number("tailLines")?.and_then(|lines| lines.try_into().ok()).unwrap_or(-1),
        since_ms,
        stdout: true,
        stderr: true,
        until_ms: 0,
        run: pb::ContainerRun::Latest.into(),
    };
    if call.flag("previous") {
        select_previous(call, &state, &task, &mut request)?;
    } else if task.observed < Observed::Ready || task.observed == Observed::Rejected {
        let pod = &call.target.name;
        let reason = task.status_text();
        return Err(ApiError::bad_request(format!("pod {pod:?} is waiting to start: {reason}")));
    }
    let bytes_left = number("limitBytes")?.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX);
    let format = LineFormat { has_timestamps: call.flag("timestamps"), is_mid_line: false, bytes_left };
    let wait = if request.follow { FIRST_LINE_TIMEOUT } else { Duration::from_secs(30) };
    let mut lines = call.client.control.logs(request).await?.into_inner();
    let first = tokio::time::timeout(wait, lines.message()).await.unwrap_or(Ok(None))?;
    if let Some(line) = first.as_ref().filter(|line| !line.note.is_empty()) {
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, &line.note));
    }
    let lines = stream::iter(first.map(Ok)).chain(lines);
    let chunks = stream::unfold((lines, format), |(mut lines, mut format)| async move {
        if format.bytes_left == 0 {
            return None;
        }
        let failed =
            |status: tonic::Status| pb::LogLine { note: status.message().into(), ..Default::default() };
        let line = lines.next().await?.unwrap_or_else(failed);
        Some((format.render(&line), (lines, format)))
    });
    Ok(response::stream("text/plain", chunks))
}

/// Implements `--previous`: selects the output from before the container's last in-place restart, or else that of the
/// slot's previous task.
fn select_previous(call: &Call, state: &View, task: &Task, request: &mut pb::LogsRequest) -> Result<()> {
    let status = task.status.containers.get(target::find_container(call, task)?);
    let has_restarted = status.is_some_and(|status| status.restarts > 0);
    if let Some(at) = task.status.last_restart_at.filter(|_| has_restarted) {
        // A node of 0.2.0 knows no runs, and needs the time.
        let is_old = task
            .node
            .and_then(|node| state.node(node))
            .is_some_and(|node| node.description.level < POD_RUNTIME);
        request.until_ms = if is_old { at.0 } else { 0 };
        let is_done = status.is_some_and(|status| status.state == ContainerState::Exited);
        request.set_run(if is_done { pb::ContainerRun::Previous } else { pb::ContainerRun::Ended });
        return Ok(());
    }
    let exited =
        state.tasks_of(task.service).filter(|it| it.slot == task.slot && it.status.exit_code.is_some());
    let previous = exited.filter(|it| it.meta.number < task.meta.number).max_by_key(|it| it.meta.number);
    let missing = || {
        ApiError::bad_request(format!(
            "previous terminated container in pod {:?} not found",
            call.target.name
        ))
    };
    let previous = previous.ok_or_else(missing)?;
    request.of = target::container_reference(previous, target::find_container(call, previous)?);
    Ok(())
}

struct LineFormat {
    has_timestamps: bool,
    is_mid_line: bool,
    bytes_left: usize,
}

impl LineFormat {
    fn render(&mut self, line: &pb::LogLine) -> Bytes {
        let mut text = Vec::new();
        if !line.note.is_empty() {
            text.extend(format!("rswarm: {}", line.note).bytes());
        } else if self.has_timestamps && !self.is_mid_line {
            text.extend(format_rfc3339(line.at_ns).bytes().chain(*b" "));
        }
        text.extend_from_slice(&line.line);
        text.extend((!line.partial).then_some(b'\n'));
        text.truncate(self.bytes_left);
        self.is_mid_line = line.partial;
        self.bytes_left -= text.len();
        text.into()
    }
}
