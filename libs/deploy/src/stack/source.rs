//! Reads Compose files from disk, along with all files that they reference.
//!
//! The translation in `formats` is pure: it reports which files it needs, and this module reads them.

use super::builtin::BuiltinStack;
use super::project::{self, Variables};
use crate::{Failure, Reporter, Warning};
use anyhow::{Context as _, Result};
use rswarm_control::model::FileReference;
use rswarm_formats::compose::{self, LoadResult, Project, load};
use rswarm_formats::files::{Declared, Diagnostic, ExistingObjects, Files, LocalPath, Outcome, ReadResult};
use rswarm_system::manifest::is_placeholder;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The maximum size of a Compose file or a file that it references. It is larger than the size limits of secrets and
/// configs.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The maximum length of a stack's origin (the list of Compose file names shown in its history), in bytes.
const ORIGIN_BYTES_MAX: usize = 512;
/// The file name that stands for standard input.
const STDIN_NAME: &str = "-";

/// The options that control how Compose files are interpreted.
#[derive(Clone, Debug, Default)]
pub struct FileOptions {
    /// Read variables from this file instead of `.env`.
    pub env_files: Vec<PathBuf>,
    /// Enable a profile, or `*` for all.
    pub profiles: Vec<String>,
    /// Use a built-in stack; any Compose files given are merged into it.
    pub builtin: Option<BuiltinStack>,
}

/// The files of a project.
#[derive(Clone, Debug)]
pub struct ProjectSource {
    /// The directory in which the command runs.
    working_dir: PathBuf,
    /// The directory of the first Compose file. Relative paths in the files are resolved against it.
    directory: PathBuf,
    /// Whether the caller has named the files, which were otherwise searched for.
    is_explicit: bool,
    options: compose::Options,
    files: Files,
    /// Notes about env files that have not been reported yet.
    pending_notes: Vec<Warning>,
    /// The built-in stack that the files are merged into.
    pub builtin: Option<BuiltinStack>,
}

impl ProjectSource {
    /// Reads the named Compose files, or the current directory's project if `explicit_paths` is empty.
    pub fn open(explicit_paths: &[PathBuf], options: &FileOptions) -> Result<Self> {
        let cwd = std::env::current_dir().context("cannot find the current directory")?;
        Self::find(explicit_paths, options, &process_environment(), cwd)
    }

    /// Reads the project in `directory` of the Git checkout at `root`, ignoring this process's environment variables.
    pub(crate) fn in_checkout(
        explicit_paths: &[PathBuf],
        options: &FileOptions,
        root: &Path,
        directory: PathBuf,
    ) -> Result<Self> {
        Ok(Self {
            working_dir: root.to_owned(),
            ..Self::find(explicit_paths, options, &Variables::new(), directory)?
        })
    }

    fn find(
        explicit_paths: &[PathBuf],
        options: &FileOptions,
        environment: &Variables,
        cwd: PathBuf,
    ) -> Result<Self> {
        let paths: Vec<PathBuf> = match explicit_paths {
            [] if options.builtin.is_some() => Vec::new(),
            [] => project::find_compose_files(&load_variables(environment, options, &cwd, &cwd)?.0, &cwd)?,
            explicit_paths => explicit_paths.iter().map(|path| cwd.join(path)).collect(),
        };
        let stdin = cwd.join(STDIN_NAME);
        let first = paths.first().filter(|path| **path != stdin).and_then(|path| path.parent());
        let directory = first.unwrap_or(&cwd).to_owned();
        let (variables, notes) = load_variables(environment, options, &directory, &cwd)?;
        let env_profiles =
            project::non_empty_variable(&variables, "COMPOSE_PROFILES").unwrap_or_default().split(',');
        let profiles = env_profiles.filter(|profile| !profile.is_empty()).map(str::to_owned);
        let profiles = options.profiles.iter().cloned().chain(profiles).collect();
        let mut files = Files { variables, ..Files::default() };
        let builtin = options.builtin;
        let mut names: Vec<String> =
            builtin.iter().map(|builtin| builtin.add_to(&mut files.contents)).collect();
        for path in &paths {
            let (name, text) = if *path == stdin {
                (STDIN_NAME.to_owned(), read_limited(std::io::stdin()))
            } else {
                let name = path.strip_prefix(&directory).unwrap_or(path).to_string_lossy().into_owned();
                (name, File::open(path).map_err(|error| error.to_string()).and_then(read_limited))
            };
            let text = text.map_err(|reason| {
                Failure::general(format!("cannot read {}: {reason}", display_path(&cwd, path)))
            })?;
            files.contents.insert(name.clone(), text);
            names.push(name);
        }
        let options = compose::Options { files: names, profiles, can_build: true, ..Default::default() };
        let is_explicit = !explicit_paths.is_empty() || builtin.is_some();
        Ok(Self { working_dir: cwd, directory, is_explicit, options, files, pending_notes: notes, builtin })
    }

