//! The choices that a seed determines. Each choice is derived from the seed and the choice's name.
//! The choices are therefore independent, and adding one does not change the others.

use crate::comeback::Comeback;
use rekindle_testkit::Version;
use std::fmt;

pub const VERSIONS: [Version; 5] =
    [Version::V3_4, Version::V3_5_16, Version::V3_5, Version::V3_6, Version::V3_7];

/// Draws the choices of one seed.
#[derive(Clone, Copy)]
pub struct Dice(pub u64);

impl Dice {
    fn hash(self, name: &str) -> [u8; 32] {
        blake3::hash(format!("{} {name}", self.0).as_bytes()).into()
    }

    /// Dice for a part of the seed that repeats the names of other choices.
    fn part(self, name: &str) -> Self {
        Self(u64::from_le_bytes(*self.hash(name).first_chunk().unwrap()))
    }

    pub fn below(self, name: &str, count: usize) -> usize {
        usize::from(u16::from_le_bytes(*self.hash(name).first_chunk().unwrap())) % count
    }

    pub fn one_in(self, name: &str, count: usize) -> bool {
        self.below(name, count) == 0
    }

    pub fn pick<T: Copy>(self, name: &str, options: &[T]) -> T {
        options[self.below(name, options.len())]
    }

    /// For each host, whether it belongs to a subset. The subset is never empty.
    fn subset(self, name: &str, hosts: usize) -> Vec<bool> {
        let all = (1 << hosts) - 1;
        let is_all = self.one_in(&format!("{name} all"), 4);
        let bits = if is_all { all } else { 1 + self.below(name, all) };
        (0..hosts).map(|host| bits >> host & 1 == 1).collect()
    }
}

/// All choices of one seed.
pub struct Choices {
    pub deployment: Deployment,
    pub life: Vec<Event>,
    pub disaster: Disaster,
    pub second: Option<SecondIncident>,
    pub comeback: Option<Comeback>,
}

/// The events and the disaster that follow the recovery from the first disaster.
pub struct SecondIncident {
    pub administration: Vec<Event>,
    pub disaster: Disaster,
}

#[derive(Clone, Debug)]
pub struct Deployment {
    pub voters: usize,
    /// Whether one more host runs a learner.
    pub has_learner: bool,
    pub version: Version,
    pub has_tls: bool,
    pub has_auth: bool,
    /// Whether etcd has compacted its raft log, as it does after 10,000 writes or more.
    pub has_raft_snapshots: bool,
    pub supervisor: Supervisor,
    pub bootstrap: Bootstrap,
    pub backup: Backup,
    pub agents: Agents,
    pub has_service_user: bool,
    pub has_auto_recovery: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Supervisor {
    /// etcd is a static pod. Only the hosts with an agent, or else the first, have a configuration.
    Kubelet,
    /// Every host's configuration has commands that start and stop etcd.
    Commands,
    /// Like `Commands`, and `rekindle reconfigure` runs before each start.
    Reconfigure,
}

/// How the cluster was created, which determines what etcd does on an empty directory.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bootstrap {
    /// Every host lists all members.
    Static,
    /// As with `kubeadm join`, a host lists only its own member and the earlier ones.
    Joined,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Backup {
    None,
    /// A directory that all hosts have mounted.
    Directory,
    S3,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Agents {
    None,
    One,
    All,
}

/// Something that happened before a disaster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    /// The last voter joins after the first backup.
    MemberAdded,
    Leases,
    Compaction,
    Prune,
    PasswordChanged,
    KeyChanged,
    EmptySpool,
    /// Each host in turn is cut off, and then one disk is slow.
    BadNetwork,
    MemberReplaced,
    EarlierRecovery,
    EarlierRollback,
    /// The data that recoveries have moved aside is deleted.
    OldDataDeleted,
}

#[derive(Clone, Debug, Default)]
pub struct Disaster {
    pub hosts: Vec<HostFaults>,
    /// Whether the supervisors start etcd again, on whatever data there is.
    pub restarts: bool,
    pub is_store_down: bool,
    pub alarm: Option<Alarm>,
    /// Whether the administrator intends a point-in-time recovery.
    pub is_pitr: bool,
    /// The interference after the administrator has confirmed a plan, and the number of output
    /// lines before it happens.
    pub interference: Option<(Interference, usize)>,
    /// Whether the administrator leaves the recovery to the agents at first.
    pub is_left_to_agents: bool,
    /// Whether each command is first tried with `--dry-run`.
    pub has_dry_runs: bool,
    /// Selects the host on which the administrator works, and the victim of an interference.
    pub selector: usize,
    pub mistake: Option<Mistake>,
    /// Where the disks that are set back come from, if not from just before this disaster.
    pub comeback: Option<Comeback>,
}

/// A command that the administrator runs before asking for advice.
#[derive(Clone, Copy, Debug)]
pub struct Mistake {
    pub command: WrongCommand,
    /// Selects the host on which it runs.
    pub selector: usize,
}

/// The commands of `docs/incident.md`, without a flag that accepts a loss or states a fact.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WrongCommand {
    Replace,
    RecoverAllMembers,
    RecoverWithoutHosts,
    /// Resumes an earlier recovery.
    Resume,
    /// Rolls back an earlier recovery.
    Rollback,
}

