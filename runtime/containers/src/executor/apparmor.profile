# The default AppArmor profile of containers. It allows what namespaces, capabilities and seccomp already confine, and
# denies mounts and the kernel's interfaces in /proc and /sys once more. It includes no files, so only the parser must
# be installed.
profile rswarm-default flags=(attach_disconnected,mediate_deleted) {
  capability,
  file,
  network,
  unix,
  umount,
  deny mount,

  # A container's PID namespace limits whom it can signal.
  signal,
  ptrace (trace, read) peer=rswarm-default,
  ptrace (tracedby, readby),

  # Files directly in /proc, and everything below it that belongs to no process and is not a sysctl.
  deny /proc/* w,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi}/** w,
  # Sysctls, except for kernel.shm*.
  deny /proc/sys/[^k]** w,
  deny /proc/sys/kernel/{[^s]**,s[^h]**,sh[^m]**} w,
  deny /proc/{kcore,kmem,mem,sysrq-trigger} rwklx,

  # All of /sys is read-only, except for the container's own cgroup.
  deny /sys/{[^f]*,f[^s]*}/** wklx,
  deny /sys/fs/{[^c]*,c[^g]*}/** wklx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwklx,
}
