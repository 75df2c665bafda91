//! Exec instances (`docker exec`) and attached clients (`docker attach`).

use crate::containers::Containers;
use crate::task_stream::{TaskStream, input};
use crate::{Api, Call, Failure, Reply, hijack, pb};
use http::StatusCode;
use rswarm_formats::docker::get_ignoring_case;
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind as Kind;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::mpsc;

/// The maximum number of exec instances retained. Clients request the exit code after the process exits.
const EXECS_MAX: usize = 1_024;
/// The maximum total size of the retained exec configurations, which can have long arguments.
const EXECS_BYTES_MAX: usize = 16 << 20;
/// The exit code reported if the stream closes before the process exits. Clients would read a missing code as 0.
const STREAM_LOST_CODE: i32 = 125;

/// The exec instances that clients have created, and the terminals in use.
#[derive(Default)]
pub(crate) struct ExecRegistry(Mutex<ExecTable>);

#[derive(Default)]
struct ExecTable {
    /// The exec instances, oldest first.
    execs: VecDeque<Exec>,
    /// The input channels of terminals, keyed by exec ID, or by container ID for attached clients.
    terminals: BTreeMap<String, mpsc::Sender<pb::EnterInput>>,
}

#[derive(Clone)]
struct Exec {
    id: String,
    container: String,
    task: String,
    stream_config: pb::ExecStream,
    progress: ExecState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExecState {
    Created,
    Running,
    /// The process has exited. Contains the exit code, if known.
    Ended(Option<i32>),
}

impl ExecState {
    /// Returns the exit code, if any. For Docker's CLI, a running process is an error: the CLI inspects an exec only
    /// after its stream has closed, and assumes that the process has exited.
    fn exit_code(self, is_docker_cli: bool) -> Result<Option<i32>, Failure> {
        match self {
            Self::Ended(code) => Ok(code),
            Self::Running if is_docker_cli => {
                Err(Failure::new(StatusCode::CONFLICT, "the connection was closed before the command exited"))
            }
            Self::Created | Self::Running => Ok(None),
        }
    }
}

impl Exec {
    /// The memory used by this exec instance's configuration.
    fn size_bytes(&self) -> usize {
        let texts = self
            .stream_config
            .args
            .iter()
            .chain(&self.stream_config.env)
            .chain([&self.stream_config.user, &self.stream_config.workdir]);
        texts.map(|text| size_of::<String>() + text.len()).sum()
    }
}

impl ExecRegistry {
    fn lock_table(&self) -> MutexGuard<'_, ExecTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores an exec instance, evicting older ones if there are too many.
    fn add(&self, exec: Exec) -> Result<(), Failure> {
        let bytes = exec.size_bytes();
        if bytes > EXECS_BYTES_MAX {
            return Err(Failure::invalid("the exec command and its environment are too large"));
        }
        let mut table = self.lock_table();
        let execs = &mut table.execs;
        while execs.len() >= EXECS_MAX
            || execs.iter().map(Exec::size_bytes).sum::<usize>() > EXECS_BYTES_MAX - bytes
        {
            let idle = execs.iter().position(|exec| exec.progress != ExecState::Running);
            let idle = idle.ok_or_else(|| {
                let message = "too many exec instances are running; try again after one exits";
                Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
            })?;
            execs.remove(idle);
        }
        execs.push_back(exec);
        Ok(())
    }

    fn get(&self, id: &str) -> Result<Exec, Failure> {
        let found = self.lock_table().execs.iter().find(|exec| exec.id == id).cloned();
        found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("No such exec instance: {id}")))
    }

    /// Marks an exec instance as running. It can run only once.
    fn mark_running(&self, id: &str) -> Result<Exec, Failure> {
        let exec = self.get(id)?;
        let mut table = self.lock_table();
        let fresh = table.execs.iter_mut().find(|exec| exec.id == id && exec.progress == ExecState::Created);
        let Some(fresh) = fresh else {
            return Err(Failure::new(StatusCode::CONFLICT, format!("exec command {id} has already run")));
        };
        fresh.progress = ExecState::Running;
        Ok(exec)
    }

    fn record_exit(&self, id: &str, code: Option<i32>) {
        let mut table = self.lock_table();
        table.terminals.remove(id);
        if let Some(exec) = table.execs.iter_mut().find(|exec| exec.id == id) {
            exec.progress = ExecState::Ended(code);
        }
    }
}

/// Marks an exec or attach session as finished on drop, even if the client disconnects before the session starts.
struct ExecGuard {
    execs: Arc<ExecRegistry>,
    id: String,
    code: Option<i32>,
}

impl ExecGuard {
    fn new(api: &Api, id: &str) -> Self {
        Self { execs: api.shared.execs.clone(), id: id.to_owned(), code: Some(STREAM_LOST_CODE) }
    }

    fn finish(mut self, code: Option<i32>) {
        self.code = code;
    }
}

impl Drop for ExecGuard {
    fn drop(&mut self) {
        self.execs.record_exit(&self.id, self.code);
    }
}

