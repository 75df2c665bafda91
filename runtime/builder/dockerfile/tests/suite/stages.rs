//! References between stages, and the scope of build arguments.

use rswarm_dockerfile::{ImageName, Lines, Options, PlanOutcome, Source};

use crate::{assert_diagnostics, last_run, options, plan, plan_with, with_args};

const FILE: &str = "FROM unused
FROM --platform=$BUILDPLATFORM one AS one
FROM one AS App
COPY --from=1 a b
RUN --mount=from=LATER,target=/a b
FROM docker.io/library/two:latest AS later";

fn image(reference: &str, platform: &str) -> ImageName {
    ImageName { reference: reference.into(), platform: platform.into() }
}

#[test]
fn only_the_stages_and_images_of_the_target_are_planned() {
    let options = Options { target: Some("app".into()), no_cache_stages: vec!["one".into()], ..options() };
    let needed = vec![
        (image("one", "linux/amd64"), Lines { first: 2, last: 2 }),
        (image("docker.io/library/two:latest", "linux/arm/v7"), Lines { first: 6, last: 6 }),
    ];
    assert_eq!(
        rswarm_dockerfile::plan(FILE.as_bytes(), &options, &[].into()),
        Ok(PlanOutcome::NeedsImages(needed))
    );
    let stages = plan_with(FILE, &options).unwrap().stages;
    let names: Vec<_> = stages.iter().map(|stage| (stage.name.as_str(), stage.no_cache)).collect();
    assert_eq!(names, [("one", true), ("later", false), ("app", false)]);
    assert_eq!((&stages[2].base, stages[2].platform.as_str()), (&Source::Stage(0), "linux/amd64"));
}

#[test]
fn unknown_stages_in_options_are_rejected() {
    let options = Options { target: Some("ap".into()), no_cache_stages: vec!["x".into()], ..options() };
    assert_diagnostics(&plan_with(FILE, &options).unwrap_err(), &[(0, "one, app, later"), (0, "`app`?")]);
}

#[test]
fn named_contexts_replace_images_and_stages() {
    let contexts = [("two".into(), None), ("app".into(), Some("other".into()))].into();
    let options = Options { contexts, ..options() };
    assert_eq!(plan_with(FILE, &options).unwrap().stages[0].base, Source::Context("two".into()));
    let stages = plan_with(FILE, &Options { target: Some("app".into()), ..options }).unwrap().stages;
    assert_eq!((stages.len(), stages[0].steps.len()), (1, 0));
    assert_eq!(stages[0].base, Source::Image(image("other", "linux/arm/v7")));
}

#[test]
fn triggers_run_in_the_child_but_not_in_the_grandchild() {
    let plan = plan("FROM onbuild AS a\nONBUILD USER $A\nFROM a AS b\nFROM b");
    assert_eq!(plan.stages.iter().map(|stage| stage.steps.len()).collect::<Vec<_>>(), [3, 1, 0]);
    assert_eq!(plan.config["User"], "1");
    assert!(!plan.config.contains_key("OnBuild"));
}

#[test]
fn arguments_apply_where_they_are_declared_or_inherited() {
    for (body, expected) in [
        ("", ""),
        ("ARG GLOBAL UNSET GIVEN=default", "GLOBAL=arm GIVEN=1"),
        ("ARG TARGETVARIANT BUILDOS TARGETSTAGE", "TARGETVARIANT=v7 BUILDOS=linux TARGETSTAGE=a"),
        ("ARG A=1 B=$A\nFROM a", "A=1 B=1"),
        ("ARG A=1\nFROM base", ""),
        ("ARG GIVEN\nENV GIVEN=2", "GIVEN=2"),
        ("ENV A=1\nARG A=2", "A=2"),
        ("ENV A=1\nARG A=2\nFROM a", "A=1"),
    ] {
        let file = format!("ARG GLOBAL=$TARGETARCH\nFROM base AS a\n{body}\nRUN a");
        assert_eq!(
            last_run(plan_with(file, &with_args(&[("GIVEN", "1")])).unwrap()).env[1..].join(" "),
            expected
        );
    }
}

#[test]
fn proxies_and_the_epoch_need_no_declaration() {
    let options = with_args(&[("http_proxy", "p"), ("SOURCE_DATE_EPOCH", "7")]);
    let plan = plan_with("FROM a\nRUN b", &options).unwrap();
    assert_eq!(plan.source_date_epoch, Some(7));
    let run = last_run(plan);
    assert_eq!(run.env, ["PATH=/bin"]);
    assert_eq!(run.proxy_env, ["HTTP_PROXY=p", "http_proxy=p"]);
}
