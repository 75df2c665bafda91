//! What must hold for every input. The fuzz target `dockerfile` includes this file.

use std::collections::BTreeMap;

use rswarm_dockerfile::*;
use serde_json::json;

pub fn options() -> Options {
    Options {
        build_platform: "linux/amd64".into(),
        target_platform: "linux/arm/v7".into(),
        ..Options::default()
    }
}

/// Plans a build, supplying each image that it asks for.
pub fn plan_with(file: impl AsRef<[u8]>, options: &Options) -> Result<Plan, Vec<Diagnostic>> {
    let mut images = BTreeMap::new();
    loop {
        let needed = match plan(file.as_ref(), options, &images)? {
            PlanOutcome::NeedsImages(needed) => needed,
            PlanOutcome::Complete(plan) => {
                check_plan(&plan, &images);
                return Ok(plan);
            }
        };
        assert!(!needed.is_empty());
        for (image, _) in needed {
            let config = match image.reference.as_str() {
                "onbuild" => json!({ "OnBuild": ["COPY --from=tools /a /a", "ENV A=1"] }),
                _ => json!({ "Env": ["PATH=/bin"], "Cmd": ["sh"], "Labels": null }),
            };
            assert!(images.insert(image, serde_json::from_value(config).unwrap()).is_none());
        }
    }
}

/// Passes the bytes to every parser.
pub fn check(bytes: &[u8]) {
    for diagnostic in plan_with(bytes, &options()).map_or_else(|errors| errors, |plan| plan.warnings) {
        assert!(diagnostic.lines.first <= diagnostic.lines.last);
        check_printable(&diagnostic.message);
    }
    let rules = IgnoreRules::parse(bytes).unwrap_or_default();
    for line in String::from_utf8_lossy(bytes).lines().take(8) {
        if rules.is_ignored(line) && !rules.may_include_below(line) {
            assert!(rules.is_ignored(&format!("{line}/a")));
        }
        let _ = (GitUrl::parse(line), line.parse::<Chmod>(), glob::matches(line, line));
        let _ = apply_changes(&mut Config::new(), &[line.to_owned()]);
    }
}

fn check_plan(plan: &Plan, images: &BTreeMap<ImageName, Config>) {
    for (index, stage) in plan.stages.iter().enumerate() {
        let check_source = |source: &Source| match source {
            Source::Stage(other) => assert!(*other < index),
            Source::Image(image) => assert!(images.contains_key(image)),
            Source::Scratch | Source::Context(_) => {}
        };
        check_source(&stage.base);
        for step in &stage.steps {
            check_printable(&step.title);
            match &step.operation {
                Some(Operation::Copy(copy)) => {
                    check_source(&copy.from);
                    check_path(&copy.destination, true);
                    for source in &copy.sources {
                        if let CopySource::Path { pattern: path, .. }
                        | CopySource::Heredoc { name: path, .. } = source
                        {
                            check_path(path, false);
                        }
                    }
                }
                Some(Operation::Run(run)) => {
                    assert!(!run.args.is_empty());
                    for mount in &run.mounts {
                        if let Mount::Bind { from, source, target, .. }
                        | Mount::Cache { from, source, target, .. } = mount
                        {
                            check_source(from);
                            check_path(source, false);
                            check_path(target, true);
                        }
                    }
                }
                Some(Operation::Workdir { path, .. }) => check_path(path, true),
                None => {}
            }
        }
    }
}

fn check_path(path: &str, is_absolute: bool) {
    assert!(path.starts_with('/') == is_absolute && path.split('/').all(|part| part != ".."), "{path:?}");
}

fn check_printable(text: &str) {
    assert!(text.chars().count() < 1000 && !text.contains(char::is_control), "{text:?}");
}
