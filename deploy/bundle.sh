#!/usr/bin/env bash
# Builds a release bundle: the program and the Python wheel for Linux on x86-64 and Arm, and for Windows.
# Usage: deploy/bundle.sh [--profile PROFILE] [--platform PLATFORM]... [FOLDER]
#
# FOLDER (target/bundle) is replaced only when the whole bundle is ready. docs/operate/install.md lists the compilers that the script needs.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
declare -A triples=([x86_64-linux]=x86_64-unknown-linux-gnu [aarch64-linux]=aarch64-unknown-linux-gnu [x86_64-windows]=x86_64-pc-windows-gnu)
declare -A compilers=([x86_64-linux]=x86_64-linux-gnu-gcc [aarch64-linux]=aarch64-linux-gnu-gcc [x86_64-windows]=x86_64-w64-mingw32-gcc)

fail() {
    echo "$1" >&2
    exit 2
}

profile=release platforms=() folder=
while [ $# != 0 ]; do
    case $1 in
        --profile) profile=${2:?--profile needs a value}; shift ;;
        --platform) platforms+=("${2:?--platform needs a value}"); shift ;;
        -*) fail "usage: deploy/bundle.sh [--profile PROFILE] [--platform PLATFORM]... [FOLDER]" ;;
        *) folder=$(realpath --canonicalize-missing "$1") ;;
    esac
    shift
done
cd "$root"
target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
folder=${folder:-$target/bundle}
[ ${#platforms[@]} != 0 ] || platforms=(x86_64-linux aarch64-linux x86_64-windows)

# Each build takes long, so everything that can fail early is checked before the first one.
[ ! -e "$folder" ] || [ -e "$folder/SHA256SUMS" ] || [ -z "$(ls -A "$folder")" ] || fail "$folder is not a bundle, so it is not replaced."
for platform in "${platforms[@]}"; do
    triple=${triples[$platform]-}
    [ -n "$triple" ] || fail "The platform $platform is unknown. The platforms are: ${!triples[*]}"
    command -v "${compilers[$platform]}" > /dev/null || fail "$platform needs the C compiler ${compilers[$platform]}."
    [ -d "$(rustc --print target-libdir --target "$triple")" ] || fail "$platform needs a standard library: rustup target add $triple"
done

umask 022
export LC_ALL=C SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
mkdir -p "$(dirname "$folder")"
work=$(mktemp -d "$folder.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir "$work/new"
host=$(rustc --print host-tuple)

for platform in "${platforms[@]}"; do
    triple=${triples[$platform]} suffix= options=() output=$target
    [[ $platform != *-windows ]] || suffix=.exe
    # The host's program shares the build of `cargo build`.
    if [ "$triple" != "$host" ]; then
        options=(--target "$triple" --config "target.$triple.linker='${compilers[$platform]}'")
        output+=/$triple
    fi
    cargo build --locked --package matrixai --profile "$profile" "${options[@]}"
    program=$work/new/matrixai-$platform$suffix
    # Every new machine downloads the program, so it carries no symbols.
    "${compilers[$platform]%gcc}strip" -o "$program" "$output/${profile/#dev/debug}/matrixai$suffix"
    python3 deploy/wheel.py "$program" "$work/new/wheels" > /dev/null
done

cargo pkgid --package matrixai | sed 's/.*[#@]//' > "$work/new/VERSION"
(cd "$work/new" && sha256sum matrixai-* wheels/* > SHA256SUMS)
[ ! -e "$folder" ] || mv "$folder" "$work/old"
mv "$work/new" "$folder"
echo "$folder"
