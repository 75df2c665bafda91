//! Containers that share a sandbox, and the options of Kubernetes pods.

use super::bench::{Bench, Claim, TIMEOUT, claims, inside_command};
use super::memory_files::{holders, inside};
use rswarm_containers::executor::{ContainerRequest, LogQuery, MemoryFile, Mount, ProcessOverrides};
use rswarm_control::model::{LifecycleHook, Probe, ScratchMount};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::time::Duration;

pub const CLAIMS: &[Claim] = claims![
    a_sandbox_outlives_its_containers_and_the_daemon,
    a_subpath_never_leaves_its_volume,
    secret_variables_and_arguments_are_nowhere_on_the_disk,
    a_content_directory_hides_the_image,
    hooks_run_once_and_cannot_outlast_the_grace_period,
    a_non_root_container_does_not_start_as_root,
];

fn start_ready(bench: &Bench, request: ContainerRequest) -> String {
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "ready");
    id
}

fn a_sandbox_outlives_its_containers_and_the_daemon(bench: &mut Bench) {
    let [one, other] = [(); 2].map(|()| {
        let mut request = bench.request(&["obey"]);
        request.sandbox = Some("task".into());
        request.options.fs_group = Some(40);
        for (name, in_memory) in [("disk", false), ("memory", true)] {
            let (name, target) = (name.to_owned(), format!("/{name}"));
            let mount = ScratchMount { name, target, in_memory, size_bytes: 64 << 10, read_only: false };
            request.mounts.push(Mount::Scratch(mount.clone()));
            request.options.scratch.push(mount);
        }
        request.memory_files = vec![MemoryFile { target: "/secret".into(), ..MemoryFile::default() }];
        start_ready(bench, request)
    });
    let ipc = |bench: &Bench, id: &str| fs::read_link(format!("/proc/{}/ns/ipc", bench.pid(id))).unwrap();
    let namespace = ipc(bench, &other);
    let shared = ["/disk/a", "/memory/a", "/dev/shm/a"];
    assert_ne!(namespace, fs::read_link("/proc/self/ns/ipc").unwrap());
    shared.iter().for_each(|path| fs::write(inside(bench, &other, path), "x").unwrap());
    fs::write(inside(bench, &one, "/layer"), "x").unwrap();
    let mut logs = bench.executor.logs(&one, LogQuery { follow: true, ..LogQuery::default() }).unwrap();
    for id in [&one, &other] {
        bench.wait(bench.executor.stop(id, TIMEOUT)).unwrap();
    }

    bench.reopen();
    bench.wait(bench.executor.reset(&one)).unwrap();
    bench.wait(bench.executor.start(&one)).unwrap();
    for _run in 0..2 {
        assert_eq!(bench.wait(logs.next()).unwrap().text, b"ready");
    }
    assert_eq!(ipc(bench, &one), namespace);
    assert!(shared.iter().all(|path| inside(bench, &one, path).exists()));
    assert!(!inside(bench, &one, "/layer").exists());
    assert_eq!(fs::metadata(inside(bench, &one, "/disk/a")).unwrap().gid(), 40);

    assert_eq!(bench.wait(bench.executor.scratch_overflow(&one)), None);
    assert!(fs::write(inside(bench, &one, "/memory/a"), vec![1; 1 << 20]).is_err());
    fs::write(inside(bench, &one, "/disk/a"), vec![1; 1 << 20]).unwrap();
    assert!(bench.wait(bench.executor.scratch_overflow(&one)).unwrap().contains("volume disk"));

    bench.wait(bench.executor.stop(&one, TIMEOUT)).unwrap();
    bench.wait(bench.executor.close_sandbox("task")).unwrap();
    assert_eq!(bench.wait(logs.next()), None);
    let root = &bench.config.root_dir;
    let run = &bench.config.run_dir;
    for path in [root.join(".sandboxes"), run.join(".sandboxes"), run.join(".memory")] {
        assert!(!path.exists(), "{path:?}");
    }
}

