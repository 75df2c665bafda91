//! The image configuration and variables of a stage, and the instructions that change them.

use serde_json::{Value, json};

use super::{Build, Sources, copy, run, values};
use crate::diagnostic::quote;
use crate::expand::{Expander, Variables};
use crate::parse::{Command, CommandLine, Instruction};
use crate::{Config, Operation, Step, path};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Clone)]
pub struct State<'a> {
    pub build: &'a Build<'a>,
    pub author: Option<String>,
    /// ENV and ARG values; the later instruction wins.
    pub variables: Variables,
    /// The declared ARGs with their current values, for the history.
    pub args: Variables,
    /// The ENV values, which replace `Env` in the configuration.
    env: Variables,
    config: Config,
    /// Whether this stage has its own CMD instruction. ENTRYPOINT clears only an inherited CMD.
    has_cmd: bool,
}

impl<'a> State<'a> {
    pub fn new(build: &'a Build, config: &Config) -> Result<Self, String> {
        values::charge_to_budget(config, &build.budget)?;
        let mut env = Variables::default();
        for assignment in values::strings(config, "Env") {
            let (name, value) = assignment.split_once('=').unwrap_or((assignment, ""));
            env.set(name, value);
        }
        let variables = env.clone();
        [&env, &variables].into_iter().try_for_each(|copy| copy.charge_to_budget(&build.budget))?;
        Ok(Self {
            build,
            author: None,
            variables,
            args: Variables::default(),
            env,
            config: config.clone(),
            has_cmd: false,
        })
    }

    /// Starts a stage from an image, or from scratch.
    pub fn from_base(build: &'a Build, image: Option<&Config>) -> Result<Self, String> {
        let scratch = Config::from_iter([("WorkingDir".to_owned(), "/".into())]);
        let mut state = Self::new(build, image.unwrap_or(&scratch))?;
        state.config.remove("OnBuild");
        if state.env.get("PATH").is_none() {
            state.set_env("PATH", DEFAULT_PATH);
        }
        Ok(state)
    }

    /// Returns the initial state of a stage that uses this stage as its base. ARGs stay in scope, but no longer shadow
    /// ENV values.
    pub fn inherit(&self) -> Result<Self, String> {
        let budget = &self.build.budget;
        values::charge_to_budget(&self.config, budget)?;
        budget.spend(self.author.as_ref().map_or(0, String::len))?;
        [&self.variables, &self.args, &self.env]
            .into_iter()
            .try_for_each(|copy| copy.charge_to_budget(budget))?;
        let mut state = Self { has_cmd: false, ..self.clone() };
        state.config.remove("OnBuild");
        for (name, value) in self.env.assignments().iter().filter_map(|text| text.split_once('=')) {
            state.set_env(name, value);
        }
        Ok(state)
    }

    pub fn into_config(mut self) -> Config {
        self.set_list("Env", self.env.assignments());
        self.config
    }

    pub fn apply(&mut self, instruction: &Instruction, sources: &Sources) -> Result<Step, String> {
        let (created_by, operation) = match &instruction.command {
            Command::Run(command) => {
                run::plan(self, command, sources).map(|(text, run)| (text, Some(Operation::Run(run))))?
            }
            Command::Copy(command) => {
                copy::plan(self, command, sources).map(|(text, copy)| (text, Some(Operation::Copy(copy))))?
            }
            Command::Workdir(path) => self.set_workdir(path)?,
            command => (self.configure(command)?, None),
        };
        self.build.budget.spend(created_by.len())?;
        Ok(Step { lines: instruction.lines, title: instruction.title.clone(), created_by, operation })
    }

    pub fn expand(&self, text: &str) -> Result<String, String> {
        Expander::new(&self.variables, &self.build.budget, self.build.escape).expand(text)
    }

    /// Resolves a path against the working directory.
    pub fn absolute(&self, path: &str) -> Result<String, String> {
        path::absolute(&self.text("WorkingDir")?, path)
    }

    /// Copies a string from the configuration.
    pub fn text(&self, key: &str) -> Result<String, String> {
        let text = self.config.get(key).and_then(Value::as_str).unwrap_or_default();
        self.build.budget.spend(text.len()).map(|()| text.to_owned())
    }

    /// The arguments that run a command in the current shell.
    pub fn with_shell(&self, command: &str) -> Result<Vec<String>, String> {
        let mut args = values::strings(&self.config, "Shell");
        if args.is_empty() {
            args = vec!["/bin/sh", "-c"];
        }
        args.push(command);
        args.into_iter().map(|arg| self.build.budget.spend(arg.len()).map(|()| arg.to_owned())).collect()
    }

    /// Adds an entry to an object in the configuration.
    pub fn insert(&mut self, object: &str, key: &str, value: Value) {
        match self.config.entry(object).or_insert(Value::Null) {
            Value::Object(entries) => _ = entries.insert(key.to_owned(), value),
            other => *other = json!({ key: value }),
        }
    }

