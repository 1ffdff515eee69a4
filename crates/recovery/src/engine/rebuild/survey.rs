//! Collects what a rebuild is planned from: the archive, the new hosts, and any sign of the old cluster.

use super::RebuildOptions;
use super::kubeadm::Kubeadm;
use super::old_site::{OldSite, own_urls};
use crate::engine::survey::Survey;
use crate::engine::world::{Host, World, for_each};
use crate::engine::{Backup, Goal, RealWorld};
use crate::member::addresses::listening_among;
use crate::member::rebuild::{Choices, Facts, Progress, Stage};
use rekindle_archive::Location;
use rekindle_archive::format::header::Moment;
use rekindle_etcd::HashRequest;
use rekindle_ops::access::archive::open_archive;
use rekindle_ops::backup::host_files::{MemberIdentity, OldHost, Site};
use rekindle_ops::restore::data_dir::quota::parse_setting;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::PointOptions;
use rekindle_ops::runtime::time::new_operation_id;
use rekindle_ops::source::{ArchivePoint, Source, SourceKind};
use rekindle_os::url::{host_of, is_loopback_host};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The state from which a rebuild is planned.
pub(crate) struct SiteSurvey {
    pub old: OldSite,
    /// The new hosts that have answered, in the order of the old ones.
    pub hosts: Vec<NewHost>,
    /// Why each other host could not be checked.
    pub(super) unchecked: Vec<Failure>,
    /// The choices of an earlier run, or else the first ones of this run.
    pub(super) choices: Choices,
    /// A sentence for each sign that the old cluster runs.
    pub(super) signs_of_life: Vec<String>,
    /// What could not be found out.
    pub(super) doubts: Vec<String>,
    /// The variables with which this command reaches the storage.
    pub(super) credentials: BTreeMap<String, String>,
    /// The absolute paths of this command's private keys.
    pub(super) identities: Vec<PathBuf>,
    pub(super) time: Moment,
}

pub(crate) struct NewHost {
    pub host: Host,
    /// The index of the old host whose place it takes.
    pub old: usize,
    pub progress: Option<Progress>,
    pub facts: Facts,
}

impl NewHost {
    pub(crate) fn has_reached(&self, stage: Stage) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.stage >= stage)
    }
}

impl SiteSurvey {
    pub(super) fn take(
        world: &RealWorld,
        context: &Context,
        options: &RebuildOptions,
    ) -> Result<Self, Failure> {
        let (location, given_point) = options.location_and_point();
        let archive = open_archive(context, location, &options.store)?.id().to_string();
        let mut pairs = options.hosts.clone();
        pairs.sort();
        let greeted = for_each(world, &pairs, |(_, target)| world.greet(target));
        // The archive may have later backups by now, even those of the rebuilt cluster.
        let mut begun =
            greeted.iter().flatten().filter_map(|(_, progress)| Some(&progress.as_ref()?.choices));
        let begun = begun
            .find(|it| {
                it.archive == archive && [&it.given_point, &it.point].contains(&&given_point)
            })
            .cloned();
        let backup = match &begun {
            Some(choices) => world.open_backup(
                format!("{location}@{}", choices.point).as_ref(),
                &PointOptions::default(),
                &[],
            )?,
            None => world.open_backup(options.archive.as_ref(), &options.point, &[])?,
        };
        let exact = backup.exact_point().unwrap_or_default();
        let point = exact.rsplit('@').next().unwrap_or_default().to_owned();
        let first = Choices {
            id: new_operation_id("rebuild-"),
            archive,
            given_point,
            point,
            ..Choices::default()
        };
        let mut survey = Self {
            old: OldSite::read(location, backup)?,
            hosts: Vec::new(),
            unchecked: Vec::new(),
            choices: begun.unwrap_or(first),
            signs_of_life: Vec::new(),
            doubts: Vec::new(),
            credentials: options.store.resolve(&Location::parse(location)?)?.variables,
            identities: options.keys.identities.iter().flat_map(|it| it.canonicalize()).collect(),
            time: world.now(),
        };
        survey.old.ensure_is_supported(&options.archive)?;
        for ((name, _), greeted) in pairs.iter().zip(greeted) {
            let old = survey.index_of(name)?;
            match greeted {
                Ok((host, progress)) => {
                    survey.hosts.push(NewHost { host, old, progress, facts: Facts::default() });
                }
                Err(failure) => survey.unchecked.push(failure),
            }
        }
        if pairs.is_empty() {
            survey.check_archive(world, options)?;
        } else {
            survey.inspect(world, options)?;
        }
        Ok(survey)
    }

    /// Whether the rebuilt cluster has served requests.
    pub(super) fn is_restored(&self) -> bool {
        self.hosts.iter().any(|new| new.has_reached(Stage::Restored))
    }

    pub(crate) fn old_host(&self, new: &NewHost) -> &OldHost {
        &self.old.site.hosts[new.old]
    }

    fn index_of(&self, name: &str) -> Result<usize, Failure> {
        let names: Vec<_> = self.old.site.hosts.iter().map(OldHost::name).collect();
        names.iter().position(|old| *old == name).ok_or_else(|| {
            Failure::new(
                Code::NotFound,
                format!("the restore point has no etcd host with the name {name}"),
            )
            .remedy(format!(
                "in --host OLD=TARGET, use the names of the old hosts for OLD: {}",
                names.join(", ")
            ))
        })
    }

