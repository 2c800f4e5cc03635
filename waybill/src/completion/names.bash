
_waybill_names() {
    local line="${COMP_LINE:0:COMP_POINT}" words names name bar='\|'
    # COMP_WORDS would split addresses at their colons.
    read -ra words <<<"${line//\\|/|}"
    [[ "$line" == *' ' ]] && words+=('')
    local last=$((${#words[@]} - 1))
    if [[ "${words[last]}" == [\"\']* ]]; then words[last]="${words[last]:1}" bar='|'; fi
    if names=$("${1/#\~\//$HOME/}" __complete "${words[@]:1}" 2>/dev/null); then
        COMPREPLY=()
        for name in $names; do COMPREPLY+=("${name//|/$bar}"); done
        compopt +o default +o bashdefault 2>/dev/null
        return 0
    fi
    # Bash splits --option=value into three words.
    [[ "$3" == = ]] && set -- "$1" "$2" "${COMP_WORDS[COMP_CWORD - 2]}"
    _waybill "$@"
}
