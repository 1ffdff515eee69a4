//! The deployment and the faults that a seed determines.

use crate::choices::{Agents, Backup, Bootstrap, Deployment, Dice, Supervisor, VERSIONS};
use std::fmt;

/// Number of hosts. Each has a member and an agent.
pub const HOSTS: usize = 3;

pub struct Choices {
    pub deployment: Deployment,
    /// At most one fault of each part, in the order in which they are applied.
    pub faults: Vec<Fault>,
    /// Whether `init` adds a second archive, in a shared directory.
    pub has_second_archive: bool,
    /// Whether the bucket answers with a delay from the start.
    pub is_distant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    ClockStepped(Hosts, Step),
    /// The agents end cleanly, as with `systemctl stop`.
    AgentsStopped(Hosts),
    AgentsKilled(Hosts),
    AgentsFrozen(Hosts),
    WrongStorageSecret(Hosts),
    WrongEtcdPassword(Hosts),
    MemberStopped(Hosts),
    QuorumLost(Hosts),
    /// All members are restored with etcdutl from a snapshot that lacks archived writes.
    RestoredByHand(ClusterId, Decision),
    /// Damage that a copy repairs.
    Objects(Damage),
    /// Damage of which there is no copy.
    LostForGood(Damage),
    /// A cleanup job deletes the files that are older than the newest base backup.
    CleanedUp(OldFiles),
    StoreStopped,
    StoreHanging,
    StoreReadOnly,
    StoreSlow,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Ahead,
    Back,
}

/// The ID of a cluster that was restored by hand.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ClusterId {
    SameId,
    NewId,
}

/// What the administrator does about the writes that a restore by hand has lost.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Decision {
    Recover,
    AcceptLoss,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Damage {
    PacksZeroed,
    PacksDeleted,
    BasesDeleted,
    SegmentsDeleted,
    LastSegmentDeleted,
    ArchiveDeleted,
}

/// The kind of files that a cleanup job deletes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OldFiles {
    All,
    Packs,
    Segments,
    Keys,
}

/// Hosts, named by the roles of their agents before the faults.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Hosts {
    Writer,
    Standby,
    OtherStandby,
    WriterAndStandby,
    Standbys,
    All,
}

impl Hosts {
    /// The numbers of these hosts, if the host `writer` writes the change log.
    pub fn numbers(self, writer: usize) -> impl Iterator<Item = usize> {
        let offsets = match self {
            Self::Writer => 0..1,
            Self::Standby => 1..2,
            Self::OtherStandby => 2..3,
            Self::WriterAndStandby => 0..2,
            Self::Standbys => 1..3,
            Self::All => 0..3,
        };
        offsets.map(move |offset| (writer + offset) % HOSTS)
    }
}

impl Choices {
    pub fn of(seed: u64) -> Self {
        let dice = Dice(seed);
        let candidates = [
            ("clock", clock_fault(dice)),
            ("agents", agent_fault(dice)),
            ("credentials", credential_fault(dice)),
            ("members", member_fault(dice)),
            ("objects", object_fault(dice)),
            ("store", store_fault(dice)),
        ];
        let mut parts = candidates.map(|(part, _)| part);
        parts.sort_by_key(|part| dice.below(&format!("order {part}"), 1000));
        let chosen = &parts[..1 + dice.below("faults", 3)];
        let faults = candidates.iter().filter(|(part, _)| chosen.contains(part));
        let mut faults: Vec<_> = faults.map(|(_, fault)| *fault).collect();
        // In a damaged archive, the writes that the restore loses may be gone too.
        if faults.iter().any(|fault| matches!(fault, Fault::RestoredByHand(..))) {
            use Fault::{CleanedUp, LostForGood, Objects};
            faults.retain(|fault| !matches!(fault, Objects(_) | LostForGood(_) | CleanedUp(_)));
        }
        let needs_auth = faults.iter().any(|fault| matches!(fault, Fault::WrongEtcdPassword(_)));
        let needs_bucket = |fault: &Fault| {
            use Fault::{StoreHanging, StoreReadOnly, StoreSlow, StoreStopped, WrongStorageSecret};
            matches!(
                fault,
                StoreStopped | StoreHanging | StoreReadOnly | StoreSlow | WrongStorageSecret(_)
            )
        };
        let is_directory = faults.iter().any(|fault| matches!(fault, Fault::CleanedUp(_)))
            && !faults.iter().any(needs_bucket)
            && !dice.one_in("bucket", 3);
        let deployment = Deployment {
            voters: HOSTS,
            has_learner: false,
            version: dice.pick("version", &VERSIONS),
            has_tls: dice.one_in("tls", 2),
            has_auth: needs_auth || dice.one_in("auth", 4),
            has_raft_snapshots: false,
            supervisor: Supervisor::Kubelet,
            bootstrap: Bootstrap::Static,
            backup: if is_directory { Backup::Directory } else { Backup::S3 },
            agents: Agents::All,
            has_service_user: true,
            has_auto_recovery: false,
        };
        // The oracle restores from the first archive, and the second would hide that it is lost.
        let harms_first = |fault: &Fault| {
            needs_bucket(fault) && *fault != Fault::StoreSlow
                || matches!(fault, Fault::Objects(_) | Fault::LostForGood(_) | Fault::CleanedUp(_))
        };
        let has_second_archive =
            !faults.iter().any(harms_first) && dice.one_in("second archive", 2);
        let is_distant = !is_directory && dice.one_in("distant", 3);
        Self { deployment, faults, has_second_archive, is_distant }
    }

