//! The time from a call to the first line of a program in a container: through the whole cluster, and through
//! the executor alone.

use super::figure::Stat::{Max, Median};
use super::figure::{Figure, Samples, figures};
use super::{log_progress, service, testbed::Testbed};
use anyhow::{Context, Result};
use rswarm_containers::executor::{Config, ContainerRequest, Executor, Mount};
use rswarm_control::model;
use rswarm_demo::stamp;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a start may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The path at which a container sees its directory.
const STAMP_MOUNT_PATH: &str = "/stamp";
/// The pause before each trial. After the last container is removed, the kernel still cleans up its network,
/// and any change of links or rules waits for that.
const TRIAL_PAUSE: Duration = Duration::from_millis(500);
/// Trials that are not counted, because some nodes do things for the first time in them.
const WARM_UP_TRIALS: usize = 4;

/// Measures both, `trials` times each.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let (by_api, responses) = measure_api(testbed, trials).await?;
    let direct = measure_executor(testbed, trials).await.context("the executor alone")?;
    Ok(figures([
        ("exec.start.api_p50_ms", "service create to the program's first line", Median, &by_api, "ms", ""),
        ("exec.start.api_max_ms", "the same, the slowest", Max, &by_api, "ms", ""),
        ("exec.start.answer_p50_ms", "service create to the API response", Median, &responses, "ms", ""),
        (
            "exec.start.p50_ms",
            "executor alone, create and start to the first line",
            Median,
            &direct,
            "ms",
            "",
        ),
        ("exec.start.max_ms", "the same, the slowest", Max, &direct, "ms", ""),
    ]))
}

/// Milliseconds until the first line of output, and until the API responds.
async fn measure_api(testbed: &Testbed, trials: usize) -> Result<(Samples, Samples)> {
    let mut latencies = Samples::default();
    let mut responses = Samples::default();
    for number in 0..WARM_UP_TRIALS + trials {
        let leader = testbed.wait_until_healthy().await?;
        let directory = testbed.directory().join(format!("stamp-{number}"));
        fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let name = format!("bench-start-{number}");
        let mut spec = service(&name, 1, &["/rswarm", stamp::COMMAND_NAME, STAMP_MOUNT_PATH]);
        let task = std::sync::Arc::make_mut(&mut spec.task);
        task.containers[0].mounts.push(model::Mount::Bind {
            source: directory.display().to_string(),
            target: STAMP_MOUNT_PATH.into(),
            read_only: false,
            propagation: Default::default(),
            scope: Default::default(),
        });
        let mut client = testbed.client(&leader).await?;
        let request =
            rswarm_proto::v1::CreateServiceRequest { spec: Some((&spec).into()), ..Default::default() };
        tokio::time::sleep(TRIAL_PAUSE).await;
        let called_at = stamp::boot_time_ns();
        client.control.create_service(request).await.context("cannot create a service")?;
        let responded_at = stamp::boot_time_ns();
        let started_at =
            wait_for_timestamp(&directory).await.with_context(|| format!("{name} did not start"))?;
        if number >= WARM_UP_TRIALS {
            let first = millis(called_at, started_at);
            let response = millis(called_at, responded_at);
            let count = number + 1 - WARM_UP_TRIALS;
            log_progress(&format!(
                "start through the API, {count} of {trials}: response {response:.1} ms, first line {first:.1} ms"
            ));
            latencies.push(first);
            responses.push(response);
        }
        testbed.remove(&leader, &name).await?;
    }
    Ok((latencies, responses))
}

/// Milliseconds to the program's first line.
async fn measure_executor(testbed: &Testbed, trials: usize) -> Result<Samples> {
    let base = testbed.directory().join("executor");
    let image = create_image(&base)?;
    let executor = Executor::open(Config {
        root_dir: base.join("root"),
        run_dir: base.join("run"),
        // Inside the lab's cgroup, so that it is always removed with the lab.
        cgroup_parent: format!("{}/executor", testbed.cgroup()?),
        cgroup_mount: "/sys/fs/cgroup".into(),
        user_ids: Default::default(),
        runtime: None,
    })
    .await?;
    let mut latencies = Samples::default();
    for number in 0..WARM_UP_TRIALS + trials {
        let directory = base.join(format!("stamp-{number}"));
        fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let id = format!("bench-{number}");
        let args = ["/rswarm", stamp::COMMAND_NAME, STAMP_MOUNT_PATH].map(String::from).to_vec();
        let mut request = ContainerRequest::new(&id, vec![image.clone()], args);
        request.mounts.push(Mount::Bind {
            source: directory.clone(),
            target: STAMP_MOUNT_PATH.into(),
            readonly: false,
        });
        let called_at = stamp::boot_time_ns();
        executor.create(request).await?;
        executor.start(&id).await?;
        let started_at = wait_for_timestamp(&directory).await?;
        if number >= WARM_UP_TRIALS {
            latencies.push(millis(called_at, started_at));
        }
        executor.remove(&id).await?;
    }
    executor.purge().await?;
    log_progress(&format!("start by the executor alone, {trials} times"));
    Ok(latencies)
}

/// A root directory with this program in it.
fn create_image(base: &Path) -> Result<PathBuf> {
    let image = base.join("image");
    for name in ["dev", "etc", "proc", "sys", "tmp"] {
        let directory = image.join(name);
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    }
    let program = image.join("rswarm");
    fs::copy("/proc/self/exe", &program).context("cannot copy the current executable")?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))
        .context("cannot copy the current executable")?;
    Ok(image)
}

async fn wait_for_timestamp(directory: &Path) -> Result<u64> {
    let started_at = async {
        loop {
            match stamp::read(directory) {
                Some(started_at) => return started_at,
                None => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    };
    let waited = tokio::time::timeout(WAIT_TIMEOUT, started_at).await;
    waited.ok().with_context(|| format!("the container did not start within {} s", WAIT_TIMEOUT.as_secs()))
}

fn millis(from: u64, to: u64) -> f64 {
    to.saturating_sub(from) as f64 / 1e6
}
