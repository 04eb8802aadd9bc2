# shellcheck shell=bash
# Sourced by .ci/test, .ci/run and .ci/full: prepares a run, and runs tests so that their results and times are kept.
#
# Nothing here changes how cargo builds, so the scripts and plain cargo commands share one build. The test runner, the Python environment and a
# copy of the compiled dependencies are kept in $MATRIXAI_CACHE (default: ~/.cache/matrixai-ci). Deleting that folder is always safe.

cache=${MATRIXAI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/matrixai-ci}
# Cargo's configuration may name another target directory.
target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
nextest_version=0.9.128

# The tests of real and of simulated clusters, which the README's test command leaves to the gate.
cluster_tests='(binary_id(=matrixai::cluster) or binary_id(=matrixai::limits) or binary_id(=matrixai-bench::bin/sim))'

# step TITLE: announces a part of the run, and records when it began.
step() {
    printf '\n== %s (%s s)\n' "$1" $(($(date +%s) - MATRIXAI_STARTED))
    printf '%(%s)T\t%s\n' -1 "$1" >> "$MATRIXAI_REPORTS/steps.tsv"
}

# skip NAME REASON: reports a part of the run as skipped.
skip() {
    echo "<testcase classname=\"$1\" name=\"all\"><skipped message=\"$2\"/></testcase>" > "$MATRIXAI_REPORTS/$1.xml"
}

install_nextest() {
    local found
    found=$(cargo-nextest --version 2> /dev/null | sed -n '1s/^cargo-nextest \([0-9.]*\).*/\1/p') || true
    printf '%s\n' $nextest_version "$found" | sort --version-sort --check=quiet && return
    echo "Installing the test runner cargo-nextest $nextest_version into $cache/bin"
    # An unoptimised build takes a third of the time, and the runner only waits for the tests.
    env -u CARGO_TARGET_DIR cargo install --quiet --locked --debug --no-default-features --root "$cache" "cargo-nextest@$nextest_version"
}

# Cargo judges the project's own packages by modification times, which say nothing about another clone that shares $CARGO_TARGET_DIR.
forget_other_checkout() {
    local previous
    previous=$(cat "$target/checkout" 2> /dev/null) || previous=$PWD
    [ "$PWD" = "$previous" ] || rm -rf "$target"/*/build/matrixai*/*/fingerprint
    echo "$PWD" > "$target/checkout"
}

compiler_name() {
    rustc --version --verbose | sha256sum | cut -c 1-16
}

# Prints the name of the cache's copy of the dependencies. It changes with the compiler, the dependencies and the profiles.
dependencies_name() {
    echo "$(compiler_name)-$(cat Cargo.lock Cargo.toml | sha256sum | cut -c 1-16)"
}

# Gives a checkout that has no build yet the compiled dependencies of an earlier run. Cargo checks their fingerprints, so a copy for
# another lock file still spares it the packages that have not changed.
restore_dependencies() {
    local saved
    saved=$(compgen -G "$cache/dependencies/$(compiler_name)-*" | head -n 1) || return 0
    [ -d "$saved" ] && [ ! -e "$target/debug/build" ] || return 0
    # An interrupted copy must not look like a build.
    rm -rf "$target/restoring"
    mkdir -p "$target/debug"
    cp --archive --reflink=auto "$saved" "$target/restoring" && mv "$target/restoring" "$target/debug/build" || rm -rf "$target/restoring"
}

# Replaces the cache's copy of the dependencies if it is outdated. The packages of this repository are never kept, because Cargo judges them by
# modification times. A failure, such as a full disk, only leaves the cache empty.
save_dependencies() {
    local saved partial=$cache/dependencies/partial
    saved=$cache/dependencies/$(dependencies_name)
    [ ! -d "$saved" ] || return 0
    rm -rf "$cache/dependencies"
    mkdir -p "$partial"
    find "$target/debug/build" -mindepth 1 -maxdepth 1 ! -name 'matrixai*' ! -name find_cuda_helper \
        -exec cp --archive --reflink=auto --target-directory "$partial" {} + && mv "$partial" "$saved" || rm -rf "$partial"
}

