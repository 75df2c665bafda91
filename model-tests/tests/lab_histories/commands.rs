//! The command lines that steps stand for.

use crate::lab::Lab;
use rswarm_model_tests::files::{self, CHECK, PORT};
use rswarm_model_tests::history::{Canary, Key, SECRET, SYNC, Step, TIMEOUT};
use rswarm_model_tests::image::SECRET_PREFIX;
use rswarm_model_tests::observation::{Cluster, Event, Exit, Reply, Snapshot};
use rswarm_model_tests::verb::{Feature, Role, Verb};
use std::fs::{self, File};
use std::time::Duration;

/// The least exit code with which rswarm says that an accepted change did not roll out.
const NOT_CONVERGED: i32 = 3;

/// Whether a lab can run a verb.
pub fn is_supported(verb: Verb) -> bool {
    is_power_switch(verb) || command_line(&Step::new(verb, "")).is_some()
}

fn is_power_switch(verb: Verb) -> bool {
    matches!(verb, Verb::PowerOff | Verb::PowerOn)
}

impl Cluster for Lab {
    fn submit(&mut self, step: &Step) -> Reply {
        if is_power_switch(step.verb) {
            let reply = self.switch_power(step);
            self.watch(|| true);
            return reply;
        }
        self.write_files(step);
        let line = command_line(step).unwrap_or_else(|| panic!("a lab cannot run `{step}`"));
        let (code, text) = self.execute(step.user(), &line);
        // Docker prints the service's name or ID before it waits, and has one exit code for all failures.
        let is_docker = step.verb.facts().features.contains(&Feature::Docker);
        let exit = match code {
            // Docker's CLI prints an automatic rollback, and exits with 0 once that has converged.
            0 if step.verb == Verb::DockerUpdate && text.contains("rollback: update rolled back") => {
                Exit::Failed
            }
            0 => Exit::Ok,
            NOT_CONVERGED.. => Exit::Failed,
            _ if is_docker
                && (text.contains("overall progress") || text.lines().any(|line| line == step.target)) =>
            {
                Exit::Failed
            }
            _ if text.contains(" may not ") => Exit::Denied,
            _ => Exit::Rejected,
        };
        Reply { exit, text }
    }

    fn finish(&mut self, step: &Step) -> Reply {
        let namespace = step.namespace();
        let line = match step.verb {
            // The command itself does not depend on the rollout that it may start.
            Verb::KubectlAddKey => format!(
                "kubectl --namespace {namespace} rollout status --timeout {TIMEOUT:?} {} || true",
                workload(step)
            ),
            _ if !step.verb.waits() || step.has(Key::Detach) => return Reply::ok(""),
            _ if step.uses_kubectl() => format!(
                "kubectl --namespace {namespace} rollout status --timeout {TIMEOUT:?} {}",
                workload(step)
            ),
            verb if step.uses_sync() && verb != Verb::SyncRollback => {
                format!("rswarm --namespace {namespace} sync now --timeout {TIMEOUT:?} {SYNC}")
            }
            _ => return Reply::ok(""),
        };
        match self.execute(Role::Root, &line) {
            (0, text) => Reply::ok(text),
            (_, text) => Reply::failed(text),
        }
    }

    fn take_events(&mut self) -> Vec<(Duration, Event)> {
        std::mem::take(&mut self.observer.events)
    }

    fn snapshot(&mut self) -> Snapshot {
        self.take_snapshot()
    }
}

impl Lab {
    /// Returns the exit code and the output.
    fn execute(&mut self, user: Role, line: &str) -> (i32, String) {
        let path = self.directory.path().join("output");
        let output = File::create(&path).unwrap();
        let mut command = self.shell(user, self.observer.turn, line);
        let repository = self.repository.as_ref().unwrap();
        command.env("URL", repository.url()).env("REPOSITORY", repository.directory());
        let mut child = command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        self.watch(|| child.try_wait().unwrap().is_some());
        (child.wait().unwrap().code().unwrap(), fs::read_to_string(path).unwrap())
    }