impl WrongCommand {
    fn name(self) -> &'static str {
        match self {
            Self::Replace => "replace",
            Self::RecoverAllMembers => "all-members",
            Self::RecoverWithoutHosts => "no-hosts",
            Self::Resume => "resume",
            Self::Rollback => "rollback",
        }
    }
}

/// The faults that a disaster causes on one host.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HostFaults {
    pub disk: Disk,
    pub power: Power,
    pub has_new_address: bool,
    /// Whether the host is on the far side of a partition.
    pub is_cut_off: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Disk {
    #[default]
    Intact,
    Lost,
    CorruptMeta,
    CorruptPage,
    CorruptWal,
    SetBack,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Power {
    #[default]
    On,
    /// Only etcd is killed.
    Crashed,
    OffForAWhile,
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Alarm {
    Corrupt,
    NoSpace,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Interference {
    Killed,
    SshCut,
    PowerLoss,
    /// The hosts, the network and the storage backend become available again.
    Repair,
    SecondAdministrator,
    /// The administrator interrupts the command, and rolls it back.
    Rollback,
}

impl Choices {
    pub fn of(seed: u64) -> Self {
        let dice = Dice(seed);
        let deployment = Deployment::draw(dice);
        let life = draw_life(dice, &deployment);
        let mut disaster = Disaster::draw(dice, &deployment);
        let has_recovered = life
            .iter()
            .any(|event| matches!(event, Event::EarlierRecovery | Event::EarlierRollback));
        disaster.mistake = Mistake::draw(dice, &disaster, has_recovered);
        let second = SecondIncident::draw(dice.part("next incident"), &deployment, &disaster);
        let earlier: Vec<_> = second.iter().map(|it| &it.disaster).chain([&disaster]).collect();
        let comeback = Comeback::draw(dice, &deployment, &earlier);
        Self { deployment, life, disaster, second, comeback }
    }
}

impl SecondIncident {
    fn draw(dice: Dice, deployment: &Deployment, first: &Disaster) -> Option<Self> {
        // A disaster requires all hosts of the deployment, and enough quota for its writes.
        let is_possible = first.hosts.iter().all(|faults| faults.power != Power::Gone)
            && first.alarm != Some(Alarm::NoSpace);
        if !is_possible || dice.below("happens", 5) >= 2 {
            return None;
        }
        let events = [
            (Event::OldDataDeleted, true),
            (Event::Compaction, true),
            (Event::Prune, deployment.has_archive()),
        ];
        let happens = |(event, is_possible): (Event, bool)| {
            (is_possible && dice.one_in(&format!("{event:?}"), 3)).then_some(event)
        };
        // The slowest choices are left to the first disaster.
        let mut disaster = Disaster {
            interference: None,
            is_left_to_agents: false,
            has_dry_runs: false,
            ..Disaster::draw(dice, deployment)
        };
        // The quota is fixed, and a host has only one other address.
        disaster.alarm.take_if(|alarm| *alarm == Alarm::NoSpace);
        for (faults, earlier) in disaster.hosts.iter_mut().zip(&first.hosts) {
            faults.has_new_address &= !earlier.has_new_address;
        }
        disaster.ensure_damage();
        disaster.mistake = Mistake::draw(dice, &disaster, true);
        Some(Self { administration: events.into_iter().filter_map(happens).collect(), disaster })
    }
}

impl Mistake {
    fn draw(dice: Dice, disaster: &Disaster, has_recovered: bool) -> Option<Self> {
        let needs_flags =
            |faults: &HostFaults| faults.power == Power::Gone || faults.has_new_address;
        let is_recover_enough = !disaster.has_outage()
            && !disaster.is_pitr
            && disaster.alarm != Some(Alarm::NoSpace)
            && !disaster.hosts.iter().any(needs_flags);
        let commands = [
            (WrongCommand::Replace, true),
            (WrongCommand::RecoverAllMembers, !is_recover_enough),
            // With two or more other members, this command implies `--all-members`.
            (WrongCommand::RecoverWithoutHosts, !is_recover_enough || disaster.hosts.len() == 2),
            (WrongCommand::Resume, has_recovered),
            (WrongCommand::Rollback, has_recovered),
        ];
        let commands: Vec<_> = commands
            .into_iter()
            .filter_map(|(command, is_wrong)| is_wrong.then_some(command))
            .collect();
        dice.one_in("wrong command", 2).then(|| Self {
            command: dice.pick("wrong command kind", &commands),
            selector: dice.below("wrong command spot", 3600),
        })
    }
}

impl Deployment {
    fn draw(dice: Dice) -> Self {
        let backup = dice.pick(
            "backup",
            &[
                Backup::None,
                Backup::Directory,
                Backup::Directory,
                Backup::Directory,
                Backup::S3,
                Backup::S3,
            ],
        );
        let has_backup = backup != Backup::None;
        let agents = [Agents::None, Agents::One, Agents::All, Agents::All];
        let agents = if has_backup { dice.pick("agents", &agents) } else { Agents::None };
        let supervisor = match dice.below("supervisor", 4) {
            0 if has_backup => Supervisor::Reconfigure,
            0 | 1 => Supervisor::Commands,
            _ => Supervisor::Kubelet,
        };
        let has_auto_recovery = has_backup && agents == Agents::All && dice.one_in("automatic", 2);
        let is_joined = dice.one_in("joined", 2) && supervisor != Supervisor::Reconfigure;
        Self {
            voters: dice.pick("voters", &[1, 2, 3, 3, 3, 3, 5]),
            // Automatic recovery does not start while a member is being added.
            has_learner: dice.one_in("learner", 8) && !has_auto_recovery,
            version: dice.pick("version", &VERSIONS),
            has_tls: dice.one_in("tls", 2),
            has_auth: dice.one_in("auth", 4),
            has_raft_snapshots: dice.one_in("raft snapshots", 2),
            supervisor,
            bootstrap: if is_joined { Bootstrap::Joined } else { Bootstrap::Static },
            backup,
            agents,
            // Automatic recovery stops and starts etcd, which requires root.
            has_service_user: agents != Agents::None
                && !has_auto_recovery
                && !dice.one_in("root", 3),
            has_auto_recovery,
        }
    }

    pub fn hosts(&self) -> usize {
        self.voters + usize::from(self.has_learner)
    }

    pub fn has_archive(&self) -> bool {
        self.backup != Backup::None
    }

    /// Whether agents write every change to the archive.
    pub fn has_change_log(&self) -> bool {
        self.has_archive() && self.agents != Agents::None
    }

    pub fn has_agent(&self, host: usize) -> bool {
        self.agents == Agents::All || (self.agents == Agents::One && host == 0)
    }
}

fn draw_life(dice: Dice, deployment: &Deployment) -> Vec<Event> {
    let has_archive = deployment.has_archive();
    let events = [
        (Event::Leases, 2, true),
        (Event::Compaction, 3, true),
        (Event::Prune, 5, has_archive),
        (Event::PasswordChanged, 2, deployment.has_auth),
        (Event::KeyChanged, 6, has_archive),
        (Event::EmptySpool, 5, deployment.has_change_log()),
        (Event::BadNetwork, 12, deployment.voters > 2),
        (Event::MemberReplaced, 8, deployment.voters > 2),
        (Event::EarlierRecovery, 6, has_archive),
        (Event::EarlierRollback, 10, has_archive),
        (
            Event::MemberAdded,
            6,
            deployment.voters > 1 && deployment.supervisor != Supervisor::Reconfigure,
        ),
    ];
    let happens = |(event, odds, is_possible): (Event, usize, bool)| {
        (is_possible && dice.one_in(&format!("{event:?}"), odds)).then_some(event)
    };
    let mut life: Vec<_> = events.into_iter().filter_map(happens).collect();
    // The other events expect every member.
    life.sort_by_key(|event| {
        (*event != Event::MemberAdded, dice.below(&format!("order {event:?}"), 1000))
    });
    life
}

impl Disaster {
    /// A disaster in which nothing happens.
    pub fn none(hosts: usize) -> Self {
        Self { hosts: vec![HostFaults::default(); hosts], ..Self::default() }
    }

    fn draw(dice: Dice, deployment: &Deployment) -> Self {
        let has_archive = deployment.has_archive();
        let mut disaster = Self {
            hosts: draw_host_faults(dice, deployment.hosts()),
            restarts: dice.one_in("restarts", 2),
            is_store_down: has_archive && dice.one_in("store down", 6),
            alarm: dice
                .one_in("alarm", 8)
                .then(|| dice.pick("alarm kind", &[Alarm::Corrupt, Alarm::NoSpace])),
            is_pitr: has_archive && dice.one_in("goes back", 8),
            interference: None,
            is_left_to_agents: deployment.has_auto_recovery && dice.one_in("left to agents", 2),
            has_dry_runs: dice.one_in("dry runs", 2),
            selector: dice.below("spot", 3600),
            mistake: None,
            comeback: None,
        };
        // With fewer than three voters, only a person can decide which data is correct.
        disaster.alarm.take_if(|alarm| *alarm == Alarm::Corrupt && deployment.voters < 3);
        disaster.ensure_damage();
        let mut interferences =
            vec![Interference::Killed, Interference::PowerLoss, Interference::Rollback];
        if deployment.hosts() > 1 {
            interferences.extend([Interference::SshCut, Interference::SecondAdministrator]);
        }
        if disaster.has_outage() {
            interferences.push(Interference::Repair);
        }
        disaster.interference = dice.one_in("interference", 2).then(|| {
            (dice.pick("interference kind", &interferences), dice.below("interference line", 10))
        });
        disaster
    }

    /// Makes all disks fail if nothing else happens.
    fn ensure_damage(&mut self) {
        let is_harmless = self.hosts.iter().all(|faults| *faults == HostFaults::default());
        if is_harmless && self.alarm.is_none() && !self.is_pitr {
            self.hosts.iter_mut().for_each(|faults| faults.disk = Disk::Lost);
        }
    }

    /// Whether some part of the outside world is broken at first, and repaired later.
    pub fn has_outage(&self) -> bool {
        self.is_store_down
            || self
                .hosts
                .iter()
                .any(|faults| faults.is_cut_off || faults.power == Power::OffForAWhile)
    }
}

fn draw_host_faults(dice: Dice, hosts: usize) -> Vec<HostFaults> {
    let affected = |name: &str, happens: bool| {
        if happens { dice.subset(&format!("{name} hosts"), hosts) } else { vec![false; hosts] }
    };
    let damaged = affected("disks", !dice.one_in("disks intact", 3));
    let stopped = affected("power", dice.one_in("power", 3));
    let moved = affected("addresses", dice.one_in("addresses", 12));
    let cut_off = affected("partition", hosts > 1 && dice.one_in("partition", 7));
    let disks = [
        Disk::Lost,
        Disk::Lost,
        Disk::Lost,
        Disk::Lost,
        Disk::CorruptMeta,
        Disk::CorruptPage,
        Disk::CorruptWal,
        Disk::SetBack,
    ];
    let powers = [Power::Crashed, Power::OffForAWhile, Power::Gone];
    let is_uniform = dice.one_in("uniform", 2);
    let faults = |host: usize| {
        let own = |name: &str| format!("{name} {}", if is_uniform { 0 } else { host });
        HostFaults {
            disk: if damaged[host] { dice.pick(&own("disk"), &disks) } else { Disk::Intact },
            power: if stopped[host] { dice.pick(&own("power"), &powers) } else { Power::On },
            has_new_address: moved[host],
            is_cut_off: cut_off[host],
        }
    };
    let mut host_faults: Vec<_> = (0..hosts).map(faults).collect();
    let spared = dice.below("spared", hosts);
    if host_faults.iter().all(|faults| faults.power == Power::Gone) {
        host_faults[spared].power = Power::On;
    }
    if host_faults.iter().all(|faults| faults.is_cut_off) {
        host_faults[spared].is_cut_off = false;
    }
    host_faults
}

fn named(flags: &[(bool, &str)]) -> Vec<String> {
    flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| (*name).to_owned()).collect()
}

/// Formats the events and the disaster that follows them.
fn describe(events: &[Event], disaster: &Disaster) -> String {
    let mut words: Vec<_> = events.iter().map(|event| format!("{event:?}")).collect();
    words.push("|".to_owned());
    for (host, faults) in disaster.hosts.iter().enumerate() {
        let own = named(&[
            (faults.disk != Disk::Intact, &format!("{:?}", faults.disk)),
            (faults.power != Power::On, &format!("{:?}", faults.power)),
            (faults.has_new_address, "NewAddress"),
            (faults.is_cut_off, "CutOff"),
        ]);
        words.push(format!(
            "m{host}={}",
            if own.is_empty() { "Intact".to_owned() } else { own.join(",") }
        ));
    }
    words.extend(disaster.alarm.map(|alarm| format!("alarm={alarm:?}")));
    words.extend(named(&[
        (disaster.restarts, "Restarts"),
        (disaster.is_store_down, "StoreDown"),
        (disaster.is_pitr, "GoesBack"),
    ]));
    words.push("|".to_owned());
    words.extend(disaster.interference.map(|(kind, line)| format!("{kind:?}@{line}")));
    words.extend(named(&[
        (disaster.is_left_to_agents, "LeftToAgents"),
        (disaster.has_dry_runs, "DryRuns"),
    ]));

    words.extend(disaster.mistake.map(|mistake| format!("Wrong={}", mistake.command.name())));
    words.join(" ")
}

/// Formats the choices as words that `--with` can select. The words of the second incident are in
/// lower case, so that a filter can distinguish the incidents.
impl fmt::Display for Choices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { deployment: it, life, disaster, second, comeback } = self;
        let mut words = vec![format!(
            "voters={} {} {:?} {:?} backup={:?} agents={:?}",
            it.voters, it.version, it.supervisor, it.bootstrap, it.backup, it.agents
        )];
        words.extend(named(&[
            (it.has_learner, "Learner"),
            (it.has_tls, "Tls"),
            (it.has_auth, "Auth"),
            (it.has_raft_snapshots, "RaftSnapshots"),
            (it.has_service_user, "ServiceUser"),
            (it.has_auto_recovery, "Automatic"),
        ]));
        words.push("|".to_owned());
        words.push(describe(life, disaster));
        words.extend(second.iter().map(|SecondIncident { administration, disaster }| {
            format!("| SecondIncident {}", describe(administration, disaster).to_lowercase())
        }));
        words.extend(comeback.map(|comeback| format!("| Comeback={comeback:?}")));
        f.write_str(&words.join(" "))
    }
}
