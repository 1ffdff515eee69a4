#!/bin/sh
# Stands in for `ssh HOST COMMAND`. A host is a directory, and its rekindle reads only the
# configuration in that directory.
cd "$HOME/$1" || exit 255
rekindle() {
    [ "$1" != --config ] || shift 2
    command rekindle --config "$PWD/config.yaml" "$@"
}
eval "$2"
