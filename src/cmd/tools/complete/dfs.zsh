#compdef dfs
# Completions for dfs in zsh. dfs itself finds the candidates.
_dfs() {
    local -a lines directories others
    local word=${(Q)PREFIX}
    [[ -n $QIPREFIX ]] && word=$PREFIX
    lines=("${(@f)$("${${(Q)words[1]}/#\~\//$HOME/}" __complete zsh $((CURRENT - 1)) \
        "${(@Q)words[1,CURRENT-1]}" "$word" "${(@Q)words[CURRENT+1,-1]}" 2>/dev/null)}")
    if [[ $lines[1] == files ]]; then
        compset -P 1 '--[^=]#='
        _files
        return
    fi
    shift lines
    directories=(${(M)lines:#*/})
    others=(${lines:#*/})
    _describe value others -- directories -S ''
}

if [[ $funcstack[1] == _dfs ]]; then _dfs "$@"; else compdef _dfs dfs; fi
