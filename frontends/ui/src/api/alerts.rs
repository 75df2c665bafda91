//! The firing alerts and the silences, which the Alerts screen shows beside the receivers.

use super::document::{Cell, Listing, Row, badge, code, link_by_name, text, time};
use super::kinds::Kind;
use super::{Api, Result};
use rswarm_cli::view_model::DisplayStatus;
use rswarm_proto::v1 as pb;

impl Api {
    /// Lists the firing alerts. The last column holds the names of each alert's receivers.
    pub(super) async fn firing_alerts(&self) -> Result<Listing> {
        let response = self.reader().alerts.list_receivers(pb::ListReceiversRequest {}).await?.into_inner();
        let rows = response.firing.into_iter().filter_map(|pb::FiringAlert { event, receivers }| {
            let event = event?;
            let severity = match event.severity() {
                pb::Severity::Outage => badge(DisplayStatus::Bad, "outage"),
                pb::Severity::Degraded => badge(DisplayStatus::Waiting, "degraded"),
                pb::Severity::Warning | pb::Severity::Unspecified => badge(DisplayStatus::Waiting, "warning"),
            };
            let cells = [
                object_cell(&event),
                severity,
                code(event.kind),
                time(event.started_at_ms),
                text(event.message),
                text(receivers.join(", ")),
            ];
            Some(Row { namespace: event.namespace, ..Row::new(cells) })
        });
        Ok(Listing::new(&["Object", "Severity", "Kind", "Since", "Message", "Receivers"], rows))
    }

    pub(super) async fn silences(&self) -> Result<Listing> {
        let response = self.reader().alerts.list_silences(pb::ListSilencesRequest {}).await?.into_inner();
        let matcher = |value: &str| text(if value.is_empty() { "any" } else { value });
        let rows = response.silences.into_iter().map(|it| {
            let [object, namespace, kind] = [&it.object, &it.namespace, &it.kind].map(|it| matcher(it));
            let cells = [object, namespace, kind, time(it.until_ms), text(it.comment), code(it.id)];
            Row { namespace: it.namespace, ..Row::new(cells) }
        });
        Ok(Listing::new(&["Object", "Namespace", "Kind", "Expires", "Comment", "ID"], rows))
    }
}

fn object_cell(event: &pb::AlertEvent) -> Cell {
    let kind = match event.object_type.as_str() {
        "node" => Kind::Node,
        "service" => Kind::Service,
        "cron" => Kind::Cron,
        "sync" => Kind::Sync,
        "volume" => Kind::Volume,
        "namespace" => Kind::Namespace,
        "receiver" | "heartbeat" => Kind::Alert,
        other => return text(format!("{other} {}", event.object).trim_end()),
    };
    link_by_name(kind, &event.object)
}
