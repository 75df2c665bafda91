//! Plans a build in two passes. The first finds the stages and images that the target needs; once the caller has
//! supplied those images, the second evaluates the instructions.

mod args;
mod checks;
mod copy;
mod mount;
mod names;
mod run;
mod stages;
mod state;
mod values;

use std::collections::BTreeMap;

use crate::diagnostic::{Diagnostics, quote};
use crate::expand::Variables;
use crate::limits::Budget;
use crate::parse::{self, Command};
use crate::{Config, Diagnostic, ImageName, Lines, Options, Plan, PlanOutcome, Source, Stage};
use stages::{Graph, Node};
use state::State;

/// Plans the build of a Dockerfile, or returns its errors in the order of their lines.
pub fn plan(
    dockerfile: &[u8],
    options: &Options,
    images: &BTreeMap<ImageName, Config>,
) -> Result<PlanOutcome, Vec<Diagnostic>> {
    let file = parse::parse(dockerfile)?;
    let mut errors = Diagnostics::default();
    let mut build = Build::new(options, file.directives.escape);
    build.globals = args::evaluate_globals(&build, &file, &mut errors);
    let source_date_epoch = errors.record(Lines::default(), args::source_date_epoch(&build)).flatten();
    let Graph { nodes, missing_images } = Graph::resolve(&build, &file, images, &mut errors);
    errors.fail_if_any()?;
    let warnings = checks::run(&build, &file, &nodes)?;
    if !missing_images.is_empty() {
        return Ok(PlanOutcome::NeedsImages(missing_images));
    }
    let mut stages = Vec::<Stage>::new();
    let mut states = Vec::<State>::new();
    for node in &nodes {
        let (state, platform) = match &node.base {
            Source::Stage(base) => (states[*base].inherit(), &stages[*base].platform),
            Source::Image(image) => (State::from_base(&build, images.get(image)), &node.platform),
            Source::Scratch | Source::Context(_) => (State::from_base(&build, None), &node.platform),
        };
        let Some(mut state) = errors.record(node.lines, state) else { break };
        stages.push(evaluate(node, platform.clone(), &mut state, &mut errors));
        states.push(state);
        if build.budget.is_exhausted() {
            break;
        }
    }
    errors.fail_if_any()?;
    let Some(mut state) = states.pop() else { return Err(errors.take()) };
    for (name, value) in &options.labels {
        state.insert("Labels", name, value.as_str().into());
    }
    let author = state.author.take();
    Ok(PlanOutcome::Complete(Plan {
        stages,
        config: state.into_config(),
        author,
        source_date_epoch,
        warnings,
    }))
}

/// Applies the instructions of `commit --change`. After an error, the configuration is unchanged.
pub fn apply_changes(config: &mut Config, changes: &[String]) -> Result<(), String> {
    let options = Options::default();
    let build = Build::new(&options, '\\');
    let mut state = State::new(&build, config)?;
    for change in changes {
        let invalid = |error: String| format!("invalid change {}: {error}", quote(change));
        for instruction in parse::parse_fragment(change).map_err(invalid)? {
            if matches!(
                instruction.command,
                Command::From(_)
                    | Command::Run(_)
                    | Command::Copy(_)
                    | Command::Arg(_)
                    | Command::Maintainer(_)
            ) {
                let allowed = "use CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, SHELL, STOPSIGNAL, \
                    USER, VOLUME or WORKDIR";
                return Err(invalid(allowed.to_owned()));
            }
            state.apply(&instruction, &Sources::new()).map_err(invalid)?;
        }
    }
    *config = state.into_config();
    Ok(())
}

/// Maps each name in a stage's `--from` flags and mount options to the stage, image or context that it refers to.
type Sources = BTreeMap<String, Source>;

/// The planning state that all stages of a build share.
struct Build<'a> {
    options: &'a Options,
    escape: char,
    /// The predefined ARGs, and those before the first FROM.
    globals: Variables,
    proxies: BTreeMap<String, &'a str>,
    budget: Budget,
}

impl<'a> Build<'a> {
    fn new(options: &'a Options, escape: char) -> Self {
        Self {
            options,
            escape,
            globals: Variables::default(),
            proxies: args::proxies(options),
            budget: Budget::default(),
        }
    }
}

fn evaluate(node: &Node, platform: String, state: &mut State, errors: &mut Diagnostics) -> Stage {
    let mut steps = Vec::new();
    for (at, instruction) in node.instructions().enumerate() {
        let mut step = state.apply(instruction, &node.sources);
        if at < node.triggers.len() {
            step = step.map_err(|error| format!("in the base's {}: {error}", quote(&instruction.title)));
        }
        steps.extend(errors.record(instruction.lines, step));
        if state.build.budget.is_exhausted() {
            break;
        }
    }
    Stage {
        name: node.name.clone(),
        lines: node.lines,
        base: node.base.clone(),
        platform,
        no_cache: node.no_cache,
        steps,
    }
}
