#!/usr/bin/env bash
# Packs a tarball and tests its install.sh and its unit under a real systemd: a new cluster, an
# upgrade, a crash, a join, the node's removal and --uninstall.
#
#   scripts/install_test.sh    # as root; DFS=PATH uses that binary instead of a debug build
#
# systemd runs in a container that has this machine's /usr, read-only, and nothing else of it.
. "$(dirname "$0")/lib.sh"
[ "$EUID" = 0 ] || fail "this test needs root"
. scripts/setup.sh
need systemd-nspawn systemd-container
require jq
require curl
set_up dev

readonly EXPOSURE_MAX=30 # Tenths of the score of `systemd-analyze security`.
root=$work/root
cgroups=()

# inside COMMAND...: runs a command as root in the container.
inside() { nsenter --target "$init" --all env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root "$@"; }

admin() { inside dfs --identity /var/lib/dfs/admin.dfs "$@"; }

service() { inside systemctl show dfs --value --property "$1"; }

# expect WHAT ACTUAL EXPECTED
expect() {
    [ "$2" = "$3" ] || fail "$1 is '$2' instead of '$3'"
    echo "ok: $1 is $3"
}

# status_of COMMAND...: prints the command's exit status.
status_of() { "$@" >>"$work/logs/commands" 2>&1 && echo 0 || echo $?; }

has_state() { [ "$(service ActiveState)" = "$1" ]; }

has_booted() {
    init=$(pgrep -P "$nspawn" -x systemd) && inside systemctl is-active --quiet basic.target 2>/dev/null
}

remove_cgroups() {
    local dir
    for dir in "${cgroups[@]}"; do poll 10 0.2 find "$dir" -depth -type d -delete 2>/dev/null; done
}

boot() {
    local mount
    mkdir -p "$root"/{usr,etc,root,opt,mnt/disk,var/lib,var/log} "$work/local"
    for mount in bin sbin lib lib64; do ln -s "usr/$mount" "$root/$mount"; done
    cp -L /etc/{os-release,login.defs,ld.so.cache} "$root/etc/"
    cp -a /etc/alternatives "$root/etc/"
    echo 'root:x:0:0::/root:/bin/sh' >"$root/etc/passwd"
    echo 'root:x:0:' >"$root/etc/group"
    systemd-id128 new >"$root/etc/machine-id"
    # nspawn takes over the control group that it starts in.
    for mount in $(findmnt -n -o TARGET -t cgroup2) $(findmnt -n -o TARGET -t cgroup -O name=systemd); do
        cgroups+=("$mount/dfs-install-test.$$")
    done
    mkdir "${cgroups[@]}"
    on_exit remove_cgroups
    (
        for mount in "${cgroups[@]}"; do echo "$BASHPID" >"$mount/cgroup.procs"; done
        exec systemd-nspawn --quiet --directory "$root" --register no --keep-unit --private-network \
            --console passive --link-journal no --bind-ro /usr --bind "$work/local:/usr/local" \
            --boot systemd.unit=basic.target
    ) >"$work/logs/nspawn" 2>&1 &
    nspawn=$!
    poll 60 0.2 has_booted || fail "the container has not booted"
}

test_staging() {
    local stage=$work/stage
    DESTDIR=$stage "$root/opt/dfs/install.sh" --prefix /opt/x --zone 'a "b"'
    expect "the staged command" "$(sed -n 's/^ExecStart=//p' "$stage/etc/systemd/system/dfs.service")" \
        "/opt/x/bin/dfs serve --data /var/lib/dfs"
    DESTDIR=$stage "$stage/opt/x/share/dfs/install.sh" --uninstall
    expect "what --uninstall leaves" "$(find "$stage" -type f -printf '%P')" etc/dfs/dfs.toml
}

test_corrupt_tarball() {
    echo >>"$root/opt/dfs/dfs.service"
    expect "the status with a corrupt file" "$(status_of inside /opt/dfs/install.sh)" 1
    expect "what it installs" "$(ls "$work/local")" ""
    cp packaging/dfs.service "$root/opt/dfs/"
}