    fn write_files(&self, step: &Step) {
        let step = &if step.verb.selects_services() { step.selection() } else { step.clone() };
        let objects = files::manifests(step);
        let manifests: String = objects.iter().map(|object| format!("---\n{object:#}\n")).collect();
        let chart = [
            ("chart/templates/app.yaml".to_owned(), manifests.into_bytes()),
            ("chart/Chart.yaml".to_owned(), b"{apiVersion: v2, name: app, version: 1.0.0}".to_vec()),
        ];
        let project =
            files::project(step).into_iter().map(|(name, bytes)| (format!("project/{name}"), bytes));
        for (name, bytes) in project.chain(chart) {
            let path = self.directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }
}

fn command_line(step: &Step) -> Option<String> {
    let name = step.local_name();
    let target = &step.target;
    let namespace = step.namespace();
    let value = |key| step.options.get(&key).map_or("", String::as_str);
    let flag = |key, text: &'static str| if step.has(key) { text } else { "" };
    let image = format!("app:{}", value(Key::Image));
    let replicas = value(Key::Replicas);
    let prune = flag(Key::Prune, "--prune");
    let wait = format!("--timeout {TIMEOUT:?} {}", flag(Key::Detach, "--detach"));

    let rswarm = format!("rswarm --namespace {namespace}");
    let docker = format!("timeout {TIMEOUT:?} docker service");
    let kubectl = format!("kubectl --namespace {namespace}");
    let workload = workload(step);
    let manifests = "chart/templates/app.yaml";
    let commit = "cd $REPOSITORY; git add --all; git -c user.name=test -c user.email=test@example.org commit -q --allow-empty -m change";
    Some(match step.verb {
        Verb::Up => format!("cd project; {rswarm} up --project-name {name} {prune} {wait} {} {}", flag(Key::Detach, "--no-wait"), flag(Key::OnlyMigrate, "migrate")),
        Verb::StackDeploy => format!("cd project; {rswarm} stack deploy {prune} {wait} {name}"),
        Verb::StackRollback => format!("{rswarm} stack rollback {wait} {name}"),
        Verb::Down => format!("cd project; {rswarm} down --project-name {name} --file compose.yaml"),
        Verb::StackRm => format!("{rswarm} stack rm {name}"),
        Verb::Apply => format!("{rswarm} apply --stack {name} -f {manifests} {prune} {wait}"),
        Verb::Push if step.has(Key::Manifests) => format!("mkdir -p $REPOSITORY/{name}; cp {manifests} $REPOSITORY/{name}; {commit}"),
        Verb::Push => format!("mkdir -p $REPOSITORY/{name}; cp project/* $REPOSITORY/{name}; {commit}"),
        Verb::PushReadme => format!("echo more >>$REPOSITORY/README.md; {commit}"),
        // A repository needs a stack. Only `sync now` polls, so that a step sees what its commit does.
        Verb::SyncAdd => format!(
            "mkdir -p $REPOSITORY/empty; echo 'services: {{}}' >$REPOSITORY/empty/compose.yaml; {commit}
             {rswarm} sync add --yes --insecure --interval 1h --name {SYNC} {} $URL",
            flag(Key::Manifests, "--manifests")
        ),
        Verb::SyncNow => "true".into(),
        Verb::SyncRollback => format!("{rswarm} sync rollback {wait} {SYNC}"),
        Verb::ServiceCreate => format!("{rswarm} service create {wait} --name {name} {} {image}", service_flags(step)),
        Verb::ServiceUpdate => format!("{rswarm} service update {wait} --image {image} {} {name}", canary_flags(step)),
        Verb::ServiceScale => format!("{rswarm} service scale {wait} {name}={replicas}"),
        Verb::ServiceRestart => format!("{rswarm} service update {wait} --force {name}"),
        Verb::ServiceRollback => format!("{rswarm} service rollback {wait} {name}"),
        Verb::ServicePromote => format!("{rswarm} service promote {wait} {name}"),
        Verb::ServiceRm => format!("{rswarm} service rm {name}"),
        Verb::DockerCreate => format!("{docker} create --no-resolve-image --name {target} {} {image}", service_flags(step)),
        Verb::DockerUpdate => format!("{docker} update --no-resolve-image --image {image} {target}"),
        Verb::DockerRollback => format!("{docker} rollback {target}"),
        Verb::KubectlApply | Verb::KubectlExpose | Verb::KubectlBind | Verb::KubectlRoute | Verb::KubectlIsolate => format!("{kubectl} apply --server-side --force-conflicts -f {manifests}"),
        Verb::KubectlAddKey => format!("{kubectl} apply --server-side --force-conflicts --field-manager other -f {manifests}"),
        Verb::KubectlUnisolate => format!("{kubectl} delete networkpolicy {name}"),
        Verb::HelmUpgrade => format!("helm --namespace {namespace} upgrade --install --take-ownership --force-conflicts {name} ./chart"),
        Verb::KubectlSetImage => format!("{kubectl} set image {workload} '*={image}'"),
        Verb::KubectlScale => format!("{kubectl} scale {workload} --replicas {replicas}"),
        Verb::KubectlRestart => format!("{kubectl} rollout restart {workload}"),
        Verb::KubectlUndo => format!("{kubectl} rollout undo deployment/{name}"),
        Verb::KubectlDelete => format!("{kubectl} delete {workload}"),
        Verb::KubectlDeleteConfig => format!("{kubectl} delete configmap {name}"),
        Verb::KubectlUnbind => format!("{kubectl} delete rolebinding {name}"),
        Verb::SecretUpdate => format!("printf {SECRET_PREFIX}{} | {rswarm} secret update {wait} {name} -", step.get(Key::Value).unwrap_or(0)),
        Verb::NodeDrain => format!("rswarm node update --availability drain {name}"),
        Verb::NodePause => format!("rswarm node update --availability pause {name}"),
        Verb::NodeActivate => format!("rswarm node update --availability active {name}"),
        Verb::RoleGrant => format!("{rswarm} role grant {} --user {name}", value(Key::Role)),
        Verb::Read => format!(
            "{rswarm} service inspect {name}; {rswarm} service ps --no-trunc {name}; {rswarm} why {name} | sed 's/^/why: /'
             {kubectl} get deployments,pods --output json"
        ),
        _ => return None,
    })
}

/// A shell word for the workload, whichever kind it has.
fn workload(step: &Step) -> String {
    let name = step.local_name();
    format!(
        "$(kubectl --namespace {} get daemonset/{name} --output name 2>/dev/null || echo deployment/{name})",
        step.namespace()
    )
}

fn service_flags(step: &Step) -> String {
    let mut flags = vec![format!("--health-cmd {CHECK} --health-interval 1s --health-retries 3")];
    flags.extend(files::environment(&step.target).map(|(name, value)| format!("--env {name}={value}")));
    flags.extend(files::volume(step).map(|source| format!("--mount source={source},target=/data")));
    for (key, value) in &step.options {
        flags.push(match key {
            Key::Global => "--mode global".into(),
            Key::Replicas if !step.has(Key::Global) => format!("--replicas {value}"),
            Key::StartFirst => "--update-order start-first --rollback-order start-first".into(),
            Key::AutoRollback => "--update-failure-action rollback".into(),
            Key::Port => format!("--publish {value}:{PORT}"),
            Key::Secret => format!("--secret {SECRET}"),
            _ => continue,
        });
    }
    flags.join(" ")
}

fn canary_flags(step: &Step) -> &'static str {
    match step.get(Key::Canary) {
        Some(Canary::Timed) => "--canary 50% --canary-duration 10s",
        Some(Canary::Manual) => "--canary 50% --canary-duration 0s",
        Some(Canary::BlueGreen) => "--canary 0% --canary-replicas all",
        None => "",
    }
}
