#!/usr/bin/env bash
# Installs or upgrades dfs, and starts a node as the systemd service `dfs`. Run it as root.
#
#   ./install.sh                                  the first node, which creates a cluster
#   ./install.sh --join HOST --token-file FILE    each other node
#   ./install.sh                                  later: an upgrade, which restarts the node
#
# Joining, with a token from `dfs token create`:
#   --join HOST[:PORT]   a node of the cluster
#   --token-file FILE    read the token from this file; `-` is standard input
#   --token TOKEN        the token itself. Without both: $DFS_TOKEN, or a question on the terminal
#
# Or start all machines at once with a join secret. Each waits until the cluster exists:
#   --join HOST,HOST,...      all nodes, this one included
#   --join-secret-file FILE   read the secret from this file; `-` is standard input. Or $DFS_JOIN_SECRET
#   --founder                 on exactly one machine, which creates the cluster if no node has one
#
# Settings of a new node, saved in /etc/dfs/dfs.toml; `dfs help serve` explains them:
#   --name NAME  --zone ZONE  --rack RACK  --capacity SIZE  --listen ADDR:PORT
#   --advertise HOST:PORT  --http ADDR:PORT  --s3 ADDR:PORT  --chunks DIR (once for each disk)
#
# Other options:
#   --no-start     do not start or restart the service, for example on a client
#   --prefix DIR   install below DIR instead of /usr/local
#   --uninstall    stop the service and remove the program; keeps the data, settings and user
#
# With $DESTDIR set, it only copies the files below that directory, and needs no root.
# The Debian package's copy of this script installs no files; it only sets up or restarts the node.
set -euo pipefail
umask 022

readonly DATA=/var/lib/dfs CONFIG=/etc/dfs/dfs.toml UNIT=/etc/systemd/system/dfs.service
readonly CHUNKS_DROP_IN=$UNIT.d/chunks.conf SYSCTL=/etc/sysctl.d/60-dfs.conf
# The argument of --join; empty on the first node. While this file exists, neither the service nor a run
# without --join creates a new cluster.
readonly JOINED=/etc/dfs/joined
readonly SOCKET_BUFFER_BYTES=8388608
# The format and the highest level of data directories that this version reads. scripts/release.sh fills
# them in.
readonly DATA_FORMAT=unknown
readonly FEATURE_LEVEL=unknown
# scripts/release.sh changes this in the Debian package.
readonly IS_PACKAGED=no

script=$(realpath "$0")
source_dir=$(dirname "$script")
root=${DESTDIR:-}
prefix=/usr/local
join='' token_file='' start=yes uninstall=no
token=${DFS_TOKEN:-}
secret=${DFS_JOIN_SECRET:-} secret_file=${DFS_JOIN_SECRET_FILE:-} founder=''
settings=() chunks=() installed=()
needs_restart=no has_written_config=no

say() { echo "install: $*"; }

fail() {
    echo "install: $1" >&2
    exit "${2:-1}"
}

usage_error() { fail "$1; see $0 --help" 2; }

has_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ]; }

is_running() { has_systemd && systemctl is-active --quiet dfs; }

# False after a run that has replaced the binary without a restart.
runs_installed_binary() {
    cmp -s "/proc/$(systemctl show --property MainPID --value dfs)/exe" "$prefix/bin/dfs"
}

has_node() { [ -e "$DATA/node" ]; }

