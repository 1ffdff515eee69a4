//! The model: hosts with a disk, an etcd and an agent each, shared storage, and an archive that
//! lags behind.
//!
//! A member's data is a count of writes, and a higher count includes all lower ones. Any reachable
//! quorum can acknowledge a write, so partitions need no state. An agent reads the storage, and may
//! act on what it read at any later time.

use rekindle_recovery::plan::auto_recovery::{
    Decision, Epoch, LedgerView, OwnState, PlanSource, RestoreMark, Round, Step, VoteData,
    may_start, next_step,
};
use std::collections::{BTreeMap, BTreeSet};

/// A deliberate flaw in the protocol, which the checker must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// etcd keeps running after its directory is renamed.
    RenameIsTheFence,
    /// An etcd is started on an emptied directory.
    StartsEmpty,
    /// A host that times out returns to its old data although a plan exists.
    GoesBack,
    /// The backup is restored although a voter has newer data.
    ArchiveFirst,
    /// The hosts do not all see the same storage.
    TwoStores,
    /// After a boot, etcd starts without checking the storage.
    StartsUnasked,
    /// A host that loses its disk again is restored from the same plan twice.
    BeginsTwice,
    /// Only the members of the first membership have to vote.
    OldMembership,
    /// A vote does not report that the archive is ahead of the disk.
    IgnoresArchive,
}

const EPOCHS: u16 = 2;

pub struct Setting {
    /// The cluster's successive memberships.
    pub memberships: Vec<BTreeSet<u8>>,
    pub flaw: Option<Flaw>,
    /// Maximum number of writes. `losses` and `boots` limit disk losses and boots.
    pub writes: u8,
    pub losses: u8,
    pub boots: u8,
    /// Maximum number of [`Event::SetsBack`], which needs a constant membership.
    pub setbacks: u8,
}

impl Setting {
    pub fn of(memberships: &[&[u8]]) -> Self {
        let memberships: Vec<BTreeSet<u8>> =
            memberships.iter().map(|it| it.iter().copied().collect()).collect();
        let writes = u8::try_from(memberships.len()).unwrap() + 1;
        Self { memberships, flaw: None, writes, losses: 3, boots: 2, setbacks: 0 }
    }

    /// Larger limits for random walks, which would otherwise use them up before any recovery.
    pub fn long(memberships: &[&[u8]]) -> Self {
        Self { writes: 200, losses: 4, boots: 3, ..Self::of(memberships) }
    }

    /// Disks are also set back. No host goes off, because nobody can check the disk of a dead one.
    pub fn with_setbacks(self) -> Self {
        Self { losses: 1, boots: 0, setbacks: 2, ..self }
    }

