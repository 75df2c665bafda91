//! `rswarm inspect web.1`
//!
//! Inspects an object of any type by name. An exact name or ID takes precedence over another object's ID prefix.

use crate::output::{Value, inspect};
use crate::stack::short_names::find_container;
use crate::{Context, Failure, node, pb, view, volume};
use anyhow::Result;
use clap::ValueEnum;
use rswarm_client::{Client, Error, decode_all, decode_one};
use rswarm_control::model::{FileObject, Network, Service, Task};
use rswarm_formats::docker::schedules::render_cron_job;
use rswarm_formats::docker::task::render_task;
use tonic::Code;

/// Display detailed information on objects of any type
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "TASK|SERVICE|NODE|NETWORK|VOLUME|SECRET|CONFIG|CRON_JOB|IMAGE")]
    objects: Vec<String>,
    /// Object type, if the name is ambiguous
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    kind: Option<ObjectKind>,
    /// `json`, or a template such as '{{.ID}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

/// The object kinds, in search order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ObjectKind {
    #[value(alias = "container")]
    Task,
    Service,
    Node,
    Network,
    Volume,
    Secret,
    Config,
    Cron,
    Image,
}

/// An object that matches a name.
struct FoundObject {
    view: Value,
    /// Whether the name is the object's full name or ID.
    is_exact: bool,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let mut views = Vec::new();
        for name in &self.objects {
            let may_be_container = self.kind.is_none_or(|kind| kind == ObjectKind::Task);
            let container = if may_be_container { find_container(&mut client, name).await } else { None };
            // As in Docker, a container comes before the image that it is often named after.
            let mut found = None;
            if let Some(container) = container {
                let task = format!("{}.1", container.service);
                found = find(&mut client, Some(ObjectKind::Task), &task).await.ok();
            }
            let view = match found {
                Some(view) => view,
                None => find(&mut client, self.kind, name).await?,
            };
            views.push(inspect::with_response_age(view, cx.response_age()));
        }
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}

async fn find(client: &mut Client, kind_filter: Option<ObjectKind>, name: &str) -> Result<Value> {
    let mut prefix_match = None;
    let mut first_error = None;
    let kinds = ObjectKind::value_variants()
        .iter()
        .filter(|kind| kind_filter.is_none_or(|kind_filter| kind_filter == **kind));
    for kind in kinds {
        match kind.find(client, name).await {
            Ok(Some(found)) if found.is_exact => return Ok(found.view),
            Ok(found) => prefix_match = prefix_match.or(found),
            // Keep searching the other kinds, because images and volumes exist even without a cluster.
            Err(error) if can_try_other_kinds(&error) => first_error = first_error.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    match (prefix_match, first_error) {
        (Some(found), _) => Ok(found.view),
        (None, Some(error)) => Err(error),
        (None, None) => Err(Failure::general(format!("no such object: `{name}`")).into()),
    }
}

/// Whether the search can continue with other object kinds after this error.
fn can_try_other_kinds(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<Error>().map(|error| error.code);
    matches!(code, Some(Code::InvalidArgument | Code::FailedPrecondition | Code::Unimplemented))
}

impl ObjectKind {
    /// Finds the object of this kind that matches the name.
    async fn find(self, client: &mut Client, name: &str) -> Result<Option<FoundObject>> {
        match self.find_object(client, name).await {
            Err(error) if error.downcast_ref::<Error>().is_some_and(|error| error.code == Code::NotFound) => {
                Ok(None)
            }
            found => found,
        }
    }

    async fn find_object(self, client: &mut Client, name: &str) -> Result<Option<FoundObject>> {
        let names = vec![name.to_owned()];
        let make_object = |view: Value, id: String, object_name: &str| FoundObject {
            view,
            is_exact: id == name || object_name == name,
        };
        Ok(match self {
            Self::Task => {
                let request = pb::ListTasksRequest { tasks: names, ..Default::default() };
                let Some(task) = client.tasks(request).await?.tasks.into_iter().next() else {
                    return Ok(None);
                };
                let task: Task = decode_one(task)?;
                Some(make_object(inspect_task(client, &task).await?, task.id.to_string(), &task.name()))
            }
            Self::Service => {
                let services: Vec<Service> = decode_all(client.services(&names).await?.services)?;
                let inspected = |object: &Service| {
                    make_object(
                        view::service::render_service(object),
                        object.id.to_string(),
                        &object.spec.name,
                    )
                };
                services.first().map(inspected)
            }
            Self::Node => {
                let inspected = node::inspect::find_view(client, name).await?;
                inspected.map(|(view, is_exact)| FoundObject { view, is_exact })
            }
            Self::Network => {
                let networks: Vec<Network> = decode_all(client.networks(&names).await?)?;
                let inspected = |object: &Network| {
                    make_object(view::network::render_network(object), object.id.to_string(), &object.name)
                };
                networks.first().map(inspected)
            }
            Self::Volume => {
                let request = pb::ListVolumesRequest::default();
                let volumes =
                    client.local.list_volumes(request).await.map_err(Error::from)?.into_inner().volumes;
                let matching = volumes.iter().find(|volume| volume.name == name);
                matching
                    .map(|volume| FoundObject { view: volume::inspect::volume_view(volume), is_exact: true })
            }
            Self::Secret | Self::Config => {
                let kind = if self == Self::Secret {
                    pb::FileObjectKind::Secret
                } else {
                    pb::FileObjectKind::Config
                };
                let request =
                    pb::ListFileObjectsRequest { kind: kind.into(), file_objects: names, with_bytes: true };
                let response =
                    client.control.list_file_objects(request).await.map_err(Error::from)?.into_inner();
                let file_objects: Vec<FileObject> = decode_all(response.file_objects)?;
                let bytes = response.bytes.first().map(|bytes| &bytes[..]);
                let inspected = |object: &FileObject| {
                    make_object(
                        view::file_object::render_file_object(object, bytes),
                        object.id.to_string(),
                        &object.name,
                    )
                };
                file_objects.first().map(inspected)
            }
            Self::Cron => match client.cron_job(name).await {
                // An older daemon does not support cron jobs; treat that as not found.
                Err(error) if error.code == Code::Unimplemented => None,
                job => Some(FoundObject { view: render_cron_job(&job?), is_exact: true }),
            },
            Self::Image => {
                let request = pb::InspectImagesRequest { names };
                let images = match client.local.inspect_images(request).await {
                    // The daemon reports a missing image as `FailedPrecondition`.
                    Err(status) if status.code() == Code::FailedPrecondition => return Ok(None),
                    response => response.map_err(Error::from)?.into_inner().images,
                };
                let Some(image) = images.first() else { return Ok(None) };
                let id = image.image.as_ref().map_or("", |image| image.id.as_str());
                let is_exact = id == name || !id.trim_start_matches("sha256:").starts_with(name);
                Some(FoundObject { view: view::image::image_view(image)?, is_exact })
            }
        })
    }
}

/// Builds the `inspect` output of a task, including its service and networks if they still exist.
async fn inspect_task(client: &mut Client, task: &Task) -> Result<Value> {
    let owner = client.services(&[task.service.to_string()]).await.ok();
    let owner = owner.and_then(|response| response.services.into_iter().next());
    let owner: Option<Service> = owner.map(decode_one).transpose()?;
    let networks: Vec<Network> = decode_all(client.networks(&[]).await?)?;
    let networks = networks.into_iter().map(|network| (network.id, network)).collect();
    Ok(render_task(task, owner.as_ref(), &networks))
}
