//! Daemons whose newer system calls fail, as on an older kernel. A seccomp filter cannot hide newer flags of older calls; the
//! job `kernels` covers those from after Linux 6.1.

use crate::sandbox::{Sandbox, cluster};
use std::fs;

/// The first system calls that Linux 5.11 and 5.14 lack. They have these numbers on all architectures.
const MOUNT_SETATTR: u32 = 442;
const PROCESS_MRELEASE: u32 = 448;

/// Makes the calls from `first` on fail in this thread, and in all threads and processes that it starts.
fn remove_system_calls(first: u32) {
    let instruction = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let filter = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 1, first),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
    ];
    rswarm_shim::call_filter::load(&filter, false).expect("root may install a filter");
}

#[test]
fn a_node_works_with_the_system_calls_of_linux_5_14() {
    let Some(sandbox) = Sandbox::open() else { return };
    remove_system_calls(PROCESS_MRELEASE);
    let nodes = cluster(&sandbox, 1, 0);
    let run = |command: &str| nodes[0].rswarm(&Vec::from_iter(command.split_whitespace())).success();
    let context = sandbox.path("context");
    fs::create_dir(&context).expect("a directory");
    fs::write(context.join("Dockerfile"), "FROM rswarm/demo\nCOPY Dockerfile /built\n").expect("a file");
    let context = context.display();

    run(&format!("build -t localhost/web {context}"));
    run(&format!("secret create key {context}/Dockerfile"));
    run(
        "service create --name web -p 8093:80 --secret key --mount source=data,target=/data --read-only localhost/web",
    );
    run("service update --env-add A=b web");
    run(&format!("cp {context}/Dockerfile web:/data/copied"));
    assert!(sandbox.exchange(8093, "GET /", "a.test").contains("200 OK"));
    run("status --check");
    run("service rm web");
}

#[test]
fn doctor_names_the_system_call_that_an_older_kernel_lacks() {
    let Some(sandbox) = Sandbox::open() else { return };
    remove_system_calls(MOUNT_SETATTR);
    let report = sandbox.machine("n1").rswarm(&["doctor", "--egress-target", "192.0.2.1:443"]);
    assert!(
        report.out.contains("lacks the system call mount_setattr") && report.out.contains("5.14 or newer"),
        "{report}"
    );
}
