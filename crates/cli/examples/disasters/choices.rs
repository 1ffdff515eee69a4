//! What a seed chooses. Each choice is drawn from the seed and its own name, so the choices are
//! independent, and a new one leaves the others as they are.

use rekindle_testkit::Version;
use std::fmt;

/// Draws the choices of one seed.
#[derive(Clone, Copy)]
pub struct Dice(pub u64);

impl Dice {
    pub fn below(self, name: &str, count: usize) -> usize {
        let hash = blake3::hash(format!("{} {name}", self.0).as_bytes());
        usize::from(u16::from_le_bytes([hash.as_bytes()[0], hash.as_bytes()[1]])) % count
    }

    fn one_in(self, name: &str, count: usize) -> bool {
        self.below(name, count) == 0
    }

    fn pick<T: Copy>(self, name: &str, options: &[T]) -> T {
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
}

#[derive(Clone, Debug)]
pub struct Deployment {
    pub voters: usize,
    /// Whether one more host runs a learner.
    pub has_learner: bool,
    pub version: Version,
    pub has_tls: bool,
    pub has_auth: bool,
    /// Whether etcd has cut its raft log, as it does after 10,000 writes or more.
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

/// Something that happened before the disaster.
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
}

#[derive(Clone, Debug, Default)]
pub struct Disaster {
    pub hosts: Vec<Fate>,
    /// Whether the supervisors start etcd again, on whatever data there is.
    pub restarts: bool,
    pub is_store_down: bool,
    pub alarm: Option<Alarm>,
    /// Whether the administrator wants the data of an earlier time.
    pub goes_back: bool,
    /// What happens after the administrator has confirmed a plan, and after how many more lines.
    pub interference: Option<(Interference, usize)>,
    /// Whether the administrator leaves the recovery to the agents at first.
    pub is_left_to_agents: bool,
    /// Whether each command is first tried with `--dry-run`.
    pub has_dry_runs: bool,
    /// Selects the host on which the administrator works, and the victim of an interference.
    pub spot: usize,
}

/// What happens to one host.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Fate {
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
    /// The hosts, the network and the store come back.
    Repair,
    SecondAdministrator,
    /// The administrator interrupts the command, and rolls it back.
    Rollback,
}

impl Choices {
    pub fn of(seed: u64) -> Self {
        let dice = Dice(seed);
        let deployment = Deployment::draw(dice);
        Self {
            life: draw_life(dice, &deployment),
            disaster: Disaster::draw(dice, &deployment),
            deployment,
        }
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
        let versions =
            [Version::V3_4, Version::V3_5_16, Version::V3_5, Version::V3_6, Version::V3_7];
        Self {
            voters: dice.pick("voters", &[1, 2, 3, 3, 3, 3, 5]),
            // Automatic recovery does not start while a member is being added.
            has_learner: dice.one_in("learner", 8) && !has_auto_recovery,
            version: dice.pick("version", &versions),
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
        Self { hosts: vec![Fate::default(); hosts], ..Self::default() }
    }

    fn draw(dice: Dice, deployment: &Deployment) -> Self {
        let has_archive = deployment.has_archive();
        let mut disaster = Self {
            hosts: draw_fates(dice, deployment.hosts()),
            restarts: dice.one_in("restarts", 2),
            is_store_down: has_archive && dice.one_in("store down", 6),
            alarm: dice
                .one_in("alarm", 8)
                .then(|| dice.pick("alarm kind", &[Alarm::Corrupt, Alarm::NoSpace])),
            goes_back: has_archive && dice.one_in("goes back", 8),
            interference: None,
            is_left_to_agents: deployment.has_auto_recovery && dice.one_in("left to agents", 2),
            has_dry_runs: dice.one_in("dry runs", 2),
            spot: dice.below("spot", 3600),
        };
        // With fewer than three voters, only a person can tell which data is right.
        disaster.alarm.take_if(|alarm| *alarm == Alarm::Corrupt && deployment.voters < 3);
        if disaster.hosts.iter().all(|fate| *fate == Fate::default())
            && disaster.alarm.is_none()
            && !disaster.goes_back
        {
            disaster.hosts.iter_mut().for_each(|fate| fate.disk = Disk::Lost);
        }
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

    /// Whether some part of the outside world is broken at first, and repaired later.
    pub fn has_outage(&self) -> bool {
        self.is_store_down
            || self.hosts.iter().any(|fate| fate.is_cut_off || fate.power == Power::OffForAWhile)
    }
}

fn draw_fates(dice: Dice, hosts: usize) -> Vec<Fate> {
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
    let fate = |host: usize| {
        let own = |name: &str| format!("{name} {}", if is_uniform { 0 } else { host });
        Fate {
            disk: if damaged[host] { dice.pick(&own("disk"), &disks) } else { Disk::Intact },
            power: if stopped[host] { dice.pick(&own("power"), &powers) } else { Power::On },
            has_new_address: moved[host],
            is_cut_off: cut_off[host],
        }
    };
    let mut fates: Vec<_> = (0..hosts).map(fate).collect();
    let spared = dice.below("spared", hosts);
    if fates.iter().all(|fate| fate.power == Power::Gone) {
        fates[spared].power = Power::On;
    }
    if fates.iter().all(|fate| fate.is_cut_off) {
        fates[spared].is_cut_off = false;
    }
    fates
}

/// The choices as words, which `--with` can select.
impl fmt::Display for Choices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { deployment: it, life, disaster } = self;
        let named = |flags: &[(bool, &str)]| -> Vec<String> {
            flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| (*name).to_owned()).collect()
        };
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
        words.extend(life.iter().map(|event| format!("{event:?}")));
        words.push("|".to_owned());
        for (host, fate) in disaster.hosts.iter().enumerate() {
            let own = named(&[
                (fate.disk != Disk::Intact, &format!("{:?}", fate.disk)),
                (fate.power != Power::On, &format!("{:?}", fate.power)),
                (fate.has_new_address, "NewAddress"),
                (fate.is_cut_off, "CutOff"),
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
            (disaster.goes_back, "GoesBack"),
        ]));
        words.push("|".to_owned());
        words.extend(disaster.interference.map(|(kind, line)| format!("{kind:?}@{line}")));
        words.extend(named(&[
            (disaster.is_left_to_agents, "LeftToAgents"),
            (disaster.has_dry_runs, "DryRuns"),
        ]));
        f.write_str(&words.join(" "))
    }
}
