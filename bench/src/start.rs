//! The time from a call to the first line of a program in a container: through the whole cluster, and through
//! the executor alone.

use super::figure::Of::{Max, Median};
use super::figure::{Figure, Samples, figures};
use super::{note, service, site::Site};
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
const INSIDE: &str = "/stamp";
/// The pause before each trial. After the last container is removed, the kernel still cleans up its network,
/// and any change of links or rules waits for that.
const REST: Duration = Duration::from_millis(500);
/// Trials that are not counted, because some nodes do things for the first time in them.
const WARM_UP: usize = 4;

/// Measures both, `trials` times each.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let (by_api, answers) = api(site, trials).await?;
    let alone = executor(site, trials).await.context("the executor alone")?;
    Ok(figures([
        ("exec.start.api_p50_ms", "service create to the program's first line", Median, &by_api, "ms", ""),
        ("exec.start.api_max_ms", "the same, the slowest", Max, &by_api, "ms", ""),
        ("exec.start.answer_p50_ms", "service create to its answer", Median, &answers, "ms", ""),
        ("exec.start.p50_ms", "executor alone, create and start to the first line", Median, &alone, "ms", ""),
        ("exec.start.max_ms", "the same, the slowest", Max, &alone, "ms", ""),
    ]))
}

/// Milliseconds until the first line of output, and until the API responds.
async fn api(site: &Site, trials: usize) -> Result<(Samples, Samples)> {
    let (mut begun, mut answers) = (Samples::default(), Samples::default());
    for number in 0..WARM_UP + trials {
        let leader = site.whole().await?;
        let directory = site.directory().join(format!("stamp-{number}"));
        fs::create_dir(&directory).with_context(|| format!("cannot make {}", directory.display()))?;
        let name = format!("bench-start-{number}");
        let mut spec = service(&name, 1, &["/rswarm", stamp::COMMAND_NAME, INSIDE]);
        let task = std::sync::Arc::make_mut(&mut spec.task);
        task.containers[0].mounts.push(model::Mount::Bind {
            source: directory.display().to_string(),
            target: INSIDE.into(),
            read_only: false,
            propagation: Default::default(),
            scope: Default::default(),
        });
        let mut client = site.client(&leader).await?;
        let request =
            rswarm_proto::v1::CreateServiceRequest { spec: Some((&spec).into()), ..Default::default() };
        tokio::time::sleep(REST).await;
        let call = stamp::boot_time_ns();
        client.control.create_service(request).await.context("cannot create a service")?;
        let answered = stamp::boot_time_ns();
        let started_at = wait(&directory).await.with_context(|| format!("{name} does not start"))?;
        if number >= WARM_UP {
            let (first, response) = (millis(call, started_at), millis(call, answered));
            let count = number + 1 - WARM_UP;
            note(&format!(
                "start through the API, {count} of {trials}: answer {response:.1} ms, first line {first:.1} ms"
            ));
            begun.push(first);
            answers.push(response);
        }
        site.remove(&leader, &name).await?;
    }
    Ok((begun, answers))
}

/// Milliseconds to the program's first line.
async fn executor(site: &Site, trials: usize) -> Result<Samples> {
    let base = site.directory().join("executor");
    let image = image(&base)?;
    let executor = Executor::open(Config {
        root_dir: base.join("root"),
        run_dir: base.join("run"),
        // Inside the lab's cgroup, so that it is always removed with the lab.
        cgroup_parent: format!("{}/executor", site.control_group()?),
        cgroup_mount: "/sys/fs/cgroup".into(),
        user_ids: Default::default(),
        runtime: None,
    })
    .await?;
    let mut begun = Samples::default();
    for number in 0..WARM_UP + trials {
        let directory = base.join(format!("stamp-{number}"));
        fs::create_dir(&directory).with_context(|| format!("cannot make {}", directory.display()))?;
        let id = format!("bench-{number}");
        let words = ["/rswarm", stamp::COMMAND_NAME, INSIDE].map(String::from).to_vec();
        let mut request = ContainerRequest::new(&id, vec![image.clone()], words);
        request.mounts.push(Mount::Bind {
            source: directory.clone(),
            target: INSIDE.into(),
            readonly: false,
        });
        let call = stamp::boot_time_ns();
        executor.create(request).await?;
        executor.start(&id).await?;
        let started_at = wait(&directory).await?;
        if number >= WARM_UP {
            begun.push(millis(call, started_at));
        }
        executor.remove(&id).await?;
    }
    executor.purge().await?;
    note(&format!("start by the executor alone, {trials} times"));
    Ok(begun)
}

/// A root directory with this program in it.
fn image(base: &Path) -> Result<PathBuf> {
    let image = base.join("image");
    for name in ["dev", "etc", "proc", "sys", "tmp"] {
        let directory = image.join(name);
        fs::create_dir_all(&directory).with_context(|| format!("cannot make {}", directory.display()))?;
    }
    let program = image.join("rswarm");
    fs::copy("/proc/self/exe", &program).context("cannot copy this program")?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).context("cannot copy this program")?;
    Ok(image)
}

async fn wait(directory: &Path) -> Result<u64> {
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
