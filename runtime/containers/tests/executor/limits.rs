//! Tests of cgroups: container resource limits, and updates to them.

use super::bench::{Bench, Claim, claims};
use super::exec::exec_runs_a_process_in_the_container;
use super::exits::a_process_that_ignores_the_stop_signal_is_killed_after_its_grace_period;
use rswarm_containers::executor::Limits;
use rswarm_shim::cgroup::CgroupLayout;
use std::fs;
use std::path::Path;
use std::time::Duration;

pub const CLAIMS: &[Claim] = claims![
    memory_is_limited_and_its_exhaustion_is_reported,
    processes_are_limited,
    cpu_is_limited_and_updated,
    stat_files_stay_open_until_the_container_exits,
    a_unified_hierarchy_serves_as_well,
    a_device_that_was_made_cannot_be_opened,
    limits_are_seen_from_inside,
    limits_are_changed_while_it_runs,
    the_latest_requested_limits_apply,
    huge_pages_are_limited_or_the_limit_is_rejected,
    written_bytes_are_limited_or_the_limit_is_rejected,
];

fn memory_is_limited_and_its_exhaustion_is_reported(bench: &mut Bench) {
    if unlimited(bench) {
        return;
    }
    let mut request = bench.request(&["eat", "200"]);
    request.limits.memory_bytes = Some(32 << 20);
    let id = bench.start(request).unwrap();
    let exit = bench.wait(bench.executor.wait(&id)).unwrap();
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (137, Some(9), true));
    let mut request = bench.request(&["eat", "8"]);
    request.limits.memory_bytes = Some(32 << 20);
    assert_eq!(bench.run(request).0, 0);
}

fn processes_are_limited(bench: &mut Bench) {
    if unlimited(bench) {
        return;
    }
    let mut request = bench.request(&["threads", "100"]);
    request.limits.pids = Some(20);
    let (code, output) = bench.run(request);
    assert_eq!(code, 0);
    let count: usize = output.trim().parse().unwrap();
    assert!((10..20).contains(&count), "{count} threads began");
}

