#!/bin/sh
# Installs or upgrades rswarm under /usr/local, after verifying the tarball's checksum.
set -eu

usage() {
    cat <<END
Usage: install.sh [--root DIR] LOCATION

Installs rswarm under /usr/local.

  LOCATION     URL or directory of a release, which contains SHA256SUMS and the tarballs
  --root DIR   Install under DIR/usr/local instead, for example to build an image
END
}

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

has() {
    command -v "$1" >/dev/null 2>&1
}

# Copies a file of the release into the work directory.
fetch() {
    case $location in
    http://* | https://*)
        if has curl; then
            curl --fail --silent --show-error --location --proto-redir "=https,${location%%:*}" \
                --connect-timeout 30 --output "$work/$1" "$location/$1"
        elif has wget; then
            wget -q -T 30 -O "$work/$1" "$location/$1"
        else
            fail "downloading needs curl or wget; install one, or pass a directory"
        fi
        ;;
    *) cp -- "${location#file://}/$1" "$work/$1" ;;
    esac || fail "cannot get $location/$1; check the location"
}

# Downloads the tarball for this CPU, and unpacks it into the work directory if its checksum matches.
download() {
    case $(uname -sm) in
    "Linux x86_64") arch=x86_64 ;;
    "Linux aarch64") arch=aarch64 ;;
    *) fail "rswarm runs on Linux with x86_64 or aarch64, and this is $(uname -sm)" ;;
    esac
    has sha256sum || fail "verifying the download needs sha256sum; install coreutils"

    fetch SHA256SUMS
    pattern="^[0-9a-f]{64} [ *]rswarm-[0-9A-Za-z.+-]+-$arch\\.tar\\.gz\$"
    count=$(grep -Ec "$pattern" "$work/SHA256SUMS" || true)
    [ "$count" = 1 ] || fail "$location/SHA256SUMS lists $count tarballs for $arch instead of one; check the location"
    entry=$(grep -E "$pattern" "$work/SHA256SUMS")
    tarball=${entry##*[ *]}
    expected=${entry%% *}

    fetch "$tarball"
    actual=$(sha256sum <"$work/$tarball")
    actual=${actual%% *}
    [ "$actual" = "$expected" ] ||
        fail "checksum mismatch for $location/$tarball: expected $expected, got $actual. Nothing was installed; download it again"
    mkdir "$work/files"
    tar -xzf "$work/$tarball" -C "$work/files"
    [ -f "$work/files/usr/local/bin/rswarm" ] || fail "$location/$tarball does not contain rswarm; check the location"
}

# Copies file by file, because tar would change the modes of existing directories and replace symbolic links to them.
install_files() {
    (cd "$work/files" && find usr/local -type f) >"$work/list"
    while IFS= read -r file; do
        mkdir -p -- "$root/${file%/*}"
        # A running binary cannot be overwritten, but it can be replaced by a rename.
        partial=$root/$file.new
        cp -- "$work/files/$file" "$partial"
        mv -f -- "$partial" "$root/$file"
    done <"$work/list"
}

# A new file inherits its directory's SELinux label, with which systemd may not read the unit.
restore_labels() {
    restorecon=$(PATH=$PATH:/usr/sbin:/sbin command -v restorecon) || return 0
    "$restorecon" -R "$root/usr/local/bin/rswarm" "$root/usr/local/lib/systemd" ||
        echo "install.sh: warning: cannot restore the SELinux labels of the installed files" >&2
}

# On RHEL and its relatives, sudo does not search /usr/local/bin.
link_for_sudo() {
    search_path=$(cat "$root/etc/sudoers" "$root"/etc/sudoers.d/* 2>/dev/null |
        sed -n 's/^[[:space:]]*Defaults[[:space:]].*secure_path[[:space:]]*=//p' | tail -n 1 | tr -d '" \t')
    case :$search_path: in
    :: | *:/usr/local/bin:*) ;;
    *) mkdir -p "$root/usr/bin" && ln -sf ../local/bin/rswarm "$root/usr/bin/rswarm" ;;
    esac
}

main() {
    root='' location='' partial=''
    while [ $# -gt 0 ]; do
        case $1 in
        -h | --help) usage && exit ;;
        --root)
            [ -n "${2:-}" ] || { usage >&2 && exit 2; }
            root=${2%/}
            shift
            ;;
        -*) usage >&2 && exit 2 ;;
        *)
            [ -z "$location" ] || { usage >&2 && exit 2; }
            location=${1%/}
            ;;
        esac
        shift
    done
    [ -n "$location" ] || { usage >&2 && exit 2; }
    [ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "installing under /usr/local needs root; run this with sudo"
    [ ! -e "$root/usr/bin/rswarm" ] || [ -L "$root/usr/bin/rswarm" ] ||
        fail "$root/usr/bin/rswarm is installed from a package; upgrade it with the package manager"
    case $location in
    http://*) echo "install.sh: warning: without HTTPS, the checksum detects corruption but not tampering" >&2 ;;
    esac

    umask 022
    work=$(mktemp -d)
    trap 'rm -rf -- "$work" ${partial:+"$partial"}' EXIT
    trap 'exit 1' HUP INT TERM
    download
    install_files
    restore_labels
    link_for_sudo
    echo "Installed ${tarball%.tar.gz} as $root/usr/local/bin/rswarm."

    [ -z "$root" ] || return 0
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        if systemctl is-active --quiet rswarm.service; then
            echo "The daemon still runs the previous version. Upgrade it with: systemctl restart rswarm"
            return 0
        fi
    fi
    echo "Create a cluster with 'rswarm init', or join one with 'rswarm join'."
}

# Nothing runs before this line, so a truncated download of the script does nothing.
main "$@"
