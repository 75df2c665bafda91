//! Queues requests for a service that has scaled to zero. The first request in a queue asks the daemon to wake the
//! service, then probes its port, because a task without a health check enters the routing table before it listens.
//! Request bodies are not read while queued.

use crate::connector::UpstreamTarget;
use crate::daemon_protocol::WakeRequest;
use crate::forward::{Failure, ForwardRequest, TaskResponse};
use crate::gateway::Gateway;
use crate::lock::lock;
use crate::timeouts::{HEADER_BYTES_MAX, RECEIVE_WINDOW_BYTES};
use crate::view::{RoutingView, Service};
use hyper::body::Body as _;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a forwarded request counts toward its queue's concurrency limit, so that long polls do not block the queue.
const FORWARD_PERMIT_HOLD_MAX: Duration = Duration::from_secs(1);
/// How often a request to wake a service is repeated, since one is lost if the daemon restarts or the leader changes.
const WAKE_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum and maximum delay between probes. It grows with the waiting time.
const PROBE_DELAY: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(100)];
/// The initial and maximum timeout of a probe. A new task's first packets can be lost, and TCP would wait a second.
const PROBE_TIMEOUT: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// How often a gateway that has been replaced sends wake requests for services that still have requests in flight.
const KEEP_AWAKE_INTERVAL: Duration = Duration::from_secs(2);

impl Gateway {
    /// Sends the daemon the pending requests to wake services that have scaled to zero. Never returns.
    pub async fn send_wake_calls(&self) {
        loop {
            for call in self.next_wake_calls().await {
                if !matches!(timeout(WAKE_INTERVAL, self.connector.call_daemon(&call)).await, Ok(Ok(_))) {
                    tracing::debug!("cannot send a wake call to the daemon");
                }
            }
            // Rate-limit wake requests, so that clients cannot flood the leader.
            sleep(PROBE_DELAY[0]).await;
        }
    }

    /// Waits until a service needs waking, then drains the pending wake requests.
    pub async fn next_wake_calls(&self) -> Vec<WakeRequest> {
        self.queues.call_added.notified().await;
        let calls = std::mem::take(&mut *lock(&self.queues.calls));
        calls.into_iter().map(|(service, client)| WakeRequest { service, client }).collect()
    }

    /// Keeps services with in-flight requests from scaling to zero after a new gateway process has taken over load
    /// reporting. Never returns.
    pub async fn keep_services_awake(&self) {
        loop {
            for (service, counts) in self.load_counts().demand {
                if let Some(client) = counts.last_client.filter(|_| counts.open > 0) {
                    self.queues.request_wake(service, client);
                }
            }
            sleep(KEEP_AWAKE_INTERVAL).await;
        }
    }

    /// Waits up to `limit` for a task that accepts the request.
    pub(crate) async fn forward_when_awake(
        &self,
        service: &Service,
        limit: Duration,
        delivery: &mut ForwardRequest<'_>,
    ) -> Result<TaskResponse, Failure> {
        let queue = self.queues.queue((service.id, delivery.target.port));
        let queued_at = Instant::now();
        let bytes = buffered_bytes(delivery);
        while let Some(remaining) = limit.checked_sub(queued_at.elapsed()) {
            let (Ok(slot), Ok(memory)) =
                (self.queues.requests.try_acquire(), self.queues.bytes.try_acquire_many(bytes))
            else {
                // The queues are full, possibly with other services' requests. Reject this request, but still wake its
                // service.
                self.queues.request_wake(service.id, delivery.client);
                break;
            };
            let reached_front = async {
                let failed_at = Instant::now();
                let mut listening_at = queue.listening_at.lock().await;
                if listening_at.is_none_or(|at| at < failed_at) {
                    self.wait_until_listening(service.id, delivery).await?;
                    *listening_at = Some(Instant::now());
                }
                queue.forward_permits.acquire().await.map_err(|_| Failure::NoTask)
            };
            let permit = timeout(remaining, reached_front).await.map_err(|_| Failure::WakeFailed)??;
            drop((slot, memory));
            let view = self.view();
            let current = resolve(&view, service.id, delivery)?;
            let mut forwarded = pin!(self.forward_with_timeout(current, delivery));
            let early = timeout(FORWARD_PERMIT_HOLD_MAX, &mut forwarded).await.ok();
            drop(permit);
            let result = match early {
                Some(result) => result,
                None => forwarded.await,
            };
            if !matches!(result, Err(Failure::NoTask)) {
                return result;
            }
            sleep(probe_delay(queued_at)).await;
        }
        Err(Failure::WakeFailed)
    }

    async fn wait_until_listening(&self, id: u64, delivery: &mut ForwardRequest<'_>) -> Result<(), Failure> {
        let started_at = Instant::now();
        let mut time_limit = PROBE_TIMEOUT[0];
        loop {
            let changed = self.table_changed.notified();
            let view = self.view();
            let service = resolve(&view, id, delivery)?;
            let Some(task) = service.choose_task_for_target(delivery.target, self.random_number(), &[])
            else {
                service.wake_timeout.ok_or(Failure::NoTask)?;
                self.queues.request_wake(id, delivery.client);
                let _ = timeout(WAKE_INTERVAL, changed).await;
                continue;
            };
            if delivery.target.port == 0 {
                return Err(Failure::NoTask);
            }
            let upstream = UpstreamTarget::new(task.endpoint, service.target_for_task(task, delivery.target));
            match self.connector.connect(upstream, time_limit).await.err().map(|error| error.kind()) {
                None => return Ok(()),
                Some(std::io::ErrorKind::TimedOut) => time_limit = (time_limit * 2).min(PROBE_TIMEOUT[1]),
                Some(_) => sleep(probe_delay(started_at)).await,
            }
        }
    }
}

/// Finds a service in a newer routing table, and refreshes the request's target port: a route that uses the image's
/// exposed port has no port until a task is running.
fn resolve<'v>(
    view: &'v RoutingView,
    id: u64,
    delivery: &mut ForwardRequest<'_>,
) -> Result<&'v Service, Failure> {
    let service = view.services.iter().find(|service| service.id == id).ok_or(Failure::NoTask)?;
    if let Some(old) = delivery.route
        && let Some(new) = service.routes.iter().find(|it| it.rule == old.rule && it.router == old.router)
    {
        delivery.target.port = new.target.port;
    }
    Ok(service)
}

fn probe_delay(since: Instant) -> Duration {
    (since.elapsed() / 32).clamp(PROBE_DELAY[0], PROBE_DELAY[1])
}

/// The memory that a waiting request can occupy: its headers, and as much of its body as flow control admits.
fn buffered_bytes(delivery: &ForwardRequest<'_>) -> u32 {
    let Some(request) = &delivery.request else { return 0 };
    let headers: usize =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let is_http2 = delivery.upload.as_ref().is_some_and(|upload| upload.is_http2);
    let window = if is_http2 { RECEIVE_WINDOW_BYTES.into() } else { HEADER_BYTES_MAX as u64 };
    let body = request.body().size_hint().upper().map_or(window, |bytes| bytes.min(window));
    u32::try_from((headers + target) as u64 + body).unwrap_or(u32::MAX)
}
