#!/bin/sh
# Runs a command in a VM that has only cgroup v2, and exits with the command's exit code. The VM has Debian's kernel,
# no network, and this host's files, which it cannot change.
#
#   vm.sh target/release/stoa-e2e containers smoke
#   vm.sh --arm64 uname -m
#
# Needs an x86-64 host, root, and Debian's qemu-system-x86, busybox-static, kmod and cpio. The VM is emulated, and
# therefore slow. --arm64 needs qemu-system-arm and mmdebstrap, and lays Debian's basic arm64 programs over the host's.
set -eu
arch=amd64
if [ "${1:-}" = --arm64 ]; then
    arch=arm64
    shift
fi
[ $# -ge 1 ] || { echo "usage: $0 [--arm64] COMMAND..." >&2; exit 2; }
cache=${STOA_E2E_CACHE:-$HOME/.cache/stoa-e2e}/vm-$arch
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if [ ! -e "$cache/version" ]; then
    rm -rf "$cache"
    mkdir -p "$cache"
    if [ $arch = arm64 ]; then
        # The packages are only extracted, because this host cannot run their scripts.
        packages=linux-image-arm64,busybox-static,bash,dash,coreutils,grep,sed,tar,gzip,libc-bin,libgcc-s1,iproute2,nftables
        mmdebstrap --quiet --variant=extract --architectures=arm64 --include=$packages \
            --hook-dir=/usr/share/mmdebstrap/hooks/merged-usr "${SUITE:-bookworm}" "$cache"
    else
        package=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-[0-9].*\)/\1/p')
        (cd "$work" && apt-get download "$package")
        dpkg-deb -x "$work"/*.deb "$cache"
        [ -e "$cache/lib" ] || ln -s usr/lib "$cache/lib"
    fi
    version=$(ls "$cache/lib/modules")
    depmod -b "$cache" "$version"
    echo "$version" > "$cache/version"
fi
version=$(cat "$cache/version")

if [ $arch = arm64 ]; then
    # `-cpu max` has pointer authentication, which is slow to emulate.
    qemu="qemu-system-aarch64 -M virt -cpu neoverse-n1"
    console=ttyAMA0
    busybox=$cache/bin/busybox
    layers=/debian:/host
else
    # With these two features the kernel copies memory byte by byte, which is slow to emulate.
    qemu="qemu-system-x86_64 -cpu max,-erms,-fsrm"
    console=ttyS0
    busybox=$(command -v busybox)
    layers=/host
fi

# The VM cannot load modules later, so this lists all that disks, images and networks need.
modules="virtio_pci virtio_blk 9pnet_virtio 9p crc32c_generic ext4 overlay loop veth bridge nf_tables nft_nat nft_masq
    nft_chain_nat nft_ct nft_fib_inet nf_conntrack_netlink nft_numgen nft_hash nft_reject_inet nft_reject_ipv4 nft_redir
    nft_limit br_netfilter vxlan"
mkdir -p "$work/ram/bin" "$work/ram/modules"
echo $layers > "$work/ram/layers"
cp "$busybox" "$work/ram/bin/busybox"
# shellcheck disable=SC2086
modprobe -d "$cache" -S "$version" --show-depends -a $modules | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
    while read -r file; do
        cp "$file" "$work/ram/modules"
        echo "/modules/${file##*/}" >> "$work/ram/order"
    done

quote() { printf "'%s' " "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }
{
    echo "export PATH=$(quote "$PATH") HOME=/root TMPDIR=/var/tmp"
    echo "ip link set lo up; cd $(quote "$PWD")"
    for word in "$@"; do quote "$word"; done
    printf '\n%s\n' 'echo "exit code $?"; busybox poweroff -f'
} > "$work/ram/command"
cat > "$work/ram/init" <<'END'
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
mkdir -p /dev /host /debian /changes /new
mount -t devtmpfs none /dev
for module in $(cat /order); do insmod "$module" 2> /dev/null || true; done
for tag in host debian; do mount -t 9p -o trans=virtio,ro,cache=loose,msize=512000 $tag /$tag; done
mount -t tmpfs none /changes
mkdir /changes/upper /changes/work
mount -t overlay -o lowerdir=$(cat /layers),upperdir=/changes/upper,workdir=/changes/work none /new
mount -t ext4 /dev/vda /new/var/tmp
chmod 1777 /new/var/tmp
mount -t proc none /new/proc
mount -t sysfs none /new/sys
mount -t securityfs none /new/sys/kernel/security
mount -t cgroup2 none /new/sys/fs/cgroup
# As systemd does.
echo +cpu +memory +pids > /new/sys/fs/cgroup/cgroup.subtree_control
ulimit -H -n 524288
mount -t tmpfs none /new/run
mount --move /dev /new/dev
mkdir -p /new/dev/pts
mount -t devpts none /new/dev/pts
cp /command /new/run/command
exec switch_root /new /bin/sh /run/command
END
chmod +x "$work/ram/init"
(cd "$work/ram" && find . | cpio --quiet -o -H newc) > "$work/initrd"
truncate -s 16G "$work/disk"
mkfs.ext4 -q -E lazy_itable_init=1,lazy_journal_init=1 "$work/disk"

$qemu -accel tcg -smp 2 -m 4G -nic none -no-reboot \
    -display none -monitor none -serial stdio \
    -kernel "$cache/boot/vmlinuz-$version" -initrd "$work/initrd" -append "console=$console loglevel=1 panic=-1 mitigations=off" \
    -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" \
    -virtfs "local,path=$cache,mount_tag=debian,security_model=none,readonly=on" \
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap < /dev/null | tee "$work/said"
code=$(sed -n 's/^exit code \([0-9]*\).*/\1/p' "$work/said" | tail -n 1)
exit "${code:-1}"
