# The profile of the type RuntimeDefault. The name must change with the rules, because a host keeps a loaded profile.
profile stoa-default flags=(attach_disconnected, mediate_deleted) {
  file,
  network,
  unix,
  capability,
  umount,

  # A container traces and signals only containers. The host signals any of them.
  ptrace peer=stoa-default,
  ptrace (readby, tracedby) peer=unconfined,
  signal peer=stoa-default,
  signal (receive) peer=unconfined,

  deny mount,

  # Interfaces that affect the whole host, in case they are mounted writable.
  deny /proc/{kcore,sysrq-trigger} rw,
  deny /proc/{bus,fs,irq}/** w,
  deny /proc/sys/{abi,debug,dev,fs,user,vm}/** w,
  deny /proc/sys/kernel/{[^s],s[^h]}** w,
  deny /sys/{block,bus,class,dev,devices,hypervisor,kernel,module,power}/** w,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rw,
}
