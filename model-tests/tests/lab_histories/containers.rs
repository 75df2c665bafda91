//! Watches a lab's containers through /proc, without asking rswarm about them.

use rswarm_model_tests::history::{SECRET, WORKERS};
use rswarm_model_tests::image::{CONFIG_PREFIX, Image, Program, SECRET_PREFIX, value_number};
use rswarm_model_tests::observation::{Container, End, Event};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

#[derive(Default)]
pub struct Containers {
    /// By their directories in /proc.
    running: BTreeMap<PathBuf, Process>,
    schemas: BTreeMap<String, u32>,
}

struct Process {
    container: Container,
    /// The file in which program.sh reports. It stays readable after the container is gone.
    state: File,
}

impl Containers {
    /// Returns what has happened, each start with the container's root directory.
    pub fn scan(&mut self, lab: &str) -> Vec<(Event, Option<PathBuf>)> {
        let mut events = Vec::new();
        for (_, process) in self.running.extract_if(.., |directory, _| !is_program(directory)) {
            let end = match process.state().as_str() {
                "completed" => End::Completed,
                "failed" => End::Failed,
                _ => End::Stopped,
            };
            let container = process.container;
            if end == End::Completed && container.image.program == Program::Migrate {
                self.schemas.insert(container.service.clone(), container.image.version.number);
            }
            events.push((Event::Ended(container, end), None));
        }
        for directory in fs::read_dir("/proc").unwrap().filter_map(|entry| Some(entry.ok()?.path())) {
            if let Some(process) = self.running.get_mut(&directory) {
                read_mounts(&directory, &mut process.container);
            } else if let Some(process) = Process::find(&directory, lab) {
                let Container { service, image, .. } = &process.container;
                let is_outdated =
                    self.schemas.get(service).is_some_and(|schema| *schema > image.version.number);
                if fs::write(directory.join("root/tmp/go"), if is_outdated { "outdated" } else { "go" })
                    .is_ok()
                {
                    events.push((Event::Started(process.container.clone()), Some(directory.join("root"))));
                    self.running.insert(directory, process);
                }
            }
        }
        events
    }

    pub fn list(&self) -> Vec<Container> {
        self.running.values().map(|process| process.container.clone()).collect()
    }

    /// The images of each service's containers that listen.
    pub fn listeners(&self) -> BTreeMap<String, Vec<Image>> {
        let mut listeners: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for process in self.running.values().filter(|process| process.state() == "listening") {
            listeners.entry(process.container.service.clone()).or_default().push(process.container.image);
        }
        listeners
    }
}

impl Process {
    fn find(directory: &Path, lab: &str) -> Option<Self> {
        is_program(directory).then_some(())?;
        // The program's subshells have the same command line.
        let status = fs::read_to_string(directory.join("status")).ok()?;
        status.lines().find(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))?;
        let environment = fs::read_to_string(directory.join("environ")).ok()?;
        let variables: BTreeMap<_, _> =
            environment.split('\0').filter_map(|pair| pair.split_once('=')).collect();
        variables.get("LAB").filter(|name| **name == lab)?;

        let cgroups = fs::read_to_string(directory.join("cgroup")).ok()?;
        let node = cgroups.split(['/', '-', '.', '\n']).find(|part| WORKERS.contains(part))?;
        let mut container = Container {
            service: (*variables.get("SERVICE")?).to_owned(),
            image: variables.get("IMAGE")?.parse().ok()?,
            secret: None,
            config: None,
            node: node.to_owned(),
        };
        read_mounts(directory, &mut container);
        let process = Self { container, state: File::open(directory.join("root/tmp/state")).ok()? };
        (process.state() == "started").then_some(process)
    }

    fn state(&self) -> String {
        let mut buffer = [0; 16];
        let length = self.state.read_at(&mut buffer, 0).unwrap_or(0);
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    }
}

fn is_program(directory: &Path) -> bool {
    fs::read(directory.join("cmdline")).is_ok_and(|line| line == b"/bin/sh\0/program\0")
}

fn read_mounts(directory: &Path, container: &mut Container) {
    let read = |prefix, path: &str| value_number(prefix, &fs::read(directory.join("root").join(path)).ok()?);
    container.secret = read(SECRET_PREFIX, &format!("run/secrets/{SECRET}")).or(container.secret);
    container.config = ["settings", "settings/text"]
        .into_iter()
        .find_map(|path| read(CONFIG_PREFIX, path))
        .or(container.config);
}
