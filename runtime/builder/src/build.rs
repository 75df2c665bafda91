//! One build: its plan, its inputs, and the results of its stages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock};

use anyhow::{Context as _, Result, bail};
use rswarm_containers::image::Platform;
use rswarm_dockerfile::{CopySource, ImageName, Mount, Operation, Plan, PlanOutcome, Source, Stage};
use rswarm_proto::v1 as pb;

use crate::cache::Cache;
use crate::context::Context;
use crate::images::BaseImage;
use crate::rootfs::Rootfs;
use crate::session::{Output, Session, diagnostic, failure};
use crate::settings::{Settings, parse_platform};
use crate::{Builder, Node, StepNetwork};

pub struct Build<'a> {
    pub builder: &'a Builder,
    pub cache: &'a Cache,
    pub node: &'a dyn Node,
    pub session: &'a Session,
    pub settings: Settings<'a>,
    pub plan: Plan,
    pub images: BTreeMap<ImageName, BaseImage>,
    pub contexts: BTreeMap<String, Context<'a>>,
    /// Network namespaces that no step is using, by whether they have egress.
    pub idle_networks: Mutex<BTreeMap<bool, Vec<StepNetwork>>>,
    /// The result of each stage; `None` if it failed.
    pub stages: Vec<OnceLock<Option<Rootfs<'a>>>>,
}

impl<'a> Build<'a> {
    /// Waits for a stage to finish.
    pub fn stage(&self, index: usize) -> Result<&Rootfs<'a>> {
        self.stages[index].wait().as_ref().context("an earlier stage failed")
    }

    /// The platform of a stage's files.
    pub fn platform_of(&self, stage: &Stage) -> Result<Platform> {
        match &stage.base {
            Source::Image(name) => Ok(self.images[name].platform.clone()),
            Source::Stage(index) => self.platform_of(&self.plan.stages[*index]),
            Source::Scratch | Source::Context(_) => parse_platform(&stage.platform),
        }
    }

    pub fn prepare(
        builder: &'a Builder,
        node: &'a dyn Node,
        session: &'a Session,
        request: &'a pb::BuildStart,
    ) -> Result<Self> {
        let settings = Settings::parse(request, node)?;
        let options = settings.plan_options();
        let mut images = BTreeMap::new();
        let mut configs = BTreeMap::new();
        let plan = loop {
            match rswarm_dockerfile::plan(&request.dockerfile, &options, &configs) {
                Ok(PlanOutcome::Complete(plan)) => break plan,
                Ok(PlanOutcome::NeedsImages(names)) => {
                    for (name, lines) in names {
                        let image = BaseImage::load(&builder.images, node, session, &settings, &name, lines)?;
                        configs.insert(name.clone(), image.config());
                        images.insert(name, image);
                    }
                }
                Err(errors) => {
                    let errors =
                        errors.into_iter().map(|error| diagnostic(error.lines, error.message)).collect();
                    session.fail(pb::BuildFailure { errors, ..Default::default() });
                    bail!("the Dockerfile is invalid");
                }
            }
        };
        for warning in &plan.warnings {
            session.send(Output::Warning(diagnostic(warning.lines, warning.message.clone())));
        }
        let cache = &*builder.cache;
        let stages = plan.stages.iter().map(|_| OnceLock::new()).collect();
        let (contexts, idle_networks) = Default::default();
        let mut build =
            Self { builder, cache, node, session, settings, plan, images, contexts, idle_networks, stages };
        build.check_plan()?;
        for (name, paths) in context_paths(&build.plan) {
            let request =
                pb::BuildListRequest { context: name.clone(), paths: paths.into_iter().collect(), git: None };
            build.contexts.insert(name, Context::list(session, cache, request)?);
        }
        Ok(build)
    }

    fn check_plan(&self) -> Result<()> {
        for stage in &self.plan.stages {
            for step in &stage.steps {
                let Some(Operation::Run(run)) = &step.operation else { continue };
                if let Err(error) = self.settings.check_run(run, &self.platform_of(stage)?, self.node) {
                    self.session.fail(failure(step.lines, &error));
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

impl Drop for Build<'_> {
    fn drop(&mut self) {
        let _runtime = self.session.runtime.enter();
        crate::lock(&self.idle_networks).clear();
    }
}

/// The paths that a plan reads, by context.
fn context_paths(plan: &Plan) -> BTreeMap<String, BTreeSet<String>> {
    let mut paths = BTreeMap::<String, BTreeSet<String>>::new();
    let mut add = |from: &Source, path: &str| {
        if let Source::Context(name) = from {
            paths.entry(name.clone()).or_default().insert(path.replace("/./", "/"));
        }
    };
    plan.stages.iter().for_each(|stage| add(&stage.base, "."));
    for operation in
        plan.stages.iter().flat_map(|stage| &stage.steps).filter_map(|step| step.operation.as_ref())
    {
        match operation {
            Operation::Copy(copy) => {
                for source in &copy.sources {
                    if let CopySource::Path { pattern, .. } = source {
                        add(&copy.from, pattern);
                    }
                }
            }
            Operation::Run(run) => {
                for mount in &run.mounts {
                    if let Mount::Bind { from, source, .. } | Mount::Cache { from, source, .. } = mount {
                        add(from, source);
                    }
                }
            }
            Operation::Workdir { .. } => {}
        }
    }
    paths
}