fn cpu_is_limited_and_updated(bench: &mut Bench) {
    if unlimited(bench) {
        return;
    }
    let mut request = bench.request(&["burn"]);
    request.limits = Limits {
        nano_cpus: Some(100_000_000),
        memory_bytes: Some(64 << 20),
        pids: Some(10),
        ..Limits::default()
    };
    let id = bench.start(request).unwrap();
    bench.wait(async {
        loop {
            let usage = bench.executor.stats(&id).await.unwrap();
            // The kernel charges memory in batches of pages, so a process that has just started may show none.
            if usage.throttled_periods > 0 && usage.cpu_ns > 0 && usage.memory_bytes > 0 {
                assert_eq!(usage.memory_limit_bytes, Some(64 << 20));
                assert_eq!(usage.pids, 1, "{usage:?}");
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // The kernel adds a period's throttled time only when the group runs again.
        while bench.executor.measure_containers(true).await[&id].0.throttled_ns == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // Reading the cgroup directly, without the shim, gives the same result.
        let (usage, _) = bench.executor.measure_containers(true).await[&id];
        assert!(usage.periods > 0 && usage.throttled_ns > 0, "{usage:?}");
        assert!(usage.charged_bytes >= usage.memory_bytes && usage.memory_bytes > 0, "{usage:?}");
        let limits = Limits { nano_cpus: None, memory_bytes: Some(32 << 20), ..Limits::default() };
        bench.executor.update(&id, limits.clone()).await.unwrap();
        assert_eq!(bench.executor.stats(&id).await.unwrap().memory_limit_bytes, Some(32 << 20));
        let raised = Limits { memory_bytes: Some(128 << 20), ..limits };
        bench.executor.update(&id, raised).await.unwrap();
        assert_eq!(bench.executor.stats(&id).await.unwrap().memory_limit_bytes, Some(128 << 20));
    });
}

fn stat_files_stay_open_until_the_container_exits(bench: &mut Bench) {
    if unlimited(bench) {
        return;
    }
    let request = bench.request(&["hang"]);
    let id = bench.start(request).unwrap();
    let open = || {
        let files = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let paths = files.filter_map(|file| fs::read_link(file.path()).ok());
        // The cgroup's name starts with the container ID.
        paths.filter(|path| path.to_string_lossy().contains(&format!("/{id}-"))).count()
    };
    let measure = || bench.wait(bench.executor.measure_containers(true));
    assert!(measure().contains_key(&id));
    let opened = open();
    assert!(opened > 4, "{opened} files are open");
    measure();
    assert_eq!(open(), opened, "they are opened once");
    bench.wait(bench.executor.stop(&id, Duration::ZERO)).unwrap();
    assert_eq!(open(), 0);
    assert!(!measure().contains_key(&id));
    assert_eq!(open(), 0, "the files of an ended container are not opened again");
}

/// On a hybrid host, the unified hierarchy has no controllers, so everything except limits can be tested.
fn a_unified_hierarchy_serves_as_well(bench: &mut Bench) {
    let unified = Path::new("/sys/fs/cgroup/unified");
    if !unified.join("cgroup.procs").exists() {
        return rswarm_testing::skip_optional!("the unified hierarchy is not beside the others");
    }
    bench.wait(bench.executor.purge()).unwrap();
    let hybrid = std::mem::replace(&mut bench.config.cgroup_mount, unified.into());
    bench.reopen();
    assert!(bench.executor.unenforced_limits_reason().unwrap().contains("Memory"));
    a_device_that_was_made_cannot_be_opened(bench);
    a_process_that_ignores_the_stop_signal_is_killed_after_its_grace_period(bench);
    exec_runs_a_process_in_the_container(bench);
    let request = bench.request(&["profile"]);
    assert_eq!(bench.run(request).0, 0);
    bench.wait(bench.executor.purge()).unwrap();
    assert!(!unified.join(&bench.config.cgroup_parent).exists());
    bench.config.cgroup_mount = hybrid;
    bench.reopen();
}

pub fn a_device_that_was_made_cannot_be_opened(bench: &mut Bench) {
    let mut request = bench.request(&["device"]);
    request.options.cap_add = vec!["MKNOD".into()];
    assert_eq!(bench.run(request).1, "open 1:3: ok\nopen 1:11: EPERM\n");
}

fn limits_are_seen_from_inside(bench: &mut Bench) {
    let limit = Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes");
    if !limit.exists() {
        return rswarm_testing::skip_optional!("no old memory controller");
    }
    let mut request = bench.request(&["limit", limit.to_str().unwrap()]);
    request.limits.memory_bytes = Some(64 << 20);
    assert_eq!(bench.run(request), (0, "67108864\nraise: EROFS\nescape: EROFS\n".into()));
}

fn limits_are_changed_while_it_runs(bench: &mut Bench) {
    if let Some(why) = bench.executor.unenforced_limits_reason() {
        return rswarm_testing::skip_optional!("{why}");
    }
    let mut request = bench.request(&["eat-and-wait", "40"]);
    request.limits = Limits { memory_bytes: Some(128 << 20), pids: Some(50), ..Limits::default() };
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "eaten");
    let pid = bench.pid(&id);
    let update = |limits: Limits| bench.wait(bench.executor.update(&id, limits));
    let limit = || bench.wait(bench.executor.stats(&id)).unwrap().memory_limit_bytes;
    assert_eq!(limit(), Some(128 << 20));
    for bytes in [Some(256_u64 << 20), Some(64 << 20), None, Some(96 << 20)] {
        update(Limits { memory_bytes: bytes, pids: Some(50), ..Limits::default() }).unwrap();
        assert_eq!(limit(), bytes);
    }
    update(Limits { memory_bytes: Some(64 << 20), swap_bytes: 32 << 20, ..Limits::default() }).unwrap();
    assert_eq!(limit(), Some(64 << 20));
    // A limit below the current memory usage would kill the process, so it is rejected and nothing changes.
    let rejected = update(Limits { memory_bytes: Some(16 << 20), ..Limits::default() }).unwrap_err();
    assert!(rejected.to_string().contains("memory usage exceeds 16 MiB"), "{rejected}");
    assert_eq!(limit(), Some(64 << 20));
    assert_eq!(bench.pid(&id), pid, "it goes on");
}

fn huge_pages_are_limited_or_the_limit_is_rejected(bench: &mut Bench) {
    const PAGE: u64 = 2 << 20;
    let of = |bytes| Limits { huge_pages: [(PAGE, bytes)].into(), ..Limits::default() };
    let mut request = bench.request(&["huge-and-wait", "3"]);
    request.limits = Limits { huge_pages: [(3 << 20, 0)].into(), ..Limits::default() };
    let rejected = bench.start(request.clone()).unwrap_err().to_string();
    assert!(rejected.contains("huge pages of 3MB") && rejected.contains("this node"), "{rejected}");
    request.limits = of(2 * PAGE);
    let layout = CgroupLayout::detect(&bench.config.cgroup_mount);
    if let Some(why) = layout.and_then(|layout| layout.huge_pages_problem(PAGE)) {
        let rejected = bench.start(request).unwrap_err().to_string();
        assert!(rejected.contains(&why), "{rejected}");
        return rswarm_testing::skip_optional!("{why}");
    }
    let pages = Pages::make(8);
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "mapped");
    let limit = || {
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", bench.pid(&id))).unwrap();
        let path = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap().to_owned();
        let mount = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(|mount| Path::new(mount).join(&path));
        let found = mount.iter().find_map(|at| fs::read_to_string(at.join("hugetlb.2MB.max")).ok());
        found.map(|text| text.trim().to_owned())
    };
    assert_eq!(limit(), Some((2 * PAGE).to_string()));
    let update = |limits: Limits| bench.wait(bench.executor.update(&id, limits));
    update(of(3 * PAGE)).unwrap();
    assert_eq!(limit(), Some((3 * PAGE).to_string()));
    if pages.there >= 3 {
        let output = bench.output(&id);
        assert!(output.contains("2 pages"), "{output}");
        let rejected = update(of(PAGE)).unwrap_err().to_string();
        assert!(rejected.contains("uses more than 2 MiB in huge pages of 2MB"), "{rejected}");
        assert_eq!(limit(), Some((3 * PAGE).to_string()), "nothing has changed");
    } else {
        eprintln!("skipped in part: this machine has no memory for huge pages");
    }
    update(Limits::default()).unwrap();
    assert_eq!(limit().as_deref(), Some("max"));
}

