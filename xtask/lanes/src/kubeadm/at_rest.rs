//! The API servers' keys for encryption at rest, which `past.sh` sets up.

use anyhow::{Result, ensure};

use super::lab::{Host, Lab, OUTSIDE};
use super::manual::AGENT;

pub const PROVIDERS: &str = "/srv/kubernetes/encryption/providers.yaml";

/// Gives these hosts a new first key, and writes a Secret with it. The older keys remain.
pub fn rotate_key(lab: &Lab, hosts: &[Host]) -> Result<()> {
    let new_key =
        r#"echo -n "{name: key$EPOCHSECONDS, secret: $(head -c 32 /dev/urandom | base64)}""#;
    let key = lab.query(OUTSIDE, new_key)?;
    for &host in hosts {
        lab.run(host, &format!(r"sed -i 's|keys: \[|&{key}, |' {PROVIDERS}"))?;
        lab.signal(host, "kube-apiserver", "KILL")?;
        lab.wait_for("the API server has restarted", || {
            lab.kubectl(&format!("{} --request-timeout 5s get --raw /readyz", lab.server(host)))
        })?;
    }
    write_secret(lab, AGENT).map(drop)
}

/// Checks that the API server of `host` reads all Secrets, and encrypts with the first host's newest key.
pub fn check(lab: &Lab, host: Host) -> Result<()> {
    let values = "get secrets --all-namespaces --output jsonpath={..data}";
    let read = |host| lab.kubectl(&format!("{} {values}", lab.server(host)));
    ensure!(read(host)? == read(AGENT)?, "host {host} reads other Secrets than host {AGENT}");
    let name = write_secret(lab, host)?;
    lab.kubectl(&format!("{} --namespace witness get secret {name}", lab.server(AGENT))).map(drop)
}

/// Creates a Secret through one API server, which must use the first host's newest key. Returns its name.
fn write_secret(lab: &Lab, host: Host) -> Result<String> {
    let secret = r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"generateName": "at-rest-"}, "stringData": {"a": "b"}}"#;
    let create = format!("create --filename - --output jsonpath={{.metadata.name}} <<<'{secret}'");
    let name = lab.kubectl(&format!("{} --namespace witness {create}", lab.server(host)))?;
    let newest = lab.query(AGENT, &format!(r"grep -oP 'keys: \[\{{name: \K\w+' {PROVIDERS}"))?;
    let prefix = format!("k8s:enc:aescbc:v1:{}:", newest.trim());
    let stored = lab.etcdctl(&format!("get /registry/secrets/witness/{name}"))?;
    ensure!(stored.contains(&prefix), "host {host} did not encrypt a Secret with {prefix}");
    Ok(name)
}