pub(crate) async fn create(api: &Api, call: &mut Call, name: &str) -> Result<Reply, Failure> {
    check_permission(api, None).await?;
    let body = call.read_json().await?;
    let container = find_running(api, name).await?;
    check_permission(api, Some(&container.task)).await?;
    let id =
        format!("{:032x}{:032x}", u128::from_le_bytes(random_bytes()), u128::from_le_bytes(random_bytes()));
    let task = container.task;
    let stream_config = parse_exec_config(&body)?;
    api.shared.execs.add(Exec {
        id: id.clone(),
        container: container.id,
        task,
        stream_config,
        progress: ExecState::Created,
    })?;
    Ok(Reply::json(&json!({ "Id": id })).status(StatusCode::CREATED))
}

/// Checks that the caller may enter containers, or this one, with a stream that starts nothing. Without that, read-only users
/// could fill memory with exec instances, and Docker's CLI would show no reason for a refusal to start one.
async fn check_permission(api: &Api, task: Option<&str>) -> Result<(), Failure> {
    let open = task.map(|task| input(Input::Open(pb::EnterOpen { task: task.into(), stream_kind: None })));
    match api.client().containers.enter(tokio_stream::iter(open)).await {
        Err(status) if status.code() == tonic::Code::PermissionDenied => Err(status.into()),
        _ => Ok(()),
    }
}

/// Parses the exec configuration in a request body.
pub(crate) fn parse_exec_config(body: &Json) -> Result<pb::ExecStream, Failure> {
    let texts = |key: &str| -> Vec<String> {
        let values = get_ignoring_case(body, key).as_array().into_iter().flatten();
        values.filter_map(Json::as_str).map(str::to_owned).collect()
    };
    let text = |key: &str| get_ignoring_case(body, key).as_str().unwrap_or_default().to_owned();
    let args = texts("Cmd");
    if args.is_empty() {
        return Err(Failure::invalid("No exec command specified"));
    }
    if get_ignoring_case(body, "Privileged") == true {
        return Err(Failure::unsupported("privileged exec is not supported"));
    }
    Ok(pb::ExecStream {
        args,
        env: texts("Env"),
        user: text("User"),
        workdir: text("WorkingDir"),
        stdin: get_ignoring_case(body, "AttachStdin") == true,
        tty: (get_ignoring_case(body, "Tty") == true).then(|| console_size(body)),
        detach: false,
    })
}

/// The client's terminal size. Old clients send it in a later request.
fn console_size(body: &Json) -> pb::WindowSize {
    let side = |index: usize| {
        get_ignoring_case(body, "ConsoleSize")[index].as_u64().and_then(|side| u32::try_from(side).ok())
    };
    let [rows, columns] = [0, 1].map(|index| side(index).filter(|side| *side > 0));
    pb::WindowSize { rows: rows.unwrap_or(24), columns: columns.unwrap_or(80) }
}

pub(crate) async fn start(api: &Api, call: &mut Call, id: &str) -> Result<Reply, Failure> {
    let body = call.read_json().await?;
    let mut client = api.client();
    let Exec { task, mut stream_config, .. } = api.shared.execs.mark_running(id)?;
    let run = ExecGuard::new(api, id);
    stream_config.detach = get_ignoring_case(&body, "Detach") == true;
    let detach = stream_config.detach;
    let tty = stream_config.tty.is_some();
    let opened = TaskStream::open(api, &mut client, task, Kind::Exec(stream_config), tty).await?;
    if detach {
        let failed = opened.start_error().cloned();
        run.finish(failed.as_ref().map(|failed| failed.code));
        return match failed {
            Some(failed) => Err(Failure::invalid(failed.message)),
            None => Ok(Reply::empty(StatusCode::OK)),
        };
    }
    connect(call, run, opened)
}

/// Connects the client, and registers the terminal's input channel while the process runs.
fn connect(call: &mut Call, run: ExecGuard, opened: TaskStream) -> Result<Reply, Failure> {
    run.execs.lock_table().terminals.insert(run.id.clone(), opened.input());
    opened.connect(call, move |code| run.finish(code.or(Some(STREAM_LOST_CODE))))
}

pub(crate) fn inspect(api: &Api, call: &Call, id: &str) -> Result<Reply, Failure> {
    let Exec { id, container, stream_config, progress, .. } = api.shared.execs.get(id)?;
    let code = progress.exit_code(hijack::is_docker_cli(&call.headers))?;
    Ok(Reply::json(&json!({
        "ID": id,
        "ContainerID": container,
        "Running": progress == ExecState::Running,
        "ExitCode": code,
        "ProcessConfig": {
            "tty": stream_config.tty.is_some(),
            "entrypoint": stream_config.args.first(),
            "arguments": stream_config.args.get(1..).unwrap_or_default(),
            "privileged": false,
            "user": stream_config.user,
        },
        "OpenStdin": stream_config.stdin,
        "OpenStdout": true,
        "OpenStderr": true,
        "CanRemove": false,
        "DetachKeys": "",
    })))
}

