//! Runs generated histories on a lab with the real `rswarm`, `docker`, `kubectl` and `helm`. The same oracle judges them,
//! and each step before the first fault must end as it does in the world. `.ci/full lab-histories` provides the
//! programs.

mod commands;
mod containers;
mod images;
mod lab;
mod observe;

use lab::Lab;
use rswarm_model_tests::history::{self, Key, Step};
use rswarm_model_tests::observation::{Container, Exit, Reply};
use rswarm_model_tests::run::Run;
use rswarm_model_tests::search::Group;
use rswarm_model_tests::verb::Verb;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::{env, fs, thread};

const STEPS: usize = 12;
/// Labs mostly wait for rollouts.
const LABS: usize = 4;

#[test]
#[ignore = "needs root, docker, kubectl and helm"]
fn a_lab_keeps_the_guarantees_and_agrees_with_the_world() {
    let queue = Mutex::new(histories().into_iter().enumerate());
    let failures = Mutex::new(Vec::new());
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..LABS {
            scope.spawn(|| {
                while let Some((number, (name, steps))) = next() {
                    match check(number, &steps) {
                        Ok(known) => {
                            println!("{name}: {} steps passed; known failures: {known:?}", steps.len())
                        }
                        Err(report) => {
                            println!("{name} FAILED:\n{report}");
                            failures.lock().unwrap().push(name);
                        }
                    }
                }
            });
        }
    });
    assert_eq!(failures.into_inner().unwrap(), [""; 0]);
}

/// The files in `HISTORIES`, or else the histories of `SEEDS`.
fn histories() -> Vec<(String, Vec<Step>)> {
    if let Ok(paths) = env::var("HISTORIES") {
        let read =
            |path: &str| (path.to_owned(), history::parse(&fs::read_to_string(path).unwrap()).unwrap());
        return paths.split_whitespace().map(read).collect();
    }
    let range = env::var("SEEDS").unwrap_or_else(|_| "0..24".into());
    let (from, to) = range.split_once("..").expect("SEEDS is a range");
    let generate =
        |seed: u64| Run::generate(seed, STEPS, commands::is_supported).steps.into_iter().map(adapt).collect();
    (from.parse().unwrap()..to.parse().unwrap())
        .map(|seed| (format!("seed {seed}"), generate(seed)))
        .collect()
}

/// Removes what depends on exact timing, on traffic or on other servers, access to the host, and commits to two stacks.
fn adapt(mut step: Step) -> Step {
    use Key::*;
    step.options.retain(|key, _| {
        ![
            Detach, DryRun, Deadline, Report, AtMostOnce, Autoscale, Idle, Backup, Http, Network, Privileged,
            From,
        ]
        .contains(key)
    });
    for value in step.options.values_mut() {
        *value = value
            .replace("-late", "")
            .replace("-slow", "")
            .replace("-missing", "-crash")
            .replace(history::Canary::BlueGreen.word(), history::Canary::Manual.word());
    }
    if step.verb == Verb::ServiceRollback {
        step.options.remove(&Image);
    }
    step
}

/// Returns the known failures that the lab has shown.
fn check(number: usize, steps: &[Step]) -> Result<BTreeSet<String>, String> {
    // The lab needs a moment to observe each step, in which old containers stop. It also awaits a ConfigMap's rollout.
    let pause = |step: &Step| {
        let time = if step.verb == Verb::KubectlAddKey { history::TIMEOUT } else { observe::SETTLING_TIME };
        Step::new(Verb::Wait, time.as_secs())
    };
    let paused: Vec<_> = steps.iter().flat_map(|step| [step.clone(), pause(step)]).collect();
    let world = Run::replay(&paused, false);

    let mut lab = Run::new(Lab::start(number, steps));
    lab.transcript = Some(String::new());
    for (step, expected) in steps.iter().zip(world.results.chunks(2)) {
        lab.step(step);
        let (reply, containers) = lab.results.last().unwrap();
        let actual = outcome(reply, containers);
        let predicted = outcome(&expected[0].0, &expected[1].1);
        let is_new = |violation| matches!(Group::of(violation), Group::New(..));
        // What a fault does depends on where the tasks are.
        let has_fault = lab.steps.iter().any(|step| step.verb.is_disruptive());
        if actual != predicted && !has_fault || lab.oracle.verdicts.violations.iter().any(is_new) {
            let transcript = lab.transcript.unwrap();
            return Err(format!(
                "{transcript}in the lab:   {actual}\nin the world: {predicted} {}",
                expected[0].0.text.trim()
            ));
        }
    }
    Ok(lab.oracle.verdicts.violations.iter().map(|violation| Group::of(violation).to_string()).collect())
}

/// How a command has ended, and which servers run afterward. Placement and crash loops depend on timing.
fn outcome(reply: &Reply, containers: &[Container]) -> String {
    let servers =
        containers.iter().filter(|container| container.image.is_server() && !container.image.fails_at_once());
    let mut running: Vec<_> = servers
        .map(|server| format!("{} {} {:?} {:?}", server.service, server.image, server.secret, server.config))
        .collect();
    running.sort();
    // A command that is both forbidden and invalid may get either error. The oracle checks the roles.
    let exit = if reply.is_accepted() { reply.exit } else { Exit::Rejected };
    format!("{exit} {running:?}")
}
