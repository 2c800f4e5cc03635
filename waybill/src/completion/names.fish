
function __fish_waybill_wants_name
    set -l words (commandline -opc)
    set -l current (commandline -ct | string replace -ra '["\'\\\\]' '')
    command -q $words[1]; or return
    set -g __fish_waybill_names (command $words[1] __complete $words[2..] "$current" 2>/dev/null)
end
complete -c waybill -n __fish_waybill_wants_name -f -a '$__fish_waybill_names'
complete -c waybill -n __fish_waybill_wants_name -x -a '$__fish_waybill_names' \
    -l queue -l topic -l topics -l lite-parent -l group -l context
