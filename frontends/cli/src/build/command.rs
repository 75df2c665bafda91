//! `rswarm build -t web .`

use super::flags::{self, Environment};
use super::shell::Shell;
use super::{Progress, pinned_reference, run_jobs};
use crate::image::push::upload;
use crate::output::{ListFormat, ListOptions, Struct, Value};
use crate::{Context, Failure, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::{Ulimit, Userns};
use rswarm_deploy::build::{Dockerfile, Job};
use rswarm_formats::short;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Build an image from a Dockerfile
#[derive(Debug, clap::Args)]
pub struct Build {
    /// Build context (required): a directory, a Git URL, or `-` for a tar archive or Dockerfile on standard input
    #[arg(value_name = "PATH|URL|-")]
    path: Option<String>,
    /// Name of the image (repeatable)
    #[arg(short, long = "tag", value_name = "NAME[:TAG]")]
    tags: Vec<String>,
    /// Dockerfile to use instead of the one in the context, or `-` for standard input
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Stage to build instead of the last
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// Set a build argument; NAME alone takes the value from this shell
    #[arg(long, value_name = "NAME=VALUE", value_parser = flags::parse_optional_value)]
    build_arg: Vec<(String, Option<String>)>,
    /// Add a named context: a directory, a Git URL, or `docker-image://IMAGE`
    #[arg(long, value_name = "NAME=SOURCE", value_parser = flags::parse_context)]
    build_context: Vec<(String, String)>,
    /// Set a label on the image
    #[arg(long, value_name = "KEY=VALUE", value_parser = short::parse_label)]
    label: Vec<(String, String)>,
    /// Platform of the image, such as linux/arm64
    #[arg(long, value_parser = flags::parse_platform)]
    platform: Option<String>,
    /// Do not use the cache, or not for these stages
    #[arg(long, value_name = "STAGE", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_cache: Vec<String>,
    /// Do not use the cache for these stages
    #[arg(long, value_name = "STAGE")]
    no_cache_filter: Vec<String>,
    /// Rerun cached RUN steps that are older than this, such as 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = flags::parse_age_ms)]
    max_age: Option<u64>,
    /// Pull base images even if the node has them
    #[arg(long)]
    pull: bool,
    /// Push the image to its registry
    #[arg(long)]
    push: bool,
    /// Compress layers with gzip instead of zstd, for Docker before 23.0
    #[arg(long)]
    gzip: bool,
    /// How to display progress
    #[arg(long, value_enum, value_name = "MODE", default_value = "auto")]
    progress: Progress,
    /// Suppress progress output, and print the image ID
    #[arg(short, long)]
    quiet: bool,
    /// Print the result as `json`, or with a template such as '{{.Digest}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// Write the image ID to a file
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    /// Store the image on the node (always done)
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    load: Option<bool>,
    /// Remove intermediate containers (always done)
    #[arg(long, alias = "force-rm", hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    rm: Vec<bool>,
    #[command(flatten)]
    steps: StepOptions,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "RUN steps")]
struct StepOptions {
    /// Provide a secret: `id=ID,src=FILE`, `id=ID,env=VARIABLE` or `id=ID,from=cluster`
    #[arg(long, value_name = "SPEC")]
    secret: Vec<String>,
    /// Forward an SSH agent; `default` uses SSH_AUTH_SOCK
    #[arg(long, value_name = "ID[=SOCKET]", value_parser = flags::parse_ssh)]
    ssh: Vec<(String, Option<PathBuf>)>,
    /// Open a shell in a step that fails
    #[arg(long)]
    shell: bool,
    /// Network mode
    #[arg(long, value_name = "MODE", value_parser = ["default", "none", "host"])]
    network: Option<String>,
    /// Allow `RUN --network=host`
    #[arg(long, value_name = "ENTITLEMENT", value_parser = ["network.host"])]
    allow: Vec<String>,
    /// Add an entry to /etc/hosts
    #[arg(long, value_name = "NAME:ADDRESS", value_delimiter = ',', value_parser = short::parse_extra_host)]
    add_host: Vec<(String, IpAddr)>,
    /// Memory limit of each step, such as 2g
    #[arg(short, long, value_name = "BYTES", value_parser = short::parse_bytes)]
    memory: Option<u64>,
    /// CPU limit of each step, such as 1.5
    #[arg(long, value_parser = short::parse_cpus)]
    cpus: Option<u64>,
    /// Size of /dev/shm
    #[arg(long, value_name = "BYTES", value_parser = short::parse_bytes)]
    shm_size: Option<u64>,
    /// Set a ulimit, for example nofile=1024:4096
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = short::parse_ulimit)]
    ulimit: Vec<(String, Ulimit)>,
    /// With `auto`, each step runs in its own user namespace
    #[arg(long, value_name = "MODE", value_parser = short::parse_userns)]
    userns: Option<Userns>,
}

