#!/bin/sh
# Stands in for systemd on a host whose only unit is etcd.service.
unit=/etc/systemd/system/etcd.service
pid=$(cat "$HOME/etcd.pid" 2> /dev/null)
command=$(sed -n 's/^ExecStart=//p' $unit 2> /dev/null)

properties() {
    [ -n "$command" ] || { printf 'LoadState=not-found\nActiveState=inactive\n'; return; }
    printf 'Id=etcd.service\nLoadState=loaded\nFragmentPath=%s\nMainPID=%s\n' $unit "${pid:-0}"
    echo "ExecStart={ path=${command%% *} ; argv[]=$command ; ignore_errors=no }"
    if [ -n "$pid" ]; then echo ActiveState=active; else echo ActiveState=inactive; fi
}

case "$*" in
list-unit*) [ -z "$command" ] || echo etcd.service ;;
show*--value*etcd*) properties | sed -n "s/^${2#--property=}=//p" ;;
show*etcd*) properties ;;
start*etcd*)
    [ -z "$pid" ] || exit 0
    setsid sh -c "exec $command" >> "$HOME/etcd.log" 2>&1 < /dev/null &
    echo $! > "$HOME/etcd.pid"
    ;;
stop*etcd*) stop-etcd ;;
cat*) exit 1 ;;
esac