    fn inspect(&mut self, world: &RealWorld, options: &RebuildOptions) -> Result<(), Failure> {
        // Once the new cluster has served, stopping halfway protects nothing.
        let is_checked = !self.is_restored() && !options.allow_live_peers;
        let members = self.old.members().flat_map(|member| member.peer_urls.clone());
        let members =
            members.chain(self.old.site.hosts.iter().flat_map(own_urls).map(str::to_owned));
        let urls = Vec::from_iter(BTreeSet::from_iter(
            members.filter(|url| is_checked && !is_loopback_host(host_of(url))),
        ));
        let ask = |new: &NewHost| {
            let questions =
                self.old.questions(self.old_host(new), &new.host.target, &urls, self.time);
            world.inspect_new_host(&new.host, questions)
        };
        let (answers, mut listening) = std::thread::scope(|threads| {
            let probe = threads.spawn(|| listening_among(&urls));
            (
                for_each(world, &self.hosts, ask),
                BTreeSet::from_iter(probe.join().unwrap_or_default()),
            )
        });
        for (new, facts) in std::mem::take(&mut self.hosts).into_iter().zip(answers) {
            match facts {
                Ok(facts) => {
                    listening.extend(facts.listening.iter().cloned());
                    self.hosts.push(NewHost { facts, ..new });
                }
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => self.unchecked.push(failure),
            }
        }
        // What runs on a new host is judged there.
        listening.retain(|url| {
            !self.hosts.iter().any(|new| new.facts.own_addresses.contains(host_of(url)))
        });
        let by_host: BTreeMap<_, _> = listening.iter().map(|url| (host_of(url), url)).collect();
        self.signs_of_life = by_host
            .values()
            .map(|url| format!("a server answers at {url}, the address of an old member"))
            .collect();
        if is_checked && listening.is_empty() {
            self.watch_archive(world)?;
        }
        if self.hosts.iter().all(|new| new.progress.is_none()) {
            self.check_archive(world, options)?;
        }
        Ok(())
    }

    /// Reads all data of the restore point.
    fn check_archive(&self, world: &RealWorld, options: &RebuildOptions) -> Result<(), Failure> {
        let mut restore = self.old.backup.restore_options(&options.for_recovery());
        let hosts = self.old.site.hosts.iter();
        let quotas = hosts.filter_map(|old| parse_setting(old.etcd_flag("quota-backend-bytes")?));
        restore.checks.quota_backend_bytes = quotas.min();
        world.check_archive(&restore, false)?;
        // A rebuild has no rollback, so a missing or corrupt object must not wait for the restore.
        let read = |source: &Source| source.hash_kv(&HashRequest::default());
        self.old.backup.point.as_deref().map(read).transpose().map(drop)
    }

    /// Watches the restore point's cluster, and the archive's newest one, which may be its successor.
    fn watch_archive(&mut self, world: &RealWorld) -> Result<(), Failure> {
        let mut survey = Survey::of_cluster(world, crate::etcd_calls::ClusterView::default());
        survey.time = self.time;
        survey.backup = Ok(Some(self.old.backup.clone()));
        // After an earlier run, the operator may already back up the rebuilt cluster.
        if !self.hosts.iter().all(|new| new.has_reached(Stage::Installed)) {
            survey.first_cluster.id =
                self.old.point()?.archive.list()?.bases.last().map(|base| base.cluster().0);
        }
        let clusters = self
            .old
            .site
            .hosts
            .iter()
            .filter_map(super::agents::settings)
            .flat_map(|it| it.clusters);
        let goal = Goal {
            flush_interval: clusters.map(|it| it.capture.flush_interval.0).max(),
            ..Goal::default()
        };
        self.signs_of_life
            .extend(survey.watch_commits(world, &goal)?.map(|commits| commits.to_string()));
        self.doubts = survey.doubts.iter().map(ToString::to_string).collect();
        Ok(())
    }
}

impl OldSite {
    fn read(location: &str, backup: Backup) -> Result<Self, Failure> {
        let old = Self { location: location.to_owned(), backup, ..Self::default() };
        let point = old.point()?;
        let members = old
            .backup
            .voters
            .iter()
            .take(1)
            .flat_map(|at| at.voters.likely.iter().chain(&at.voters.learners));
        let members: Vec<_> = members
            .map(|it| MemberIdentity { name: it.name.clone(), peer_urls: it.peer_urls.clone() })
            .collect();
        let site = Site::read(point, &members)?;
        Ok(Self {
            etcd_version: point.entry.header.facts.etcd_version.clone(),
            is_encrypted: point.archive.is_encrypted(),
            kubeadm: Kubeadm::of(&site),
            site,
            ..old
        })
    }

    fn point(&self) -> Result<&ArchivePoint, Failure> {
        match self.backup.point.as_ref().map(|source| &source.kind) {
            Some(SourceKind::Base(point)) => Ok(point),
            _ => Err(Failure::usage(
                "a rebuild needs an archive, because a snapshot has no host files",
            )),
        }
    }

    /// Every member that the restore point or the newest backup may have.
    pub(super) fn members(&self) -> impl Iterator<Item = &crate::plan::recover::Voter> {
        self.backup
            .voters
            .iter()
            .flat_map(|at| at.voters.sets().flatten().chain(&at.voters.learners))
    }
}
