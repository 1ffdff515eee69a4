//! Returns the healthy cluster to an earlier time, and measures how long kubectl cannot write.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::checks::{self, REPLICAS};
use super::lab::HOSTS;
use super::manual::{AGENT, Administrator};
use super::probes;
use crate::runbooks::{self, CONFIG};

pub fn with_recover(admin: &Administrator) -> Result<String> {
    let time = admin.now()?;
    let [plan, recover] = runbooks::commands(runbooks::EARLIER_TIME, &[(runbooks::TIME, &time)])?;
    let (printed, outage) = measure(admin, || {
        admin.run(AGENT, &plan)?;
        admin.confirm(AGENT, &recover)
    })?;
    ensure!(printed.contains("3 of 3 API servers are ready"), "{printed}");
    admin.restart_clients(&printed)?;
    admin.outage.set(Some(outage));
    let [rollback] = runbooks::commands(runbooks::ROLL_BACK, &[])?;
    admin.run(AGENT, &format!("{} --dry-run", runbooks::of_recovery(&rollback, &printed)?))?;
    Ok(format!("kubectl could not write for {:.1} s with recover", outage.as_secs_f64()))
}

/// The rollback lowers the revision, so it must restart the kubelets itself.
pub fn roll_back(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    let time = admin.now()?;
    let later = admin.wait_for_backup()?;
    let [_, recover] = runbooks::commands(runbooks::EARLIER_TIME, &[(runbooks::TIME, &time)])?;
    let printed = admin.confirm(AGENT, &recover)?;
    admin.restart_clients(&printed)?;
    checks::wait_for_api_servers(lab)?;
    // Every kubelet then watches from the bumped revision.
    checks::replace_pods(lab)?;

    let [rollback] = runbooks::commands(runbooks::ROLL_BACK, &[])?;
    let printed = admin.confirm(AGENT, &runbooks::of_recovery(&rollback, &printed)?)?;
    let began = Instant::now();
    ensure!(printed.contains("kube-proxy"), "the rollback names no other clients:\n{printed}");
    checks::wait_for_api_servers(lab)?;
    lab.kubectl(&format!("get configmap {later}"))?;
    checks::replace_pods(lab)?;
    Ok(format!("a new pod ran on every node {} s after the rollback", began.elapsed().as_secs()))
}

/// The snapshot is on every host before the outage begins.
pub fn by_hand(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    lab.run(AGENT, &format!("rm -f snapshot.db; rekindle save snapshot.db --config {CONFIG}"))?;
    lab.run(AGENT, "scp snapshot.db cp2:; scp snapshot.db cp3:")?;
    let script = lab.path("restore_by_hand.sh");
    std::fs::write(&script, include_str!("restore_by_hand.sh"))?;
    lab.upload(&script, AGENT, "restore_by_hand.sh")?;
    let (_, outage) = measure(admin, || lab.run(AGENT, "./restore_by_hand.sh"))?;
    for host in HOSTS {
        lab.run(host, "systemctl restart kubelet")?;
    }
    // The archive has later writes, so the cluster is degraded until the administrator gives them up.
    let keep = lab.wait_for("doctor offers to keep the restored data", || {
        let printed = admin.diagnose(10)?;
        Ok(runbooks::between(&printed, "keep it and back it up: `", "`")?.to_owned())
    })?;
    admin.run(AGENT, &keep)?;
    let comparison = admin.outage.get().map(|recover| {
        let percent = 100.0 * recover.div_duration_f64(outage);
        format!(", and for {:.1} s with recover ({percent:.0}%)", recover.as_secs_f64())
    });
    Ok(format!(
        "kubectl could not write for {:.1} s with the script{}",
        outage.as_secs_f64(),
        comparison.unwrap_or_default()
    ))
}

/// Deletes one object and creates another. `restore` must revert both, and restart no pod of `web`.
fn measure(
    admin: &Administrator,
    restore: impl FnOnce() -> Result<String>,
) -> Result<(String, Duration)> {
    let lab = admin.lab;
    let containers = checks::wait_for_pods(lab, REPLICAS)?;
    lab.kubectl("--namespace shop delete service web")?;
    let later = admin.wait_for_backup()?;
    let measured = probes::outage(lab, || {
        let printed = restore()?;
        checks::wait_for_api_servers(lab)?;
        Ok(printed)
    })?;
    let found = lab.kubectl(&format!("get configmap {later} --ignore-not-found"))?;
    ensure!(found.is_empty(), "{later} was created after the restore point, but still exists");
    ensure!(checks::wait_for_pods(lab, REPLICAS)? == containers, "the pods were restarted");
    Ok(measured)
}