# Prepares a run, unless the calling script has done so. Each run keeps its reports in a folder of its own.
prepare() {
    [ -n "${MATRIXAI_REPORTS-}" ] && return
    mkdir -p "$cache" "$target/reports"
    local folder lock
    for folder in "$cache" "$target"; do
        exec {lock}> "$folder/run.lock"
        flock --nonblock "$lock" || { echo "Waiting for another run that uses $folder"; flock "$lock"; }
    done
    MATRIXAI_REPORTS=$(mktemp -d "$target/reports/$(date -u +%Y-%m-%dT%H-%M-%S)-XXX")
    MATRIXAI_STARTED=$(date +%s)
    export MATRIXAI_REPORTS MATRIXAI_STARTED MATRIXAI_BIN=$target/debug/matrixai
    # Changed code follows the commit, so that such a run does not count as one of that commit.
    (git rev-parse HEAD && git status --short -- . ':!*.md' ':!bench/results') > "$MATRIXAI_REPORTS/commit" 2> /dev/null || true
    # The gate gives the same verdict in every run. Set another seed to explore other cases.
    export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
    # Debian keeps nft and ip outside an ordinary user's PATH.
    export PATH=$cache/bin:$PATH:/usr/sbin:/sbin PYTHONDONTWRITEBYTECODE=1
    install_nextest
    forget_other_checkout
    restore_dependencies
}

# Builds the tests of the whole workspace. The test runner later needs only these lists, so clippy can hold cargo's lock meanwhile.
build_tests() {
    # The other profiles are defined only in the configuration that `rust_tests` writes.
    NEXTEST_PROFILE=default cargo-nextest nextest list --workspace --tests --locked --list-type binaries-only --message-format json > "$target/test-programs.json"
    cargo metadata --format-version 1 --locked --no-deps > "$target/test-packages.json"
}

# rust_tests NAME FILTER [OPTION...]: runs the built Rust tests that match a filter, and keeps their report under a name.
rust_tests() {
    local status=0
    printf '%s\n[store]\ndir = "%s"\n' "$(cat .ci/nextest.toml)" "$work/nextest" > "$work/nextest.toml"
    # The runner's own summary is left out, because it counts a test that could not run as passed.
    cargo-nextest nextest run --binaries-metadata "$target/test-programs.json" --cargo-metadata "$target/test-packages.json" \
        --config-file "$work/nextest.toml" --filterset "${@:2}" 2>&1 | grep --line-buffered -v '^ *Summary ' || status=1
    mv "$work/nextest/${NEXTEST_PROFILE:-default}/junit.xml" "$MATRIXAI_REPORTS/$1.xml" || status=1
    return $status
}

# Trains a model on the cluster of `up`, whose folder is $work/up, and verifies the receipt.
main_job() {
    local run=(env "XDG_STATE_HOME=$work/state" "XDG_CONFIG_HOME=$work/config" "$MATRIXAI_BIN")
    if ! "${run[@]}" up --exit --data "$work/up" > "$work/up.log" 2>&1; then
        tail -n 20 "$work/up.log" "$work"/up/*/log.txt
        return 1
    fi
    "${run[@]}" verify "$work/up/receipt.json"
}

# Runs a command in the background, with its output in a file. `finish` waits for all such commands.
start() {
    # Job control gives the command a process group, with which all its descendants can be stopped.
    set -m
    "${@:2}" < /dev/null > "$work/$1.log" 2>&1 &
    set +m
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
trap 'for job in $(jobs -p); do kill -- "-$job" || true; done 2> /dev/null; rm -rf "$work"' EXIT
# Bash would continue with the next step if the interrupted program handles the signal, as pytest and `up` do.
trap 'exit 130' INT
