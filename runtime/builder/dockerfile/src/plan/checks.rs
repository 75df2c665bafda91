//! Dockerfile lint checks. The rules have BuildKit's names, so that existing `# check=skip=…` directives apply to them.

use std::collections::BTreeSet;

use super::stages::Node;
use super::{Build, args};
use crate::diagnostic::{Diagnostics, closest_match, quote};
use crate::parse::{Command, CommandLine, Dockerfile, Instruction};
use crate::{Diagnostic, Lines};

const SECRET_WORDS: [&str; 10] =
    ["apikey", "auth", "credential", "credentials", "key", "passwd", "password", "pword", "secret", "token"];
const PUBLIC_WORDS: [&str; 3] = ["file", "public", "version"];
/// The maximum number of ARG names that are searched for a "did you mean" suggestion.
const CANDIDATES_MAX: usize = 200;

/// Runs the lint checks and returns their warnings, which become errors with `# check=error=true`.
pub fn run(build: &Build, file: &Dockerfile, nodes: &[Node]) -> Result<Vec<Diagnostic>, Vec<Diagnostic>> {
    let mut warnings = Diagnostics::default();
    let mut warn = |rule: &str, lines, message: String| {
        if !file.directives.skips(rule, lines) {
            warnings.push(lines, format!("{message} ({rule})"));
        }
    };
    let globals: BTreeSet<_> = file.globals.iter().flat_map(arg_names).collect();
    for node in nodes {
        for name in node.undefined.iter().filter(|name| !globals.contains(*name)) {
            let message =
                format!("{} is not defined; declare it with ARG before the first FROM", quote(name));
            warn("UndefinedArgInFrom", node.lines, message);
        }
    }
    for instruction in nodes.iter().flat_map(|node| node.body) {
        let (keyword, names) = match &instruction.command {
            Command::Env(pairs) => ("ENV", pairs.iter().map(|(name, _)| name.as_str()).collect()),
            Command::Cmd(CommandLine::Shell(text)) | Command::Entrypoint(CommandLine::Shell(text))
                if text.starts_with('[') && text.ends_with(']') =>
            {
                let message =
                    "this is not a JSON array, so a shell will run it; use double quotes and commas";
                warn("JSONArgsRecommended", instruction.lines, message.to_owned());
                continue;
            }
            _ => ("ARG", arg_names(instruction)),
        };
        for name in names.into_iter().filter(|name| looks_secret(name)) {
            let message = format!(
                "{keyword} {} is stored in the image; if it is a secret, use `RUN --mount=type=secret`",
                quote(name)
            );
            warn("SecretsUsedInArgOrEnv", instruction.lines, message);
        }
    }
    if file.directives.fails_on_warning {
        warnings.fail_if_any()?;
    }
    check_unused_args(build, file, nodes, &mut warnings);
    Ok(warnings.take())
}

fn check_unused_args(build: &Build, file: &Dockerfile, nodes: &[Node], warnings: &mut Diagnostics) {
    let written = file.globals.iter().chain(file.stages.iter().flat_map(|stage| &stage.instructions));
    let declared: BTreeSet<_> =
        written.chain(nodes.iter().flat_map(|node| &node.triggers)).flat_map(arg_names).collect();
    let candidates: Vec<_> = declared.iter().copied().take(CANDIDATES_MAX).collect();
    for name in build.options.args.keys() {
        let is_predefined = args::is_proxy(name)
            || [args::SOURCE_DATE_EPOCH, "BUILDKIT_CONTEXT_KEEP_GIT_DIR"].contains(&name.as_str())
            || build.globals.get(name).is_some();
        if is_predefined || declared.contains(name.as_str()) || warnings.is_full() {
            continue;
        }
        let fix = match closest_match(name, &candidates) {
            Some(other) => format!("did you mean {}?", quote(other)),
            None => "declare it with ARG".to_owned(),
        };
        warnings.push(Lines::default(), format!("the build argument {} is not used; {fix}", quote(name)));
    }
}

fn arg_names(instruction: &Instruction) -> Vec<&str> {
    match &instruction.command {
        Command::Arg(args) => args.iter().map(|(name, _)| name.as_str()).collect(),
        _ => Vec::new(),
    }
}

fn looks_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let has_any = |words: &[&str]| name.split('_').any(|word| words.contains(&word));
    has_any(&SECRET_WORDS) && !has_any(&PUBLIC_WORDS)
}
