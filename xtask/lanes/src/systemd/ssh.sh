#!/bin/sh
# Stand-in for `ssh -o BatchMode=yes HOST COMMAND`: runs COMMAND with HOST's configuration mounted at the default path.
exec unshare --mount sh -c 'mount --bind "/etc/rekindle/$1.yaml" /etc/rekindle/config.yaml && exec sh -c "$2"' sh "$3" "$4"
