//! How the large public registries refuse a request. `owner/repo#N` is the GitHub issue that shows the behavior.

/// The registry that a mock imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    DockerHub,
    Ghcr,
    Ecr,
    Quay,
}

/// Why a registry refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    MissingRepository,
    MissingTag,
    ExpiredLogin,
    RateLimit,
}

/// A registry's error response.
#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    /// Whether the token server sends it, instead of the registry.
    pub is_from_token_server: bool,
    pub status: u16,
    pub code: &'static str,
    pub message: &'static str,
}

impl Profile {
    pub const ALL: [Self; 4] = [Self::DockerHub, Self::Ghcr, Self::Ecr, Self::Quay];

    /// ECR takes its twelve-hour token as the password of Basic authentication (mayflower/docker-ls#28).
    pub fn uses_tokens(self) -> bool {
        self != Self::Ecr
    }

    pub fn refusal(self, cause: Cause) -> Refusal {
        let registry = |status, code, message| Refusal { is_from_token_server: false, status, code, message };
        let token_server =
            |status, code, message| Refusal { is_from_token_server: true, status, code, message };
        match (self, cause) {
            // It issues a token without the scope (jupyterhub/binderhub#1664).
            (Self::DockerHub, Cause::MissingRepository) => {
                registry(401, "UNAUTHORIZED", "authentication required")
            }
            // It issues no token (sigstore/scaffolding#127, riverqueue/riverui#182).
            (Self::Ghcr, Cause::MissingRepository | Cause::ExpiredLogin) => {
                token_server(403, "DENIED", "denied")
            }
            // It hides no names (aws-actions/amazon-ecr-login#166).
            (Self::Ecr, Cause::MissingRepository) => {
                registry(404, "NAME_UNKNOWN", "The repository does not exist")
            }
            // podman-container-tools/skopeo#1665
            (Self::Quay, Cause::MissingRepository) => {
                registry(401, "UNAUTHORIZED", "access to the requested resource is not authorized")
            }
            // The OCI distribution specification, "Pulling manifests".
            (_, Cause::MissingTag) => registry(404, "MANIFEST_UNKNOWN", "manifest unknown"),
            // bazel-contrib/rules_img#715, aws-samples/ecs-bg-external-controller#13
            (Self::Ecr, Cause::ExpiredLogin) => {
                registry(403, "DENIED", "Your authorization token has expired")
            }
            // Docker's token authentication specification, "Requesting a token".
            (Self::DockerHub | Self::Quay, Cause::ExpiredLogin) => {
                token_server(401, "UNAUTHORIZED", "incorrect username or password")
            }
            // aws/aws-lambda-web-adapter#429
            (Self::Ecr, Cause::RateLimit) => registry(429, "TOOMANYREQUESTS", "Rate exceeded"),
            // docker/docs, `content/manuals/docker-hub/usage/pulls.md`; the code is the specification's.
            (_, Cause::RateLimit) => {
                registry(429, "TOOMANYREQUESTS", "You have reached your pull rate limit")
            }
        }
    }
}