/// The mount point of a disk with project quotas. If they are enabled in the disk itself, they are not among
/// its mount options.
fn disk_with_quotas() -> Option<String> {
    let keeps = |options: String| options.lines().any(|option| option == "prjquota");
    let mut disks = fs::read_dir("/proc/fs/ext4").ok()?.flatten();
    let disk = disks.find(|disk| fs::read_to_string(disk.path().join("options")).is_ok_and(keeps))?;
    let device = format!("/dev/{} ", disk.file_name().to_str()?);
    let mounts = fs::read_to_string("/proc/mounts").ok()?;
    mounts.lines().find_map(|line| line.strip_prefix(&device)?.split(' ').next().map(str::to_owned))
}

/// Printed if quotas cannot be tested.
pub const NO_QUOTAS: &str = "skipped in part: no disk here keeps quotas of projects";

fn written_bytes_are_limited_or_the_limit_is_rejected(bench: &mut Bench) {
    const QUOTA_BYTES: u64 = 4 << 20;
    let mut request = bench.request(&["fill", "/data/file", "8"]);
    request.layer_bytes = Some(QUOTA_BYTES);
    let Some(disk) = disk_with_quotas() else {
        let rejected = bench.start(request).unwrap_err().to_string();
        assert!(rejected.contains("mounted with prjquota"), "{rejected}");
        return eprintln!("{NO_QUOTAS}");
    };
    let directory = tempfile::tempdir_in(disk).unwrap();
    let original_root = std::mem::replace(&mut bench.config.root_dir, directory.path().join("root"));
    bench.reopen();
    for _ in 0..2 {
        let (code, output) = bench.run(request.clone());
        assert_eq!(code, 0);
        let written: u64 = output.trim().parse().unwrap();
        assert!((QUOTA_BYTES / 2..=QUOTA_BYTES).contains(&written), "{written} bytes were written");
        bench.wait(bench.executor.remove(&request.id)).unwrap();
        bench.wait(bench.executor.wait_for_deletions());
    }
    request.layer_bytes = None;
    assert_eq!(bench.run(request).1.trim(), (8 << 20).to_string());
    bench.wait(bench.executor.purge()).unwrap();
    bench.config.root_dir = original_root;
    bench.reopen();
}

/// Huge pages of the machine, which are released when this value is dropped.
struct Pages {
    before: String,
    there: u64,
}

impl Pages {
    const FILE: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages";

    /// Reserves at least `count` pages, as far as there is memory for them.
    fn make(count: u64) -> Self {
        let before = fs::read_to_string(Self::FILE).unwrap();
        let had: u64 = before.trim().parse().unwrap();
        fs::write(Self::FILE, had.max(count).to_string()).unwrap();
        let there = fs::read_to_string(Self::FILE).unwrap().trim().parse().unwrap();
        Self { before, there }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        let _ = fs::write(Self::FILE, &self.before);
    }
}

fn the_latest_requested_limits_apply(bench: &mut Bench) {
    if unlimited(bench) {
        return;
    }
    let id = bench.begin(&["hang"]);
    let limits = |mebibytes: u64| Limits { memory_bytes: Some(mebibytes << 20), ..Limits::default() };
    bench.wait(async {
        for round in 0..20 {
            // A canceled update may still be in progress when the next one starts.
            let given_up = bench.executor.update(&id, limits(100 + round));
            let _ = tokio::time::timeout(Duration::from_micros(50 * round), given_up).await;
            let (_, last) = tokio::join!(
                bench.executor.update(&id, limits(200 + round)),
                bench.executor.update(&id, limits(300 + round))
            );
            last.unwrap();
            let holds = bench.executor.stats(&id).await.unwrap().memory_limit_bytes;
            assert_eq!(holds, Some((300 + round) << 20));
        }
    });
}

fn unlimited(bench: &Bench) -> bool {
    let reason = bench.executor.unenforced_limits_reason();
    if let Some(reason) = reason {
        rswarm_testing::skip_optional!("{reason}");
    }
    reason.is_some()
}
