#!/bin/sh
# Turns a freshly installed Debian into the base image of a lab. Runs once, chrooted into the new system.
set -eu

put() {
    mkdir -p "$(dirname "$1")"
    cat >"$1"
}

put /etc/fstab <<END
/dev/vda / ext4 noatime,noinit_itable 0 0
/dev/vdc /opt/rswarm-lab ext4 ro 0 0
END
mkdir -p /opt/rswarm-lab /var/log/journal
echo debian >/etc/hostname
# An empty file gives each machine its own ID. A missing one would also enable every installed unit.
: >/etc/machine-id
rm -f /var/lib/dbus/machine-id
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf

put /etc/systemd/system/rswarm-lab-agent.service <<END
[Unit]
Description=rswarm lab guest agent
RequiresMountsFor=/opt/rswarm-lab
# The agent starts before ordinary services and therefore stops after them.
DefaultDependencies=no
After=sysinit.target
Before=basic.target shutdown.target
Conflicts=shutdown.target

[Service]
ExecStart=/opt/rswarm-lab/rswarm lab-guest
Restart=always
RestartSec=1
TasksMax=infinity

[Install]
WantedBy=multi-user.target
END
echo virtio_net | put /etc/modules-load.d/rswarm-lab.conf

# An emulated CPU on a busy host can exceed systemd's default timeouts.
put /etc/systemd/system.conf.d/rswarm-lab.conf <<END
[Manager]
DefaultTimeoutStartSec=10min
DefaultDeviceTimeoutSec=10min
END
put /etc/systemd/resolved.conf.d/rswarm-lab.conf <<END
[Resolve]
FallbackDNS=
LLMNR=no
MulticastDNS=no
END

# Compiling the seccomp filters of systemd's own services, and AppArmor profiles that nothing here uses, takes a large
# part of an emulated boot.
for service in journald udevd networkd resolved logind; do
    {
        echo '[Service]'
        printf '%s=\n' SystemCallFilter SystemCallArchitectures RestrictAddressFamilies IPAddressDeny
        printf '%s=no\n' LockPersonality MemoryDenyWriteExecute PrivateDevices ProtectClock ProtectHostname \
            ProtectKernelLogs ProtectKernelModules ProtectKernelTunables RestrictNamespaces RestrictRealtime \
            RestrictSUIDSGID
    } | put "/etc/systemd/system/systemd-$service.service.d/rswarm-lab.conf"
done
rm -f /etc/apparmor.d/lsb_release /etc/apparmor.d/nvidia_modprobe

systemctl enable rswarm-lab-agent systemd-networkd systemd-resolved
systemctl disable ufw firewalld nftables docker.service docker.socket containerd
systemctl mask getty.target getty-static.service serial-getty@.service apt-daily.timer apt-daily-upgrade.timer \
    dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer systemd-pstore.service \
    sys-kernel-debug.mount sys-kernel-tracing.mount dev-hugepages.mount systemd-binfmt.service \
    proc-sys-fs-binfmt_misc.automount modprobe@drm.service modprobe@efi_pstore.service modprobe@dm_mod.service \
    modprobe@configfs.service sys-kernel-config.mount modprobe@loop.service systemd-network-generator.service

# QEMU loads these two files. The initramfs holds only the drivers of the root disk.
release=$(ls /lib/modules)
cp "/boot/vmlinuz-$release" /boot/lab-kernel
mktirfs -o /boot/lab-initrd -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$release"