    /// The project name. In order of precedence: the built-in stack's name, `COMPOSE_PROJECT_NAME`, `name` in the
    /// Compose files, or the directory name.
    pub fn name(&mut self, reporter: &mut dyn Reporter) -> Result<String> {
        self.resolve_name_with(|source| {
            // Skip the full load if the files have no `name`: interpolation may need `COMPOSE_PROJECT_NAME`, which is
            // not set yet.
            if let Ok(Ok(Project { name: None, .. })) = source.try_load(load::load_unresolved) {
                return Ok(None);
            }
            Ok(source.load(reporter)?.name)
        })
    }

    /// The project name and the keys of all its services, even if variables are missing. Reports nothing.
    pub fn name_and_services(&mut self) -> Option<(String, BTreeSet<String>)> {
        self.options.profiles.insert("*".to_owned());
        let mut load = |load: fn(&Files, &compose::Options) -> LoadResult| self.try_load(load).ok()?.ok();
        let project = load(load::load).or_else(|| load(load::load_unresolved))?;
        let keys = project.root.get("services")?.entries().iter().map(|(key, _)| key.name.clone()).collect();
        Some((self.resolve_name_with(|_| Ok(project.name)).ok()?, keys))
    }

    /// Whether these are known to be the files of the project `name`, rather than those of a directory in which a
    /// command about it happens to run.
    pub fn belongs_to(&mut self, name: &str) -> bool {
        self.is_explicit || self.name(&mut Vec::<Warning>::new()).is_ok_and(|own| own == name)
    }

    /// The `container_name` of each enabled service that has one, by the service's full name. Invalid files have none.
    pub fn container_names(&mut self, project: &str) -> BTreeMap<String, String> {
        self.set_name(project);
        let Ok(loaded) = self.load(&mut Vec::<Warning>::new()) else { return BTreeMap::new() };
        let services = loaded.root.get("services").into_iter().flat_map(|services| services.entries());
        let names = services.filter_map(|(key, service)| {
            let name = service.get("container_name")?.text()?;
            Some((compose::service_name(project, &key.name), name.to_owned()))
        });
        names.collect()
    }

    /// Makes later loads include these services, regardless of their profiles.
    pub fn enable_services(&mut self, keys: &[String]) {
        self.options.services.extend(keys.iter().cloned());
    }

