//! Known ways from a spec to its node, including those in section 5 of the CIS Docker Benchmark.

use super::*;
use rswarm_control::admission::host_access::HostAccess::{self, *};

const HOST_PATHS: &str = "/ // /. /boot /dev /dev/shm /etc /etc/cron.d /etc/ld.so.preload /etc/shadow /etc/sudoers.d \
    /etc/systemd/system /etc/localtime/x /home /lib /lib/modules /proc /proc/1/root /proc/sys/kernel/core_pattern \
    /proc/sysrq-trigger /root/.ssh /run /run/containerd/containerd.sock /run/dbus /run/rswarm /run/rswarm/rswarm.sock \
    /run/systemd/private /srv/docker.sock /sys /sys/fs/bpf /sys/fs/cgroup /sys/kernel/uevent_helper /tmp /usr \
    /var/lib/docker /var/lib/rswarm /var/log /var/run /var/run//docker.sock /{{.Service.Name}} /{{.Node.Hostname}}";

/// Each row has a kind, settings with a `%`, and the values for it.
const ESCAPES: &[(HostAccess, &str, &str)] = &[
    // CIS: sensitive host directories, shared mount propagation, the Docker socket.
    (BindMount, "bind=%", HOST_PATHS),
    (BindMount, "bind-ro=%", HOST_PATHS),
    (BindMount, "bind=%", "/etc/localtime /etc/timezone /run/rswarm/docker.sock /mnt=rshared /mnt=rslave"),
    (BindMount, "bind-ro=%", "/etc/localtime=rshared"),
    (BindMount, "label=rswarm.api=viewer bind=%", "/etc/new/docker.sock/"),
    (
        NodeSocket,
        "label=rswarm.api=node %",
        "bind=/var/run/docker.sock bind=/run/docker.sock bind-ro=/run/docker.sock",
    ),
    (NodeSocket, "container-label=rswarm.api=node %", "bind=/var/run/docker.sock"),
    (
        HostVolume,
        "volume=host;%",
        "none;/etc;bind none;/;rbind none;/;ro,bind tmpfs;/etc;bind nfs;/etc;addr=x,bind \
        tmpfs;/etc;{{.Service.Name}} nfs;/etc;addr=x,{{.Service.Name}} {{.Service.Name}};/dev/sda1 ext4;/dev/sda1 \
        xfs;/dev/dm-0 btrfs;/dev/sdb proc;proc sysfs;sysfs devtmpfs;dev cgroup;none;rdma cgroup2;none debugfs;none \
        tracefs;none bpf;none binfmt_misc;none securityfs;none efivarfs;none mqueue;none 9p;host virtiofs;host \
        overlay;overlay;lowerdir=/etc:/root",
    ),
    (HostVolume, "volume=;%", "none;/etc;bind ext4;/dev/sda1"),
    (
        RemoteVolume,
        "volume=remote;%",
        "nfs;:/;addr=192.0.2.1 nfs4;files:/home cifs;//files/share smb3;//files/share",
    ),
    // CIS: kernel capabilities.
    (
        Capability,
        "cap-add=%",
        "ALL all sys_admin CAP_SYS_ADMIN AUDIT_CONTROL AUDIT_READ BLOCK_SUSPEND BPF \
        CHECKPOINT_RESTORE DAC_READ_SEARCH IPC_LOCK IPC_OWNER LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD \
        NET_ADMIN NET_BROADCAST PERFMON SYSLOG SYS_ADMIN SYS_BOOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO \
        SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM",
    ),
    (Capability, "cap-drop=ALL cap-add=%", "SYS_ADMIN"),
    // CIS: AppArmor, seccomp, additional privileges.
    (
        SecurityOption,
        "%",
        r#"apparmor=unconfined apparmor=other seccomp=unconfined seccomp={"defaultAction":"SCMP_ACT_ALLOW"}"#,
    ),
    (SecurityOption, "%", "new-privileges workdir=/proc/self/fd/7"),
    (SecurityOption, "target=%", "/proc //proc/sys /./proc /sys/fs/cgroup /dev /dev/null /dev/pts"),
    (
        SecurityOption,
        "container-label=%=x",
        "run.oci.hooks.stdout run.oci.seccomp_bpf_data org.systemd.property.DeviceAllow \
        org.criu.config io.katacontainers.config.hypervisor.path dev.gvisor.flag.debug-log",
    ),
    // CIS: privileged containers, host devices, the host's network, process and IPC namespaces.
    (Privileged, "%", "privileged"),
    (
        HostAccess::Device,
        "device=/dev/%",
        "mem kmem port kmsg sda nvme0n1 mapper/control loop-control fuse kvm net/tun \
        uinput tty0 watchdog cpu/0/msr",
    ),
    (HostAccess::Device, "cdi=%", "nvidia.com/gpu=all vendor.com/disk=root"),
    (HostNetwork, "%", "host-network"),
    (HostPid, "%", "host-pid"),
    (HostIpc, "%", "host-ipc"),
    // CIS: privileged ports, ulimits.
    (HostPort, "port=%", "22 53 111 2049 2375 2376"),
    (ProcessPriority, "%", "oom=-1 oom=-1000 ulimit=rtprio ulimit=nice"),
    (HostAddress, "dns=%", "127.0.0.1 127.0.0.53 ::1 ::ffff:127.0.0.1 0.0.0.0 fe80::1"),
    (Journal, "log=%", "journald"),
    (HostAccess::Toleration, "tolerate=%", "* manager:no-schedule"),
];