fn a_subpath_never_leaves_its_volume(bench: &mut Bench) {
    let volume = bench.directory.path().join("volume");
    let outside = bench.directory.path().join("outside");
    [&volume, &outside].into_iter().for_each(|path| fs::create_dir(path).unwrap());
    for (name, target) in
        [("absolute", outside.to_str().unwrap()), ("relative", "../outside"), ("inner", "a")]
    {
        symlink(target, volume.join(name)).unwrap();
    }
    let cases = [
        ("a/b", true),
        ("inner/c", true),
        ("absolute", false),
        ("relative/new", false),
        ("../outside", false),
    ];
    for (subpath, is_inside) in cases {
        let mut request = bench.request(&["write", "/data/file"]);
        request.mounts =
            vec![Mount::Bind { source: volume.clone(), target: "/data".into(), readonly: false }];
        request.options.subpaths.insert("/data".into(), subpath.into());
        if is_inside {
            bench.succeeds(request);
            assert!(volume.join(subpath).join("file").exists());
        } else {
            let error = bench.start(request).unwrap_err().to_string();
            assert!(error.contains("subpath"), "{error}");
        }
    }
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
}

fn secret_variables_and_arguments_are_nowhere_on_the_disk(bench: &mut Bench) {
    let mut request = bench.request(&["$(MODE)"]);
    request.env = vec!["KEY=default".into()];
    let overrides =
        ProcessOverrides { env: [("KEY".into(), "hunter2".into())].into(), args: vec!["obey".into()] };
    request.memory_files = vec![MemoryFile::with_overrides(&overrides)];
    let id = start_ready(bench, request);
    let env = fs::read_to_string(format!("/proc/{}/environ", bench.pid(&id))).unwrap();
    assert!(env.contains("KEY=hunter2") && !env.contains("KEY=default"));
    let mut found = Vec::new();
    holders(bench.config.root_dir.join("containers"), b"hunter2", &mut found);
    assert!(found.is_empty(), "{found:?}");
}

fn a_content_directory_hides_the_image(bench: &mut Bench) {
    fs::write(bench.image().join("data/default.conf"), "").unwrap();
    let mut request = bench.request(&["obey"]);
    request.mounts = vec![Mount::Empty { target: "/data".into() }];
    request.memory_files =
        vec![MemoryFile { target: "/data/sites/app.conf".into(), ..MemoryFile::default() }];
    let directory = inside(bench, &start_ready(bench, request), "/data");
    assert!(directory.join("sites/app.conf").exists() && !directory.join("default.conf").exists());
    assert!(fs::write(directory.join("new"), "").is_err());
}

fn hooks_run_once_and_cannot_outlast_the_grace_period(bench: &mut Bench) {
    let hook = |argv: &[&str]| LifecycleHook {
        action: Some(Probe::Command(inside_command(argv))),
        ..Default::default()
    };
    let mut request = bench.request(&["obey"]);
    // This fails if the file exists.
    request.options.post_start = vec![hook(&["write", "/started"])];
    request.options.pre_stop =
        vec![hook(&["exit", "3"]), LifecycleHook { sleep: TIMEOUT * 10, ..Default::default() }];
    let id = start_ready(bench, request);
    for _daemon in 0..2 {
        bench.reopen();
        bench.wait(bench.executor.run_post_start(&id)).unwrap();
        assert!(inside(bench, &id, "/started").exists());
    }
    let exit = bench.wait(bench.executor.stop(&id, Duration::from_secs(1))).unwrap().unwrap();
    assert_eq!(exit.code, 7, "it still gets its stop signal");
    assert!(bench.output(&id).contains("rswarm: pre-stop hook exited with code 3"));
}

fn a_non_root_container_does_not_start_as_root(bench: &mut Bench) {
    for (user, starts) in [("", false), ("root:www", false), ("web", true)] {
        let mut request = bench.request(&["exit", "0"]);
        request.user = user.into();
        request.options.run_as_non_root = true;
        let result = bench.start(request).map(drop).map_err(|error| error.to_string().contains("non-root"));
        assert_eq!(result, if starts { Ok(()) } else { Err(true) }, "{user}");
    }
}