    /// Sets the project name, which the files can use as a variable.
    pub fn set_name(&mut self, name: &str) {
        self.options.name = Some(name.to_owned());
        self.files.variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.to_owned());
    }

    fn resolve_name_with(
        &mut self,
        in_files: impl FnOnce(&mut Self) -> Result<Option<String>>,
    ) -> Result<String> {
        // `COMPOSE_PROJECT_NAME` refers to the current directory's project, so a built-in stack ignores it.
        if let Some(builtin) = self.builtin {
            return Ok(builtin.name().to_owned());
        }
        if let Some(name) = project::non_empty_variable(&self.files.variables, "COMPOSE_PROJECT_NAME") {
            return Ok(project::validate_name(name)?.to_owned());
        }
        if let Some(name) = in_files(self)? {
            return Ok(name);
        }
        self.directory_name().ok_or_else(|| {
            let failure = Failure::general("cannot derive a project name from the files or their directory");
            failure.with_help("add `name:` to the file, or set COMPOSE_PROJECT_NAME").into()
        })
    }

    /// Whether no project name can be determined.
    pub fn is_nameless(&mut self) -> bool {
        self.directory_name().is_none()
            && self
                .resolve_name_with(|source| Ok(source.try_load(load::load)?.ok().and_then(|it| it.name)))
                .is_err()
    }

    fn directory_name(&self) -> Option<String> {
        let directory = fs::canonicalize(&self.directory).unwrap_or_else(|_| self.directory.clone());
        Some(project::normalize_name(&directory.file_name()?.to_string_lossy()))
            .filter(|name| !name.is_empty())
    }

    /// Loads and merges the Compose files. The caller is responsible for reporting the returned project's diagnostics.
    pub fn load(&mut self, reporter: &mut dyn Reporter) -> Result<Project> {
        self.load_with(reporter, load::load)
    }

    /// Like [`load`](Self::load), with a different loader function.
    pub fn load_with(
        &mut self,
        reporter: &mut dyn Reporter,
        load: fn(&Files, &compose::Options) -> LoadResult,
    ) -> Result<Project> {
        self.report_notes(reporter)?;
        match self.try_load(load)? {
            Ok(project) => Ok(project),
            Err(diagnostics) => {
                self.report_diagnostics(reporter, &diagnostics)?;
                Err(Failure::general("cannot load the Compose files").into())
            }
        }
    }

    fn try_load(
        &mut self,
        load: fn(&Files, &compose::Options) -> LoadResult,
    ) -> Result<Result<Project, Vec<Diagnostic>>> {
        self.load_until_complete(|files, options| match load(files, options) {
            LoadResult::Done(project) => Ok(Ok(*project)),
            LoadResult::Rejected(diagnostics) => Ok(Err(diagnostics)),
            LoadResult::Needs(names) => Err(names),
        })
    }

    /// Translates the Compose files into the objects of the stack `name`, and reports the diagnostics.
    pub fn load_declared(&mut self, reporter: &mut dyn Reporter, name: &str) -> Result<Declared> {
        self.report_notes(reporter)?;
        let declared = self.read(name)?;
        self.report_diagnostics(reporter, &declared.diagnostics)?;
        Ok(declared)
    }

    /// Like [`load_declared`](Self::load_declared), but skips rejected objects and reports nothing.
    pub fn read(&mut self, name: &str) -> Result<Declared> {
        self.set_name(name);
        self.load_until_complete(|files, options| match compose::read(files, options) {
            ReadResult::Done(declared) => Ok(declared),
            ReadResult::Needs(names) => Err(names),
        })
    }

    /// Makes later loads take these existing cluster objects into account.
    pub fn set_existing(&mut self, existing: ExistingObjects) {
        self.files.existing = existing;
    }

    /// Copies the owner and permissions of each mounted file from its `deployed` version, because Git stores only the
    /// executable bit.
    pub(super) fn inherit_file_metadata(&mut self, stack: &str, deployed: &[&FileReference]) {
        for (path, local) in &mut self.files.local_paths {
            let name = compose::file_object_name(&format!("{stack}_"), path);
            if let LocalPath::File { mode, uid, gid } = local
                && let Some(previous) = deployed.iter().find(|file| file.name == name)
            {
                *uid = previous.uid;
                *gid = previous.gid;
                *mode = match (previous.mode & 0o100 != 0, *mode & 0o100 != 0) {
                    (false, true) => previous.mode | ((previous.mode & 0o444) >> 2),
                    (true, false) => previous.mode & !0o111,
                    _ => previous.mode,
                };
            }
        }
    }

    /// Serializes the Compose inputs so that the web UI can edit and redeploy the stack; `None` if they cannot be
    /// stored.
    pub(super) fn to_stored(&self, name: &str, declared: &Declared) -> Option<Vec<u8>> {
        super::stored::StoredSource::capture(name, &self.files, &self.options, declared)?.encode(declared)
    }

    /// The canonical paths of the files that have been read.
    pub(crate) fn loaded_files(&self) -> impl Iterator<Item = PathBuf> {
        self.files.contents.keys().filter_map(|name| self.directory.join(name).canonicalize().ok())
    }

    /// Whether a config or secret with these bytes comes from a file, rather than from `content` or `environment`.
    pub(super) fn is_file_content(&self, bytes: &[u8]) -> bool {
        // An unset variable would match any empty file.
        !bytes.is_empty() && self.files.contents.values().any(|file| file == bytes)
    }

    /// The value of a variable in the environment or the env files.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.files.variables.get(name).map(String::as_str)
    }

    /// The base directory for relative paths in the Compose files.
    pub fn base_directory(&self) -> &Path {
        &self.directory
    }

    /// The comma-separated Compose file names, recorded as the origin in the stack's history.
    pub fn format_file_names(&self) -> String {
        let names: Vec<String> = self.options.files.iter().map(|name| self.display_path(name)).collect();
        let mut origin = names.join(", ");
        origin.truncate(origin.floor_char_boundary(ORIGIN_BYTES_MAX));
        origin
    }

    /// Calls `read` repeatedly, loading the files that it asks for, until it needs no more.
    fn load_until_complete<T>(
        &mut self,
        read: impl Fn(&Files, &compose::Options) -> Result<T, BTreeSet<String>>,
    ) -> Result<T> {
        loop {
            let needed = match read(&self.files, &self.options) {
                Ok(done) => return Ok(done),
                Err(needed) => needed,
            };
            let mut is_new = false;
            for name in needed {
                if self.files.contents.contains_key(&name) || self.files.missing.contains_key(&name) {
                    continue;
                }
                is_new = true;
                let path = self.directory.join(&name);
                self.files.local_paths.extend(local_path_kind(&path).map(|local| (name.clone(), local)));
                match read_regular_file(&path) {
                    Ok(text) => drop(self.files.contents.insert(name, text)),
                    Err(why) => drop(self.files.missing.insert(name, why)),
                }
            }
            if !is_new {
                return Err(Failure::general("the Compose files have circular references").into());
            }
        }
    }

    /// Reports the notes about env files, once.
    pub(super) fn report_notes(&mut self, reporter: &mut dyn Reporter) -> Result<()> {
        Ok(reporter.warn_all(std::mem::take(&mut self.pending_notes))?)
    }

    /// Reports the notes about the files, and returns an error that lists everything that was rejected.
    pub fn report_diagnostics(&self, reporter: &mut dyn Reporter, diagnostics: &[Diagnostic]) -> Result<()> {
        for note in self.diagnostic_lines(diagnostics, Outcome::Noted) {
            reporter.warn(Warning::Compose(note))?;
        }
        let rejected = self.diagnostic_lines(diagnostics, Outcome::Rejected);
        match rejected.as_slice() {
            [] => Ok(()),
            [one] => Err(Failure::general(one).into()),
            all => {
                let all = all.join("\n  ");
                Err(Failure::general(format!(
                    "the Compose files contain invalid or unsupported settings:\n  {all}"
                ))
                .into())
            }
        }
    }

    /// The diagnostics with this outcome, without duplicates.
    fn diagnostic_lines(&self, diagnostics: &[Diagnostic], outcome: Outcome) -> Vec<String> {
        let matching = diagnostics.iter().filter(|diagnostic| diagnostic.outcome == outcome);
        let with_paths = matching
            .map(|diagnostic| Diagnostic { file: self.display_path(&diagnostic.file), ..diagnostic.clone() });
        let mut lines: Vec<String> = with_paths.map(|diagnostic| diagnostic.to_string()).collect();
        lines.dedup();
        lines
    }

    /// A file's name for display to the user.
    fn display_path(&self, name: &str) -> String {
        if name == STDIN_NAME {
            return "standard input".to_owned();
        }
        display_path(&self.working_dir, &self.directory.join(name))
    }
}