toml_string() {
    local text=${1//\\/\\\\}
    printf '"%s"' "${text//\"/\\\"}"
}

parse_arguments() {
    local option value without_token=() has_token=no
    while [ $# -gt 0 ]; do
        option=$1 value=
        shift
        case $option in
        -h | --help) awk 'NR > 1 { if (!sub(/^# ?/, "")) exit; print }' "$script" && exit ;;
        --no-start) start=no ;;
        --uninstall) uninstall=yes ;;
        --founder) founder=yes ;;
        --*=*) set -- "${option%%=*}" "${option#*=}" "$@" && continue ;;
        --join | --token | --token-file | --prefix | --chunks | --name | --zone | --rack | \
            --capacity | --listen | --advertise | --http | --s3 | --join-secret-file)
            [[ -n ${1:-} && $1 != --* ]] || usage_error "$option needs a value"
            value=$1
            shift
            ;;
        # Not printed, because it may be a token.
        [!-]*) usage_error "an argument lacks its option" ;;
        *) usage_error "unknown option $option" ;;
        esac
        case $option in
        --no-start | --uninstall | --founder) ;;
        --token) token=$value has_token=yes && continue ;;
        --join) join=$value ;;
        --token-file) token_file=$value ;;
        --join-secret-file) secret_file=$value ;;
        --prefix | --chunks)
            # Both go into units, where other characters have a meaning.
            [[ $value =~ ^/[A-Za-z0-9_./+-]+$ ]] ||
                usage_error "$option needs an absolute path of letters, digits and _./+-"
            if [ "$option" = --prefix ]; then prefix=${value%/}; else chunks+=("$value"); fi
            ;;
        *) settings+=("${option#--} = $(toml_string "$value")") ;;
        esac
        without_token+=("$option" ${value:+"$value"})
    done
    [[ -n $join || ($has_token = no && -z $token_file) ]] || usage_error "a token needs --join"
    [[ -n $join || -z $token ]] || has_node || usage_error "\$DFS_TOKEN needs --join"
    [[ -n $join || -z $secret$secret_file ]] || has_node || usage_error "a join secret needs --join"
    [[ -z $founder || -n $secret$secret_file ]] || usage_error "--founder needs --join-secret-file"
    [[ -z $join || -z $root ]] || usage_error "--join does not work with DESTDIR"
    # Every user can see the arguments of a process, but not its environment.
    if [ $has_token = yes ]; then DFS_TOKEN=$token exec bash "$script" "${without_token[@]}"; fi
    unset DFS_TOKEN DFS_JOIN_SECRET
}

read_credentials() {
    if [ -n "$token_file" ]; then
        token=$(cat -- "$token_file") || fail "cannot read the token" 2
    elif [ -n "$secret_file" ]; then
        secret=$(cat -- "$secret_file") || fail "cannot read the join secret" 2
    elif [ -z "$token$secret" ] && [ -t 0 ]; then
        read -rsp "Token from \`dfs token create\`: " token && echo
    fi
    [ -n "$token$secret" ] || has_node ||
        usage_error "--join needs --token-file, --token or --join-secret-file"
}

check_tarball() {
    [ -f "$source_dir/SHA256SUMS" ] || fail "SHA256SUMS is missing; run the script of a tarball"
    (cd "$source_dir" && sha256sum --check --quiet --strict SHA256SUMS) ||
        fail "some files are corrupt, so nothing was installed; unpack the tarball again"
    [ -z "$root" ] || return 0
    "$source_dir/dfs" --version >/dev/null ||
        fail "the binary does not run here, so nothing was installed; use the tarball for $(uname -m)"
    ! grep -qsx 'readonly IS_PACKAGED=yes' /usr/share/dfs/install.sh ||
        fail "dfs is installed as a Debian package; upgrade that, or first run \`apt remove dfs\`" 2
}

# Keeps the installed program if this one could not start the node, because only that one can back it up.
check_format() {
    [ ! -e "$root$DATA/node" ] || grep -qx "format = $DATA_FORMAT" "$root$DATA/node" ||
        fail "this version cannot read the format of $DATA, so nothing was installed; run \`dfs backup create\` with the version that wrote it, and follow docs/guide/operate/upgrade.md"
    local level
    level=$(sed -n 's/^level = "\(.*\)"$/\1/p' "$root$DATA/node" 2>/dev/null) || true
    printf '%s\n' "$level" $FEATURE_LEVEL | sort -CV ||
        fail "$DATA is finalized for dfs $level, which cannot be rolled back, so nothing was installed; use that version or a newer one"
}

