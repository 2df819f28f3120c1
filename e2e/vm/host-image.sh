#!/bin/bash
# Builds a stock Debian 13 host for `stoa-e2e host`, unless it is cached, and prints the directory that holds its
# disk, kernel, initrd and root's SSH key. The host is m1, 10.0.0.1/24. ufw is installed, but not enabled.
#
# Needs root, a Debian mirror, and Debian's debootstrap, busybox-static, e2fsprogs and openssh-client.
set -euo pipefail
cache=${STOA_E2E_CACHE:-$HOME/.cache/stoa-e2e}/host
mkdir -p "$cache"
echo "$cache"
exec >&2 9>"$cache.lock"
flock 9
[ ! -e "$cache/disk" ] || exit 0
root=$cache/root
rm -rf --one-file-system "${cache:?}"/*

# shellcheck disable=SC2016
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
[ -n "$mirror" ] || { echo "apt knows no Debian mirror: run apt-get update"; exit 2; }
proxy=
eval "$(apt-config shell proxy Acquire::http::Proxy)"
[ -z "$proxy" ] || export http_proxy=$proxy
unshare -m debootstrap --variant=minbase trixie "$root" "$mirror"

printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
# Debian's initrd is not used, and a small one is quicker to build.
mkdir -p "$root/etc/initramfs-tools/conf.d"
printf 'MODULES=list\nRESUME=none\nCOMPRESSLEVEL=1\n' >"$root/etc/initramfs-tools/conf.d/small"
echo '/dev/vda / ext4 errors=remount-ro 0 1' >"$root/etc/fstab"
cp /etc/hosts "$root/etc/hosts"
DEBIAN_FRONTEND=noninteractive unshare -m -p -f --mount-proc="$root/proc" chroot "$root" sh -ec '
    apt-get update
    apt-get -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io install linux-image-amd64 initramfs-tools \
        zstd systemd-sysv dbus udev ifupdown iproute2 nftables ufw procps e2fsprogs openssh-server curl
    apt-get clean
    ldconfig
    journalctl --update-catalog'
rm "$root/usr/sbin/policy-rc.d" "$root"/etc/systemd/system/timers.target.wants/*.timer

# As Debian's installer writes them.
echo m1 >"$root/etc/hostname"
printf '127.0.0.1 localhost\n127.0.1.1 m1\n::1 localhost ip6-localhost\n' >"$root/etc/hosts"
printf 'auto lo eth0\niface lo inet loopback\niface eth0 inet static\n  address 10.0.0.1/24\n  gateway 10.0.0.254\n' \
    >"$root/etc/network/interfaces"
echo 'nameserver 10.0.0.254' >"$root/etc/resolv.conf"

ssh-keygen -q -t ed25519 -N '' -C vm -f "$cache/key"
install -Dm600 "$cache/key.pub" "$root/root/.ssh/authorized_keys"

# The CPU is emulated, and a stock boot takes over a minute. These units set up hardware, consoles and logins.
for unit in systemd-{udev-trigger,udev-load-credentials,binfmt,logind,pstore,random-seed,modules-load}.service \
    {ifupdown-pre,e2scrub_reap,modprobe@}.service getty.target proc-sys-fs-binfmt_misc.automount \
    {dev-hugepages,dev-mqueue,sys-fs-fuse-connections,sys-kernel-{config,debug,tracing}}.mount; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
find "$root/usr/lib/systemd/system-generators" -type f ! -name systemd-fstab-generator -delete

# For the same reason, the kernel is unpacked, and the initrd only mounts the disk.
offset=$(LC_ALL=C grep -abo $'\x28\xb5\x2f\xfd' "$root"/boot/vmlinuz-* | LC_ALL=C sed -n '1s/:.*//p')
# zstd fails at the bytes that follow the kernel.
tail -c "+$((offset + 1))" "$root"/boot/vmlinuz-* | chroot "$root" zstd -qqd >"$cache/kernel" || [ -s "$cache/kernel" ]
ram=$cache/ram
mkdir -p "$ram"/{dev,root}
cp "$(command -v busybox)" "$ram"
{
    echo '#!/busybox sh'
    chroot "$root" modprobe -S "$(ls "$root/lib/modules")" --show-depends -a virtio_{blk,net,rng} crc32c_generic ext4 |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r file; do
            busybox xzcat "$root$file" >"$ram/$(basename "$file" .xz)"
            echo "/busybox insmod /$(basename "$file" .xz)"
        done
    echo '/busybox mount -t devtmpfs none /dev && /busybox mount -t ext4 /dev/vda /root'
    echo 'exec /busybox switch_root /root /sbin/init'
} | install /dev/stdin "$ram/init"
(cd "$ram" && find . | busybox cpio -o -H newc) >"$cache/initrd"
rm -r "$ram"

# Older kernels and tools lack orphan_file.
mkfs.ext4 -q -O ^orphan_file -E lazy_itable_init=0 -d "$root" "$cache/disk.new" 8G
mv "$cache/disk.new" "$cache/disk"
rm -rf --one-file-system "$root"
