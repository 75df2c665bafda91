//! The test fixture: an executor and helper functions for each test case.

use rswarm_containers::executor::{
    Config, ContainerRequest, Error, Executor, LogEntry, LogQuery, Probe, State,
};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub type Claim = (&'static str, fn(&mut Bench));

/// Lists test cases, each under the name of its function.
macro_rules! claims {
    [$($claim:ident),* $(,)?] => { &[$((stringify!($claim), $claim)),*] };
}
pub(crate) use claims;

/// The timeout for a test case.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of an executor with these directories and this parent cgroup.
pub fn config(root: impl Into<PathBuf>, run: impl Into<PathBuf>, cgroup: &str) -> Config {
    Config {
        root_dir: root.into(),
        run_dir: run.into(),
        cgroup_parent: cgroup.into(),
        cgroup_mount: "/sys/fs/cgroup".into(),
        user_ids: Default::default(),
        runtime: None,
    }
}

/// An executor with an image, which are removed together.
pub struct Bench {
    pub runtime: tokio::runtime::Runtime,
    pub directory: tempfile::TempDir,
    pub config: Config,
    pub executor: Executor,
    pub request_count: usize,
}

impl Bench {
    pub fn new() -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("image");
        for name in ["bin", "etc", "data"] {
            fs::create_dir_all(image.join(name)).unwrap();
        }
        fs::copy(std::env::current_exe().unwrap(), image.join("bin/inside")).unwrap();
        fs::write(image.join("bin/data"), "not a program").unwrap();
        fs::set_permissions(image.join("bin/data"), fs::Permissions::from_mode(0o644)).unwrap();
        fs::write(image.join("bin/garbage"), "not a program").unwrap();
        fs::set_permissions(image.join("bin/garbage"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(image.join("etc/passwd"), "root:x:0:0::/root:\nweb:x:33:34::/srv:\n").unwrap();
        fs::write(image.join("etc/group"), "www:x:34:\nlogs:x:40:web\n").unwrap();
        let name = directory.path().file_name().unwrap().to_str().unwrap().trim_start_matches('.').to_owned();
        let cgroup = format!("rswarm-test-{}-{name}", std::process::id());
        let config = config(directory.path().join("root"), directory.path().join("run"), &cgroup);
        let executor = runtime.block_on(Executor::open(config.clone())).unwrap();
        Self { runtime, directory, config, executor, request_count: 0 }
    }

    pub fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, future).await })
            .expect("it takes too long")
    }

    pub fn image(&self) -> PathBuf {
        self.directory.path().join("image")
    }

    /// A request for a container that runs this test binary with `inside` and these arguments.
    pub fn request(&mut self, argv: &[&str]) -> ContainerRequest {
        self.request_count += 1;
        ContainerRequest::new(format!("c{}", self.request_count), vec![self.image()], inside_command(argv))
    }

    /// Asserts that a request with this change is rejected with a message that contains `message`.
    pub fn refuses(&mut self, change: &dyn Fn(&mut ContainerRequest), message: &str) {
        let mut request = self.request(&["exit", "0"]);
        change(&mut request);
        match self.wait(self.executor.create(request)) {
            Err(Error::Invalid { reason, .. }) => assert!(reason.contains(message), "{reason}"),
            other => panic!("{message}: {other:?}"),
        }
    }

    pub fn start(&self, request: ContainerRequest) -> Result<String, Error> {
        let id = request.id.clone();
        self.wait(async {
            self.executor.create(request).await?;
            self.executor.start(&id).await?;
            Ok(id)
        })
    }

    /// Starts this test binary with `inside` and these arguments in a new container.
    pub fn begin(&mut self, argv: &[&str]) -> String {
        let request = self.request(argv);
        self.start(request).unwrap()
    }

    /// Runs a container to completion. Returns its exit code and output.
    pub fn run(&self, request: ContainerRequest) -> (i32, String) {
        let id = self.start(request).unwrap();
        let exit = self.wait(self.executor.wait(&id)).unwrap();
        (exit.code, self.output(&id))
    }

    /// Runs a container that must succeed. Returns everything that it has written.
    pub fn succeeds(&self, request: ContainerRequest) -> String {
        let (code, output) = self.run(request);
        assert_eq!(code, 0, "{output}");
        output
    }

    pub fn entries(&self, id: &str, query: LogQuery) -> Vec<LogEntry> {
        let mut logs = self.executor.logs(id, query).unwrap();
        let mut entries = Vec::new();
        self.wait(async {
            while let Some(entry) = logs.next().await {
                entries.push(entry);
            }
        });
        entries
    }

    pub fn output(&self, id: &str) -> String {
        let texts = self.entries(id, LogQuery::default()).into_iter().map(|entry| entry.text);
        texts.map(|text| String::from_utf8_lossy(&text).into_owned() + "\n").collect()
    }

    /// Waits for a line of the container's output.
    pub fn wait_for_output(&self, id: &str, message: &str) {
        let mut logs = self.executor.logs(id, LogQuery { follow: true, ..LogQuery::default() }).unwrap();
        self.wait(async {
            while let Some(entry) = logs.next().await {
                if entry.text == message.as_bytes() {
                    return;
                }
            }
            panic!("it ended without having said {message:?}");
        });
    }

    pub fn pid(&self, id: &str) -> i32 {
        match self.executor.inspect(id).unwrap().state {
            State::Running(running) => running.pid,
            other => panic!("{id} does not run: {other:?}"),
        }
    }

    /// A timeout that is long enough for an exec process to start and write output. It is measured, because some test
    /// machines are emulated.
    pub fn time_to_begin(&self, id: &str) -> Duration {
        let begun = Instant::now();
        let probe = Probe::Exec { args: inside_command(&["exit", "0"]) };
        let well = self.wait(self.executor.probe(id, &probe, TIMEOUT));
        assert!(well.is_healthy, "{well:?}");
        Duration::from_millis(50 + 10 * begun.elapsed().as_millis() as u64)
    }

    pub fn reopen(&mut self) {
        self.executor = self.wait(Executor::open(self.config.clone())).unwrap();
    }

    pub fn cgroups(&self) -> Vec<PathBuf> {
        Self::cgroups_at(&self.config.cgroup_parent)
    }

    pub fn cgroups_at(parent: &str) -> Vec<PathBuf> {
        let mounts = fs::read_dir("/sys/fs/cgroup").unwrap().map(|entry| entry.unwrap().path());
        let roots = mounts.chain([PathBuf::from("/sys/fs/cgroup")]);
        roots.map(|root| root.join(parent)).filter(|path| path.exists()).collect()
    }

    /// Removes everything, and asserts that nothing is left.
    pub fn clear(&self) {
        self.wait(self.executor.purge()).unwrap();
        let mark = self.directory.path().to_str().unwrap();
        assert_eq!(self.cgroups(), Vec::<PathBuf>::new(), "cgroups stay behind");
        assert!(!fs::read_to_string("/proc/mounts").unwrap().contains(mark), "mounts stay behind");
        let left: Vec<String> = processes().into_iter().filter(|line| line.contains(mark)).collect();
        assert!(left.is_empty(), "processes stay behind: {left:?}");
        assert!(!self.config.run_dir.exists() && !self.config.root_dir.join("containers").exists());
    }
}

/// The command lines of all processes.
pub fn processes() -> Vec<String> {
    let entries = fs::read_dir("/proc").unwrap().filter_map(|entry| Some(entry.ok()?.path().join("cmdline")));
    entries
        .filter_map(|path| fs::read(path).ok())
        .map(|line| String::from_utf8_lossy(&line).into_owned())
        .collect()
}

pub fn inside_command(argv: &[&str]) -> Vec<String> {
    ["/bin/inside", "inside"].iter().chain(argv).map(ToString::to_string).collect()
}

pub fn monotonic_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

pub fn signal(pid: i32, number: i32) {
    let pid = nix::unistd::Pid::from_raw(pid);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::try_from(number).unwrap()).unwrap();
}

pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}
