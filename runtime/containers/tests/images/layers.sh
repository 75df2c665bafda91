# Makes one image with the tool $1 in the current directory, as image.tar, and copies the tool's own view of it to
# `expected`. It runs in a user namespace, as for a user without root.
set -eu
export HOME=$PWD TMPDIR=$PWD XDG_RUNTIME_DIR=$PWD
store="--root $PWD/root --runroot $PWD/run --storage-driver overlay"

mkdir -p base/bin base/etc/gone base/data base/usr/lib
ln -s usr/lib base/lib
for file in bin/tool etc/moved etc/gone/file data/old zzz; do echo old >"base/$file"; done

change() (
    cd "$1"
    mv etc/moved etc/renamed
    rm -r etc/gone data
    mkdir data
    echo new >data/new
    ln data/new data/linked
    chmod 4755 bin/tool
    mkfifo data/pipe
    echo new >lib/library
    truncate -s 3M data/holes
)

case $1 in
buildah)
    container=$(buildah $store from scratch)
    buildah $store copy -q "$container" base /
    buildah $store commit -q "$container" base
    container=$(buildah $store from --pull-never base)
    root=$(buildah $store mount "$container")
    change "$root"
    cp -a "$root" expected
    buildah $store commit -q "$container" oci-archive:image.tar:image:1
    ;;
podman)
    podman="podman $store --tmpdir $PWD/tmp --events-backend none --cgroup-manager cgroupfs --runtime /bin/true"
    tar -C base -c . | $podman import -q - base
    container=$($podman create --pull never --network none base /bin/tool)
    root=$($podman mount "$container")
    change "$root"
    cp -a "$root" expected
    $podman commit -q "$container" image:1
    $podman save -q -o image.tar image:1
    ;;
umoci)
    umoci init --layout layout
    umoci new --image layout:image
    umoci insert --image layout:image base /
    umoci unpack --rootless --image layout:image bundle
    change bundle/rootfs
    umoci repack --image layout:image bundle
    cp -a bundle/rootfs expected
    tar -C layout -cf image.tar .
    ;;
esac
