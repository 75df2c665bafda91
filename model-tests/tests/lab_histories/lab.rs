//! A lab of three managers, with the users, namespaces and secrets that histories expect.

use crate::images;
use crate::observe::Observer;
use rswarm_chaos::git_server::GitServer;
use rswarm_model_tests::history::{SECRET, Step, TEAM, WORKERS};
use rswarm_model_tests::image::SECRET_PREFIX;
use rswarm_model_tests::verb::Role;
use serde_json::Value;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, process};
use tempfile::TempDir;

pub struct Lab {
    pub name: String,
    pub directory: TempDir,
    /// The address of the first node.
    pub address: Ipv4Addr,
    pub repository: Option<GitServer>,
    pub observer: Observer,
    /// What points the clients at each manager's sockets.
    environments: Vec<String>,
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
        };
        run(&mut lab.lab("up --nodes 3"));
        lab.environments =
            WORKERS.iter().map(|node| run(&mut lab.lab(&format!("env --node {node}")))).collect();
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

    pub fn as_root(&self, line: &str) -> String {
        run(&mut self.shell(Role::Root, 0, line))
    }

    /// A shell command of a user. Root takes turns with the managers.
    pub fn shell(&self, user: Role, turn: usize, line: &str) -> Command {
        let home = self.directory.path().join(user.word());
        fs::create_dir_all(&home).unwrap();
        let environment = match user {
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
