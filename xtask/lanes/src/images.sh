# shellcheck shell=bash
# Builds container images without a container engine, as OCI archives for `ctr images import`.
# The scripts that start Kubernetes nodes source this file.

# oci_blob LAYOUT MEDIA-TYPE: stores stdin as a blob, and prints its descriptor without the closing brace.
oci_blob() {
  local part=$1/part.$BASHPID digest
  cat >"$part"
  digest=$(sha256sum <"$part" | cut -d' ' -f1)
  printf '{"mediaType": "application/vnd.oci.image.%s", "digest": "sha256:%s", "size": %s' "$2" "$digest" "$(stat -c %s "$part")"
  mv "$part" "$1/blobs/sha256/$digest"
}

# image DIR NAME REFERENCE ENTRYPOINT FILE=PATH...: writes DIR/NAME.tar, with one layer that has only the given files.
image() {
  local out=$1/$2.tar work=$1/$2.work reference=$3 entry=$4 file layer digest config manifest
  shift 4
  mkdir -p "$work/root"/{tmp,etc,proc,sys,dev} "$work/oci/blobs/sha256"
  chmod 1777 "$work/root/tmp"
  for file; do install -D "${file%%=*}" "$work/root/${file#*=}"; done
  printf 'root:x:0:0::/:/bin/sh\n' >"$work/root/etc/passwd"
  layer=$(tar -C "$work/root" --owner=0 --group=0 --numeric-owner -c . | oci_blob "$work/oci" layer.v1.tar)
  digest=$(ls "$work/oci/blobs/sha256")
  config=$(printf '{"architecture": "%s", "os": "linux", "config": {%s"Env": ["PATH=/usr/local/bin:/bin"]}, "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "${entry:+\"Entrypoint\": [\"$entry\"], }" "$digest" | oci_blob "$work/oci" config.v1+json)
  manifest=$(printf '{"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": %s}, "layers": [%s}]}' \
    "$config" "$layer" | oci_blob "$work/oci" manifest.v1+json)
  printf '{"imageLayoutVersion": "1.0.0"}' >"$work/oci/oci-layout"
  printf '{"schemaVersion": 2, "manifests": [%s, "annotations": {"io.containerd.image.name": "%s"}}]}' "$manifest" "$reference" >"$work/oci/index.json"
  tar -C "$work/oci" -cf "$out" .
  rm -r "$work"
}

# kubernetes_images DIR: builds the images of the control plane from the binaries in PATH, and localhost/pod:pinned,
# which only waits. The caller's function `reference NAME` prints the reference of a component's image.
kubernetes_images() {
  local loader name
  gcc -static -Os -s -x c -o "$1/pause" - <<'END'
#include <signal.h>
#include <unistd.h>
static void end(int number) { _exit(0); }
int main(void) { signal(SIGTERM, end); signal(SIGINT, end); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }
END
  image "$1" pause "$(reference pause)" /pause "$1/pause=pause"
  image "$1" pod localhost/pod:pinned /pause "$1/pause=pause"
  image "$1" etcd "$(reference etcd)" "" "$(command -v etcd)=usr/local/bin/etcd"
  # conda-forge's binaries are position-independent. They need the loader, although ldd calls them static.
  loader=$(ldd /bin/sh | grep -o '/[^ ]*/ld-linux[^ ]*')
  for name in kube-apiserver kube-controller-manager kube-scheduler; do
    image "$1" $name "$(reference $name)" "" "$(command -v $name)=usr/local/bin/$name" "$loader=${loader#/}"
  done
}
