//! Plans COPY and ADD instructions.

use super::Sources;
use super::state::State;
use crate::diagnostic::quote;
use crate::expand::Expander;
use crate::parse::{CopyCommand, parse_bool};
use crate::{Copy, CopySource, GitUrl, IgnoreRules, Source, glob, path};

/// Returns the history entry and the operation.
pub fn plan(state: &State, command: &CopyCommand, from: &Sources) -> Result<(String, Copy), String> {
    let optional = |text| state.expand(text).map(|value| Some(value).filter(|value| !value.is_empty()));
    let chown = optional(&command.chown)?;
    let chmod = optional(&command.chmod)?;
    let checksum = optional(&command.checksum)?;
    if checksum.is_some() && command.paths.len() != 1 {
        return Err("--checksum needs exactly one URL; use one ADD for each source".to_owned());
    }
    IgnoreRules::new(&command.excludes).map_err(|error| format!("--exclude: {error}"))?;
    let mut history = vec![if command.is_add { "ADD" } else { "COPY" }.to_owned()];
    history.extend(command.parents.then(|| "--parents".to_owned()));
    history.extend(chown.iter().map(|owner| format!("--chown={owner}")));
    history.extend(chmod.iter().map(|mode| format!("--chmod={mode}")));
    let mut sources = Vec::new();
    for path in &command.paths {
        let path = state.expand(path)?;
        state.build.budget.spend(size_of::<CopySource>())?;
        sources.push(parse_source(command, &path, checksum.as_deref())?);
        history.push(redact(&path));
    }
    for heredoc in &command.heredocs {
        let mut content = heredoc.content();
        if heredoc.expands_variables {
            let expanded = Expander::for_heredoc(&state.variables, &state.build.budget).expand(&content)?;
            content = expanded;
        }
        sources.push(CopySource::Heredoc { name: heredoc.file_name()?.to_owned(), content });
        history.push(format!("<<{}", heredoc.name));
    }
    let written = state.expand(&command.destination)?;
    let mut destination = state.absolute(&written)?;
    if destination != "/" && matches!(written.rsplit('/').next(), Some("" | ".")) {
        destination.push('/');
    }
    history.push(written);
    let copy = Copy {
        from: from.get(&command.from).cloned().unwrap_or(Source::Context(String::new())),
        sources,
        destination,
        chown,
        // `--chmod` disables `--link`, as in BuildKit. Dockerfiles rely on this to copy into existing directories.
        link: command.link && chmod.is_none(),
        chmod: chmod.map(|mode| mode.parse()).transpose()?,
        parents: command.parents,
        excludes: command.excludes.clone(),
    };
    Ok((history.join(" "), copy))
}

fn parse_source(command: &CopyCommand, text: &str, checksum: Option<&str>) -> Result<CopySource, String> {
    // In COPY and ADD, `github.com/…` is a directory in the build context, not a Git URL.
    let git = GitUrl::parse(text).filter(|_| !text.starts_with("github.com/"));
    let is_remote = git.is_some() || text.starts_with("http://") || text.starts_with("https://");
    match git {
        _ if is_remote && !command.is_add => {
            Err(format!("COPY cannot download {}; use ADD", quote(&redact(text))))
        }
        Some(git) => parse_git_source(&git, checksum, command.keep_git_dir),
        None if is_remote => Ok(CopySource::Url {
            url: text.to_owned(),
            checksum: checksum.map(parse_digest).transpose()?,
            unpack: command.unpack.unwrap_or(false),
        }),
        None if checksum.is_some() => {
            Err("--checksum applies only to URLs and Git repositories; remove it".to_owned())
        }
        None => Ok(CopySource::Path {
            pattern: parse_pattern(text, command.parents)?,
            unpack: command.unpack.unwrap_or(command.is_add),
        }),
    }
}

fn parse_pattern(text: &str, parents: bool) -> Result<String, String> {
    path::validate(text)?;
    if glob::has_wildcards(text) {
        glob::compile(text, false)?;
    }
    let Some((root, subpath)) = text.split_once("/./").filter(|_| parents) else {
        return Ok(path::relative(text));
    };
    Ok(match (path::relative(root).as_str(), path::relative(subpath).as_str()) {
        (".", subpath) => subpath.to_owned(),
        (root, ".") => format!("{root}/./"),
        (root, subpath) => format!("{root}/./{subpath}"),
    })
}

/// Converts a Git URL to a copy source, turning its query parameters into the URL fragment and the source's fields.
fn parse_git_source<'a>(
    git: &'a GitUrl,
    mut checksum: Option<&'a str>,
    mut keep_git_dir: Option<bool>,
) -> Result<CopySource, String> {
    let (remote, query) = git.remote.split_once('?').unwrap_or((&git.remote, ""));
    for parameter in query.split_terminator('&') {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, "true"));
        let is_accepted = match name {
            "checksum" | "commit" => *checksum.get_or_insert(value) == value,
            "keep-git-dir" => parse_bool(value).map(|keep| *keep_git_dir.get_or_insert(keep) == keep)?,
            _ => false,
        };
        if !is_accepted {
            return Err(format!(
                "the Git URL parameter {} is unsupported or conflicts with another; remove it",
                quote(name)
            ));
        }
    }
    if let Some(checksum) = checksum.filter(|text| !is_hexadecimal(text)) {
        return Err(format!("invalid checksum {}; for a Git repository, use a commit hash", quote(checksum)));
    }
    let url = match (git.reference.as_str(), git.directory.as_str()) {
        ("", "") => remote.to_owned(),
        (reference, "") => format!("{remote}#{reference}"),
        (reference, directory) => format!("{remote}#{reference}:{directory}"),
    };
    Ok(CopySource::Git {
        url,
        checksum: checksum.map(str::to_ascii_lowercase),
        keep_git_dir: keep_git_dir.unwrap_or(false),
    })
}

fn parse_digest(text: &str) -> Result<String, String> {
    let (algorithm, digits) = text.split_once(':').unwrap_or_default();
    match (algorithm, digits.len()) {
        ("sha256", 64) | ("sha384", 96) | ("sha512", 128) if is_hexadecimal(digits) => {
            Ok(text.to_ascii_lowercase())
        }
        _ => Err(format!("invalid checksum {}; write `sha256:` and 64 hexadecimal digits", quote(text))),
    }
}

fn is_hexadecimal(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Hides the credentials in an HTTP URL.
fn redact(source: &str) -> String {
    if let Some((scheme @ ("http" | "https"), rest)) = source.split_once("://")
        && let Some(at) = rest.split('/').next().and_then(|authority| authority.rfind('@'))
    {
        return format!("{scheme}://xxxxx{}", &rest[at..]);
    }
    source.to_owned()
}