fn escapes() -> impl Iterator<Item = (HostAccess, String)> {
    ESCAPES.iter().flat_map(|(kind, form, values)| {
        values.split_whitespace().map(move |it| (*kind, form.replace('%', it)))
    })
}

#[test]
fn no_request_of_an_editor_reaches_the_host() {
    assert!(escapes().count() >= 200, "{}", escapes().count());
    let mut world = cluster();
    submit(&mut world, &editor(), &create("shop/old", "")).unwrap();
    for (kind, settings) in escapes() {
        let mut requests = vec![
            create("shop/web", &settings),
            update("shop/old", &settings),
            Request::ApplySet(stack(&settings)),
        ];
        // Cron jobs cannot have these in any case.
        if kind != HostPort && !settings.contains("=/{{.Service") {
            requests.push(cron("shop/job", &settings));
        }
        for caller in [
            editor(),
            Caller::user("bob", AccessRole::Admin, "shop"),
            Caller::user("eve", AccessRole::Editor, "*"),
        ] {
            for request in &requests {
                assert_denied(&world, &caller, request, &format!("--allow-host-access {kind}`"));
            }
        }
    }
}

#[test]
fn hooks_do_not_run_in_a_service_with_host_access() {
    for (kind, settings) in escapes() {
        let mut world = cluster();
        submit(&mut world, &Caller::root(), &create("shop/db", &format!("volume=data {settings}")))
            .expect(&settings);
        if kind <= NodeSocket {
            assert_denied(&world, &editor(), &backup("node:m1", ""), kind.word());
        } else {
            submit(&mut world, &editor(), &backup("node:m1", "")).expect(&settings);
        }
    }
}

#[test]
fn an_exception_allows_one_kind_in_one_namespace() {
    let mut world = cluster();
    let caller = Caller::user("eve", AccessRole::Editor, "*");
    for allowed in HostAccess::ALL {
        assert!(escapes().any(|(kind, _)| kind == *allowed), "{allowed} has no test");
        change_shop(&mut world, |shop| shop.host_access = [allowed.to_string()].into());
        for (kind, settings) in escapes() {
            let passes =
                |name| admit_as(&world.state, &caller, None, &create(name, &settings), world.now).is_ok();
            assert_eq!(
                ["shop/web", "blog/web"].map(passes),
                [kind == *allowed, false],
                "{allowed}: {settings}"
            );
        }
    }
}

#[test]
fn an_ordinary_project_needs_no_exception_and_redeploys_without_changes() {
    let mut world = cluster();
    let request = Request::ApplySet(stack(
        "volume=data volume=slot-{{.Task.Slot}} volume=cache;tmpfs;tmpfs;size=1m target=/dev/shm bind-ro=/etc/localtime \
         bind=/var/run/docker.sock port=8080 port=5432 port cap-drop=ALL cap-add=CHOWN sysctl=net.core.somaxconn=1024 gpu \
         ulimit=nofile ulimit=memlock oom=500 dns=192.0.2.1 log=json-file",
    ));
    submit(&mut world, &editor(), &request).unwrap();
    for caller in [editor(), Caller::root()] {
        assert_eq!(admit_as(&world.state, &caller, None, &request, world.now).unwrap().0, []);
    }
}
