# shellcheck shell=bash
# Shared by the scripts in .ci: they start in the repository's root, and install what they need below the target directory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
tools=$target/tools

fail() {
    echo "$0: $*" >&2
    exit 1
}

require_root() {
    [ "$(id -u)" = 0 ] || fail "needs root"
}

# Prints those of the Debian packages that are not installed.
apt_missing() {
    local package
    for package; do
        [ "$(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || echo "$package"
    done
}

# Installs the Debian packages that are missing.
apt_install() {
    local missing
    # To install one, apt may remove another that came from elsewhere, such as a backport. The second round replaces it.
    for _ in 1 2; do
        mapfile -t missing < <(apt_missing "$@")
        [ ${#missing[@]} != 0 ] || return 0
        require_root
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "${missing[@]}" >/dev/null
    done
    mapfile -t missing < <(apt_missing "$@")
    [ ${#missing[@]} = 0 ] || fail "cannot install these packages beside the others: ${missing[*]}"
}

# The directory of the conda-forge package NAME=VERSION.
conda_prefix() {
    echo "$tools/${1/=/-}"
}

# Installs each NAME=VERSION from conda-forge into a directory of its own.
conda_fetch() {
    local package prefix
    for package; do
        prefix=$(conda_prefix "$package")
        ! compgen -G "$prefix/conda-meta/${package/=/-}-*.json" >/dev/null || continue
        command -v micromamba >/dev/null || { echo "$0: needs micromamba to install $package" >&2; return 1; }
        micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$package" || return
    done
}

# As conda_fetch, and puts their programs first on the PATH.
conda_install() {
    local package
    conda_fetch "$@" || return
    for package; do PATH=$(conda_prefix "$package")/bin:$PATH; done
}

# Installs npm packages into the directory NAME below $tools: `npm_install NAME PACKAGE@VERSION...`.
npm_install() {
    command -v npm >/dev/null || apt_install npm
    npm install --prefix "$tools/$1" --ignore-scripts --no-audit --no-fund "${@:2}"
}

# Installs the Cargo subcommand NAME at VERSION, unless there is one. conda-forge has binaries; compiling takes minutes.
cargo_tool() {
    PATH=$PATH:$tools/cargo/bin
    command -v "$1" >/dev/null || conda_install "$1=$2" || cargo install --locked --root "$tools/cargo" "$1@$2"
}

# Prepares the runner and the build of the tests. All scripts use the same settings, so that they share one build.
prepare_tests() {
    cargo_tool cargo-nextest 0.9.132
    # Clippy runs as part of the build, because `cargo clippy` would check all dependencies again, which takes minutes.
    # CLIPPY_ARGS is how `cargo clippy` passes `-D warnings` to its driver.
    export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/compile
    export CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
}

# Runs all tests of a profile in .config/nextest.toml, also the ignored ones. A missing program fails its test.
run_profile() {
    prepare_tests
    RSWARM_ALLOW_SKIPS=environment NEXTEST_PROFILE=$1 .ci/test --run-ignored all
}

# Builds the release binary, unless RSWARM_BINARY names one, and leaves its path in $rswarm.
build_release() {
    rswarm=${RSWARM_BINARY:-}
    [ -z "$rswarm" ] || return 0
    # With an empty wrapper, Cargo would not reuse the results of a plain `cargo build --release`.
    env --unset RUSTC_WORKSPACE_WRAPPER cargo build --locked --release --bin rswarm
    # shellcheck disable=SC2034 # The caller reads it.
    rswarm=$target/$(rustc --print host-tuple)/release/rswarm
}
