//! Cluster events. Any manager serves them from its locally applied state, even when cut off from other managers.

use super::control::Control;
use rswarm_base::rpc::{Reply, Sink, Stream, stream_from_channel};
use rswarm_control::events::Event;
use rswarm_manager::cluster::CallerCluster;
use rswarm_proto::errors;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::{Request, Response};

/// The maximum number of events in one message.
const BATCH_MAX: usize = 500;

#[tonic::async_trait]
impl pb::event_log_server::EventLog for Control {
    async fn events(&self, request: Request<pb::EventsRequest>) -> Reply<Stream<pb::EventBatch>> {
        let cluster = self.cluster().map_err(|_| {
            errors::Reason::NotManager.status(" and does not store events\nhelp: run the command on a manager; `rswarm status` lists the managers")
        })?;
        let (sender, receiver) = mpsc::channel(16);
        rswarm_base::background::spawn(send_events(cluster, request.into_inner(), sender));
        Ok(Response::new(stream_from_channel(receiver)))
    }
}

/// Sends the requested events until all are sent, or until the client disconnects.
async fn send_events(cluster: CallerCluster, request: pb::EventsRequest, sink: Sink<pb::EventBatch>) {
    let mut watch = cluster.watch();
    let mut last_sent = None;
    loop {
        watch.mark_unchanged();
        let started = Instant::now();
        let state = cluster.state();
        let view_time = started.elapsed();
        let new_events: Vec<Arc<Event>> = {
            let after = last_sent.unwrap_or_default();
            // Searched from the end, because most events have been sent already.
            let new = state.events().rev().take_while(|event| last_sent.is_none() || event.index > after);
            let mut new_events: Vec<_> = new.filter(|event| is_in_range(event, &request)).cloned().collect();
            new_events.reverse();
            new_events
        };
        let forgotten = match last_sent {
            // Notifies a client that reads too slowly or subscribes late that events were dropped.
            None if request.since_ms == 0 => state.last_evicted_index(),
            Some(last_sent) if state.last_evicted_index() > last_sent => state.last_evicted_index(),
            _ => 0,
        };
        last_sent = Some(state.applied_index());
        let mut batches: Vec<pb::EventBatch> = new_events
            .chunks(BATCH_MAX)
            .map(|events| pb::EventBatch {
                events: events.iter().map(|event| (&**event).into()).collect(),
                forgotten: 0,
            })
            .collect();
        if forgotten != 0 {
            batches.insert(0, pb::EventBatch { events: Vec::new(), forgotten });
        }
        for batch in batches {
            if sink.send(Ok(batch)).await.is_err() {
                return;
            }
        }
        let remaining = match request.until_ms {
            0 => Duration::MAX,
            until => Duration::from_millis(until.saturating_sub(rswarm_base::clock::now().0)),
        };
        if !request.follow || remaining.is_zero() {
            return;
        }
        // Throttle if filtering the state for the caller is slow: in a large, busy cluster, doing that for every log
        // entry would occupy a CPU.
        if view_time > Duration::from_millis(1) {
            tokio::time::sleep((view_time * 10).min(Duration::from_secs(1))).await;
        }
        tokio::select! {
            () = sink.closed() => return,
            changed = watch.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(remaining) => {}
        }
    }
}

fn is_in_range(event: &Event, request: &pb::EventsRequest) -> bool {
    event.at.0 >= request.since_ms && (request.until_ms == 0 || event.at.0 < request.until_ms)
}
