//! The interface to the code that reads Kubernetes objects, which depends on this crate.

use crate::admission::{BatchStep, Rejection, Request};
use crate::ids::FileObjectId;
use crate::model::{DeclaredService, Manifest, Release};
use crate::rules::access::Caller;
use crate::state::State;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

type Steps = Result<Vec<BatchStep>, Rejection>;

/// The Kubernetes objects in a stack's directory. They are in the namespace of its sync.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Manifests {
    /// The objects, by [reference](crate::model::Manifest::reference).
    pub objects: BTreeMap<String, SourceObject>,
    /// A digest of `objects` without their locations.
    pub digest: String,
    /// The deployed objects that are exempt from pruning.
    pub protected: BTreeSet<String>,
}

/// A Kubernetes object in a repository.
#[derive(Clone, Default, PartialEq)]
pub struct SourceObject {
    /// The object, including the values of a Secret.
    pub json: String,
    /// Its file and line.
    pub location: String,
}

impl std::fmt::Debug for SourceObject {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.location)
    }
}

/// The write that deploys a stack's manifests.
#[derive(Clone, Copy)]
pub struct Deployment<'a> {
    /// The stack's qualified name.
    pub stack: &'a str,
    /// The commit, for the stack's history.
    pub origin: &'a str,
    /// The number of the release. Hooks run once for each.
    pub release: u64,
    /// The objects to store.
    pub manifests: &'a Manifests,
    /// The objects to delete.
    pub deletions: &'a BTreeSet<String>,
    /// The services whose image digests apply.
    pub resolved: &'a [DeclaredService],
}

/// Plans writes of Kubernetes objects, as pure functions of the state.
pub trait ManifestPlanner {
    /// Deploys a stack's manifests.
    fn deploy(&self, state: &State, caller: &Caller, deployment: Deployment<'_>, now: Timestamp) -> Steps;

    /// Deletes objects of a stack, but no data.
    fn delete(
        &self,
        state: &State,
        caller: &Caller,
        stack: &str,
        objects: &BTreeSet<String>,
        now: Timestamp,
    ) -> Steps;

    /// Returns the [drifted](Self::drift) objects to what a release has deployed.
    fn revert(&self, state: &State, caller: &Caller, release: &Release, now: Timestamp) -> Steps;

    /// The objects that differ from a release.
    fn drift(&self, state: &State, release: &Release) -> BTreeSet<String>;

    /// The secrets, configs and credentials that an object has become.
    fn file_objects_of(&self, state: &State, manifest: &Manifest) -> Vec<FileObjectId>;

    /// Adds a request's effects on the Kubernetes objects of its namespace, if it has any.
    fn complete(
        &self,
        state: &State,
        caller: &Caller,
        request: &Request,
        now: Timestamp,
    ) -> Result<Option<Vec<BatchStep>>, Rejection>;
}

/// The planner for a sync that has nothing to do with Kubernetes objects.
pub struct ComposeOnly;

impl ComposeOnly {
    fn refusal() -> Rejection {
        Rejection::Conflict("the sync's settings have changed".into())
    }
}

impl ManifestPlanner for ComposeOnly {
    fn deploy(&self, _: &State, _: &Caller, _: Deployment<'_>, _: Timestamp) -> Steps {
        Err(Self::refusal())
    }

    fn delete(&self, _: &State, _: &Caller, _: &str, _: &BTreeSet<String>, _: Timestamp) -> Steps {
        Err(Self::refusal())
    }

    fn revert(&self, _: &State, _: &Caller, _: &Release, _: Timestamp) -> Steps {
        Err(Self::refusal())
    }

    fn drift(&self, _: &State, _: &Release) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn file_objects_of(&self, _: &State, _: &Manifest) -> Vec<FileObjectId> {
        Vec::new()
    }

    fn complete(
        &self,
        _: &State,
        _: &Caller,
        _: &Request,
        _: Timestamp,
    ) -> Result<Option<Vec<BatchStep>>, Rejection> {
        Ok(None)
    }
}
