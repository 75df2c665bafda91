//! A lab of three managers, with the users, namespaces and secrets that histories expect.

use crate::images;
use crate::observe::Observer;
use rswarm_chaos::git_server::GitServer;
use rswarm_model_tests::history::{SECRET, Step, TEAM, WORKERS};
use rswarm_model_tests::image::SECRET_PREFIX;
use rswarm_model_tests::observation::Reply;
use rswarm_model_tests::verb::{Role, Verb};
use serde_json::Value;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, process};
use tempfile::TempDir;

/// The node that has the images, and that users log in to. It keeps its power, and is not the first leader.
const CLIENT_NODE: &str = WORKERS[2];

pub struct Lab {
    pub name: String,
    pub directory: TempDir,
    /// The address of [`CLIENT_NODE`].
    pub address: Ipv4Addr,
    pub repository: Option<GitServer>,
    pub observer: Observer,
    /// What points the clients at each manager's sockets, beginning with [`CLIENT_NODE`].
    environments: Vec<String>,
    powered_off: Option<String>,
}

impl Lab {
    pub fn start(number: usize, steps: &[Step]) -> Self {
        let mut lab = Self {
            name: format!("history-{}-{number}", process::id()),
            directory: tempfile::tempdir().unwrap(),
            address: Ipv4Addr::UNSPECIFIED,
            repository: None,
            observer: Observer::new(),
            environments: Vec::new(),
            powered_off: None,
        };
        run(&mut lab.lab("up --nodes 3"));
        lab.environments =
            WORKERS.iter().rev().map(|node| run(&mut lab.lab(&format!("env --node {node}")))).collect();
        let status: Value = lab.as_root("rswarm status --format json").parse().unwrap();
        lab.address = status["Addr"].as_str().unwrap().split(':').next().unwrap().parse().unwrap();

        // The repository is served only on this machine's address in the lab's network.
        let route = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        route.connect((lab.address, 80)).unwrap();
        let listener = TcpListener::bind((route.local_addr().unwrap().ip(), 0)).unwrap();
        lab.repository = Some(GitServer::serve(listener).unwrap());

        let archive = images::build(&lab.directory.path().join("images"), &lab.name, steps);
        lab.as_root(&format!("rswarm image load --input {}", archive.display()));
        lab.add_objects();
        lab
    }

    fn add_objects(&self) {
        self.as_root(&format!("rswarm update --api-addr :2378; rswarm namespace create {TEAM}"));
        for namespace in ["default", TEAM] {
            self.as_root(&format!(
                "printf {SECRET_PREFIX}0 | rswarm --namespace {namespace} secret create {SECRET} -"
            ));
        }
        let save_kubeconfig = "mkdir ~/.kube; rswarm kubeconfig >~/.kube/config";
        self.as_root(save_kubeconfig);
        for user in [Role::Viewer, Role::Operator, Role::Editor, Role::Admin] {
            let token =
                self.as_root(&format!("rswarm user add --quiet {user} --role {user} --namespace default"));
            let login = format!(
                "unset RSWARM_CONTEXT; rswarm auth login --name lab --token {} {}; {save_kubeconfig}",
                token.trim(),
                self.address
            );
            run(&mut self.shell(user, 0, &login));
        }
        self.as_root(&format!("rswarm role grant admin --user admin --namespace {TEAM}"));
    }

    /// Powers a node off or on, unless that would end the quorum, and waits for a leader.
    pub fn switch_power(&mut self, step: &Step) -> Reply {
        let node = &step.target;
        match (step.verb, &self.powered_off) {
            (Verb::PowerOff, None) if node != CLIENT_NODE => {
                run(&mut self.lab(&format!("kill {node}")));
                self.powered_off = Some(node.clone());
            }
            (Verb::PowerOn, Some(off)) if off == node => {
                run(&mut self.lab(&format!("start {node}")));
                self.powered_off = None;
            }
            _ => return Reply::rejected("the node stays as it is"),
        }
        for turn in 0..WORKERS.len() {
            run(&mut self.shell(
                Role::Root,
                turn,
                "timeout 60 sh -c 'until rswarm node ls; do sleep 0.1; done'",
            ));
        }
        Reply::ok("")
    }

    pub fn as_root(&self, line: &str) -> String {
        run(&mut self.shell(Role::Root, 0, line))
    }

    /// A shell command of a user. Root takes turns with the managers.
    pub fn shell(&self, user: Role, turn: usize, line: &str) -> Command {
        let home = self.directory.path().join(user.word());
        fs::create_dir_all(&home).unwrap();
        let environment = match user {
            Role::Root if self.powered_off.is_some() => &self.environments[0],
            Role::Root => &self.environments[turn % self.environments.len()],
            _ => "export RSWARM_CONTEXT=lab DOCKER_CONTEXT=lab",
        };
        let path = format!("{}:{}", binary().parent().map(Path::display).unwrap(), env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("{environment}\n{line}")]).current_dir(self.directory.path());
        command.env_clear().env("HOME", home).env("PATH", path).stdin(Stdio::null());
        command
    }

    fn lab(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command
            .arg("lab")
            .args(line.split(' '))
            .args(["--name", &self.name])
            .env("RSWARM_EGRESS_TARGET", "none");
        command
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // It has files of containers open.
        self.observer = Observer::new();
        self.lab("down").output().ok();
    }
}

/// Returns the output of a command that must succeed.
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let last_argument = command.get_args().last();
    assert!(output.status.success(), "{last_argument:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn binary() -> PathBuf {
    env::var_os("RSWARM_BINARY").expect("RSWARM_BINARY names the binary").into()
}
