#!/bin/bash
# Stand-in for systemctl. It runs the kubelet and the agent. A unit etcd.service can only be shown and enabled.
units=/etc/systemd/system
wanted=$units/multi-user.target.wants

start_agent() {
    if [ -e /run/rekindle.pid ]; then return; fi
    # shellcheck disable=SC2086 # The variable has several words.
    setsid $AS_SERVICE_USER rekindle agent >>/var/log/rekindle 2>&1 </dev/null &
    echo $! >/run/rekindle.pid
    # The unit has the type `notify`.
    until (: </dev/tcp/127.0.0.1/8379) 2>/dev/null; do
        kill -0 $! || exit 1
        sleep 0.1
    done
}

AS_SERVICE_USER=$(</var/lib/pod/as-service-user)
case "$*" in
daemon-reload | 'show --property=Version' | 'cat kubelet.service') ;;
show*LoadState*--value\ kubelet*) echo loaded ;;
show*ActiveState*--value\ kubelet*) if [ -e /run/kubelet.active ]; then echo active; else echo inactive; fi ;;
stop\ kubelet*) rm -f /run/kubelet.active ;;
*start\ kubelet* | enable*kubelet*) touch /run/kubelet.{unregistered,active} ;;
'show rekindle.service '*)
    grep ^User= $units/rekindle.service
    sed -n 's/^\(AmbientCapabilities=\)\(.*\)/\1\L\2/p' $units/rekindle.service.d/init.conf
    ;;
'enable --now rekindle') start_agent ;;
list-unit*) [ ! -e $units/etcd.service ] || echo etcd.service ;;
show*etcd.service*)
    sed -n 's/^ExecStart=\([^ ]*\)\(.*\)/ExecStart={ path=\1 ; argv[]=\1\2 ; ignore_errors=no }/p' $units/etcd.service
    if [ -e $wanted/etcd.service ]; then echo UnitFileState=enabled; else echo UnitFileState=disabled; fi
    echo ActiveState=inactive
    ;;
enable\ *) test -e "$units/$2" && mkdir -p $wanted && ln -sf "$units/$2" $wanted ;;
is-enabled\ *) test -e "$wanted/${*: -1}" ;;
*) exit 1 ;;
esac
