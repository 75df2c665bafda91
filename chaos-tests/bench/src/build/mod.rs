//! Image builds through the CLI, beside `buildah build --layers` on the same disk. buildah uses overlayfs and its
//! fastest isolation, chroot. Files are random, so they cannot be compressed, and they are in the page cache.

mod copy_step;
mod deploy;
mod workspace;

use super::figure::Stat::{Max, Median};
use super::figure::{Figure, Samples, figures};
use super::{log_progress, testbed::Testbed};
use anyhow::{Result, ensure};
use rswarm_chaos::process;
use workspace::Workspace;

pub const NODES: u8 = 3;
const COPY_DOCKERFILE: &str = "FROM base\nCOPY data /data\n";

/// Measures memory once, and everything else `trials` times.
pub async fn run(testbed: &Testbed, trials: usize, results: &mut Vec<Figure>) -> Result<()> {
    let workspace = Workspace::create(testbed).await?;
    results.extend(unchanged(&workspace, trials).await?);
    results.extend(run_steps(&workspace, trials).await?);
    results.extend(copy(testbed, &workspace, trials).await?);
    results.extend(deploy::run(testbed, &workspace, trials).await?);
    results.extend(memory(&workspace).await?);
    Ok(())
}

async fn unchanged(workspace: &Workspace, trials: usize) -> Result<Vec<Figure>> {
    log_progress("build: an unchanged context of 5,000 files");
    workspace.write("Dockerfile", &format!("{COPY_DOCKERFILE}RUN echo >built\n"))?;
    workspace.replace_data(5_000, 4_000).await?;
    let mut baseline_times = Samples::default();
    workspace.build_with_buildah(&mut Samples::default()).await?;
    let first = workspace.build().await?;
    let mut rswarm_times = Samples::default();
    for _ in 0..trials {
        let rebuild = workspace.build().await?;
        ensure!(rebuild.stdout == first.stdout, "an unchanged build has a new digest");
        rswarm_times.push(rebuild.elapsed_ms);
        workspace.build_with_buildah(&mut baseline_times).await?;
    }
    Ok(figures([
        ("build.unchanged_ms", "an unchanged rebuild with 5,000 files", Median, &rswarm_times, "ms", "<=100"),
        ("build.unchanged.buildah_ms", "the same with buildah", Median, &baseline_times, "ms", ""),
        (
            "build.unchanged.speedup",
            "buildah relative to rswarm",
            Median,
            &ratios(&baseline_times, &rswarm_times),
            "",
            ">=5",
        ),
    ]))
}

async fn run_steps(workspace: &Workspace, trials: usize) -> Result<Vec<Figure>> {
    log_progress("build: 20 RUN steps");
    workspace.replace_data(0, 0).await?;
    let [mut rswarm_times, mut baseline_times] = <[Samples; 2]>::default();
    for trial in 0..trials {
        // Each step writes a file, so that neither builder can skip or reuse a layer.
        let steps: Vec<_> = (0..20).map(|step| format!("RUN echo {trial} >file-{step}")).collect();
        workspace.write("Dockerfile", &format!("FROM base\n{}", steps.join("\n")))?;
        rswarm_times.push(workspace.build().await?.elapsed_ms);
        workspace.build_with_buildah(&mut baseline_times).await?;
    }
    Ok(figures([
        ("build.steps_ms", "20 RUN steps that each write a file", Median, &rswarm_times, "ms", "<=1000"),
        ("build.steps.buildah_ms", "the same with buildah", Median, &baseline_times, "ms", ""),
        (
            "build.steps.speedup",
            "buildah relative to rswarm",
            Median,
            &ratios(&baseline_times, &rswarm_times),
            "",
            ">=3",
        ),
    ]))
}

/// The whole build also hashes, uploads, compresses and syncs the files, none of which `cp` does.
async fn copy(testbed: &Testbed, workspace: &Workspace, trials: usize) -> Result<Vec<Figure>> {
    log_progress("build: COPY of 200 MB");
    workspace.write("Dockerfile", COPY_DOCKERFILE)?;
    let [mut cp, mut step, mut build_times, mut baseline_times] = <[Samples; 4]>::default();
    for _ in 0..trials {
        workspace.replace_data(200, 1_000_000).await?;
        cp.push(workspace.run("cp", "-a data ../copy").await?.elapsed_ms);
        workspace.run("rm", "-r ../copy").await?;
        step.push(copy_step::measure(&testbed.client("n1").await?, 200, 1_000_000).await?);
        build_times.push(workspace.build().await?.elapsed_ms);
        workspace.build_with_buildah(&mut baseline_times).await?;
    }
    Ok(figures([
        ("build.copy.cp_ms", "cp -a of 200 files of 1 MB", Median, &cp, "ms", ""),
        ("build.copy.step_ms", "their COPY step alone", Median, &step, "ms", ""),
        ("build.copy.step_ratio", "the step relative to cp", Median, &ratios(&step, &cp), "", "<=1.5"),
        ("build.copy.cold_ms", "the whole build, with upload and export", Median, &build_times, "ms", ""),
        (
            "build.copy.cold_ratio",
            "the whole build relative to cp",
            Median,
            &ratios(&build_times, &cp),
            "",
            "<=4",
        ),
        ("build.copy.buildah_ms", "the whole build with buildah", Median, &baseline_times, "ms", ""),
    ]))
}

async fn memory(workspace: &Workspace) -> Result<Vec<Figure>> {
    log_progress("build: a context of 2 GB");
    workspace.write("Dockerfile", COPY_DOCKERFILE)?;
    // Each file exceeds the target, so holding even one in memory would show.
    workspace.replace_data(8, 250_000_000).await?;
    process::forget_peak(workspace.daemon_pid)?;
    let build = workspace.build().await?;
    let peaks = [process::peak_bytes(workspace.daemon_pid)?, build.peak_bytes];
    let [daemon, client] = peaks.map(|bytes| Samples::from_iter([bytes as f64 / 1e6]));
    Ok(figures([
        (
            "build.memory.daemon_mb",
            "the daemon's peak memory for a 2 GB context",
            Max,
            &daemon,
            "MB",
            "<=100",
        ),
        ("build.memory.client_mb", "the client's", Max, &client, "MB", "<=100"),
    ]))
}

fn ratios(dividends: &Samples, divisors: &Samples) -> Samples {
    dividends.iter().zip(divisors.iter()).map(|(dividend, divisor)| dividend / divisor).collect()
}