/// A path, relative to the current directory if it is inside it.
fn display_path(cwd: &Path, path: &Path) -> String {
    path.strip_prefix(cwd).unwrap_or(path).display().to_string()
}

fn process_environment() -> Variables {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    std::env::vars_os().filter_map(text).collect()
}

/// Loads the interpolation variables for a directory's Compose files, with notes about unset ones. The environment
/// takes precedence over env files.
fn load_variables(
    environment: &Variables,
    options: &FileOptions,
    directory: &Path,
    cwd: &Path,
) -> Result<(Variables, Vec<Warning>)> {
    let default_env_file = directory.join(".env");
    let files = match options.env_files.as_slice() {
        [] if default_env_file.is_file() => vec![default_env_file],
        [] => Vec::new(),
        named => named.iter().map(|path| cwd.join(path)).collect(),
    };
    let mut variables = Variables::new();
    let mut notes = Vec::new();
    for path in files {
        let make_failure = |reason: &dyn std::fmt::Display| {
            Failure::general(format!("{}: {reason}", display_path(cwd, &path)))
        };
        let text = read_regular_file(&path).map_err(|reason| make_failure(&reason))?;
        // Values may refer to variables of earlier files, and of the environment.
        let defined = [&variables, environment].into_iter().flatten();
        let defined: Variables = defined.map(|(name, value)| (name.clone(), value.clone())).collect();
        let mut unset = Vec::new();
        variables.extend(
            load::parse_reporting_unset(&text, &defined, &mut unset)
                .map_err(|reason| make_failure(&reason))?,
        );
        notes.extend(
            unset.into_iter().map(|line| Warning::UnsetVariable { file: display_path(cwd, &path), line }),
        );
    }
    variables.extend(environment.clone());
    Ok((variables, notes))
}

