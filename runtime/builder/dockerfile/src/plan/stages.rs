//! Resolves names to stages, contexts and images, and sorts the stages that the target needs topologically. Other
//! stages are never looked at, so their images need not exist.

use std::collections::{BTreeMap, BTreeSet};

use super::{Build, Sources, names, values};
use crate::diagnostic::{Diagnostics, quote, summarize, unknown_value_message};
use crate::expand::Expander;
use crate::limits::{IMAGES_MAX, INSTRUCTIONS_MAX};
use crate::parse::{self, Command, Dockerfile, Instruction, StageDefinition};
use crate::{Config, ImageName, Lines, Source};

pub struct Graph<'a> {
    /// The needed stages in topological order, ending with the target. [`Source::Stage`] is an index into this list.
    pub nodes: Vec<Node<'a>>,
    pub missing_images: Vec<(ImageName, Lines)>,
}

/// A stage whose references are resolved.
pub struct Node<'a> {
    pub name: String,
    pub lines: Lines,
    pub base: Source,
    pub platform: String,
    pub no_cache: bool,
    /// The variables in FROM that have no value.
    pub undefined: BTreeSet<&'a str>,
    pub triggers: Vec<Instruction>,
    pub body: &'a [Instruction],
    pub sources: Sources,
    /// The stages that remain to be visited, each with the instruction that needs it.
    unvisited: BTreeMap<usize, Lines>,
}

impl Node<'_> {
    pub fn instructions(&self) -> impl Iterator<Item = &Instruction> {
        self.triggers.iter().chain(self.body)
    }
}

impl<'a> Graph<'a> {
    /// Builds the dependency graph of the target stage. The result is valid only if nothing was added to `errors`.
    pub fn resolve(
        build: &'a Build,
        file: &'a Dockerfile,
        images: &'a BTreeMap<ImageName, Config>,
        errors: &mut Diagnostics,
    ) -> Self {
        let options = build.options;
        let mut resolver = Resolver {
            build,
            stages: &file.stages,
            images,
            contexts: options
                .contexts
                .iter()
                .map(|context| (names::familiar_name(context.0), context))
                .collect(),
            used_images: BTreeMap::new(),
            no_cache: BTreeSet::new(),
            instruction_count: file.stages.iter().map(|stage| stage.instructions.len()).sum(),
        };
        for name in &options.no_cache_stages {
            if !errors.is_full() {
                let index = errors.record(Lines::default(), resolver.select("--no-cache stage", name));
                resolver.no_cache.extend(index);
            }
        }
        let target = match &options.target {
            Some(name) => errors.record(Lines::default(), resolver.select("target stage", name)),
            None => file.stages.len().checked_sub(1),
        };
        let nodes = target.map(|target| resolver.sort(target, errors)).unwrap_or_default();
        let mut missing_images: Vec<_> =
            resolver.used_images.into_iter().filter(|(image, _)| !images.contains_key(image)).collect();
        missing_images.sort_by_key(|(_, lines)| lines.first);
        Self { nodes, missing_images }
    }
}

struct Resolver<'a> {
    build: &'a Build<'a>,
    stages: &'a [StageDefinition],
    images: &'a BTreeMap<ImageName, Config>,
    contexts: BTreeMap<&'a str, (&'a String, &'a Option<String>)>,
    used_images: BTreeMap<ImageName, Lines>,
    no_cache: BTreeSet<usize>,
    instruction_count: usize,
}

