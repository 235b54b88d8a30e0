#!/usr/bin/env bash
# Checks that the tests can fail: plants known defects in a copy of the committed tree and runs, for
# each defect, the test or the simulation seed that must detect it.
#
#   tests/faults/planted.sh [--sim | --mount | --apply] [NAME...]    all defects, or those named (without .patch)
#
# --sim     runs simulation seeds instead of unit tests. A code change alters what a seed does, so
#           if the recorded seed misses its defect, seeds 1 to 100 are tried. Record the seed that
#           is printed in the patch.
# --mount   runs end-to-end tests instead of unit tests. Their paths start at tests/e2e/mount.
# --apply   only checks that all patches still apply, to the working tree.
#
# Each testdata/planted/NAME.patch starts with `# defect: TEXT`, followed by one or more of
# `# test: CRATE::TEST`, `# seed: N` and `# mount: FILE::TEST`. The patch named `switch` lets
# DFS_PLANTED select the defect at run time, so one build serves for all. CRATE may be `integration`.
#
# Exits with 1 if a defect is not detected, or if a test or seed fails without a defect.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/setup.sh
planted=$PWD/testdata/planted
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"

mode="test"
profile=dev
case ${1:-} in
--sim) mode=seed profile=sim && shift ;;
--mount) mode=mount && shift ;;
--apply) mode=defect && shift ;;
-*) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" && exit 2 ;;
esac

work=$(mktemp -d)
tree=$work/tree
trap 'rm -rf "$work"' EXIT
mkdir "$tree"
if [ "$mode" = defect ]; then
    cp -r src "$tree"
else
    git archive HEAD | tar -xm -C "$tree"
fi

# detector DEFECT: prints the test or seed that detects it; nothing if it has none in this mode.
detector() { sed -n "s/^# $mode: \([^ ]*\).*/\1/p" "$planted/$1.patch"; }

names=("$@")
if [ ${#names[@]} -eq 0 ]; then
    for patch in "$planted"/*.patch; do
        name=$(basename "$patch" .patch)
        if [ -n "$(detector "$name")" ]; then names+=("$name"); fi
    done
fi
mapfile -t detectors < <(for name in "${names[@]}"; do detector "$name"; done | sort -u)

stale=()
for patch in switch "${names[@]/%/.patch}"; do
    git -C "$tree" apply -C1 "$planted/$patch" 2>/dev/null || stale+=("$patch")
done
if [ ${#stale[@]} -gt 0 ]; then
    printf 'planted: testdata/planted/%s does not apply\n' "${stale[@]}" >&2
    exit 1
fi
if [ "$mode" = defect ]; then
    echo "${#names[@]} patches apply"
    exit 0
fi

# Builds the binary, or the unit tests of the crates that are needed. Copies the programs to $work/dfs
# or $work/dfs_CRATE, because another build may replace them in the target directory.
case $mode in
seed) build=(test --lib --no-run --package=dfs-sim) ;;
mount) build=(build --bin dfs) ;;
test)
    mapfile -t packages < <(printf -- '--package=dfs-%s\n' "${detectors[@]%%::*}" | sort -u)
    build=(test --lib --no-run "${packages[@]/dfs-integration/dfs-core}")
    if [[ ${packages[*]} == *dfs-integration* ]]; then build+=(--package=dfs --test=integration); fi
    ;;
esac
(cd "$tree" && cargo "${build[@]}" --locked --quiet --profile "$profile" \
    --message-format=json-render-diagnostics) >"$work/build.json"
sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' "$work/build.json" | while read -r program; do
    name=${program##*/}
    cp "$program" "$work/${name%-*}"
done

# run DEFECT DETECTOR: succeeds if the test or seed passes. The output goes to $work/log.
run() {
    if [ "$mode" = mount ]; then
        # The tests pass none of their environment on to dfs.
        printf '#!/bin/sh\nDFS_PLANTED=%s exec "%s" "$@"\n' "$1" "$work/dfs" >"$work/planted-dfs"
        chmod +x "$work/planted-dfs"
        DFS=$work/planted-dfs "$tree/tests/e2e/run.sh" --quick "mount/$2" -m '' -q >"$work/log" 2>&1
        return
    fi
    local crate=${2%%::*} test=("${2#*::}")
    if [ "$mode" = seed ]; then
        crate=sim
        test=(tests::the_seed_of_this_process --ignored)
    fi
    local dir=src/${crate//-//} program=dfs_${crate//-/_}
    if [ "$crate" = integration ]; then dir=. program=integration; fi
    (cd "$tree/$dir" &&
        DFS_PLANTED=$1 DFS_SIM_SEED=$2 timeout 900 "$work/$program" --exact "${test[@]}") \
        >"$work/log" 2>&1
}

# passes_without_defect DETECTOR
passes_without_defect() { run none "$1" && grep -Eq '^(test result: ok. )?1 passed' "$work/log"; }

# search DEFECT: sets $detector to the first seed that fails only with the defect.
search() {
    for detector in $(seq 100); do
        if ! run "$1" "$detector" && passes_without_defect "$detector"; then
            # Again, so that the log is that of the failure.
            run "$1" "$detector" || return 0
            return 1
        fi
    done
    return 1
}

status=0
for detector in "${detectors[@]}"; do
    if ! passes_without_defect "$detector"; then
        echo "this $mode fails without a defect: $detector" >&2
        status=1
    fi
done
printf '%-8s %-32s %s\n' result defect "$mode"
for name in "${names[@]}"; do
    detector=$(detector "$name")
    if run "$name" "$detector" && ! { [ "$mode" = seed ] && search "$name"; }; then
        result=MISSED
    elif grep -Eq '^(test result: FAILED. 0 passed; )?1 failed' "$work/log"; then
        result=found
    else
        result=HUNG
        tail -n 20 "$work/log" >&2
    fi
    [ "$result" = found ] || status=1
    printf '%-8s %-32s %s\n' "$result" "$name" "$detector"
    sed -n 's/^VIOLATION \(.\{0,100\}\).*/         \1/p' "$work/log" | sed -n 1,2p
done
exit $status
