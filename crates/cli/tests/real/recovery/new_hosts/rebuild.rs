//! A rebuild of a whole site, and a return to the time before it.

use super::host::SHARED;
use super::host::{CRI_IS_DISABLED, Host};
use super::site::{
    ARCHIVE, CONFIG, DATA, ENDPOINT, NODES, RECOVERY_KEY, Site, check_cluster, check_successor,
    patch_node, rebuild_args,
};
use crate::compatibility::assert_kubeadm_report;
use crate::harness::{done, exits};
use serde_json::{Value, json};

/// The new hosts have other addresses and no systemd-resolved. The first has the name of a lost
/// host, whose Node has the provider ID of the lost machine.
#[test]
fn needs_sshd_a_lost_site_is_rebuilt_on_hosts_that_differ() {
    let site = Site::new();
    let old = site.cluster::<3>();
    patch_node(&old[0], &json!({"spec": {"providerID": "example://1111"}}));
    site.back_up(&old);
    old[0].run("systemctl enable --now rekindle");
    old[0].run("rekindle agent backup-now --wait");
    done(old[0].etcdctl(&["put", &format!("{DATA}logged"), "after the base backups"]));
    old[0].wait_for(&format!("rekindle keys | grep -q {DATA}logged"));
    let data = old[0].records(DATA);
    let authority = "cat /etc/kubernetes/pki/ca.crt /etc/kubernetes/pki/sa.key";
    let old_authority = old[0].run(authority);
    old.into_iter().for_each(|host| site.lose(host));

    let new = [("cp1", 21), ("new2", 22), ("new3", 23)].map(|(name, at)| site.fresh_host(name, at));
    let pairs = [("cp1", &new[0]), ("cp2", &new[1]), ("cp3", &new[2])];
    let rebuild = format!("{} --yes", rebuild_args(&pairs));
    // One host whose runtime would start no pod keeps all hosts unchanged.
    new[2].write(CRI_IS_DISABLED, "");
    exits(4, site.workstation.shell(&format!("rekindle {rebuild}")));
    assert!(new.iter().all(Host::is_fresh));
    new[2].run(&format!("rm {CRI_IS_DISABLED}"));

    let report = site.workstation.report(0, &rebuild);
    assert_eq!(report["backups"], "running");
    assert_kubeadm_report("rebuild", &report);
    check_cluster(&new.each_ref(), &data);
    for (old, new) in pairs {
        check_successor(new, old);
        assert_eq!(new.run(authority), old_authority);
    }
    let first = &new[0];
    assert_eq!(first.names(NODES), ["cp1", "new2", "new3", "worker"]);
    assert_eq!(first.names("/registry/pods/default/"), ["on-worker"]);
    assert!(first.object("minions/cp1")["spec"]["providerID"].is_null());
    let endpoint = format!("{}:6443", first.address);
    for map in ["kube-system/kubeadm-config", "kube-public/cluster-info"] {
        let text = first.object(&format!("configmaps/{map}")).to_string();
        assert!(text.contains(&endpoint) && !text.contains(ENDPOINT), "{text}");
    }

    let processes = new.each_ref().map(Host::etcd_pid);
    assert_eq!(site.workstation.report(0, &rebuild)["plan"]["steps"], json!([]));
    assert_eq!(new.each_ref().map(Host::etcd_pid), processes);

    check_plans_of_a_return(first, report["source"].as_str().unwrap(), &endpoint);
}

/// The journal's last write cannot be uploaded, because it would bring back an erased key.
#[test]
fn needs_sshd_a_rebuild_omits_no_write_unasked() {
    let site = Site::new();
    let [old] = site.cluster();
    let (key, spool) = (format!("{DATA}erased"), format!("{SHARED}/spool"));
    done(old.etcdctl(&["put", &key, "archived"]));
    site.back_up(std::slice::from_ref(&old));
    old.run(&format!(
        "rekindle capture --config={CONFIG} --archive={ARCHIVE} --spool={spool} --flush-interval=1s \
         >/var/lib/capture.log 2>&1 &"
    ));
    old.wait_for("grep -q 'writing to archive' /var/lib/capture.log");
    old.run(&format!("mv {ARCHIVE} {ARCHIVE}.away"));
    let put = done(old.etcdctl(&["put", &key, "journaled", "-w=json"]));
    let revision = serde_json::from_str::<Value>(&put).unwrap()["header"]["revision"].as_u64();
    old.wait_for(&format!(
        "find {spool} -name '*-{:020}.cut' -size +128c | grep -q .",
        revision.unwrap()
    ));
    site.lose(old);
    site.workstation.run(&format!(
        "mv {ARCHIVE}.away {ARCHIVE}; mkdir -p /var/lib/rekindle; cp -a {spool} /var/lib/rekindle/
         rekindle archive forget {ARCHIVE} {key} --identity={RECOVERY_KEY} --yes"
    ));

    let new = site.fresh_host("new1", 21);
    let rebuild = format!("{} --yes", rebuild_args(&[("cp1", &new)]));
    exits(4, site.workstation.shell(&format!("rekindle {rebuild}")));
    assert!(new.is_fresh());
    site.workstation.report(0, &format!("{rebuild} --accept-loss"));
    assert!(!new.names(DATA).iter().any(|name| name == "erased"));
}

/// The data at `earlier` has the old Nodes and the old endpoint, so the plan of a return to it names
/// the Nodes to delete and the endpoint to set. The plan for a later point does not.
fn check_plans_of_a_return(host: &Host, earlier: &str, endpoint: &str) {
    let plan = |point: &str| {
        let flags = "--all-members --allow-healthy-cluster --dry-run";
        exits(0, host.shell(&format!("rekindle recover {point} --config={CONFIG} {flags}"))).all()
    };
    let corrections = ["kubectl delete node cp1 cp2 cp3", endpoint];
    let printed = plan(earlier);
    assert!(corrections.iter().all(|text| printed.contains(text)), "{printed}");
    let printed = plan(&format!("{ARCHIVE}@latest"));
    assert!(!corrections.iter().any(|text| printed.contains(text)), "{printed}");
}