impl<'a> Resolver<'a> {
    /// Sorts the stages topologically with a depth-first search, and converts stage indexes from Dockerfile order to
    /// plan order.
    fn sort(&mut self, target: usize, errors: &mut Diagnostics) -> Vec<Node<'a>> {
        let mut nodes = Vec::new();
        let mut positions = BTreeMap::new();
        let mut path = vec![(target, self.visit(target, errors))];
        while !self.build.budget.is_exhausted()
            && let Some((index, mut node)) = path.pop()
        {
            let Some((next, lines)) = node.unvisited.pop_first() else {
                for source in node.sources.values_mut().chain([&mut node.base]) {
                    if let Source::Stage(stage) = source
                        && let Some(position) = positions.get(stage)
                    {
                        *stage = *position;
                    }
                }
                positions.insert(index, nodes.len());
                nodes.push(node);
                continue;
            };
            path.push((index, node));
            if let Some(start) = path.iter().position(|(index, _)| *index == next) {
                if errors.is_full() {
                    break;
                }
                let cycle: Vec<_> =
                    path[start..].iter().chain([&path[start]]).map(|(_, node)| node.name.as_str()).collect();
                errors.push(
                    lines,
                    format!(
                        "circular dependency between stages: {}; remove one reference",
                        summarize(&cycle.join(" -> "))
                    ),
                );
            } else if !positions.contains_key(&next) {
                path.push((next, self.visit(next, errors)));
            }
        }
        nodes
    }

    fn visit(&mut self, index: usize, errors: &mut Diagnostics) -> Node<'a> {
        let stage = &self.stages[index];
        let mut node = Node {
            name: summarize(&self.name(index)),
            lines: stage.lines,
            base: Source::Scratch,
            platform: self.build.options.target_platform.clone(),
            no_cache: self.no_cache.contains(&index),
            undefined: BTreeSet::new(),
            triggers: Vec::new(),
            body: self.body(index),
            sources: Sources::new(),
            unvisited: BTreeMap::new(),
        };
        let mut expander = Expander::new(&self.build.globals, &self.build.budget, self.build.escape);
        let result = self.resolve_base(index, &mut node, &mut expander).map_err(|error| {
            match expander.undefined.first() {
                Some(name) => format!(
                    "{error}; {} has no value, so set it with ARG before the first FROM or with --build-arg",
                    quote(name)
                ),
                None => error,
            }
        });
        errors.record(stage.lines, result);
        node.undefined = expander.undefined;
        if !self.is_replaced_by_context(index) {
            node.triggers =
                errors.record(stage.lines, self.triggers(&node.base, stage.lines)).unwrap_or_default();
        }
        if let Source::Stage(base) = node.base {
            node.unvisited.insert(base, stage.lines);
        }
        for instruction in node.triggers.iter().chain(node.body) {
            let lines = instruction.lines;
            for name in instruction.references() {
                let Some(source) = errors.record(lines, self.resolve_from(name, lines)) else { continue };
                if let Source::Stage(stage) = source {
                    node.unvisited.entry(stage).or_insert(lines);
                }
                node.sources.insert(name.to_owned(), source);
            }
        }
        node
    }

    fn resolve_base(
        &mut self,
        index: usize,
        node: &mut Node,
        expander: &mut Expander<'a>,
    ) -> Result<(), String> {
        let from = &self.stages[index].from;
        if !from.platform.is_empty() {
            node.platform =
                names::parse_platform(&expander.expand(&from.platform)?, &self.build.options.build_platform)?;
        }
        if self.is_replaced_by_context(index) {
            node.base = self.resolve_external(&self.name(index), &node.platform, node.lines)?;
            return Ok(());
        }
        let base = expander.expand(&from.base)?;
        // Search only earlier stages, so that the base in `FROM node AS node` is the image.
        node.base = match find_stage(&self.stages[..index], &base) {
            Some(stage) => Source::Stage(stage),
            None => self.resolve_external(&base, &node.platform, node.lines)?,
        };
        Ok(())
    }

    fn resolve_from(&mut self, name: &str, lines: Lines) -> Result<Source, String> {
        match name.parse().ok().or_else(|| find_stage(self.stages, name)) {
            Some(index) if index < self.stages.len() => Ok(Source::Stage(index)),
            Some(index) => Err(format!(
                "there is no stage {index}; stages are numbered from 0 to {}",
                self.stages.len() - 1
            )),
            None => self.resolve_external(name, &self.build.options.target_platform, lines),
        }
    }

    fn resolve_external(&mut self, name: &str, platform: &str, lines: Lines) -> Result<Source, String> {
        let reference = match self.contexts.get(names::familiar_name(name)).filter(|_| name != "scratch") {
            Some((name, None)) => return Ok(Source::Context((*name).clone())),
            Some((_, Some(reference))) => reference,
            None => name,
        };
        if reference == "scratch" {
            return Ok(Source::Scratch);
        }
        names::check_reference(reference)?;
        let image = ImageName { reference: reference.to_owned(), platform: platform.to_owned() };
        if self.used_images.len() == IMAGES_MAX && !self.used_images.contains_key(&image) {
            return Err(format!("the build reads more than {IMAGES_MAX} images; split the Dockerfile"));
        }
        self.used_images.entry(image.clone()).or_insert(lines);
        Ok(Source::Image(image))
    }

    fn triggers(&mut self, base: &Source, lines: Lines) -> Result<Vec<Instruction>, String> {
        let recorded = |instruction: &'a Instruction| match &instruction.command {
            Command::Onbuild(text) => Some(text.as_str()),
            _ => None,
        };
        let texts = match base {
            Source::Stage(index) => self.body(*index).iter().filter_map(recorded).collect(),
            Source::Image(image) => {
                self.images.get(image).map(|config| values::strings(config, "OnBuild")).unwrap_or_default()
            }
            Source::Scratch | Source::Context(_) => Vec::new(),
        };
        self.instruction_count += texts.len();
        if !texts.is_empty() && self.instruction_count > INSTRUCTIONS_MAX {
            return Err(format!(
                "with ONBUILD triggers, there are more than {INSTRUCTIONS_MAX} instructions; combine some"
            ));
        }
        let parse = |text: &str| {
            // Charge the budget for the worst case, in which parsing allocates a string for every other byte.
            self.build.budget.spend(text.len().saturating_mul(size_of::<String>()))?;
            let invalid =
                |error: &str| format!("invalid ONBUILD trigger {} in the base: {error}", quote(text));
            let parsed = parse::parse_fragment(text).map_err(|error| invalid(&error))?;
            let [trigger] = <[_; 1]>::try_from(parsed).map_err(|_| invalid("it must be one instruction"))?;
            Ok(Instruction { lines, title: format!("ONBUILD {}", trigger.title), command: trigger.command })
        };
        texts.into_iter().map(parse).collect()
    }

    /// Finds the stage named by a build option such as `--target`.
    fn select(&self, kind: &str, name: &str) -> Result<usize, String> {
        find_stage(self.stages, name)
            .or_else(|| (0..self.stages.len()).find(|index| self.name(*index) == name))
            .ok_or_else(|| {
                let stage_names: Vec<_> = (0..self.stages.len()).map(|index| self.name(index)).collect();
                unknown_value_message(kind, name, &stage_names.iter().map(String::as_str).collect::<Vec<_>>())
            })
    }

    fn name(&self, index: usize) -> String {
        self.stages[index].from.name.clone().unwrap_or_else(|| format!("stage-{index}"))
    }

    /// Whether a named context replaces the whole stage.
    fn is_replaced_by_context(&self, index: usize) -> bool {
        self.stages[index].from.name.as_deref().is_some_and(|name| self.contexts.contains_key(name))
    }

    fn body(&self, index: usize) -> &'a [Instruction] {
        if self.is_replaced_by_context(index) { &[] } else { &self.stages[index].instructions }
    }
}

/// Finds a stage by name, ignoring case. If several stages have the name, the last one wins.
fn find_stage(stages: &[StageDefinition], name: &str) -> Option<usize> {
    stages.iter().rposition(|stage| {
        stage.from.name.as_ref().is_some_and(|stage_name| stage_name.eq_ignore_ascii_case(name))
    })
}
