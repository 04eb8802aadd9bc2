# shellcheck shell=bash
# Sourced by .ci/run, .ci/full and .ci/platforms after environment.sh: installs the programs and Python packages that the gate needs.

venv=$cache/venv
system_packages=(
    binutils bubblewrap busybox-static ca-certificates chromium crun curl docker-registry g++ git iproute2 nftables nginx openssh-client openssh-server
    passt podman procps prometheus python3 python3-venv rsync runc skopeo uidmap umoci util-linux wget
    containernetworking-plugins glewlwyd libfaketime libpython3.11-testsuite openssl
    clang libclang-rt-dev-wasm32 lld wasi-libc
    libssl-dev pkg-config
    gcc-mingw-w64-x86-64-win32 g++-mingw-w64-x86-64-win32
)
python_packages=(
    numpy pandas polars pyarrow safetensors ruff==0.17.9 mypy==2.5.0 pytest==9.2.0 playwright==1.66.1 axe-playwright-python==0.1.10
    PyYAML types-PyYAML cryptography grpcio grpcio-tools standardwebhooks types-grpcio types-protobuf
    joblib scikit-learn 'dask[distributed]' optuna inspect-ai mlflow-skinny tensorboard
    vyper==0.4.3 pyrevm==0.3.7 eth-abi coincurve pycryptodome
)

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# install_system_packages PACKAGE...: installs those of Debian's packages that are missing.
install_system_packages() {
    if ! command -v apt-get > /dev/null; then
        echo "This system has no apt-get. The tests need the equivalents of these Debian packages: $*"
        return
    fi
    local package missing=() available=()
    for package in "$@"; do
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
    # The tests start this identity provider themselves. Debian's service would listen after the next boot, with a well-known password.
    if [[ " ${available[*]} " = *" glewlwyd "* ]]; then
        as_root update-rc.d glewlwyd disable
        as_root rm -f /etc/systemd/system/multi-user.target.wants/glewlwyd.service
    fi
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

install_everything() {
    # .ci/full has done this before it calls .ci/run.
    [ -n "${MATRIXAI_INSTALLED-}" ] && return
    step "installation"
    install_system_packages "${system_packages[@]}"
    install_python_packages
    install_from_conda s3 weed seaweedfs
    install_from_conda mail mailpit mailpit
    install_from_conda workflows actionlint actionlint
    export MATRIXAI_INSTALLED=1
}