    fn hosts(&self) -> BTreeSet<u8> {
        self.memberships.iter().flatten().copied().collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Disk {
    plan: Option<Epoch>,
    writes: u8,
    /// Index of the newest membership on this disk.
    membership: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Host {
    is_off: bool,
    disk: Option<Disk>,
    mark: Option<RestoreMark>,
    /// The data of the running etcd, which survives the removal of its files.
    etcd: Option<Disk>,
    fenced: Option<Epoch>,
    /// Whether the start check since the last boot allows etcd to start.
    may_start: bool,
    /// The step that the agent has chosen but not executed.
    step: Option<Step<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    hosts: BTreeMap<u8, Host>,
    /// The shared storage. Only [`Flaw::TwoStores`] uses the second one.
    stores: [Vec<Round<u8>>; 2],
    /// Number of acknowledged writes, by the plan that created their cluster.
    acknowledged: BTreeMap<Option<Epoch>, u8>,
    /// Number of writes in the archive. `restored` has the number that each plan restored.
    archived: u8,
    restored: BTreeMap<Epoch, u8>,
    /// The plan that created the cluster whose writes the archive has.
    archived_plan: Option<Epoch>,
    /// Whether disks were set back since the last decision. No supervisor starts etcd meanwhile.
    is_set_back: bool,
    setbacks: u8,
    writes: u8,
    losses: u8,
    boots: u8,
    marks: u64,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// An agent reads the storage and chooses its next step.
    Reads {
        host: u8,
        /// Whether the agent sees no leader.
        is_stuck: bool,
        is_late: bool,
    },
    /// An agent executes its chosen step.
    Acts {
        host: u8,
    },
    /// A supervisor starts an etcd.
    Starts {
        host: u8,
    },
    /// A leader commits a write on a quorum.
    Writes {
        leader: u8,
        quorum: BTreeSet<u8>,
        changes_membership: bool,
    },
    /// The archive catches up.
    Archives,
    LosesDisk {
        host: u8,
    },
    /// Every etcd stops, and the disks of these hosts lose all writes of their cluster.
    SetsBack {
        hosts: BTreeSet<u8>,
    },
    GoesOff {
        host: u8,
    },
    Boots {
        host: u8,
    },
    /// An administrator declares a host that is off dead.
    IsDeclaredDead {
        host: u8,
    },
}

impl Event {
    /// Whether the event advances the recovery.
    pub fn is_a_step(&self) -> bool {
        let is_of_agent = matches!(self, Self::Reads { .. } | Self::Acts { .. });
        is_of_agent || matches!(self, Self::Starts { .. } | Self::IsDeclaredDead { .. })
    }
}

impl World {
    pub fn new(setting: &Setting) -> Self {
        let disk = Disk { plan: None, writes: 0, membership: 0 };
        let host = |name| {
            let is_first = setting.memberships[0].contains(&name);
            let disk = is_first.then(|| disk.clone());
            (name, Host { etcd: disk.clone(), may_start: true, disk, ..Host::default() })
        };
        Self {
            hosts: setting.hosts().into_iter().map(host).collect(),
            stores: Default::default(),
            acknowledged: BTreeMap::new(),
            archived: 0,
            restored: BTreeMap::new(),
            archived_plan: None,
            is_set_back: false,
            setbacks: setting.setbacks,
            writes: setting.writes,
            losses: setting.losses,
            boots: setting.boots,
            marks: 0,
        }
    }

    pub fn has_plan(&self) -> bool {
        !self.restored.is_empty()
    }

    pub fn serves_after_a_plan(&self) -> bool {
        self.acknowledged.keys().any(Option::is_some)
    }

    /// Index of the storage that a host sees.
    fn store(setting: &Setting, host: u8) -> usize {
        usize::from(setting.flaw == Some(Flaw::TwoStores) && host != 1)
    }

    fn seen(&self, setting: &Setting, host: u8) -> LedgerView<u8> {
        let mut seen = LedgerView {
            roster: setting.hosts(),
            rounds: self.stores[Self::store(setting, host)].clone(),
            archived_revision: Some(self.archived.into()),
        };
        match setting.flaw {
            Some(Flaw::ArchiveFirst) => seen.archived_revision = Some(i64::MAX),
            Some(Flaw::OldMembership) => seen.roster = setting.memberships[0].clone(),
            Some(Flaw::BeginsTwice) => {
                let own = &self.hosts[&host];
                for begun in seen.rounds.iter_mut().map(|round| &mut round.begun) {
                    let known = begun.remove(&host).and(own.mark.filter(|_| own.disk.is_some()));
                    begun.extend(known.map(|mark| (host, mark)));
                }
            }
            _ => {}
        }
        seen
    }

    fn data(&self, setting: &Setting, host: u8) -> Option<VoteData<u8>> {
        let disk = self.hosts[&host].disk.as_ref()?;
        let is_continued = disk.plan == self.archived_plan
            && disk.writes < self.archived
            && setting.flaw != Some(Flaw::IgnoresArchive);
        Some(VoteData {
            plan: disk.plan,
            last_entry: (0, disk.writes.into()),
            revision: disk.writes.into(),
            continued_to: is_continued.then_some(self.archived.into()),
            conflicts_with_archive: false,
            memberships: self.memberships(setting, disk),
        })
    }

    fn memberships(&self, setting: &Setting, disk: &Disk) -> BTreeSet<BTreeSet<u8>> {
        match disk.plan {
            None => setting.memberships[..=usize::from(disk.membership)].iter().cloned().collect(),
            Some(epoch) => BTreeSet::from([self.planned(epoch).members.clone()]),
        }
    }

    /// The voters in the newest membership on this disk.
    fn voters(&self, setting: &Setting, disk: &Disk) -> BTreeSet<u8> {
        match disk.plan {
            None => setting.memberships[usize::from(disk.membership)].clone(),
            Some(epoch) => self.planned(epoch).members.clone(),
        }
    }

    fn planned(&self, epoch: Epoch) -> &rekindle_recovery::plan::auto_recovery::Plan<u8> {
        let rounds = self.stores.iter().filter_map(|rounds| rounds.get(usize::from(epoch.0)));
        let plan = |round: &'_ Round<u8>| matches!(round.decision, Some(Decision::Plan(_)));
        match rounds.filter(|round| plan(round)).find_map(|round| round.decision.as_ref()) {
            Some(Decision::Plan(plan)) => plan,
            _ => unreachable!("data of a plan come of one"),
        }
    }

    fn own(&self, setting: &Setting, name: u8, is_stuck: bool, is_late: bool) -> OwnState<u8> {
        let host = &self.hosts[&name];
        let data = self.data(setting, name);
        let (mark, fenced) = (host.mark, host.fenced);
        OwnState { name, data, mark, fenced_epoch: fenced, is_stuck, is_late, has_served: true }
    }

    pub fn events(&self, setting: &Setting) -> Vec<Event> {
        let mut events = Vec::new();
        for (&name, host) in &self.hosts {
            if host.is_off {
                if self.boots > 0 {
                    events.push(Event::Boots { host: name });
                }
                let rounds = &self.stores[Self::store(setting, name)];
                let open = rounds.iter().find(|round| round.decision.is_none());
                if open.is_some_and(|round| !round.dead.contains(&name)) {
                    events.push(Event::IsDeclaredDead { host: name });
                }
                continue;
            }
            // A slow cluster may appear stuck and then recover.
            for (is_stuck, is_late) in [(true, false), (true, true), (false, false)] {
                let own = self.own(setting, name, is_stuck, is_late);
                let step = next_step(&own, &self.seen(setting, name));
                // Limit the epochs, because a third attempt shows nothing new.
                let is_idle = match &step {
                    Step::Join => setting.flaw != Some(Flaw::GoesBack),
                    Step::Wait | Step::Escalate(_) => true,
                    Step::Suspect(epoch) => epoch.0 >= EPOCHS,
                    _ => false,
                };
                if !is_idle && host.step.as_ref() != Some(&step) {
                    events.push(Event::Reads { host: name, is_stuck, is_late });
                }
            }
            if host.step.is_some() {
                events.push(Event::Acts { host: name });
            }
            if self.can_start(setting, host) {
                events.push(Event::Starts { host: name });
            }
            if self.losses > 0 && host.disk.is_some() {
                events.push(Event::LosesDisk { host: name });
            }
            if self.boots > 0 {
                events.push(Event::GoesOff { host: name });
            }
        }
        if self.writes > 0 {
            events.extend(self.possible_writes(setting));
        }
        if self.archived < self.acknowledged.values().copied().max().unwrap_or(0) {
            events.push(Event::Archives);
        }
        if self.can_set_back() {
            let names: Vec<u8> = self.hosts.keys().copied().collect();
            events.extend(subsets(&names).skip(1).map(|hosts| Event::SetsBack { hosts }));
        }
        events
    }

    /// Whether no recovery is in progress, and the archive has writes of the current cluster.
    fn can_set_back(&self) -> bool {
        let current = self.restored.keys().next_back().copied();
        let is_idle = |host: &Host| {
            host.fenced.is_none() && host.disk.as_ref().is_some_and(|disk| disk.plan == current)
        };
        self.setbacks > 0
            && self.archived_plan == current
            && self.archived > self.first_writes()
            && self.hosts.values().all(is_idle)
    }

    /// The number of writes with which the current cluster began.
    fn first_writes(&self) -> u8 {
        self.restored.values().next_back().copied().unwrap_or(0)
    }

    fn set_back(&mut self, names: &BTreeSet<u8>) {
        let writes = self.first_writes();
        for (name, host) in &mut self.hosts {
            host.etcd = None;
            if let Some(disk) = host.disk.as_mut().filter(|_| names.contains(name)) {
                disk.writes = writes;
            }
        }
        self.setbacks -= 1;
        self.is_set_back = true;
        // Only the writes that the archive has must survive.
        self.acknowledged.insert(self.archived_plan, self.archived);
    }

    fn can_start(&self, setting: &Setting, host: &Host) -> bool {
        let is_there = host.disk.is_some() || setting.flaw == Some(Flaw::StartsEmpty);
        let may = host.may_start || setting.flaw == Some(Flaw::StartsUnasked);
        let is_stopped = !host.is_off && host.etcd.is_none();
        is_stopped && host.fenced.is_none() && is_there && may && !self.is_set_back
    }

    fn possible_writes(&self, setting: &Setting) -> Vec<Event> {
        let mut writes = Vec::new();
        for (&leader, host) in &self.hosts {
            let Some(disk) = &host.etcd else { continue };
            let voters = self.voters(setting, disk);
            // A member follows only a leader of its own cluster that has at least its writes.
            let follows = |name: &u8| {
                let has_less = |it: &Disk| it.plan == disk.plan && it.writes <= disk.writes;
                self.hosts[name].etcd.as_ref().is_some_and(has_less)
            };
            let there: Vec<u8> = voters.iter().copied().filter(follows).collect();
            for quorum in subsets(&there) {
                if !quorum.contains(&leader) || 2 * quorum.len() <= voters.len() {
                    continue;
                }
                let more = disk.plan.is_none()
                    && usize::from(disk.membership) + 1 < setting.memberships.len();
                for changes_membership in [false, true].into_iter().take(1 + usize::from(more)) {
                    writes.push(Event::Writes {
                        leader,
                        quorum: quorum.clone(),
                        changes_membership,
                    });
                }
            }
        }
        writes
    }

    /// Applies an event. Returns an error if an invariant is violated.
    pub fn apply(&mut self, setting: &Setting, event: &Event) -> Result<(), String> {
        match event {
            Event::Reads { host, is_stuck, is_late } => {
                let own = self.own(setting, *host, *is_stuck, *is_late);
                let step = next_step(&own, &self.seen(setting, *host));
                self.host(*host).step = Some(step);
            }
            Event::Acts { host } => {
                if let Some(step) = self.host(*host).step.take() {
                    return self.act(setting, *host, step);
                }
            }
            Event::Starts { host } => {
                let empty = Disk { plan: None, writes: 0, membership: 0 };
                let host = self.host(*host);
                host.etcd = Some(host.disk.get_or_insert(empty).clone());
            }
            Event::Writes { leader, quorum, changes_membership } => {
                return self.write(*leader, quorum, *changes_membership);
            }
            Event::Archives => {
                let newest = self.acknowledged.iter().max_by_key(|(_, writes)| **writes);
                (self.archived_plan, self.archived) =
                    newest.map_or((None, 0), |(plan, writes)| (*plan, *writes));
            }
            Event::SetsBack { hosts } => self.set_back(hosts),
            Event::LosesDisk { host } => {
                self.losses -= 1;
                let host = self.host(*host);
                // The fence and the marker are lost with the disk.
                *host =
                    Host { may_start: host.may_start, step: host.step.take(), ..Host::default() };
            }
            Event::GoesOff { host } => {
                let host = self.host(*host);
                (host.is_off, host.etcd, host.may_start, host.step) = (true, None, false, None);
            }
            Event::Boots { host } => {
                self.boots = self.boots.saturating_sub(1);
                self.host(*host).is_off = false;
                self.ask_whether_it_may_start(setting, *host);
            }
            Event::IsDeclaredDead { host } => {
                let rounds = &mut self.stores[Self::store(setting, *host)];
                // The administrator uses the storage that holds the decision.
                let rounds = match setting.flaw {
                    Some(Flaw::TwoStores) => &mut self.stores[0],
                    _ => rounds,
                };
                if let Some(round) = rounds.iter_mut().find(|round| round.decision.is_none()) {
                    round.dead.insert(*host);
                }
            }
        }
        Ok(())
    }

    fn ask_whether_it_may_start(&mut self, setting: &Setting, host: u8) {
        let own = self.own(setting, host, false, false);
        self.host(host).may_start = may_start(&own, &self.seen(setting, host));
    }

    fn host(&mut self, name: u8) -> &mut Host {
        self.hosts.get_mut(&name).expect("it is one of them")
    }

    fn write(&mut self, leader: u8, quorum: &BTreeSet<u8>, changes: bool) -> Result<(), String> {
        let disk = self.hosts[&leader].etcd.clone().expect("who leads runs");
        let acknowledged = self.acknowledged.entry(disk.plan).or_default();
        if disk.writes < *acknowledged {
            return Err(format!("{leader} leads, and does not have what was acknowledged"));
        }
        if self.restored.keys().any(|epoch| Some(*epoch) > disk.plan) {
            return Err(format!("{leader} has a quorum in an old cluster after a plan"));
        }
        *acknowledged = disk.writes + 1;
        self.writes = self.writes.saturating_sub(1);
        let new = Disk {
            writes: disk.writes + 1,
            membership: disk.membership + u8::from(changes),
            ..disk
        };
        for name in quorum {
            let host = self.host(*name);
            // The running etcd does not write to data that has replaced its own.
            if host.disk == host.etcd {
                host.disk = Some(new.clone());
            }
            host.etcd = Some(new.clone());
        }
        Ok(())
    }

    /// The epoch's round in the storage that `host` sees.
    fn round(&mut self, setting: &Setting, host: u8, epoch: Epoch) -> &mut Round<u8> {
        let rounds = &mut self.stores[Self::store(setting, host)];
        let place = usize::from(epoch.0);
        rounds.resize_with(rounds.len().max(place + 1), Round::default);
        &mut rounds[place]
    }

    fn act(&mut self, setting: &Setting, name: u8, step: Step<u8>) -> Result<(), String> {
        let data = self.data(setting, name);
        match step {
            Step::Suspect(epoch) => drop(self.round(setting, name, epoch).suspects.insert(name)),
            Step::Withdraw(epoch) => drop(self.round(setting, name, epoch).suspects.remove(&name)),
            Step::Vote(epoch) => {
                self.round(setting, name, epoch).votes.entry(name).or_insert(data);
            }
            Step::Publish(epoch) => drop(self.round(setting, name, epoch).published.insert(name)),
            Step::Begin(epoch) => {
                let own = self.hosts[&name].mark.unwrap_or_default();
                match setting.flaw {
                    Some(Flaw::BeginsTwice) => {
                        self.round(setting, name, epoch).begun.insert(name, own);
                    }
                    _ => drop(self.round(setting, name, epoch).begun.entry(name).or_insert(own)),
                }
            }
            Step::Decide(epoch, decision) => {
                let round = self.round(setting, name, epoch);
                if round.decision.is_none() {
                    round.decision = Some(decision.clone());
                    let round = round.clone();
                    return self.decided(epoch, &decision, &round);
                }
            }
            Step::Fence(epoch) => {
                let runs_on = setting.flaw == Some(Flaw::RenameIsTheFence);
                let host = self.host(name);
                host.fenced = Some(epoch);
                host.etcd.take_if(|_| !runs_on);
            }
            Step::Release | Step::Start => {
                let host = self.host(name);
                (host.fenced, host.may_start) = (None, true);
            }
            Step::Restore(_) | Step::Join if setting.flaw == Some(Flaw::GoesBack) => {
                let host = self.host(name);
                (host.fenced, host.may_start) = (None, true);
            }
            Step::Restore(epoch) => {
                let disk = Disk { plan: Some(epoch), writes: self.restored[&epoch], membership: 0 };
                self.marks += 1;
                let mark = RestoreMark(self.marks);
                let host = self.host(name);
                (host.disk, host.fenced, host.mark) = (Some(disk), Some(epoch), Some(mark));
            }
            Step::Wait | Step::Join | Step::Escalate(_) => {}
        }
        Ok(())
    }

    fn decided(
        &mut self,
        epoch: Epoch,
        decision: &Decision<u8>,
        round: &Round<u8>,
    ) -> Result<(), String> {
        let was_set_back = std::mem::take(&mut self.is_set_back);
        if was_set_back && *decision == Decision::GiveUp {
            // The members start with the data that they have, and so begin another history.
            self.acknowledged.remove(&self.archived_plan);
            self.archived = 0;
        }
        let Decision::Plan(plan) = decision else { return Ok(()) };
        if !was_set_back && round.dead.is_empty() && self.has_intact_quorum(round) {
            return Err("a plan replaces an intact quorum".to_owned());
        }
        let had = |name: &u8| {
            let data = round.votes.get(name).and_then(Option::as_ref);
            data.map_or(0, |data| u8::try_from(data.revision).expect("there are few"))
        };
        let writes = match &plan.source {
            PlanSource::Archive => self.archived,
            PlanSource::Member(name) => had(name),
            PlanSource::Manual => unreachable!("nobody decides that unasked"),
        };
        // The administrator has given up the data of dead hosts.
        let mut voters = round.votes.keys().filter(|name| !round.dead.contains(name));
        if voters.any(|name| had(name) > writes) {
            return Err("a voter had more than what is restored".to_owned());
        }
        self.restored.insert(epoch, writes);
        Ok(())
    }

    /// Whether the voters with data of the current cluster are a quorum of all their memberships.
    fn has_intact_quorum(&self, round: &Round<u8>) -> bool {
        let current = self.restored.keys().next_back().copied();
        let data = |name: &u8| round.votes.get(name)?.as_ref().filter(|data| data.plan == current);
        let memberships: Vec<_> =
            round.votes.keys().filter_map(data).flat_map(|data| &data.memberships).collect();
        !memberships.is_empty()
            && memberships.iter().all(|all| 2 * all.iter().filter_map(data).count() > all.len())
    }

    /// Checks liveness: with all hosts running, the cluster eventually serves or an administrator
    /// is alerted.
    pub fn comes_back(&self, setting: &Setting) -> Result<(), String> {
        if setting.flaw.is_some() {
            return Ok(());
        }
        let mut world = self.clone();
        let names: Vec<u8> = world.hosts.keys().copied().collect();
        for &name in &names {
            if world.host(name).is_off {
                world.apply(setting, &Event::Boots { host: name })?;
            }
        }
        for round in 0..60 {
            if !world.possible_writes(setting).is_empty() {
                return Ok(());
            }
            for &name in &names {
                let own = world.own(setting, name, true, round % 10 == 9);
                match next_step(&own, &world.seen(setting, name)) {
                    Step::Escalate(_) => return Ok(()),
                    step => world.act(setting, name, step)?,
                }
                let host = world.hosts[&name].clone();
                if world.can_start(setting, &host) {
                    world.apply(setting, &Event::Starts { host: name })?;
                }
            }
        }
        Err(format!("all are there, nobody serves, and nobody asks: {:?}", world.hosts))
    }
}

/// All subsets of `names`, beginning with the empty one.
fn subsets(names: &[u8]) -> impl Iterator<Item = BTreeSet<u8>> {
    (0_u32..1 << names.len()).map(move |bits| {
        let chosen = names.iter().enumerate().filter(|(place, _)| bits >> place & 1 == 1);
        chosen.map(|(_, name)| *name).collect()
    })
}