/// Reads a file that another file refers to. It must be a regular file, because reading a pipe would block.
fn read_regular_file(path: &Path) -> Result<Vec<u8>, String> {
    let metadata = fs::metadata(path).map_err(|error| error.to_string())?;
    if !metadata.is_file() {
        return Err("not a regular file".to_owned());
    }
    File::open(path).map_err(|error| error.to_string()).and_then(read_limited)
}

/// Classifies the source of a bind mount as a file, a directory, an empty directory or absent; `None` if it cannot be
/// mounted.
pub(super) fn local_path_kind(path: &Path) -> Option<LocalPath> {
    let is_placeholder = |entry: fs::DirEntry| entry.file_name().to_str().is_some_and(is_placeholder);
    match fs::metadata(path) {
        Ok(it) if it.is_file() => Some(LocalPath::File { mode: it.mode(), uid: it.uid(), gid: it.gid() }),
        Ok(it) if it.is_dir() => {
            let is_empty =
                fs::read_dir(path).is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(is_placeholder)));
            Some(if is_empty { LocalPath::Empty } else { LocalPath::Directory })
        }
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Some(LocalPath::Absent),
        Ok(_) | Err(_) => None,
    }
}

fn read_limited(from: impl Read) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    from.take(FILE_BYTES_MAX + 1).read_to_end(&mut text).map_err(|error| error.to_string())?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("the file exceeds {} MiB", FILE_BYTES_MAX >> 20));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_formats::note::FieldPath;

    fn opened(directory: &Path, named: &[&str]) -> ProjectSource {
        let named: Vec<PathBuf> = named.iter().map(PathBuf::from).collect();
        let environment = Variables::from([("COMPOSE_PROFILES".to_owned(), "debug,".to_owned())]);
        let options = FileOptions { profiles: vec!["test".to_owned()], ..FileOptions::default() };
        ProjectSource::find(&named, &options, &environment, directory.to_owned())
            .expect("the files are there")
    }

    #[test]
    fn files_are_read_until_none_is_missing() {
        let cwd = tempfile::tempdir().expect("a directory");
        fs::create_dir(cwd.path().join("shop")).expect("a directory");
        for (name, text) in [("shop/compose.yaml", "a"), ("shop/web.conf", "b"), ("other.yaml", "c")] {
            fs::write(cwd.path().join(name), text).expect("a file");
        }
        let mut source = opened(cwd.path(), &["shop/compose.yaml", "other.yaml"]);
        let other = cwd.path().join("other.yaml").display().to_string();
        assert_eq!(source.options.files, ["compose.yaml", &other]);
        assert_eq!(source.options.profiles, BTreeSet::from(["debug".to_owned(), "test".to_owned()]));
        assert_eq!(source.format_file_names(), "shop/compose.yaml, other.yaml");

        // Each file refers to the next one.
        let chain = ["web.conf", "..", "missing"];
        let read = source.load_until_complete(|files, _| {
            let is_known = |name: &str| files.contents.contains_key(name) || files.missing.contains_key(name);
            match chain.into_iter().find(|name| !is_known(name)) {
                Some(next) => Err(BTreeSet::from([next.to_owned()])),
                None => Ok(files.clone()),
            }
        });
        let files = read.expect("it comes to an end");
        assert_eq!(files.contents["web.conf"], b"b");
        assert_eq!(files.missing[".."], "not a regular file");
        assert!(files.missing["missing"].contains("No such file"), "{:?}", files.missing);
        let endless =
            source.load_until_complete(|_, _| Err::<(), _>(BTreeSet::from(["web.conf".to_owned()])));
        assert!(endless.expect_err("it would never end").to_string().contains("circular references"));
    }

    #[test]
    fn a_built_in_stack_does_not_belong_to_the_project_of_the_directory() {
        let cwd = tempfile::tempdir().expect("a directory");
        fs::write(cwd.path().join("compose.yaml"), "name: shop\n").expect("a file");
        fs::write(cwd.path().join("mine.yaml"), "services:\n").expect("a file");
        let options = FileOptions { builtin: Some(BuiltinStack::Monitoring), ..FileOptions::default() };
        let environment = Variables::from([("COMPOSE_PROJECT_NAME".to_owned(), "shop".to_owned())]);
        for (named, origin) in [
            (vec![], "built-in/monitoring/compose.yaml"),
            (vec![PathBuf::from("mine.yaml")], "built-in/monitoring/compose.yaml, mine.yaml"),
        ] {
            let source = ProjectSource::find(&named, &options, &environment, cwd.path().to_owned());
            let source = source.expect("the files are there");
            assert_eq!(source.builtin.map(BuiltinStack::name), Some("monitoring"));
            assert_eq!(source.format_file_names(), origin);
        }
    }

    #[test]
    fn a_dollar_sign_in_a_value_is_noted() {
        let cwd = tempfile::tempdir().expect("a directory");
        for (name, text) in [("compose.yaml", "services:\n"), (".env", "A=1\nPASSWORD=pa$word\n")] {
            fs::write(cwd.path().join(name), text).expect("a file");
        }
        let source = opened(cwd.path(), &[]);
        assert_eq!(source.pending_notes.len(), 1);
        assert!(
            source.pending_notes[0].to_string().starts_with(".env:2: `$` refers to an unset variable"),
            "{:?}",
            source.pending_notes
        );
    }

    #[test]
    fn diagnostics_use_the_file_names_that_the_user_gave() {
        let cwd = tempfile::tempdir().expect("a directory");
        fs::create_dir(cwd.path().join("shop")).expect("a directory");
        fs::write(cwd.path().join("shop/compose.yaml"), "").expect("a file");
        let source = opened(cwd.path(), &["shop/compose.yaml"]);
        let diagnostic = |line: usize, outcome: Outcome, text: &str| Diagnostic {
            file: "compose.yaml".to_owned(),
            line,
            field_path: FieldPath::default(),
            outcome,
            text: text.to_owned(),
        };
        let noted = diagnostic(3, Outcome::Noted, "it has no effect");
        let diagnostics = [noted.clone(), noted, diagnostic(4, Outcome::Applied, "service web")];
        assert_eq!(
            source.diagnostic_lines(&diagnostics, Outcome::Noted),
            ["shop/compose.yaml:3: it has no effect"]
        );
        assert!(source.diagnostic_lines(&diagnostics, Outcome::Rejected).is_empty());
    }
}