    /// Applies an instruction that changes no files, and returns its history entry.
    fn configure(&mut self, command: &Command) -> Result<String, String> {
        Ok(match command {
            Command::Arg(args) => {
                let declared = args.iter().map(|(name, default)| self.declare_arg(name, default.as_deref()));
                format!("ARG {}", declared.collect::<Result<Vec<_>, _>>()?.join(" "))
            }
            Command::Env(pairs) => self.assign("ENV", pairs, Self::set_env)?,
            Command::Label(pairs) => {
                self.assign("LABEL", pairs, |state, name, value| state.insert("Labels", name, value.into()))?
            }
            Command::Cmd(line) => {
                self.has_cmd = true;
                self.set_command("Cmd", line)?
            }
            Command::Entrypoint(line) => {
                if !self.has_cmd {
                    self.config.remove("Cmd");
                }
                self.set_command("Entrypoint", line)?
            }
            Command::Expose(ports) => self.expose(ports)?,
            Command::Volume(paths) => self.add_volumes(paths)?,
            Command::Healthcheck(check) => {
                self.config.insert("Healthcheck".to_owned(), check.clone());
                format!("HEALTHCHECK {check}")
            }
            Command::Maintainer(author) => format!("MAINTAINER {}", self.author.insert(author.clone())),
            Command::Onbuild(trigger) => {
                match self.config.entry("OnBuild").or_insert(Value::Null) {
                    Value::Array(triggers) => triggers.push(json!(trigger)),
                    other => *other = json!([trigger]),
                }
                format!("ONBUILD {trigger}")
            }
            Command::Shell(shell) => {
                self.set_list("Shell", shell.clone());
                format!("SHELL [{}]", shell.join(" "))
            }
            Command::StopSignal(signal) => {
                let signal = self.expand(signal)?;
                values::check_signal(&signal)?;
                self.config.insert("StopSignal".to_owned(), json!(signal));
                format!("STOPSIGNAL {signal}")
            }
            Command::User(user) => {
                let user = self.expand(user)?;
                self.config.insert("User".to_owned(), json!(user));
                format!("USER {user}")
            }
            Command::From(_) | Command::Run(_) | Command::Copy(_) | Command::Workdir(_) => {
                return Err("the instruction is not allowed here; remove it".to_owned());
            }
        })
    }

    fn declare_arg(&mut self, name: &str, default: Option<&str>) -> Result<String, String> {
        let value = match (self.build.options.args.get(name), default) {
            (Some(value), _) => Some(value.clone()),
            (None, Some(default)) => Some(self.expand(default)?),
            (None, None) => self.build.globals.get(name).map(str::to_owned),
        };
        if let Some(value) = &value {
            self.variables.set(name, value);
        }
        let current = self.variables.get(name).unwrap_or_default();
        self.build.budget.spend(current.len())?;
        self.args.set(name, current);
        Ok(value.map_or_else(|| name.to_owned(), |value| format!("{name}={value}")))
    }

    /// Expands all pairs before assigning any, so that they see the values from before the instruction.
    fn assign(
        &mut self,
        keyword: &str,
        pairs: &[(String, String)],
        set: fn(&mut Self, &str, &str),
    ) -> Result<String, String> {
        let expanded = pairs.iter().map(|(name, value)| match self.expand(name)? {
            expanded if expanded.is_empty() => {
                Err(format!("the name {} is empty; write NAME=value", quote(name)))
            }
            name => Ok((name, self.expand(value)?)),
        });
        let mut history = keyword.to_owned();
        for (name, value) in expanded.collect::<Result<Vec<_>, _>>()? {
            set(self, &name, &value);
            history += &format!(" {name}={value}");
        }
        Ok(history)
    }

    fn set_env(&mut self, name: &str, value: &str) {
        self.env.set(name, value);
        self.variables.set(name, value);
        if self.args.get(name).is_some() {
            self.args.set(name, value);
        }
    }

    fn set_command(&mut self, key: &str, line: &CommandLine) -> Result<String, String> {
        let args = match line {
            CommandLine::Shell(command) => self.with_shell(command)?,
            CommandLine::Exec(args) => args.clone(),
        };
        let quoted: Vec<_> = args.iter().map(|arg| json!(arg).to_string()).collect();
        self.set_list(key, args);
        Ok(format!("{} [{}]", key.to_uppercase(), quoted.join(" ")))
    }

    fn set_list(&mut self, key: &str, list: Vec<String>) {
        if list.is_empty() {
            self.config.remove(key);
        } else {
            self.config.insert(key.to_owned(), list.into());
        }
    }

    fn set_workdir(&mut self, text: &str) -> Result<(String, Option<Operation>), String> {
        let written = self.expand(text)?;
        let path = self.absolute(&written)?;
        let user = self.text("User")?;
        // As in Docker, an absolute WORKDIR is stored as written, without normalization.
        let stored = if written.starts_with('/') { written } else { path.clone() };
        self.config.insert("WorkingDir".to_owned(), json!(stored));
        Ok((format!("WORKDIR {stored}"), (path != "/").then_some(Operation::Workdir { path, user })))
    }

    fn expose(&mut self, text: &str) -> Result<String, String> {
        let mut ports = Vec::new();
        for word in self.expand(text)?.split_whitespace() {
            for port in values::parse_ports(word)? {
                self.build.budget.spend(port.len())?;
                self.insert("ExposedPorts", &port, json!({}));
                ports.push(port);
            }
        }
        Ok(format!("EXPOSE [{}]", ports.join(" ")))
    }

    fn add_volumes(&mut self, paths: &[String]) -> Result<String, String> {
        let paths = paths.iter().map(|path| self.expand(path.trim())).collect::<Result<Vec<_>, _>>()?;
        if paths.is_empty() || paths.iter().any(String::is_empty) {
            return Err("VOLUME has an empty path; name a directory, as in `VOLUME /data`".to_owned());
        }
        for path in &paths {
            self.insert("Volumes", path, json!({}));
        }
        Ok(format!("VOLUME [{}]", paths.join(" ")))
    }
}
