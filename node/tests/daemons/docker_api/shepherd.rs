//! shepherd: a script around the docker command, which updates each service to the newest image of its tag.

use super::{Docker, call_ok, get};
use crate::sandbox::{Sandbox, cluster};
use serde_json::json;

#[test]
fn an_update_without_a_change_leaves_a_previous_spec() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let spec = json!({
        "Name": "web",
        "TaskTemplate": { "ContainerSpec": { "Image": "rswarm/demo" } },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    call_ok(node, "POST", "/services/create", &spec);
    let service = get(node, "/services/web");
    assert_eq!(service.get("PreviousSpec"), None);
    let update = format!("/services/web/update?version={}", service["Version"]["Index"]);
    call_ok(node, "POST", &update, &service["Spec"]);
    assert_eq!(get(node, "/services/web")["PreviousSpec"], service["Spec"]);
}

#[test]
fn the_commands_of_shepherd_succeed_for_a_service_that_never_changed() {
    let Some(sandbox) = Sandbox::open().filter(|_| Docker::is_installed()) else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let docker = Docker(&nodes[0]);
    docker.run(&["service", "create", "--name", "web", "rswarm/demo"]);
    assert!(!docker.run(&["version", "-f", "{{.Server.Version}}"]).trim().is_empty());
    let listed = docker.run(&["service", "ls", "--quiet", "--filter", "", "--format", "{{.Name}}"]);
    assert_eq!(listed, "web\n");
    let inspect = |field: &str| docker.run(&["service", "inspect", "web", "-f", field]);
    assert_eq!(inspect("{{index .Spec.Labels \"shepherd.auth.config\"}}"), "\n");
    let image = inspect("{{.Spec.TaskTemplate.ContainerSpec.Image}}");
    // The script ends at the first command that fails.
    docker.run(&["service", "update", "web", "--detach=false", &format!("--image={}", image.trim())]);
    assert_eq!(inspect("{{.PreviousSpec.TaskTemplate.ContainerSpec.Image}}"), image);
    docker.run(&["images", "-aq", "--filter=reference=rswarm/demo"]);
    docker.run(&["container", "prune", "-f"]);
    docker.run(&["system", "prune", "-f"]);
}
