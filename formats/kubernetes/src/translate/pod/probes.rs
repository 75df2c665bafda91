//! Probes and lifecycle hooks.

use super::PodTranslator;
use crate::json::Json;
use crate::object::Field;
use rswarm_control::model::{
    ContainerSpec, GrpcProbe, HealthSpec, HealthTest, HttpProbe, LifecycleHook, Probe, Readiness,
};
use std::collections::BTreeSet;
use std::time::Duration;

impl PodTranslator<'_> {
    pub(super) fn set_probes(&mut self, from: &Field<'_>, container: &mut ContainerSpec) {
        // Kubernetes ignores an image's HEALTHCHECK.
        container.health.test = HealthTest::None;
        if let Some((check, delay)) = self.probe(from, "livenessProbe") {
            container.options.liveness_only = true;
            container.health = HealthSpec {
                test: HealthTest::Probe(check.probe),
                interval: Some(check.interval),
                timeout: Some(check.timeout),
                retries: Some(check.retries),
                // The first check runs at the end of the start period.
                start_period: Some(if delay.is_zero() { check.interval } else { delay }),
                start_interval: Some(if delay.is_zero() { check.interval } else { delay }),
            };
        }
        if let Some((check, delay)) = self.probe(from, "readinessProbe") {
            container.readiness = Some(check);
            container.options.ready_delay = delay;
        }
        if let Some((mut check, delay)) = self.probe(from, "startupProbe") {
            let early = delay.as_secs().div_ceil(check.interval.as_secs());
            check.retries = check.retries.saturating_add(early.try_into().unwrap_or(u32::MAX));
            container.options.ready_delay = container.options.ready_delay.max(delay);
            container.options.startup_probe = Some(check);
        }
        container.options.post_start.extend(self.hook(from, "lifecycle.postStart"));
        container.options.pre_stop.extend(self.hook(from, "lifecycle.preStop"));
    }

    /// Translates the container's probe field `name`, and returns the probe with its initial delay.
    fn probe(&mut self, from: &Field<'_>, name: &str) -> Option<(Readiness, Duration)> {
        let field = from.at(name).present()?;
        let probe = self.translate_handler(&field, from)?;
        if field["successThreshold"].as_u64() > Some(1) {
            self.diagnostics
                .warn(&field.at("successThreshold"), "ignored: one success is enough to pass the probe");
        }
        let number = |name: &str, default: u32| field[name].integer().filter(|it| *it > 0).unwrap_or(default);
        let seconds = |name, default| Duration::from_secs(number(name, default).into());
        let interval = seconds("periodSeconds", 10);
        let timeout = seconds("timeoutSeconds", 1);
        Some((
            Readiness { probe, interval, timeout, retries: number("failureThreshold", 3) },
            seconds("initialDelaySeconds", 0),
        ))
    }

    fn hook(&mut self, container: &Field<'_>, path: &str) -> Option<LifecycleHook> {
        let field = container.at(path).present()?;
        let sleep = Duration::from_secs(field["sleep"]["seconds"].as_u64().unwrap_or(0));
        let action =
            if field["sleep"].is_null() { Some(self.translate_handler(&field, container)?) } else { None };
        Some(LifecycleHook { action, sleep, ..LifecycleHook::default() })
    }

    fn translate_handler(&mut self, handler: &Field<'_>, container: &Field<'_>) -> Option<Probe> {
        if let Some(command) = handler.at("exec.command").present() {
            return Some(Probe::Command(command.strings()));
        }
        let Some(kind) = ["httpGet", "tcpSocket", "grpc"].into_iter().find(|it| !handler[*it].is_null())
        else {
            self.diagnostics.error(handler, "needs one of exec, httpGet, tcpSocket and grpc");
            return None;
        };
        let request = handler.at(kind);
        let Some(port) = port_of(&request, container) else {
            self.diagnostics
                .error(&request.at("port"), "must be a number, or the name of one of the container's ports");
            return None;
        };
        if !request["host"].text().is_empty() && !is_for_loopback(&request) {
            self.diagnostics.error(
                &request.at("host"),
                "probe and hook requests go only to the pod itself; use a Host header, or `exec`",
            );
        }
        let headers = request["httpHeaders"].items().iter();
        let path = request["path"].text();
        Some(match kind {
            "tcpSocket" => Probe::Tcp(port),
            "grpc" => Probe::Grpc(GrpcProbe { port, service: request["service"].text().into() }),
            _ => Probe::Http(HttpProbe {
                path: format!("/{}", path.strip_prefix('/').unwrap_or(path).replace(' ', "%20")),
                port,
                tls: request["scheme"] == "HTTPS",
                headers: headers.map(|it| format!("{}: {}", it["name"].text(), it["value"].text())).collect(),
            }),
        })
    }
}

/// The ports of the probes and hooks that name the loopback device as their host.
pub(super) fn loopback_ports(container: &Field<'_>) -> Vec<u16> {
    let handlers =
        ["livenessProbe", "readinessProbe", "startupProbe", "lifecycle.postStart", "lifecycle.preStop"];
    let requests = handlers
        .into_iter()
        .flat_map(|path| ["httpGet", "tcpSocket"].map(|kind| container.at(path).at(kind)));
    let ports: BTreeSet<_> =
        requests.filter(is_for_loopback).filter_map(|request| port_of(&request, container)).collect();
    ports.into_iter().collect()
}

fn is_for_loopback(request: &Field<'_>) -> bool {
    matches!(request["host"].text(), "localhost" | "127.0.0.1" | "0.0.0.0" | "::1")
}

fn port_of(request: &Field<'_>, container: &Field<'_>) -> Option<u16> {
    let named_port = container["ports"].items().iter().find(|port| port["name"] == request["port"]);
    let number = named_port.map_or(&request["port"], |port| &port["containerPort"]);
    number.integer().or(number.text().parse().ok())
}
