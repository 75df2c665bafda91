//! Warns about the fields that the conversion has not used.

use super::Converter;
use crate::json::Json;
use crate::object::Field;
use serde_json::Value;

/// Fields that only identify or describe an object.
const DESCRIPTIVE_FIELDS: &str = "apiVersion kind metadata selector revisionHistoryLimit serviceName imagePullPolicy \
    terminationMessagePath terminationMessagePolicy ingressClassName";

/// Kubernetes defaults, as `field=value`, that need no Compose equivalent and cause no warning.
const DEFAULTS: &str = "dnsPolicy=ClusterFirst schedulerName=default-scheduler sessionAffinity=None type=Opaque \
    internalTrafficPolicy=Cluster externalTrafficPolicy=Cluster allocateLoadBalancerNodePorts=true successThreshold=1 \
    progressDeadlineSeconds=600 maxSurge=25% maxUnavailable=25% maxSurge=0 maxUnavailable=1 partition=0 suspend=false \
    manualSelector=false completionMode=NonIndexed podReplacementPolicy=TerminatingOrFailed volumeMode=Filesystem \
    whenDeleted=Retain whenScaled=Retain pathType=Prefix pathType=ImplementationSpecific privileged=false type=";

impl Converter<'_> {
    /// Warns about the unconverted parts of `field`. A subtree that is entirely unconverted gets a single warning.
    pub(super) fn warn_about_unused(&mut self, field: &Field<'_>, key: &str) {
        let field_key = (field.object.key(), field.path.clone());
        if self.used.contains(&field_key) || needs_no_conversion(key, field) {
            return;
        }
        let mut following = self
            .used
            .range(&field_key..)
            .map_while(|(object, path)| path.strip_prefix(&field_key.1).filter(|_| *object == field_key.0));
        if !following.any(|rest| field_key.1.is_empty() || rest.starts_with(['.', '['])) {
            return self.diagnostics.warn(field, "not converted");
        }
        for (key, child) in field.map().into_iter().chain(field.list().into_iter().map(|it| ("", it))) {
            self.warn_about_unused(&child, key);
        }
    }
}

fn needs_no_conversion(key: &str, value: &Value) -> bool {
    let is_default =
        |text: &str| DEFAULTS.split_whitespace().any(|it| it.split_once('=') == Some((key, text)));
    DESCRIPTIVE_FIELDS.split_whitespace().any(|it| it == key)
        || match value {
            Value::Object(_) => value.entries().all(|(key, it)| needs_no_conversion(key, it)),
            Value::Array(items) => items.is_empty(),
            Value::String(text) => is_default(text),
            other => is_default(&other.to_string()),
        }
}
