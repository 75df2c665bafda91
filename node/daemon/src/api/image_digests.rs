//! Resolves the image names of a spec to digests, so that all tasks run the same image even if a tag moves.
//! The leader does this with the answers of the managers, first of the one on which the command was typed;
//! `control::images` chooses.

use super::control::Control;
use crate::registry_credentials;
use crate::rpc::access::{self, Peer};
use crate::rpc::dial::Purpose;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use futures_util::stream::FuturesUnordered;
use rswarm_containers::image::{Found, Known, NotFound, Reference, is_builtin};
use rswarm_control::images::{Answer, Choice, LocalImage, Pinned, Unknown, choose};
use rswarm_control::model::{ContainerSpec, Node, NodeStatus, Platform, Role, ServiceSpec};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use rswarm_proto::v1::registries_client::RegistriesClient;
use std::sync::Arc;
use std::time::Duration;
use tonic::Request;

/// How long a manager may take to find an image in its own store.
const HELD: Duration = Duration::from_secs(1);
/// How long a manager may take to answer for its registry: longer than it waits for the registry itself.
const SAID: Duration = Duration::from_secs(7);
/// After this time, or an answer without the image, the other managers ask the registry too.
const ALONE: Duration = Duration::from_secs(1);

/// The result of resolving the images of a spec.
#[derive(Default)]
pub(super) struct Meaning {
    /// The image that each name stands for and the source of that answer, for users.
    pub images: Vec<String>,
    /// Warnings about results that a user may not expect.
    pub warnings: Vec<String>,
}

impl Control {
    /// The manager on which a command was typed: this one, or the one that forwarded the request.
    pub(super) fn typed_on<T>(&self, request: &Request<T>) -> String {
        match access::peer(request) {
            Ok(Peer::Remote { node: Some(node), .. }) => node.to_string(),
            _ => (self.me)(),
        }
    }

    /// Resolves the images of a spec to digests. If no registry answers and no manager has the image, the
    /// name stays as it is, with a warning, because a node may still have the image.
    ///
    /// # Errors
    /// If a name is malformed, or if its registry has no such image and no manager has one.
    pub(super) async fn pin(
        &self,
        typed_on: &str,
        spec: &mut ServiceSpec,
        before: Option<&ServiceSpec>,
    ) -> Result<Meaning, tonic::Status> {
        let mut meaning = Meaning::default();
        let has_chosen_platforms = spec.has_chosen_platforms();
        let task = Arc::make_mut(&mut spec.task);
        // A node must be able to run all containers of a task; the platforms of the first one stand for all.
        let mut platforms = None;
        for (index, container) in task.containers.iter_mut().enumerate() {
            let same = before.and_then(|before| before.task.containers.get(index));
            let same = same.filter(|same| same.image == container.image);
            // A client that wants a new look-up leaves the digest out.
            if container.image_digest.is_some()
                && same.is_some_and(|same| same.image_digest == container.image_digest)
            {
                continue;
            }
            container.image_digest = None;
            // A name that could not be resolved before must not prevent other changes.
            let was_unknown = same.is_some_and(|same| same.image_digest.is_none());
            let reference: Reference = match container.image.parse() {
                Ok(reference) => reference,
                Err(_) if was_unknown => continue,
                Err(error) => return Err(tonic::Status::invalid_argument(error.to_string())),
            };
            // A client that has chosen the digest, as Docker's do, names the platforms too.
            if reference.digest().is_some() {
                continue;
            }
            platforms = platforms.or(Some(Vec::new()));
            if is_builtin(&reference) {
                continue;
            }
            match self.meaning(typed_on, container, &reference).await {
                Ok(Choice { image, from, warning }) => {
                    meaning.images.push(format!("{} is {}, {from}", container.image, rswarm_control::images::short(&image.digest)));
                    meaning.warnings.extend(warning);
                    container.image_digest = Some(image.digest);
                    platforms = Some(image.platforms);
                }
                Err(Unknown::Nowhere(words)) if !was_unknown => {
                    return Err(tonic::Status::failed_precondition(format!(
                        "{words}, and no manager has it\nhelp: look for a typing error, push the image, or load it on a \
                         manager with `rswarm image load`"
                    )));
                }
                Err(Unknown::Nowhere(words) | Unknown::Perhaps(words)) => meaning.warnings.push(format!(
                    "image {} could not be resolved to a digest ({words}); each node will look for it itself, and they \
                     may find different versions",
                    container.image
                )),
            }
        }
        if let Some(platforms) = platforms.filter(|_| !has_chosen_platforms) {
            task.placement.platforms = platforms;
        }
        Ok(meaning)
    }

    /// The image that a new service would run for a name.
    pub(super) async fn look_up(
        &self,
        typed_on: &str,
        name: &str,
    ) -> Result<pb::LookUpAnswer, tonic::Status> {
        let reference: Reference = match name.parse() {
            Ok(reference) => reference,
            Err(error) => return Err(tonic::Status::invalid_argument(error.to_string())),
        };
        if is_builtin(&reference) {
            return Ok(pb::LookUpAnswer::default());
        }
        Ok(match self.meaning(typed_on, &ContainerSpec::new(name), &reference).await {
            Ok(Choice { image: Pinned { digest, platforms }, .. }) => {
                let platforms = platforms.iter().map(Into::into).collect();
                pb::LookUpAnswer { digest, platforms, ..Default::default() }
            }
            Err(Unknown::Nowhere(why)) => pb::LookUpAnswer { why, lacks: true, ..Default::default() },
            Err(Unknown::Perhaps(why)) => pb::LookUpAnswer { why, ..Default::default() },
        })
    }

