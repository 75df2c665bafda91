//! Where the objects of a set come from. That is stored as text, which only this module interprets.

use super::{Declaration, DeclaredSet, Manifest};

/// The front end that has declared an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Compose files, from a client or a sync.
    Files,
    /// The Kubernetes manifests of a stack.
    Manifests,
    /// The Kubernetes API, whose objects belong to no stack and have no releases.
    KubernetesApi,
}

impl Source {
    fn of(origin: &str) -> Self {
        match origin {
            Manifest::API_ORIGIN => Self::KubernetesApi,
            _ if origin.starts_with(Manifest::ORIGIN_PREFIX) => Self::Manifests,
            _ => Self::Files,
        }
    }

    /// Whether the objects are translated from Kubernetes objects.
    pub fn is_kubernetes(self) -> bool {
        self != Self::Files
    }
}

impl Declaration {
    /// Where the object comes from.
    pub fn source_kind(&self) -> Source {
        Source::of(&self.origin)
    }
}

impl DeclaredSet {
    /// The file or commit that the set comes from, whatever the format.
    pub fn files_origin(&self) -> &str {
        self.origin.strip_prefix(Manifest::ORIGIN_PREFIX).map_or(&self.origin, str::trim_start)
    }

    /// Where the set comes from.
    pub fn source_kind(&self) -> Source {
        Source::of(&self.origin)
    }
}
