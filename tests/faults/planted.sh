#!/usr/bin/env bash
# Checks that the tests can fail: plants known defects in a copy of the working tree and runs, for
# each defect, the test that must detect it.
#
# Usage: tests/faults/planted.sh [--sim | --check] [NAME...]
#
#   NAME      a defect in testdata/planted/, without .patch (default: all)
#   --sim     run the simulation instead, for the defects that name a seed. A code change alters what a
#             seed does, so if it misses its defect, seeds 1 to 100 are tried. Record the printed seed
#   --check   only check that the patches apply and compile, and that their tests exist
#
# Each patch starts with `# invariant: TEXT` and `# defect: TEXT`. Then follows `# test: CRATE::TEST`,
# where CRATE may be `integration`, or `# e2e: FILE::TEST`, and optionally `# seed: N`. The patch named
# `switch` lets DFS_PLANTED select the defect at run time, so one build serves for all.
#
# Exits with 1 if a defect is not detected, or if its test fails without it.
. "$(dirname "$0")/../../scripts/lib.sh"
. scripts/setup.sh

mode="test" field='\(test\|e2e\)' profile=ci
case ${1:-} in
    --sim) mode=seed field=seed profile=sim && shift ;;
    --check) mode=check && shift ;;
    -*) usage_error ;;
esac

create_work_dir
planted=$PWD/testdata/planted
tree=$work/tree
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# With a wrapper, Cargo keeps the patched crates apart from the real ones, but shares their dependencies.
export CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER=env

# detector DEFECT: prints the test or the seed that detects it, if it has one.
detector() { sed -n "s/^# $field: //p" "$planted/$1.patch"; }

plant() {
    local patch stale=()
    mkdir "$tree"
    git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$tree"
    # An earlier run may have built other patches.
    find "$tree/src" -type f -exec touch {} +
    for patch in switch "${names[@]/%/.patch}"; do
        git -C "$tree" apply -C1 "$planted/$patch" 2>/dev/null || stale+=("$patch")
    done
    [ ${#stale[@]} = 0 ] || fail "these patches in testdata/planted/ do not apply: ${stale[*]}"
}

# Builds the programs that the detectors need, and copies them to $work under their names.
build() {
    local targets=(--workspace --lib --test integration) program name
    [ "$mode" != seed ] || targets=(--package dfs-sim --lib)
    env -C "$tree" cargo test --locked --quiet --no-run --profile "$profile" "${targets[@]}" \
        --message-format=json-render-diagnostics >"$work/build.json"
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' "$work/build.json" | while read -r program; do
        name=${program##*/}
        cp "$program" "$work/${name%-*}"
    done
}

# run DEFECT DETECTOR: succeeds if the test or seed passes. The output goes to $work/log.
run() {
    if [[ $2 == *.py::* ]]; then
        # The tests pass none of their environment on to dfs.
        printf '#!/bin/sh\nDFS_PLANTED=%s exec "%s" "$@"\n' "$1" "$work/dfs" >"$work/planted-dfs"
        chmod +x "$work/planted-dfs"
        DFS=$work/planted-dfs "$tree/tests/e2e/run.sh" --quick "$2" -m '' -q &>"$work/log"
        return
    fi
    local crate=${2%%::*} test=("${2#*::}")
    if [ "$mode" = seed ]; then crate=sim test=(tests::the_seed_of_this_process --ignored); fi
    local dir=src/${crate//-//} program=dfs_${crate//-/_}
    if [ "$crate" = integration ]; then dir=. program=integration; fi
    # A failing case need not be shrunk, and must not be saved for the next test to replay.
    PROPTEST_MAX_SHRINK_ITERS=0 PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 \
        DFS_PLANTED=$1 DFS_SIM_SEED=$2 DFS_TEST_BINARY=$work/dfs \
        env -C "$tree/$dir" timeout 900 "$work/$program" --exact "${test[@]}" &>"$work/log"
}

# passes_without_defect DETECTOR
passes_without_defect() { run none "$1" && grep -Eq '^(test result: ok. )?[1-9] passed' "$work/log"; }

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

names=("$@")
if [ ${#names[@]} = 0 ]; then
    for patch in "$planted"/*.patch; do
        name=$(basename "$patch" .patch)
        if [[ $mode != seed || -n $(detector "$name") ]]; then names+=("$name"); fi
    done
fi
mapfile -t detectors < <(for name in "${names[@]}"; do detector "$name"; done | sort -u)

plant
if [ "$mode" = check ]; then
    for name in "${names[@]}"; do
        detector=$(detector "$name")
        git grep --quiet --untracked -E "(fn|def) ${detector##*::}\(" -- src tests ||
            fail "$name names a test that does not exist: $detector"
        grep -Fq "planted(\"$name\")" "$planted/$name.patch" || fail "$name does not ask the switch"
    done
    # Naming a test gives the dependencies the features that they have for clippy.
    (cd "$tree" && cargo_ci check --quiet --workspace --test tidy)
    echo "${#names[@]} planted defects compile"
    exit
fi
build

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
    elif grep -Eq '^(test result: FAILED. 0 passed; )?[1-9] failed' "$work/log"; then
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
