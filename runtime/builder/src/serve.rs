//! Carries out one build: runs its stages in parallel, and exports the image.

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Context as _, Result, anyhow};
use rswarm_proto::v1 as pb;

use crate::build::Build;
use crate::rootfs::Rootfs;
use crate::session::{Session, failure};
use crate::{Builder, Node, export, stage};

pub fn serve(builder: &Builder, node: &dyn Node, session: &Session, request: &pb::BuildStart) {
    let result = catch_panic(|| {
        let _active = builder.cache.begin_build()?;
        let build = Build::prepare(builder, node, session, request)?;
        run_stages(&build);
        export::export(&build, build.stage(build.plan.stages.len() - 1)?)
    });
    builder.cache.enforce_budget();
    builder.caches.enforce_budget();
    session.finish(result, &request.dockerfile);
    builder.cache.sync();
}

fn run_stages<'a>(build: &Build<'a>) {
    std::thread::scope(|scope| {
        for (stage, slot) in build.plan.stages.iter().zip(&build.stages) {
            let finish = move |result: Result<Rootfs<'a>>| {
                if let Err(error) = &result {
                    build.session.fail(failure(stage.lines, error));
                }
                let _ = slot.set(result.ok());
            };
            let run = move || {
                let _runtime = build.session.runtime.enter();
                finish(catch_panic(|| stage::run(build, stage)));
            };
            if let Err(error) =
                std::thread::Builder::new().name("build-stage".into()).spawn_scoped(scope, run)
            {
                finish(Err(error).context("cannot start a thread for the build stage"));
            }
        }
    });
}

/// Turns a panic into an error, since the client and other stages wait for the result.
fn catch_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(anyhow!("internal error: see the daemon's log")))
}
