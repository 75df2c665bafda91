//! Translates the options of BuildKit's Dockerfile frontend and image exporter. Unknown options are rejected.

use super::messages::{Attributes, Exporter, FrontendRequest, SolveRequest};
use crate::build::{
    parse_number, parse_ulimit, single_platform, unsupported, unsupported_external_cache,
    unsupported_remote_context,
};
use crate::{Failure, pb};

#[derive(Default)]
pub(super) struct Options {
    /// The build request for the daemon. The Dockerfile and SSH agent IDs are filled in later.
    pub(super) start: pb::BuildStart,
    pub(super) session: String,
    /// The ID of the session that serves the client's source policy; empty if there is none.
    pub(super) policy_session: String,
    pub(super) dockerfile: String,
    /// The name of the client-side directory that contains the Dockerfile, if the client specified one.
    pub(super) dockerfile_directory: Option<String>,
    /// The upload ID of the main build context, if the client sends it as a tar archive.
    pub(super) upload: Option<String>,
    /// The client-side directory name and shared key of each additional build context, keyed by context name.
    pub(super) directories: Attributes,
    pub(super) shared_keys: Attributes,
    /// Session IDs, keyed by directory name. `buildx bake` uses a separate session for a directory that several targets
    /// share.
    pub(super) sessions: Attributes,
}

pub(super) fn check_frontend(request: &FrontendRequest) -> Result<(), Failure> {
    if request.frontend != "dockerfile.v0" || !request.definition.is_empty() || !request.inputs.is_empty() {
        return Err(unsupported(
            "LLB or custom frontends",
            "build a local Dockerfile, without BUILDKIT_SYNTAX",
        ));
    }
    if !request.cache_imports.is_empty() {
        return Err(unsupported_external_cache());
    }
    if request.source_policies.is_empty() { Ok(()) } else { Err(unsupported_policy()) }
}

pub(super) fn parse(mut request: SolveRequest, attributes: Attributes) -> Result<Options, Failure> {
    if !request.cache.is_empty() {
        return Err(unsupported_external_cache());
    }
    if !request.source_policy.is_empty() {
        return Err(unsupported_policy());
    }
    if request.session_exporter {
        return Err(unsupported_output("session"));
    }
    let mut options = Options {
        session: request.session,
        policy_session: request.source_policy_session,
        dockerfile: "Dockerfile".into(),
        ..Default::default()
    };
    for entitlement in request.entitlements {
        if entitlement != "network.host" {
            return Err(unsupported(&format!("--allow {entitlement}"), "remove the option"));
        }
        options.start.allow_host_network = true;
    }
    for (key, value) in attributes {
        match key.split_once(':') {
            Some((group, name)) => options.set_named(group, name.to_owned(), value)?,
            None => options.set(&key, value)?,
        }
    }
    if request.exporters.is_empty() && !request.legacy_exporter.is_empty() {
        request
            .exporters
            .push(Exporter { kind: request.legacy_exporter, attributes: request.legacy_exporter_attributes });
    }
    request.exporters.iter().try_for_each(|exporter| options.add_exporter(exporter))?;
    Ok(options)
}

impl Options {
    fn set(&mut self, key: &str, value: String) -> Result<(), Failure> {
        let start = &mut self.start;
        match key {
            "filename" => self.dockerfile = value,
            "dockerfilekey" => self.dockerfile_directory = Some(value),
            "context" => {
                let id =
                    value.strip_prefix("http://buildkit-session/").ok_or_else(unsupported_remote_context)?;
                self.upload = Some(id.to_owned());
            }
            "target" => start.target = value,
            "platform" => start.platform = single_platform(&value)?,
            "no-cache" if value.is_empty() => start.no_cache = true,
            "no-cache" => start.no_cache_stages = split(&value).collect(),
            "image-resolve-mode" => start.pull = value == "pull",
            "force-network-mode" => start.network = value,
            "add-hosts" => start.extra_hosts = split(&value).collect(),
            "shm-size" => start.shm_bytes = parse_number(key, &value)?,
            "ulimit" => start.ulimits = value.split(',').map(parse_ulimit).collect::<Result<_, _>>()?,
            // Ignored: `frontend.caps` only announces the use of other options, which are validated individually.
            "frontend.caps" => {}
            "requestid" => {
                return Err(unsupported(
                    "--call or --check",
                    "a build reports Dockerfile errors before its first step",
                ));
            }
            _ => return Err(unsupported_option(key)),
        }
        Ok(())
    }

