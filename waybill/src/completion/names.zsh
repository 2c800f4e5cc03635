_waybill() {
    local names typed=("${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}")
    if names=$(${~words[1]} __complete "${typed[@]}" 2>/dev/null); then
        compset -P '--*='
        compadd -- ${(f)names}
    else
        _waybill_arguments "$@"
    fi
}

_waybill_arguments() {
