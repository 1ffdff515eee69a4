#!/bin/bash
# members.sh STEP N ...: sets up etcd with TLS on the hosts of lab.sh. It runs in the lab's directory, which has the CA.
set -euo pipefail
NEW_KEY=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 365)

# Does what a distribution's package does: it adds a user with any free ID, and starts an empty etcd.
install_package() { # N ID
  ./lab.sh on "$1" bash -es <<END
useradd --system --uid $2 --user-group etcd
install -d -m 700 -o etcd -g etcd /var/lib/etcd
mkdir -p /etc/default
echo '# ETCD_NAME=default' >/etc/default/etcd
printf '%s\n' [Service] Type=notify User=etcd Environment=ETCD_NAME=%H Environment=ETCD_DATA_DIR=/var/lib/etcd/default \
  EnvironmentFile=-/etc/default/%p ExecStart=/usr/local/bin/etcd Restart=on-abnormal [Install] WantedBy=multi-user.target \
  >/usr/lib/systemd/system/etcd.service
systemctl enable --now etcd
END
}

issue() { # PATH ADDRESS
  [ -e ca.crt ] || openssl req -x509 "${NEW_KEY[@]}" -subj /CN=etcd-ca -keyout ca.key -out ca.crt
  openssl req -x509 "${NEW_KEY[@]}" -subj /CN=root -CA ca.crt -CAkey ca.key -keyout "$1.key" -out "$1.crt" \
    -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=IP:$2,IP:127.0.0.1"
}

# Writes the certificate and the settings of member mN. The addresses are those of m1 to m3.
configure() { # N ADDRESS ADDRESS ADDRESS
  local etc=n$1/root/etc address=${*:$1+1:1} url kind
  url=https://$address
  mkdir -p "$etc/etcd"
  issue "$etc/etcd/member" "$address"
  cp ca.crt "$etc/etcd/"
  ./lab.sh on "$1" chown -R etcd: /etc/etcd
  {
    printf 'ETCD_%s\n' "NAME=m$1" "LISTEN_CLIENT_URLS=$url:2379,https://127.0.0.1:2379" "ADVERTISE_CLIENT_URLS=$url:2379" \
      {LISTEN,INITIAL_ADVERTISE}"_PEER_URLS=$url:2380" HEARTBEAT_INTERVAL=250 ELECTION_TIMEOUT=2500 \
      "INITIAL_CLUSTER=m1=https://$2:2380,m2=https://$3:2380,m3=https://$4:2380"
    for kind in ETCD ETCD_PEER; do
      printf "${kind}_%s\n" CERT_FILE=/etc/etcd/member.crt KEY_FILE=/etc/etcd/member.key TRUSTED_CA_FILE=/etc/etcd/ca.crt CLIENT_CERT_AUTH=true
    done
  } >"$etc/default/etcd"
}

"$@"