pub(crate) async fn resize(api: &Api, call: &Call, id: &str) -> Result<Reply, Failure> {
    let side = |key: &str| {
        let text = call.query(key);
        text.parse().map_err(|_| Failure::invalid(format!("invalid terminal size: {key}={text}")))
    };
    let size = pb::WindowSize { rows: side("h")?, columns: side("w")? };
    let terminal = api.shared.execs.lock_table().terminals.get(id).cloned();
    let terminal = terminal.ok_or_else(|| {
        Failure::new(
            StatusCode::CONFLICT,
            format!("cannot resize {id}: no client is attached to its terminal"),
        )
    })?;
    let _ = terminal.send(input(Input::Resize(size))).await;
    Ok(Reply::empty(StatusCode::OK))
}

pub(crate) async fn resize_container(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let container = find_running(api, name).await?;
    resize(api, call, &container.id).await
}

pub(crate) async fn attach(api: &Api, call: &mut Call, name: &str) -> Result<Reply, Failure> {
    let container = find_running(api, name).await?;
    let stream_config = Kind::Attach(pb::AttachStream { stdin: call.query_flag("stdin"), size: None });
    let opened = TaskStream::open(api, &mut api.client(), container.task, stream_config, false).await?;
    connect(call, ExecGuard::new(api, &container.id), opened)
}

/// The IDs of a running container.
struct RunningContainer {
    id: String,
    task: String,
}

async fn find_running(api: &Api, name: &str) -> Result<RunningContainer, Failure> {
    let containers = Containers::fetch(&mut api.client()).await?;
    let container = containers.find(name)?;
    let id = container.id.clone();
    let task = container.state.task.clone();
    if container.is_running_or_paused() {
        Ok(RunningContainer { id, task })
    } else {
        Err(Failure::new(StatusCode::CONFLICT, format!("container {id} is not running")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exec(id: &str) -> Exec {
        let container = String::new();
        let task = String::new();
        let stream_config = pb::ExecStream::default();
        Exec { id: id.into(), container, task, stream_config, progress: ExecState::Created }
    }

    #[test]
    fn the_docker_cli_cannot_take_a_running_exec_for_a_success() {
        assert!(ExecState::Running.exit_code(true).is_err());
        assert_eq!(ExecState::Running.exit_code(false).ok(), Some(None));
    }

    #[test]
    fn an_exec_runs_once_and_keeps_its_exit_code() {
        let execs = ExecRegistry::default();
        execs.add(exec("a")).expect("there is room");
        assert!(
            execs.mark_running("b").is_err()
                && execs.mark_running("a").is_ok()
                && execs.mark_running("a").is_err()
        );
        execs.record_exit("a", Some(3));
        assert_eq!(execs.get("a").map(|exec| exec.progress).ok(), Some(ExecState::Ended(Some(3))));
    }

    #[test]
    fn an_exec_without_a_client_does_not_count_as_running() {
        let execs = Arc::new(ExecRegistry::default());
        let run = |id: &str| {
            execs.add(exec(id)).expect("there is room");
            execs.mark_running(id).expect("it is new");
            ExecGuard { execs: execs.clone(), id: id.into(), code: None }
        };
        drop(run("a"));
        run("b").finish(Some(3));
        let progress = |id| execs.get(id).map(|exec| exec.progress).ok();
        assert_eq!(progress("a"), Some(ExecState::Ended(None)));
        assert_eq!(progress("b"), Some(ExecState::Ended(Some(3))));
    }

    #[test]
    fn running_execs_are_not_evicted() {
        let execs = ExecRegistry::default();
        for number in 0..EXECS_MAX {
            execs.add(exec(&number.to_string())).expect("there is room");
        }
        execs.mark_running("0").expect("it is new");
        execs.add(exec("next")).expect("another one is forgotten");
        assert!(execs.get("0").is_ok() && execs.get("1").is_err() && execs.get("next").is_ok());
    }

    #[test]
    fn memory_for_exec_configs_is_bounded() {
        let execs = ExecRegistry::default();
        let long = |id: &str, bytes| {
            let mut long = exec(id);
            long.stream_config.args = vec!["x".repeat(bytes)];
            long
        };
        for number in 0..4 {
            execs.add(long(&number.to_string(), EXECS_BYTES_MAX / 3)).expect("there is room");
        }
        assert!(execs.get("1").is_err() && execs.get("2").is_ok() && execs.get("3").is_ok());
        assert!(execs.add(long("huge", EXECS_BYTES_MAX)).is_err() && execs.get("3").is_ok());
    }

    #[test]
    fn an_exec_config_is_parsed() {
        let body = json!({
            "Cmd": ["ls", "-l"], "Env": null, "Tty": true, "ConsoleSize": [40, 0], "User": "www", "AttachStdin": false,
        });
        let stream_config = parse_exec_config(&body).expect("it is a program");
        assert_eq!((stream_config.args.join(" ").as_str(), stream_config.user.as_str()), ("ls -l", "www"));
        assert_eq!(stream_config.tty, Some(pb::WindowSize { rows: 40, columns: 80 }));
        assert!(super::parse_exec_config(&json!({ "Cmd": [] })).is_err());
        assert!(super::parse_exec_config(&json!({ "Cmd": ["ls"], "Privileged": true })).is_err());
    }
}