    fn set_named(&mut self, group: &str, name: String, value: String) -> Result<(), Failure> {
        match group {
            "build-arg" => _ = self.start.args.insert(name, value),
            "label" => _ = self.start.labels.insert(name, value),
            "context" if !name.is_empty() => self.add_context(name, &value)?,
            "local-sessionid" => _ = self.sessions.insert(name, value),
            "sharedkey" => _ = self.shared_keys.insert(name.replacen("localdir:", "", 1), value),
            // Ignore `vcs:*` options, which buildx adds automatically in a Git checkout for provenance attestations.
            "vcs" => {}
            _ => return Err(unsupported_option(&format!("{group}:{name}"))),
        }
        Ok(())
    }

    fn add_context(&mut self, name: String, source: &str) -> Result<(), Failure> {
        if let Some(directory) = source.strip_prefix("local:") {
            self.directories.insert(name.clone(), directory.to_owned());
            self.start.contexts.insert(name, String::new());
        } else if let Some(image) = source.strip_prefix("docker-image://").filter(|image| !image.is_empty()) {
            self.start.contexts.insert(name, image.to_owned());
        } else {
            // Show only the scheme in the error, because the rest of a URL may contain a password.
            let scheme = source.split(':').next().unwrap_or_default();
            let feature = format!("a `{scheme}:` source for the build context `{name}` of a Docker client");
            return Err(unsupported(&feature, "use a directory or docker-image://NAME"));
        }
        Ok(())
    }

    fn add_exporter(&mut self, exporter: &Exporter) -> Result<(), Failure> {
        if exporter.kind != "moby" {
            return Err(unsupported_output(&exporter.kind));
        }
        for (key, value) in &exporter.attributes {
            match (key.as_str(), value.as_str()) {
                ("name", names) => self.start.tags.extend(split(names)),
                ("compression", "gzip" | "zstd") => self.start.gzip = value == "gzip",
                // Nothing to do: buildx pushes the image itself after the build, and sets `unpack` along with `push`.
                ("push" | "unpack", _) | ("oci-mediatypes", "true") | ("oci-artifact", "false") => {}
                // Nothing to do: the builder always clamps timestamps to `SOURCE_DATE_EPOCH`.
                ("rewrite-timestamp", "true") => {}
                _ => return Err(unsupported(&format!("the output option `{key}={value}`"), "remove it")),
            }
        }
        self.start.tags.sort();
        self.start.tags.dedup();
        Ok(())
    }
}

fn split(list: &str) -> impl Iterator<Item = String> {
    list.split(',').filter(|item| !item.is_empty()).map(str::to_owned)
}

fn unsupported_option(key: &str) -> Failure {
    unsupported(&format!("the build option `{key}`"), "remove it")
}

fn unsupported_output(kind: &str) -> Failure {
    unsupported(
        &format!("the output type `{kind}`"),
        "use --load or --push, and `docker save` for an archive",
    )
}

pub(super) fn unsupported_policy() -> Failure {
    unsupported("source policies", "build without the policy, or use another builder")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_options_are_rejected_by_name() {
        for (key, value, expected) in [
            ("platform", "linux/amd64,linux/arm64", "several platforms"),
            ("context", "https://example.com/app.git", "a URL"),
            ("context:base", "target:base", "`target:`"),
            ("attest:sbom", "", "`attest:sbom`"),
            ("cgroup-parent", "x", "`cgroup-parent`"),
            ("requestid", "frontend.lint", "--check"),
        ] {
            let failure =
                parse(SolveRequest::default(), [(key.into(), value.into())].into()).err().expect(key);
            assert!(failure.message.contains(expected), "{}", failure.message);
        }
    }
}
