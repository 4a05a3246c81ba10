# Shared by .ci/run and .ci/full.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Keep the build cache outside the clone, so that a fresh clone reuses it.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/fanfare/target}"
# Incremental builds of optimized crates can fail to link after a large change.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1
tools="$CARGO_TARGET_DIR/tools"
mkdir -p "$tools"

# Enables every suite in tests/. Always passing the same features avoids rebuilds between steps.
all_suites=(--workspace --locked --features fanfare-tests/simulation,fanfare-tests/e2e)

step() {
    printf '\n== %s (%s s)\n' "$1" "$SECONDS"
}

# Usage: use_conda_package NAME VERSION. Installs the package from conda-forge if necessary and adds it to PATH.
use_conda_package() {
    local prefix="$tools/$1-$2"
    if [ ! -e "$prefix/installed" ]; then
        if ! command -v micromamba > /dev/null; then
            echo "Cannot install $1: micromamba is not on PATH. Install micromamba and try again." >&2
            exit 1
        fi
        rm -rf "$prefix"
        micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$1=$2"
        touch "$prefix/installed"
    fi
    export PATH="$PATH:$prefix/bin"
}