    async fn meaning(
        &self,
        typed_on: &str,
        container: &ContainerSpec,
        reference: &Reference,
    ) -> Result<Choice, Unknown> {
        let managers: Vec<Arc<Node>> = match self.cluster() {
            Ok(cluster) => cluster.state().nodes().filter(|node| is_there(node)).cloned().collect(),
            Err(_) => Vec::new(),
        };
        let held = managers.iter().map(|manager| self.held(typed_on, manager, &container.image));
        let (answer, held) = tokio::join!(self.answer(typed_on, &managers, reference), join_all(held));
        choose(&container.image, answer, held.into_iter().flatten().collect())
    }

    /// The registry's answer to the manager on which the command was typed. If it has none, the answer to any
    /// other manager, which may have credentials or a route that the first one lacks.
    async fn answer(&self, typed_on: &str, managers: &[Arc<Node>], reference: &Reference) -> Answer {
        let is_first = |manager: &&Arc<Node>| manager.id.to_string() == typed_on;
        let mut asked: FuturesUnordered<BoxFuture<'_, Answer>> = FuturesUnordered::new();
        let mut words = Answer::None("no manager could ask the registry".into());
        if let Some(first) = managers.iter().find(is_first) {
            asked.push(self.ask_registry(first, reference).boxed());
            match tokio::time::timeout(ALONE, asked.next()).await {
                Ok(Some(answer @ Answer::Has { .. })) => return answer,
                Ok(Some(answer)) => words = answer,
                Ok(None) | Err(_) => {}
            }
        }
        asked.extend(
            managers
                .iter()
                .filter(|manager| !is_first(manager))
                .map(|at| self.ask_registry(at, reference).boxed()),
        );
        while let Some(answer) = asked.next().await {
            match answer {
                Answer::Has { .. } => return answer,
                Answer::Lacks(_) if !matches!(words, Answer::Lacks(_)) => words = answer,
                _ => {}
            }
        }
        words
    }

    async fn ask_registry(&self, manager: &Node, reference: &Reference) -> Answer {
        let node = manager.id.to_string();
        if node == (self.me)() {
            let Some(host_services) = (self.host_services)() else {
                return Answer::None("this node is leaving".into());
            };
            let registries = match self.cluster() {
                Ok(cluster) => registry_credentials::with_state(
                    &host_services.registries,
                    reference.registry(),
                    &cluster.state(),
                ),
                Err(_) => host_services.registries.clone(),
            };
            return match host_services.images.look_up(reference, &registries).await {
                Ok(Found { digest, platforms, host }) => {
                    Answer::Has { image: Pinned { digest: digest.to_string(), platforms }, host }
                }
                Err(NotFound { lacks: true, words }) => Answer::Lacks(words),
                Err(NotFound { words, .. }) => Answer::None(words),
            };
        }
        let silent = |why: &str| Answer::None(format!("manager {} {why}", manager.hostname));
        let channel =
            self.dialer().ok().and_then(|dialer| dialer.channel(&node, &manager.addr, Purpose::Calls).ok());
        let Some(channel) = channel else { return silent("cannot be reached") };
        let mut registries = RegistriesClient::new(channel);
        let request = pb::LookUpRequest { name: reference.to_string() };
        match tokio::time::timeout(SAID, registries.look_up(request)).await {
            Ok(Ok(answer)) => {
                let pb::LookUpAnswer { digest, platforms, host, why, lacks } = answer.into_inner();
                let platforms = platforms.into_iter().map(Into::into).collect();
                match (digest.is_empty(), lacks) {
                    (false, _) => Answer::Has { image: Pinned { digest, platforms }, host },
                    (true, true) => Answer::Lacks(why),
                    (true, false) => Answer::None(why),
                }
            }
            // An older manager does not know this call.
            Ok(Err(status)) => silent(&format!("cannot ask the registry: {}", status.message())),
            Err(_) => silent("does not answer"),
        }
    }

    /// The image that a manager has under a name. Workers are not asked, because they are not trusted to
    /// resolve names.
    async fn held(&self, typed_on: &str, manager: &Node, name: &str) -> Option<LocalImage> {
        let node = manager.id.to_string();
        let known = if node == (self.me)() {
            let (images, name) = ((self.host_services)()?.images, name.to_owned());
            crate::background::spawn_blocking(move || images.known_as(&name)).await.ok()??
        } else {
            let channel = self.dialer().ok()?.channel(&node, &manager.addr, Purpose::Calls).ok()?;
            let request = pb::FindImageRequest { name: name.to_owned() };
            let answer = tokio::time::timeout(HELD, AgentClient::new(channel).find_image(request)).await;
            let pb::FindImageAnswer { digest, os, architecture, by_service } =
                answer.ok()?.ok()?.into_inner();
            Known { digest: digest.parse().ok()?, os, architecture, by_service }
        };
        let Known { digest, os, architecture: arch, by_service } = known;
        let told = !os.is_empty() && !arch.is_empty();
        let platforms = told.then_some(Platform { os, arch }).into_iter().collect();
        Some(LocalImage {
            manager: manager.hostname.clone(),
            image: Pinned { digest: digest.to_string(), platforms },
            typed: node == typed_on,
            by_hand: !by_service,
        })
    }
}

fn is_there(node: &Node) -> bool {
    node.role == Role::Manager && node.status == NodeStatus::Ready
}
