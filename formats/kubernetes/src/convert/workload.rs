//! Converts a workload's mode, updates, placement, schedule and autoscaler.

use super::Converter;
use crate::json::Json;
use crate::object::{Field, Object};
use serde_json::json;

impl<'a> Converter<'a> {
    pub(super) fn add_workload(&mut self, object: &'a Object, template: &Field<'a>) {
        let spec = object.at("spec");
        let restart = self.take(&template.at("spec.restartPolicy"));
        self.copy(template, "metadata.labels=deploy.labels");
        self.copy(&spec, "replicas=deploy.replicas");
        for (key, value) in template.at("spec.nodeSelector").map() {
            let key = match key {
                "kubernetes.io/hostname" => "hostname".to_owned(),
                "kubernetes.io/os" => "platform.os".to_owned(),
                "kubernetes.io/arch" => "platform.arch".to_owned(),
                label => format!("labels.{label}"),
            };
            let value = self.take(&value);
            self.push("deploy.placement.constraints", format!("node.{key}=={}", value.text()));
        }
        match self.take(&spec.at("strategy.type")).text() {
            "RollingUpdate" => self.set("deploy.update_config.order", "start-first"),
            "Recreate" => self.set("deploy.update_config.parallelism", 0),
            _ => {}
        }
        if spec.at("updateStrategy.type").text() == "RollingUpdate" {
            self.take(&spec.at("updateStrategy.type"));
        }
        match object.kind() {
            "DaemonSet" => self.set("deploy.mode", "global"),
            "StatefulSet" => {
                self.set("x-order.slots_from", 0);
                if self.take(&spec.at("podManagementPolicy")) == "Parallel" {
                    self.set("x-order.mode", "parallel");
                }
                self.add_autoscaler(object);
            }
            "Job" => self.add_job(&spec),
            "CronJob" => self.add_cron_job(&spec),
            "Pod" if restart != "Always" => {
                self.set("deploy.mode", "replicated-job");
                self.set(
                    "deploy.restart_policy.condition",
                    if restart == "Never" { "none" } else { "on-failure" },
                );
            }
            _ => self.add_autoscaler(object),
        }
    }

    fn add_job(&mut self, spec: &Field<'a>) {
        self.set("deploy.mode", "replicated-job");
        self.copy(spec, "completions=deploy.replicas");
        // Compose runs all of a job's replicas at once, so `parallelism` converts only if `completions` is unset or
        // equal to it.
        if spec["completions"].is_null() || spec["completions"] == spec["parallelism"] {
            self.copy(spec, "parallelism=deploy.replicas");
        }
        let policy = match self.take(&spec.at("backoffLimit")).as_u64().unwrap_or(6) {
            0 => json!({"condition": "none"}),
            retries => json!({"condition": "on-failure", "max_attempts": retries}),
        };
        self.set("deploy.restart_policy", policy);
    }

    fn add_cron_job(&mut self, spec: &Field<'a>) {
        self.add_job(&spec.at("jobTemplate.spec"));
        self.copy(spec, "schedule=x-cron.schedule timeZone=x-cron.timezone jobTemplate.spec.parallelism=x-cron.max_concurrent \
             successfulJobsHistoryLimit=x-cron.keep_successful failedJobsHistoryLimit=x-cron.keep_failed");
        self.copy_seconds(
            spec,
            "startingDeadlineSeconds=x-cron.catch_up jobTemplate.spec.activeDeadlineSeconds=x-cron.deadline",
        );
        self.copy_with(spec, "concurrencyPolicy=x-cron.overlap", |it| {
            Some(it.as_str()?.to_lowercase().replace("forbid", "skip").into())
        });
    }

    fn add_autoscaler(&mut self, object: &'a Object) {
        for autoscaler in self.objects_of_kind(&object.root(), "HorizontalPodAutoscaler") {
            let spec = autoscaler.at("spec");
            let target = autoscaler.at("spec.scaleTargetRef");
            if target["kind"] != object.kind() || target["name"] != object.name() {
                continue;
            }
            self.take(&target);
            self.copy(&spec, "minReplicas=x-autoscale.min maxReplicas=x-autoscale.max");
            self.copy_seconds(
                &spec,
                "behavior.scaleDown.stabilizationWindowSeconds=x-autoscale.scale_down_delay",
            );
            for metric in spec.at("metrics").list().iter().filter(|it| it["resource"]["name"] == "cpu") {
                if let Some(percent) = metric.at("resource.target.averageUtilization").as_u64() {
                    self.take(metric);
                    self.set("x-autoscale.cpu", format!("{percent}%"));
                }
            }
        }
    }
}