const RESULT: ListFormat = ListFormat {
    columns: &[
        ("Digest", "DIGEST"),
        ("ID", "IMAGE ID"),
        ("Platform", "PLATFORM"),
        ("Reference", "REFERENCE"),
        ("Size", "SIZE"),
        ("Tags", "TAGS"),
    ],
    table: "{{.Reference}}\t{{.Platform}}\t{{.Size}}",
    raw_template: "id: {{.ID}}\nreference: {{.Reference}}\n",
};

impl Build {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let job = self.job(&|name| std::env::var_os(name))?;
        // Render a sample result, so that an invalid `--format` template fails before the build starts.
        let digest = format!("sha256:{:064}", 0);
        self.render(&pb::BuildResult {
            image_id: digest.clone(),
            digest,
            tags: self.tags.clone(),
            ..Default::default()
        })?;
        if self.rm.contains(&false) {
            cx.print_warnings(&[
                "intermediate containers are always removed; use --shell to debug a step".into()
            ])?;
        }
        if self.load == Some(false) {
            cx.print_warnings(&["the image is always stored on the node".into()])?;
        }
        // As in Docker, remove the old `--iidfile`, so that a failed build does not leave an earlier image ID behind.
        if let Some(path) = self.iidfile.as_ref().filter(|path| path.is_file() && !path.is_symlink()) {
            std::fs::remove_file(path).with_context(|| format!("cannot remove `{}`", path.display()))?;
        }
        let progress = if self.quiet { Progress::Quiet } else { self.progress };
        let image = run_jobs(&cx.client().await?, vec![job], progress).await?.remove(0);
        for tag in image.tags.iter().filter(|_| self.push) {
            upload(cx, tag, progress == Progress::Quiet)
                .await
                .with_context(|| format!("built `{tag}`, but cannot push it"))?;
            if progress != Progress::Quiet {
                writeln!(cx.err, "Pushed {tag}")?;
            }
        }
        if let Some(path) = &self.iidfile {
            std::fs::write(path, &image.image_id)
                .with_context(|| format!("cannot write `{}`", path.display()))?;
        }
        cx.print(&self.render(&image)?)
    }

    fn job(&self, environment: Environment<'_>) -> Result<Job, Failure> {
        let context = self.path.clone().ok_or_else(|| self.missing_context())?;
        let readers = [context == "-", self.file.as_deref() == Some(Path::new("-")), self.steps.shell];
        if readers.into_iter().filter(|reads| *reads).count() > 1 {
            return Err(Failure::usage_error(
                "only one of the context, the Dockerfile and --shell can use standard input",
            ));
        }
        if self.push && self.tags.is_empty() {
            return Err(
                Failure::usage_error("--push needs an image name").with_help("add `-t REGISTRY/NAME:TAG`")
            );
        }
        let secrets: Result<_, _> =
            self.steps.secret.iter().map(|text| flags::parse_secret(text, environment)).collect();
        Ok(Job {
            label: String::new(),
            context,
            dockerfile: self.file.clone().map_or(Dockerfile::Default, Dockerfile::Path),
            contexts: self.build_context.iter().cloned().collect(),
            secrets: secrets.map_err(|reason| Failure::usage_error(format!("invalid --secret: {reason}")))?,
            ssh: self.steps.ssh.iter().cloned().collect(),
            start: self.start(environment),
        })
    }

    fn start(&self, environment: Environment<'_>) -> pb::BuildStart {
        let args = self.build_arg.iter().filter_map(|(name, value)| {
            Some((name.clone(), value.clone().or_else(|| Some(environment(name)?.to_string_lossy().into()))?))
        });
        let mut no_cache = false;
        let mut stages = Vec::from_iter(&self.no_cache_filter);
        for value in &self.no_cache {
            match value.to_lowercase().as_str() {
                "true" | "1" => no_cache = true,
                "false" | "0" => no_cache = false,
                _ => stages.push(value),
            }
        }
        let steps = &self.steps;
        let hosts =
            steps.add_host.iter().map(|(name, it)| format!("{name}={}", short::host_address_text(*it)));
        let ulimits = steps
            .ulimit
            .iter()
            .map(|(name, it)| (name.clone(), pb::BuildUlimit { soft: it.soft, hard: it.hard }));
        pb::BuildStart {
            tags: self.tags.clone(),
            target: self.target.clone().unwrap_or_default(),
            args: args.collect(),
            labels: self.label.iter().cloned().collect(),
            platform: self.platform.clone().unwrap_or_default(),
            no_cache,
            no_cache_stages: stages
                .iter()
                .flat_map(|list| list.split_terminator(','))
                .map(Into::into)
                .collect(),
            max_age_ms: self.max_age.unwrap_or(0),
            pull: self.pull,
            gzip: self.gzip,
            network: steps.network.clone().unwrap_or_default(),
            allow_host_network: !steps.allow.is_empty(),
            extra_hosts: hosts.collect(),
            shell: steps.shell.then(Shell::options),
            memory_bytes: steps.memory.unwrap_or(0),
            nano_cpus: steps.cpus.unwrap_or(0),
            shm_bytes: steps.shm_size.unwrap_or(0),
            ulimits: ulimits.collect(),
            user_namespace: steps.userns == Some(Userns::Auto),
            ..Default::default()
        }
    }

    fn missing_context(&self) -> Failure {
        let help = match self.tags.last().and_then(|tag| tag.strip_suffix('.')) {
            Some("") => "-t needs a name before the context: `rswarm build -t NAME .`".into(),
            Some(tag) => format!("add a space before the dot: `rswarm build -t {tag} .`"),
            None => "add `.` to build the current directory".into(),
        };
        Failure::usage_error("the build context is missing").with_help(help)
    }

    fn render(&self, image: &pb::BuildResult) -> Result<String> {
        let row = Struct::new("image")
            .with("Digest", image.digest.as_str())
            .with("ID", image.image_id.as_str())
            .with("Platform", image.platform.as_str())
            .with("Reference", pinned_reference(image))
            .with("Size", image.size_bytes)
            .with("Tags", Value::List(image.tags.iter().map(|tag| tag.as_str().into()).collect()));
        let options = ListOptions { quiet: true, format: self.format.clone(), ..ListOptions::default() };
        RESULT.print(&[row], if self.quiet { "ID" } else { "Reference" }, &options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Build> {
        Ok(crate::parser::arguments(format!("build {line}").split(' '))?)
    }

    fn start(line: &str) -> Result<pb::BuildStart> {
        Ok(parse(line)?.job(&|name| (name == "SET").then(|| "v".into()))?.start)
    }

    #[test]
    fn a_bare_build_argument_comes_from_the_environment() {
        let start =
            start("--build-arg SET --build-arg UNSET --build-arg A=b=c --load --rm --force-rm .").unwrap();
        assert_eq!(format!("{:?}", start.args), r#"{"A": "b=c", "SET": "v"}"#);
    }

    #[test]
    fn no_cache_takes_a_boolean_or_stages() {
        for (line, all, stages) in [
            ("--no-cache .", true, ""),
            ("--no-cache=false .", false, ""),
            ("--no-cache-filter a --no-cache=b,c .", false, "a b c"),
        ] {
            let start = start(line).unwrap();
            assert_eq!((start.no_cache, start.no_cache_stages.join(" ").as_str()), (all, stages));
        }
    }

    #[test]
    fn mistakes_are_explained() {
        for (line, expected) in [
            ("-t friendlyhello.", "`rswarm build -t friendlyhello .`"),
            ("-f - -", "standard input"),
            ("--push .", "needs an image name"),
            ("--platform linux/amd64,linux/arm64 .", "one platform"),
        ] {
            let error = crate::failure::format_error(&start(line).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_output_is_a_pinned_reference_unless_quiet() {
        let image = pb::BuildResult {
            digest: "d".into(),
            image_id: "i".into(),
            tags: vec!["a:1".into()],
            ..Default::default()
        };
        let printed =
            [".", "-q .", "--format {{.Digest}} ."].map(|line| parse(line).unwrap().render(&image).unwrap());
        assert_eq!(printed, ["a:1@d\n", "i\n", "d\n"]);
    }
}
