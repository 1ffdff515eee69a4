#!/bin/sh
# Stand-in for systemctl with one unit. Its name, command line and further properties are in /etc/unit.
unit=$(cat /etc/unit/name) command=$(cat /etc/unit/command) pid=$(cat /run/unit.pid 2>/dev/null)
runs() { [ -n "$pid" ] && grep -qs . "/proc/$pid/cmdline"; }
properties() {
    echo "Id=$unit"
    echo LoadState=loaded
    echo "ExecStart={ path=${command%% *} ; argv[]=$command ; ignore_errors=no }"
    if runs; then printf 'ActiveState=active\nMainPID=%s\n' "$pid"; else echo ActiveState=inactive; fi
    cat /etc/unit/properties
}
case "$*" in
list-unit*) echo "$unit" ;;
show*--value*"$unit") properties | sed -n "s/^${2#--property=}=//p" ;;
show*"$unit"*) properties ;;
stop*"$unit")
    if runs; then kill "$pid"; fi
    while runs; do sleep 0.05; done
    rm -rf /run/etcd
    ;;
*start*"$unit")
    if [ -e "/etc/systemd/system/$unit.d/90-rekindle-held.conf" ]; then exit 1; fi
    if runs; then exit 0; fi
    mkdir -p /run/etcd
    cp /etc/etcd.env /run/etcd/env
    # shellcheck disable=SC2046,SC2086 # No variable and no argument has a space.
    setsid env -i PATH="$PATH" $(sed -n 's/^EnvironmentFiles=\([^ ]*\).*/\1/p' /etc/unit/properties | xargs -r cat) \
        $command >>/var/lib/etcd.log 2>&1 </dev/null &
    echo $! >/run/unit.pid
    ;;
esac
