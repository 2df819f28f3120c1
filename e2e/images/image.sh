#!/bin/sh
# Builds a small image as an OCI layout, tagged `latest`. It contains busybox if this host has a static one, or else
# a shell and some of this host's programs with their libraries. Needs no image tools.
#
#   image.sh LAYOUT [ROOT]       tasks refer to it as oci:/full/path/of/LAYOUT; ROOT keeps the unpacked files
#   LAYER=FILE image.sh LAYOUT   builds the image from a tar archive instead
#
# e2e/image.sh is a link to this file, because the examples of released packages name that path.
#
# IMAGE_CONFIG replaces the default command with other JSON fields of the configuration. IMAGE_NAME replaces `latest`.
set -eu
[ $# -ge 1 ] || { echo "usage: $0 LAYOUT [ROOT]" >&2; exit 2; }
layout=$1
drafts=$(mktemp -d)
trap 'rm -rf "$drafts"' EXIT
root=${2:-$drafts/root}
umask 022
mkdir -p "$layout/blobs/sha256" "$root/bin" "$root/etc" "$root/tmp" "$root/proc" "$root/sys" "$root/dev"
chmod 1777 "$root/tmp"
printf 'root:x:0:0:root:/:/bin/sh\nweb:x:1000:1000:web:/tmp:/bin/sh\n' > "$root/etc/passwd"
printf 'root:x:0:\nweb:x:1000:\n' > "$root/etc/group"

if [ -n "${LAYER:-}" ]; then
    cp "$LAYER" "$drafts/layer"
    root=
fi
busybox=$(command -v busybox || true)
if [ -z "$root" ]; then
    : # The archive has everything.
elif [ -n "$busybox" ] && ! ldd "$busybox" > /dev/null 2>&1; then
    cp "$busybox" "$root/bin/busybox"
    "$busybox" --list | while read -r name; do
        [ "$name" = busybox ] || ln -sf busybox "$root/bin/$name"
    done
else
    for name in sh true false sleep cat ls echo env id mkdir rm touch wc head tail grep; do
        file=$(PATH=/usr/bin:/bin; for dir in /usr/bin /bin; do [ -x "$dir/$name" ] && echo "$dir/$name" && break; done)
        cp -L "$file" "$root/bin/$name"
        # Copies each library that ldd lists to the path at which the program expects it.
        ldd "$file" | grep -o '/[^ )]*' | while read -r library; do
            mkdir -p "$root${library%/*}"
            cp -L "$library" "$root$library"
        done
    done
fi

# Adds a file to the blobs, and prints the fields of its OCI descriptor.
blob() {
    digits=$(sha256sum < "$2" | cut -d ' ' -f 1)
    size=$(($(wc -c < "$2")))
    mv "$2" "$layout/blobs/sha256/$digits"
    echo "\"mediaType\": \"application/vnd.oci.image.$1\", \"digest\": \"sha256:$digits\", \"size\": $size"
}

case $(uname -m) in
    x86_64) arch=amd64 ;;
    aarch64) arch=arm64 ;;
    *) arch=$(uname -m) ;;
esac
[ -z "$root" ] || tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$root" -cf "$drafts/layer" .
content=$(sha256sum < "$drafts/layer" | cut -d ' ' -f 1)
if [ -n "$root" ]; then
    gzip -n "$drafts/layer"
    layer=$(blob layer.v1.tar+gzip "$drafts/layer.gz")
else
    # A given archive may be large, and a development build of the agent takes minutes to decompress it.
    layer=$(blob layer.v1.tar "$drafts/layer")
fi
fields=${IMAGE_CONFIG:-'"Cmd": ["/bin/sh"]'}
cat > "$drafts/config" <<END
{"architecture": "$arch", "os": "linux",
 "config": {"Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"], $fields},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$content"]}}
END
config=$(blob config.v1+json "$drafts/config")
cat > "$drafts/manifest" <<END
{"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
 "config": {$config}, "layers": [{$layer}]}
END
manifest=$(blob manifest.v1+json "$drafts/manifest")
echo '{"imageLayoutVersion": "1.0.0"}' > "$layout/oci-layout"
cat > "$layout/index.json" <<END
{"schemaVersion": 2, "manifests": [{$manifest,
 "annotations": {"org.opencontainers.image.ref.name": "${IMAGE_NAME:-latest}"}}]}
END
