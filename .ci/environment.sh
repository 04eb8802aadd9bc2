# shellcheck shell=bash
# Sourced by .ci/test, .ci/run and .ci/full: installs what is missing, and sets up the cache, the Python environment and cargo.
#
# Built dependencies, the test runner and the Python environment are kept in $MATRIXAI_CACHE (default: ~/.cache/matrixai-ci), so a new
# clone compiles only the project's own packages. Deleting that folder is always safe.

cache=${MATRIXAI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/matrixai-ci}
venv=$cache/venv
nextest_version=0.9.128
system_packages=(
    binutils busybox-static ca-certificates chromium crun curl docker-registry g++ git iproute2 nftables nginx openssh-client openssh-server
    passt podman procps prometheus python3 python3-venv rsync runc skopeo uidmap umoci util-linux wget
    containernetworking-plugins libfaketime openssl
    clang libclang-rt-dev-wasm32 lld wasi-libc
)
python_packages=(
    numpy safetensors ruff==0.17.8 mypy==2.5.0 pytest==9.2.0 playwright==1.66.1 axe-playwright-python==0.1.8
    PyYAML types-PyYAML cryptography grpcio grpcio-tools types-grpcio types-protobuf
)

step() { printf '\n== %s (%s s)\n' "$1" "$SECONDS"; }

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

install_system_packages() {
    if ! command -v apt-get > /dev/null; then
        echo "This system has no apt-get. The tests need the equivalents of these Debian packages: ${system_packages[*]}"
        return
    fi
    local package missing=() available=()
    for package in "${system_packages[@]}"; do
        [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2> /dev/null)" = installed ] || missing+=("$package")
    done
    # A package that this release lacks is looked for only once.
    [ ${#missing[@]} = 0 ] || [ "${missing[*]}" = "$(cat "$cache/unavailable" 2> /dev/null)" ] && return
    echo "Installing system packages$([ "$(id -u)" = 0 ] || echo " with sudo"): ${missing[*]}"
    as_root apt-get update --quiet=2
    : > "$cache/unavailable.new"
    for package in "${missing[@]}"; do
        if LC_ALL=C apt-cache policy "$package" | grep 'Candidate: [0-9]' > /dev/null; then
            available+=("$package")
        else
            echo "This release has no package $package, so the tests that need it are skipped."
            echo "$package" >> "$cache/unavailable.new"
        fi
    done
    # The tests start sshd themselves. Debian's service, which would accept logins after the next boot, does not start if this file exists.
    if [[ " ${available[*]} " = *" openssh-server "* ]]; then
        as_root install -D --mode 644 /dev/null /etc/ssh/sshd_not_to_be_run
    fi
    # RUNLEVEL=1 keeps the servers in these packages from being started.
    [ ${#available[@]} = 0 ] || as_root env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 \
        apt-get install --quiet=2 --yes --no-install-recommends "${available[@]}" > /dev/null
    paste -s -d ' ' "$cache/unavailable.new" > "$cache/unavailable"
}

install_python_packages() {
    local wanted
    wanted="$(python3 --version) ${python_packages[*]} $(cksum < sdk/python/pyproject.toml)"
    if [ "$wanted" != "$(cat "$venv/installed" 2> /dev/null)" ]; then
        echo "Installing Python packages into $venv: ${python_packages[*]}"
        python3 -m venv --clear "$venv"
        "$venv/bin/pip" install --quiet "${python_packages[@]}" ./sdk/python
        echo "$wanted" > "$venv/installed"
    else
        "$venv/bin/pip" install --quiet --no-deps --force-reinstall ./sdk/python
    fi
}

install_nextest() {
    cargo nextest --version > /dev/null 2>&1 && return
    echo "Installing the test runner cargo-nextest $nextest_version into $cache/bin"
    # An unoptimised build takes a third of the time, and the runner only waits for the tests.
    env -u CARGO_TARGET_DIR cargo install --quiet --locked --debug --no-default-features --root "$cache" "cargo-nextest@$nextest_version"
}

# install_from_conda DIRECTORY "PROGRAM..." PACKAGE...: installs programs that Debian lacks. Without micromamba, their tests are skipped.
install_from_conda() {
    local prefix=$cache/$1 programs=$2 program
    command -v "${programs##* }" > /dev/null || ! command -v micromamba > /dev/null && return
    echo "Installing from conda-forge into $prefix: ${*:3}"
    micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "${@:3}" > /dev/null
    mkdir -p "$cache/bin"
    for program in $programs; do ln -sf "$prefix/bin/$program" "$cache/bin/$program"; done
}

install_kubernetes() {
    install_from_conda kubernetes "etcd kubectl kubelet kube-scheduler kube-controller-manager kube-apiserver" \
        kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd
    install_from_conda dns coredns coredns
}

# Cargo judges the project's own packages by modification times, which say nothing about files of another clone.
forget_other_checkout() {
    [ "$PWD" = "$(cat "$CARGO_TARGET_DIR/checkout" 2> /dev/null)" ] && return
    rm -rf "$CARGO_TARGET_DIR"/*/.fingerprint/matrixai-*
    mkdir -p "$CARGO_TARGET_DIR"
    echo "$PWD" > "$CARGO_TARGET_DIR/checkout"
}

prepare() {
    # .ci/run and .ci/full have done this before they call .ci/test.
    [ -n "${MATRIXAI_PREPARED-}" ] && return
    step "set-up"
    mkdir -p "$cache"
    exec {lock}> "$cache/lock"
    flock --nonblock "$lock" || { echo "Waiting for another run that uses $cache"; flock "$lock"; }
    # Nobody debugs here: without line tables the tests compile and link faster, and a panic still names its place.
    export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/target} CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
    # The gate gives the same verdict in every run. Set another seed to explore other cases.
    export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
    # Debian keeps nft and ip outside an ordinary user's PATH.
    export PATH=$PATH:$cache/bin:/usr/sbin:/sbin PYTHONDONTWRITEBYTECODE=1 MATRIXAI_PREPARED=1
    install_system_packages
    install_python_packages
    install_nextest
    install_from_conda s3 weed seaweedfs
    forget_other_checkout
}

# Runs a command in the background, with its output in a file. `finish` waits for all such commands.
start() {
    "${@:2}" > "$work/$1.log" 2>&1 &
    started+=("$!:$1")
}

# Prints the output of each background command once it has ended, and fails if any of them failed.
finish() {
    local job status=0
    for job in "${started[@]}"; do
        wait "${job%%:*}" || { status=1; echo "FAILED: ${job#*:}"; }
        cat "$work/${job#*:}.log"
    done
    started=()
    return $status
}

started=()
work=$(mktemp -d)
# Background commands have children of their own.
trap 'for job in $(jobs -p); do pkill -P "$job" || true; kill "$job" || true; done 2> /dev/null; rm -rf "$work"' EXIT