test_new_cluster() {
    local options=(--advertise localhost:7440 --zone a --http 127.0.0.1:80 --chunks /mnt/disk/dfs) pid
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    expect "the status with a bad setting" "$(status_of inside /opt/dfs/install.sh --capacity x)" 1
    inside /opt/dfs/install.sh "${options[@]}"
    # No polling: with Type=notify the node serves once the service has started.
    expect "/readyz on port 80" "$(inside curl -sS http://127.0.0.1/readyz)" ok
    head -c 3M /dev/urandom >"$work/file"
    admin put -q - /file <"$work/file"
    [ -n "$(find "$root/mnt/disk/dfs" -type f -size +1M)" ] || fail "the chunk directory is unused"

    pid=$(service MainPID)
    inside /opt/dfs/install.sh "${options[@]}"
    expect "the process after a repeated install" "$(service MainPID)" "$pid"
    expect "the status of --join on a node of another cluster" \
        "$(status_of inside /opt/dfs/install.sh --join 127.0.0.1:7441 --token x)" 2
    expect "the status with other settings" "$(status_of inside /opt/dfs/install.sh --zone b)" 2

    # Another binary, and a file that only the old version has.
    cp "$work/local/bin/dfs" "$work/old" && echo >>"$work/old" && mv "$work/old" "$work/local/bin/dfs"
    inside systemctl restart dfs
    pid=$(service MainPID)
    touch "$work/local/share/dfs/obsolete"
    echo /usr/local/share/dfs/obsolete >>"$work/local/share/dfs/installed-files"
    inside /opt/dfs/install.sh --no-start
    expect "the process after --no-start" "$(service MainPID)" "$pid"
    inside /opt/dfs/install.sh
    [ "$(service MainPID)" != "$pid" ] || fail "the upgrade has not restarted the node"
    [ ! -e "$work/local/share/dfs/obsolete" ] || fail "the upgrade has left an old file"

    inside systemctl kill --signal KILL dfs
    poll 60 0.2 has_restarted || fail "the node was not restarted after a crash"
    admin cat /file | cmp - "$work/file"

    echo 'Environment=EDITED=1' >>"$root/etc/systemd/system/dfs.service"
    inside /opt/dfs/install.sh --no-start
    expect "the edits in the unit" "$(grep -c EDITED "$root/etc/systemd/system/dfs.service")" 1
    cp packaging/dfs.service "$root/etc/systemd/system/"
    inside systemctl daemon-reload

    inside /usr/local/share/dfs/install.sh --uninstall
    expect "what --uninstall leaves" "$(find "$work/local" -type f)" ""
    inside /opt/dfs/install.sh
    admin cat /file | cmp - "$work/file"
    inside /opt/dfs/install.sh --uninstall
    rm -r "$root"/{var/lib/dfs,etc/dfs,etc/systemd/system/dfs.service.d}
}

# In a mount namespace whose /run does not show that systemd is running.
test_without_systemd() {
    local output
    output=$(inside unshare --mount sh -c 'mount -t tmpfs none /run && /opt/dfs/install.sh')
    [[ $output == *"systemd is not running"* ]] || fail "without systemd it says: $output"
    expect "the service without systemd" "$(service ActiveState)" inactive
}

has_restarted() { [ "$(service NRestarts)" = 1 ] && has_state active; }

test_join_and_removal() {
    local token options=(--join 127.0.0.1:7441 --listen 127.0.0.1:7440 --name second --rack r7)
    inside systemd-run --quiet --unit seed --service-type notify --setenv HOME=/root \
        /opt/dfs/dfs serve --data /root/seed --listen 127.0.0.1:7441
    token=$(inside /opt/dfs/dfs token create -q)
    expect "the status with a bad token" \
        "$(status_of inside /opt/dfs/install.sh "${options[@]}" --zone z --token "${token}0")" 1
    expect "the service after it" "$(service ActiveState) $(service UnitFileState)" "inactive disabled"
    expect "the status of a run without --join after it" "$(status_of inside /opt/dfs/install.sh)" 2
    inside /opt/dfs/install.sh "${options[@]}" --token "$token"
    expect "the nodes" "$(inside dfs --json status | jq -c '.nodes[1] | [.name, .rack]')" '["second","r7"]'
    expect "the files with the token" "$(grep -rlaF "$token" "$root"/{etc,var/log} || true)" ""
    inside /opt/dfs/install.sh "${options[@]}" --token-file - <<<"$token"

    # The cluster keeps its quorum only with a third node.
    inside systemd-run --quiet --unit third --service-type notify --setenv HOME=/root \
        dfs serve --data /root/third --listen 127.0.0.1:7442 --join 127.0.0.1:7441 \
        --token "$(inside dfs token create -q)"
    poll 60 1 inside dfs node remove 2 --force --yes 2>>"$work/logs/commands" ||
        fail "cannot remove the node"
    poll 60 0.2 has_state failed || fail "the removed node is $(service ActiveState)"
    expect "the exit status and the restarts" "$(service ExecMainStatus) $(service NRestarts)" "5 0"
    expect "the status of a later start" "$(status_of inside systemctl start dfs)" 1
    expect "the service after it" "$(service ExecMainStatus) $(service ActiveState)" "5 failed"
}

systemd-analyze security --offline=true --threshold=$EXPOSURE_MAX packaging/dfs.service | tail -n 1
DFS=$dfs DIST=$work/dist scripts/release.sh
(cd "$work/dist" && sha256sum --check ./*.sha256)
mkdir -p "$root/opt/dfs"
tar -C "$root/opt/dfs" --strip-components 1 -xzf "$work"/dist/*.tar.gz
test_staging
boot
test_corrupt_tarball
test_new_cluster
test_without_systemd
test_join_and_removal
echo "install_test: passed"