# put MODE TARGET: replaces a file atomically with standard input. Returns 1 if it is unchanged.
put() {
    local target=$root$2
    # `set -e` does not apply in a function whose status is tested.
    { mkdir -p "${target%/*}" && cat >"$target.new" && chmod "$1" "$target.new"; } ||
        fail "cannot write $target"
    if cmp -s "$target.new" "$target"; then
        rm "$target.new"
        return 1
    fi
    mv -f "$target.new" "$target" || fail "cannot replace $target"
}

# own MODE TARGET: like `put`, for a file that an upgrade replaces and --uninstall removes.
own() {
    installed+=("$2")
    put "$@"
}

with_prefix() { sed "s|/usr/local|$prefix|g" "$1"; }

install_files() {
    local file share=$prefix/share
    cd "$source_dir"
    if own 755 "$prefix/bin/dfs" <dfs; then needs_restart=yes; fi
    own 755 "$share/dfs/install.sh" < <(with_prefix install.sh) || true
    own 644 "$share/bash-completion/completions/dfs" <completions/dfs.bash || true
    own 644 "$share/zsh/site-functions/_dfs" <completions/dfs.zsh || true
    own 644 "$share/fish/vendor_completions.d/dfs.fish" <completions/dfs.fish || true
    for file in man/*.1; do own 644 "$share/man/man1/${file#man/}" <"$file" || true; done
    for file in dfs-mount.service monitoring/* nfs/* samba/*; do
        own 644 "$share/dfs/$file" < <(with_prefix "$file") || true
    done
    while read -r file; do
        own 644 "$share/doc/dfs/$file" <"$file" || true
    done < <(find ./*.md LICENSE docs third-party -type f | sed 's|^\./||')
    for file in dfs-backup@.service dfs-backup@.timer dfs-mirror@.service; do
        own 644 "${UNIT%/*}/$file" < <(with_prefix "$file") || true
    done
    install_unit
    # Remove what only the previous version had.
    if [ -f "$root$manifest" ]; then
        remove_files < <(grep -vxFf <(printf '%s\n' "${installed[@]}") "$root$manifest")
    fi
    put 644 "$manifest" < <(printf '%s\n' "${installed[@]}") || true
    say "installed dfs in $root$prefix"
}

# An edited unit may name another data directory. Without it the node would create a new cluster.
is_unit_edited() {
    [ -e "$root$UNIT" ] && ! cmp -s "$root$UNIT" "$root$stock_unit" &&
        ! cmp -s "$root$UNIT" <(with_prefix "$source_dir/dfs.service" 2>/dev/null)
}

install_unit() {
    if is_unit_edited; then
        say "keeping $UNIT, which was edited; compare it with $stock_unit"
    elif put 644 "$UNIT" < <(with_prefix dfs.service); then
        needs_restart=yes
    fi
    own 644 "$stock_unit" < <(with_prefix dfs.service) || true
}

# Removes the files that standard input names, and the directories of dfs that are then empty.
remove_files() {
    local file dir
    while read -r file; do rm -f "$root$file"; done
    for dir in "$root$prefix"/share/{dfs,doc/dfs}; do
        [ ! -d "$dir" ] || find "$dir" -type d -empty -delete
    done
}

render_config() {
    local dir list=
    echo "# Settings of dfs: see docs/reference/settings.md. After a change: systemctl restart dfs"
    echo "[server]"
    [ ${#settings[@]} = 0 ] || printf '%s\n' "${settings[@]}"
    for dir in "${chunks[@]}"; do list+="${list:+, }$(toml_string "$dir")"; done
    [ -z "$list" ] || echo "chunks = [$list]"
}

# Checks the options against the settings of an earlier run, which are never replaced.
check_config() {
    local line
    [ -e "$root$CONFIG" ] || return 0
    while read -r line; do
        grep -qxF -- "$line" "$root$CONFIG" ||
            fail "$CONFIG exists and lacks \`$line\`; edit the file, and leave the option out" 2
    done < <(render_config | tail -n +3)
}

# Refuses a run that would leave the node in another cluster than the operator expects.
check_cluster() {
    local joined
    joined=$(cat $JOINED 2>/dev/null) || true
    if ! has_node; then
        [[ -n $join || ! -e $JOINED || $start = no ]] ||
            fail "$DATA has no node, but this machine was set up for a cluster${joined:+ at $joined}; mount the disk, give --join, or remove $JOINED to create a new cluster" 2
    elif [[ -n $join && $join != "$joined" ]]; then
        fail "the node in $DATA belongs to a cluster already. To keep it there, leave --join out; to join another, stop the service and empty $DATA" 2
    fi
}

write_config() {
    local line
    if [[ ! -e $root$CONFIG && $((${#settings[@]} + ${#chunks[@]})) -gt 0 ]]; then
        put 644 $CONFIG < <(render_config)
        has_written_config=yes needs_restart=yes
    fi
    if [ ${#chunks[@]} -gt 0 ]; then
        # `-` lets the node start without a disk that has failed. A directory that has left the list
        # stays writable, so that the node can empty it.
        [ -e "$root$CHUNKS_DROP_IN" ] || put 644 $CHUNKS_DROP_IN <<<"[Service]"
        for line in "${chunks[@]/#/ReadWritePaths=-}"; do
            grep -qxF "$line" "$root$CHUNKS_DROP_IN" || echo "$line" >>"$root$CHUNKS_DROP_IN"
        done
    fi
}

# Removes the settings of a node that did not come up, so that other options can be tried.
undo_config() {
    if [ $has_written_config = yes ]; then rm -f $CONFIG $CHUNKS_DROP_IN; fi
}

# Raises the limits on socket buffers. It never lowers one.
raise_socket_buffers() {
    local key bytes lines=()
    [ ! -e "$root$SYSCTL" ] || return 0
    for key in rmem_max wmem_max; do
        bytes=$(cat "$root/proc/sys/net/core/$key" 2>/dev/null || echo 0)
        [ "$bytes" -lt $SOCKET_BUFFER_BYTES ] || continue
        lines+=("net.core.$key = $SOCKET_BUFFER_BYTES")
        [ -n "$root" ] || { echo $SOCKET_BUFFER_BYTES >/proc/sys/net/core/$key; } 2>/dev/null ||
            say "cannot raise net.core.$key now; in a container, copy $SYSCTL to the host"
    done
    [ ${#lines[@]} = 0 ] || put 644 $SYSCTL < <(printf '%s\n' "${lines[@]}")
}

create_user_and_directories() {
    local dir
    getent group dfs >/dev/null || groupadd --system dfs
    getent passwd dfs >/dev/null ||
        useradd --system --gid dfs --home-dir $DATA --no-create-home --shell /usr/sbin/nologin dfs
    for dir in $DATA "${chunks[@]}"; do
        # A directory with files keeps its owner; it may have been named by mistake.
        if [ -z "$(find "$dir/" -mindepth 1 -maxdepth 1 ! -name lost+found 2>/dev/null)" ]; then
            install -d -m 700 -o dfs -g dfs "$dir"
        fi
    done
}

# Runs the node until it has joined. The token reaches it through a pipe and the secret through its
# environment, which other users cannot read. The service needs neither.
join_cluster() {
    local line='' pid name
    say "joining the cluster at $join"
    put 644 $JOINED <<<"$join" || true
    exec 3< <(
        cd /
        for name in $(compgen -e); do export -n "${name?}"; done
        HOME=$DATA DFS_JOIN_SECRET=$secret exec setpriv --reuid dfs --regid dfs --init-groups \
            --inh-caps +net_bind_service --ambient-caps +net_bind_service \
            "$prefix/bin/dfs" serve --data $DATA --join "$join" ${token:+--token-file -} \
            ${founder:+--founder} < <(printf %s "$token")
    )
    pid=$!
    # shellcheck disable=SC2064 # The variable is local.
    trap "kill $pid 2>/dev/null" EXIT
    read -r line <&3 || true
    kill "$pid" 2>/dev/null || true
    # The pipe closes when the node has exited.
    cat <&3 >/dev/null
    trap - EXIT
    if [[ $line != ready* ]]; then
        undo_config
        fail "the node has not joined, so the service was not started; remove the cause, then repeat"
    fi
    say "joined: ${line#ready }"
}

start_service() {
    local verb=start is_new=no
    has_node || is_new=yes
    if is_running && { [ $needs_restart = yes ] || ! runs_installed_binary; }; then verb=restart; fi
    say "systemctl $verb dfs"
    if ! systemctl $verb dfs; then
        journalctl --unit dfs --lines 10 --no-pager --output cat >&2 || true
        if ! has_node; then systemctl stop dfs && undo_config; fi
        fail "the node did not start; see \`journalctl -u dfs\`"
    fi
    # `enable` would keep a link to the unit of a package that was removed.
    systemctl reenable --quiet dfs
    say "$(systemctl show --property StatusText --value dfs)"
    [ $is_new = no ] || cat <<EOF

This node has created a new cluster. As root:

    export DFS_IDENTITY=$DATA/admin.dfs
    dfs status
    dfs token create    # for \`install.sh --join\` on another machine
EOF
}

remove_program() {
    [ -f "$root$manifest" ] || fail "dfs is not installed in $root$prefix; give its --prefix"
    if has_systemd && [ -e $UNIT ]; then systemctl disable --now --quiet dfs; fi
    if has_systemd; then systemctl stop 'dfs-backup@*' 'dfs-mirror@*'; fi
    rm -f "$root${UNIT%/*}"/*.wants/dfs-{backup,mirror}@*
    is_unit_edited || rm -f "$root$UNIT"
    rm -f "$root$SYSCTL"
    remove_files < <(cat "$root$manifest" && echo "$manifest")
    if has_systemd; then systemctl daemon-reload; fi
    say "removed dfs; kept the data in $DATA, the settings in $CONFIG and the user dfs"
    say "a node stays a member of its cluster until \`dfs node rm\`"
}

main() {
    parse_arguments "$@"
    readonly manifest=$prefix/share/dfs/installed-files stock_unit=$prefix/share/dfs/dfs.service
    [[ -n $root || $EUID = 0 ]] || fail "run this as root, or set DESTDIR to only copy the files"
    [[ $IS_PACKAGED = no || ($uninstall = no && $prefix = /usr) ]] ||
        fail "the files belong to a Debian package, so --prefix and --uninstall do not apply; use apt" 2
    if [ $uninstall = yes ]; then
        remove_program
        exit
    fi
    if [ -n "$root" ]; then root=$(realpath -m "$root"); fi
    [ $IS_PACKAGED = yes ] || check_tarball
    check_format
    check_config
    [ -n "$root" ] || check_cluster
    if [ -n "$join" ]; then read_credentials; fi

    [ $IS_PACKAGED = yes ] || install_files
    write_config
    raise_socket_buffers
    [ -z "$root" ] || exit 0
    create_user_and_directories
    if has_systemd; then systemctl daemon-reload; fi
    if [ -n "$join" ] && is_running; then
        say "the node has joined $join already"
    elif [ -n "$join" ]; then
        join_cluster
    fi
    if ! has_systemd; then
        say "systemd is not running, so no node was started or restarted. Run this as the user dfs:"
        echo "    $prefix/bin/dfs serve --data $DATA"
    elif [ $start = yes ]; then
        start_service
    else
        say "the service was not started or restarted"
    fi
    if has_node && [ ! -e $JOINED ]; then put 644 $JOINED </dev/null; fi
}

main "$@"
