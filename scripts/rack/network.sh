# shellcheck shell=bash disable=SC2154 # scripts/lib.sh sets the variables.
# The network of scripts/rack_figures.sh: a namespace for each machine, and one for the bridge.

readonly CLIENT=0 HOSTS=(1 2 3)
readonly NAMESPACE=dfs-rack-$$

# address_of MACHINE
address_of() { echo "10.77.0.$((10 + $1))"; }

# create_rack MTU
create_rack() {
    local machine own switch=$NAMESPACE-switch
    on_exit remove_rack
    ip netns add "$switch"
    ip -n "$switch" link add name bridge0 mtu "$1" up type bridge
    for machine in "$CLIENT" "${HOSTS[@]}"; do
        own=$NAMESPACE-$machine
        ip netns add "$own"
        ip -n "$switch" link add name "port$machine" mtu "$1" master bridge0 up \
            type veth peer name eth0 mtu "$1" netns "$own"
        ip -n "$own" address add "$(address_of "$machine")/24" dev eth0
        ip -n "$own" link set eth0 up
        ip -n "$own" link set lo up
    done
}

remove_rack() {
    local machine
    for machine in "$CLIENT" "${HOSTS[@]}" switch; do ip netns delete "$NAMESPACE-$machine"; done
}

# launcher MACHINE PROGRAM: prints the path of a script that becomes the program on that machine. It
# keeps its process ID, so the functions of scripts/lib.sh can take it for $dfs.
launcher() {
    local script=$work/on-$1-${2##*/}
    printf '#!/bin/sh\nexec ip netns exec %s %s "$@"\n' "$NAMESPACE-$1" "${2@Q}" >"$script"
    chmod +x "$script"
    echo "$script"
}
