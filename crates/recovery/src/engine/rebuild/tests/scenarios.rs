//! Runs the scenario files in `testdata` through the planner of `rebuild` and `replace --host`.
//!
//! A scenario states [`Facts`] about a site of three hosts, as in `site: upgraded same-name`. Its command is `rebuild`,
//! or `replace` for the host cp2.

#![cfg(test)]

use super::super::RebuildReport;
use super::super::plan::plan;
use super::replacement::{Site, encrypt};
use super::{
    Ca, Files, Leaf, RebuildOptions, SiteSurvey, Stage, kubeadm_files, survey, unit_files,
};
use crate::engine::plan::tests::{assert_recorded, wrapped};
use clap::Parser;
use rekindle_archive::Identity;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::Report;
use serde_json::json;

#[derive(Parser)]
#[command(no_binary_name = true)]
#[expect(clippy::struct_excessive_bools)]
struct Facts {
    /// etcd is a systemd unit, not a part of kubeadm's control plane.
    #[arg(long)]
    unit: bool,
    #[arg(long)]
    same_name: bool,
    #[arg(long)]
    same_address: bool,
    /// The name of the last new host.
    #[arg(long)]
    hostname: Option<String>,
    /// The number of hosts that are rebuilt.
    #[arg(long, default_value_t = 3)]
    hosts: usize,
    #[arg(long)]
    endpoint: Option<String>,
    /// The old Nodes name their machines in a cloud.
    #[arg(long)]
    provider_id: bool,
    /// The cluster has neither the member nor its Node.
    #[arg(long)]
    removed: bool,
    /// The surviving host has a newer control plane than the saved files.
    #[arg(long)]
    upgraded: bool,
    /// Encryption at rest was turned on after the files were saved.
    #[arg(long)]
    encrypted: bool,
    #[arg(long)]
    new_ca: bool,
    #[arg(long)]
    old_host_answers: bool,
    /// The new host cannot reach the surviving members.
    #[arg(long)]
    firewall: bool,
    #[arg(long)]
    no_cri: bool,
    #[arg(long)]
    used: bool,
    /// An earlier run has started etcd.
    #[arg(long)]
    interrupted: bool,
}

impl Facts {
    fn files(&self, ca: &Ca, n: usize) -> Files {
        if self.unit {
            unit_files(ca, &format!("10.0.0.{n}"), Leaf::server())
        } else {
            kubeadm_files(ca, n)
        }
    }

    fn replacement(&self) -> SiteSurvey {
        let (ca, new_ca) = (Ca::new("old"), Ca::new("new"));
        let mut site = Site {
            lost: self.files(&ca, 2),
            here: self.files(if self.new_ca { &new_ca } else { &ca }, 1),
            is_removed: self.removed,
        };
        if self.upgraded {
            site.upgrade("v1.34.1");
        }
        if self.encrypted {
            encrypt(&mut site.here, "key1");
        }
        site.survey()
    }

    fn text(&self, is_replacement: bool) -> Result<String, Failure> {
        let ca = Ca::new("old");
        let mut survey = if is_replacement {
            self.replacement()
        } else {
            survey((1..=3).map(|n| self.files(&ca, n)))
        };
        survey.hosts.truncate(self.hosts);
        (survey.choices.id, survey.old.location) = ("ID".into(), "/backups".into());
        (survey.choices.point, survey.old.backup.name) =
            ("80".into(), "/backups@80".to_owned().into());
        for new in &mut survey.hosts {
            let n = if is_replacement { 2 } else { new.old + 1 };
            if self.same_name {
                new.facts.hostname = format!("cp{n}");
            }
            new.facts.own_addresses.extend(self.same_address.then(|| format!("10.0.0.{n}")));
        }
        for node in survey.old.site.objects.nodes.iter_mut().filter(|_| self.provider_id) {
            node["spec"]["providerID"] = json!("aws:///i-1");
        }
        if self.old_host_answers {
            survey.signs_of_life.push("a server answers at https://10.0.0.2:2380".into());
        }
        if let Some(left) = survey.survivors.as_mut().filter(|_| self.firewall) {
            left.open_peer_urls.push("https://10.0.0.1:2380".into());
        }
        let last = &mut survey.hosts.last_mut().unwrap().facts;
        last.hostname = self.hostname.clone().unwrap_or(last.hostname.clone());
        last.serves_cri = Some(!self.no_cri);
        last.in_use
            .extend(self.used.then(|| "/var/lib/etcd has etcd data up to revision 9".into()));
        let options = RebuildOptions {
            control_plane_endpoint: self.endpoint.clone(),
            ..RebuildOptions::default()
        };
        if self.interrupted {
            let mut progress =
                plan(&survey, &options)?.installation(0, &Identity::generate())?.progress;
            progress.stage = Stage::Restored;
            survey.hosts.iter_mut().for_each(|new| new.progress = Some(progress.clone()));
        }
        let plan = plan(&survey, &options)?;
        Ok(plan.text() + &RebuildReport::of_plan(&plan, None).text())
    }
}

#[test]
fn scenarios_have_their_recorded_results() {
    assert_recorded("src/engine/rebuild/tests/testdata", |scenario| {
        let (facts, command) = scenario.rsplit_once("\n$ ").ok_or("the scenario has no command")?;
        let words = facts
            .lines()
            .filter_map(|line| line.strip_prefix("site: "))
            .flat_map(|it| it.split(' '));
        let facts = Facts::try_parse_from(words.map(|word| format!("--{word}")))
            .map_err(|it| it.to_string())?;
        let text = facts.text(command == "replace");
        Ok(wrapped(&text.unwrap_or_else(|it| format!("{it}[exit code {}]", it.code as u8))))
    });
}
