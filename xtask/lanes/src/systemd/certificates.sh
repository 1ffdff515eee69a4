# certificates.sh DIR: creates a CA, a server certificate and a client certificate, named as kubespray names them.
# shellcheck shell=sh
set -eu
cd "$1"
new_key="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 365"
openssl req -x509 $new_key -subj /CN=etcd-ca -keyout ca-key.pem -out ca.pem
for pair in member:serverAuth,clientAuth admin:clientAuth; do
    name=${pair%:*}
    openssl req -x509 $new_key -subj "/CN=$name" -CA ca.pem -CAkey ca-key.pem -keyout "$name-key.pem" -out "$name.pem" \
        -addext basicConstraints=CA:FALSE -addext "extendedKeyUsage=${pair#*:}" -addext subjectAltName=IP:127.0.0.1
done
