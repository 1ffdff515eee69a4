#!/bin/sh
# Rewrites the kustomize base, and the chart's version, crds/ and files/. Tests fail while they are outdated.
#
# Usage: dist/regenerate.sh [REKINDLE]   (default: target/debug/rekindle)
set -eu
dist=$(dirname "$0")
chart=$dist/helm/rekindle
rekindle=${1:-$dist/../target/debug/rekindle}
version=$("$rekindle" --version | cut -d ' ' -f 2)
manifests=$("$rekindle" operator manifests --restore-namespace other)

# Prints the documents of kind $1 whose name matches $2.
documents() {
  printf '%s\n---\n' "$manifests" | awk -v kind="$1" -v name="$2" '
    $0 != "---" { text = text $0 "\n"; next }
    text ~ "(^|\n)kind: " kind "\n" && text ~ "\n  name: " name "\n" { printf "---\n%s", text }
    { text = "" }'
}

documents CustomResourceDefinition '[a-z.]+' >"$chart/crds/rekindle.yaml"
documents Role rekindle-operator >"$chart/files/role.yaml"
documents Role rekindle-operator-restore >"$chart/files/restore-role.yaml"
cp "$dist/prometheus/rekindle.rules.yaml" "$dist/grafana/rekindle.json" "$chart/files/"
sed -i "s/^version: .*/version: $version/; s/^appVersion: .*/appVersion: \"$version\"/" "$chart/Chart.yaml"
"$rekindle" operator manifests >"$dist/kubernetes/rekindle.yaml"
