# Completions for dfs in fish. dfs itself finds the candidates.
function __dfs_complete
    set -l before (commandline --current-process --tokenize --cut-at-cursor)
    set -l all (commandline --current-process --tokenize)
    set -l token (commandline --current-token --cut-at-cursor)
    set -l word (string unescape -- "$token")
    set -l program (string replace --regex -- '^~/' $HOME/ $before[1])
    type --query -- $program; or return
    set -l lines ($program __complete fish (count $before) $before "$word" \
        $all[(math (count $before) + 1)..] 2>/dev/null)
    if test "$lines[1]" = files
        # For a command that it does not know, fish offers files, also after `~` and `--flag=`.
        complete --do-complete "__dfs_no_such_command $token"
    else
        string join -- \n $lines[2..]
    end
end
complete --command dfs --no-files --arguments '(__dfs_complete)'
