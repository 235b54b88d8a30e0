# Completions for dfs in bash. dfs itself finds and quotes the candidates.
_dfs() {
    local -a lines
    mapfile -t lines < <("${1/#\~\//$HOME/}" __complete bash "${COMP_TYPE-9}" \
        "${COMP_LINE:0:COMP_POINT}" "$2" "${COMP_LINE:COMP_POINT}" 2>/dev/null)
    COMPREPLY=("${lines[@]:1}")
    if [[ ${lines[0]-} == files ]]; then
        compopt -o default
    elif [[ ${COMPREPLY[0]-} == */ ]]; then
        compopt -o nospace
    fi
}
complete -F _dfs dfs