    pub fn is_data_lost(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault, Fault::LostForGood(_)))
            || self.cleanup().is_some_and(|files| files != OldFiles::Keys)
    }

    pub fn steps_clock(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault, Fault::ClockStepped(..)))
    }

    /// The decision about the lost writes, if the seed has a restore by hand.
    pub fn decision(&self) -> Option<Decision> {
        self.faults.iter().find_map(|fault| match fault {
            Fault::RestoredByHand(_, decision) => Some(*decision),
            _ => None,
        })
    }

    pub fn cleanup(&self) -> Option<OldFiles> {
        self.faults.iter().find_map(|fault| match fault {
            Fault::CleanedUp(files) => Some(*files),
            _ => None,
        })
    }
}

fn clock_fault(dice: Dice) -> Fault {
    let hosts = dice.pick("clocks", &[Hosts::Writer, Hosts::Standby, Hosts::All]);
    Fault::ClockStepped(hosts, dice.pick("step", &[Step::Ahead, Step::Back]))
}

fn agent_fault(dice: Dice) -> Fault {
    use Hosts::{All, Standby, Standbys, Writer, WriterAndStandby};
    if dice.one_in("agents stopped", 3) {
        return Fault::AgentsStopped(dice.pick("agents", &[Writer, All, All]));
    }
    let hosts = dice.pick("agents", &[Writer, Writer, Standby, WriterAndStandby, Standbys, All]);
    dice.pick("agent fault", &[Fault::AgentsKilled(hosts), Fault::AgentsFrozen(hosts)])
}

fn credential_fault(dice: Dice) -> Fault {
    use Hosts::{All, OtherStandby, Writer};
    let hosts = dice.pick("credentials", &[Writer, OtherStandby, All, All]);
    dice.pick("credential", &[Fault::WrongStorageSecret(hosts), Fault::WrongEtcdPassword(hosts)])
}

fn member_fault(dice: Dice) -> Fault {
    if dice.one_in("restored by hand", 2) {
        return Fault::RestoredByHand(
            dice.pick("cluster ID", &[ClusterId::SameId, ClusterId::NewId]),
            dice.pick("decision", &[Decision::Recover, Decision::AcceptLoss]),
        );
    }
    let faults = [
        Fault::MemberStopped(Hosts::Writer),
        Fault::MemberStopped(Hosts::OtherStandby),
        Fault::QuorumLost(Hosts::WriterAndStandby),
        Fault::QuorumLost(Hosts::Standbys),
    ];
    dice.pick("member fault", &faults)
}

fn object_fault(dice: Dice) -> Fault {
    if dice.one_in("cleanup", 2) {
        use OldFiles::{All, Keys, Packs, Segments};
        return Fault::CleanedUp(dice.pick("old files", &[All, All, Packs, Segments, Keys]));
    }
    let faults = [
        Fault::Objects(Damage::PacksZeroed),
        Fault::Objects(Damage::PacksDeleted),
        Fault::Objects(Damage::BasesDeleted),
        Fault::Objects(Damage::SegmentsDeleted),
        Fault::Objects(Damage::LastSegmentDeleted),
        Fault::Objects(Damage::ArchiveDeleted),
        Fault::LostForGood(Damage::PacksZeroed),
        Fault::LostForGood(Damage::PacksDeleted),
    ];
    dice.pick("object fault", &faults)
}

fn store_fault(dice: Dice) -> Fault {
    if dice.one_in("slow store", 3) {
        return Fault::StoreSlow;
    }
    dice.pick("store fault", &[Fault::StoreStopped, Fault::StoreHanging, Fault::StoreReadOnly])
}

/// Formats the choices as words that `--with` can select.
impl fmt::Display for Choices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Deployment { version, has_tls, has_auth, backup, .. } = self.deployment;
        let tls = if has_tls { " Tls" } else { "" };
        let auth = if has_auth { " Auth" } else { "" };
        let distant = if self.is_distant { " Distant" } else { "" };
        let second = if self.has_second_archive { " TwoArchives" } else { "" };
        write!(
            f,
            "{version}{tls}{auth} {backup:?}{distant}{second} | faults={}",
            self.faults.len()
        )?;
        self.faults.iter().try_for_each(|fault| write!(f, " {fault:?}"))
    }
}
