//! Advice whose commands are not complete yet.
//!
//! The checks and the plans are pure and know no flags, so a [`Remedy`] names each command by its
//! [`Action`]. The advisor turns a remedy into [`Advice`] with complete commands.

use rekindle_os::advice::Advice;

/// Joins text and actions into a [`Remedy`], in order.
macro_rules! remedy {
    ($($part:expr),* $(,)?) => {
        $crate::remedy::Remedy::default()$(.then($part))*
    };
}

/// The values in suggested commands that only the user may know.
pub(crate) mod input {
    use rekindle_os::command::Input;
    use rekindle_protocol::suggestion::Argument;

    pub(crate) const ARCHIVE_AT_POINT: Input =
        Input::new("ARCHIVE@POINT", "the path or URL of the archive, @, and the restore point");
    pub(crate) const CONTAINER: Input = Input::new("CONTAINER", "the ID of etcd's container");
    pub(crate) const DATA_COPY: Input =
        Input::new("COPY", "the path of the copy of the member's data directory");
    pub(crate) const DATA_DIR: Input = Input::new("DATA-DIR", "the path of etcd's data directory");
    pub(crate) const START_COMMAND: Input =
        Input::new("START-COMMAND", "the shell command that starts etcd");
    pub(crate) const STOP_COMMAND: Input =
        Input::new("STOP-COMMAND", "the shell command that stops etcd");
    pub(crate) const FILE: Input = Input::new("FILE", "the path of the file");
    pub(crate) const HOST: Input = Input::new("HOST", "the ssh destination of the member's host");
    pub(crate) const HOSTS: Input = Input::new(
        "HOSTS",
        "the ssh destinations of all members' hosts, with `here` for this one, separated by commas",
    );
    pub(crate) const IDENTITY_FILE: Input = Input::IDENTITY_FILE;
    pub(crate) const MEMBER: Input = Input::new("MEMBER", "the name of the member to keep");
    pub(crate) const MEMBER_ID: Input = Input::new("MEMBER-ID", "the member's ID, in hexadecimal");
    pub(crate) const MEMBER_URL: Input = Input::new("MEMBER-URL", "the member's client URL");
    pub(crate) const NAME: Input = Input::new("NAME", "the member's name");
    pub(crate) const NAMESPACE: Input = Input::new("NAMESPACE", "the namespace of etcd's pods");
    pub(crate) const NEW_HOST: Input = Input::new("ADDRESS", "the ssh destination of the new host");
    pub(crate) const NEW_KEY_FILE: Input =
        Input::new("NEW-KEY-FILE", "the path for the archive's new private key");
    pub(crate) const OTHER_MEMBERS: Input =
        Input::new("NAME=PEER-URL,...", "the name and peer URL of each additional member");
    pub(crate) const PEER_URL: Input = Input::new("PEER-URL", "the member's peer URL");
    pub(crate) const POD: Input = Input::new("POD", "the name of the member's pod");
    pub(crate) const POINT: Input =
        Input::new("POINT", "the restore point: latest, a revision or a time");
    pub(crate) const PUBLIC_KEY: Input =
        Input::new("PUBLIC-KEY", "a public key whose private key is stored on another host");
    pub(crate) const REASON: Input =
        Input::new("TEXT", "the reason, which is stored for other administrators");
    pub(crate) const RECOVERY_ID: Input = Input::new("ID", "the ID of the unfinished recovery");
    pub(crate) const SAVED_HOST: Input =
        Input::new("HOST", "the name under which the host saved its files");
    pub(crate) const SNAPSHOT_FILE: Input =
        Input::new("SNAPSHOT-FILE", "the path or URL of a snapshot");

    /// One of several hosts in one command, counted from 1.
    pub(crate) fn numbered_host(number: usize) -> Argument {
        Argument::Input {
            input: format!("HOST-{number}"),
            description: format!("the ssh destination of the host of member {number}"),
            prefix: String::new(),
            suffix: String::new(),
        }
    }
}

/// Defines [`Action`] from rows of name and purpose.
macro_rules! actions {
    ($($name:ident: $purpose:literal,)+) => {
        /// A command that a remedy suggests, without its arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Action {
            $(#[doc = $purpose] $name,)+
        }

        impl Action {
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)+];

            /// What the command achieves.
            pub(crate) fn purpose(self) -> &'static str {
                match self {
                    $(Self::$name => $purpose,)+
                }
            }
        }
    };
}

actions! {
    // The cluster.
    Check: "show the state of the cluster",
    DeepCheck: "compare the members' data",
    Doctor: "diagnose the cluster, the host's member and the backups",
    DoctorWithKey: "diagnose the contents of the encrypted archive",
    Runbook: "print the recovery procedure",
    RunbookSalvaged: "print the procedure that restores the salvaged keys",
    Defragment: "defragment the members that have a lot of unused space",
    DefragmentAll: "defragment all members",
    ClearNoSpace: "back up and discard the old versions of all keys, free their space, and clear the NOSPACE alarm",
    LargestPrefixes: "show the space that the keys under each prefix use",
    AlarmDisarm: "clear etcd's alarms",
    MemberPromote: "make the learner a voting member",
    MemberRemove: "remove the member from the cluster",
    MemberUpdate: "change the member's listed peer URLs",
    SaveMember: "save a snapshot of this one member",
    SaveRunning: "save a snapshot of the running cluster",
    SaveSplit: "save a snapshot of one of the separate clusters",
    DiffSplit: "compare the snapshots of two of the separate clusters",

    // Repairs.
    StartMember: "start the member with its existing data",
    Replace: "replace the host's member, or finish its replacement",
    ReplaceOther: "replace the host's member",
    ReplaceHost: "replace the lost host with a fresh one",
    ReplaceRollback: "roll back the unfinished replacement",
    ReplaceSeparated: "return the separated member to the original cluster",
    JoinNewer: "make the host a member of the cluster that has replaced its own",
    JoinOlder: "make the host a member of the earlier cluster again",
    KeepNewer: "form one cluster again from the data of the newer one",
    KeepOlder: "form one cluster again from the data of the earlier one",
    Rebuild: "rebuild this host and its cluster from the archive",
    RebuildPlan: "list the saved hosts, and what a rebuild needs",
    Recover: "recover the cluster from the source that loses the least data",
    RecoverDryRun: "show what a recovery of the cluster would lose",
    RecoverNewest: "replace the running cluster's data with the newest data on any host or in the backup",
    RecoverMember: "restore the cluster from one member's data",
    RecoverMembership: "restore the cluster from one member's data, with a new member list",
    RecoverDiverged: "replace the running cluster's data with that of the member that matches the archive",
    RecoverSplit: "form one cluster again from the data of one member",
    RecoverPoint: "restore the cluster to a restore point",
    RecoverFarthest: "restore the writes that the cluster has lost",
    RecoverBeforeRestore: "restore the lost writes, and give up those made since the restore",
    RecoverResume: "resume the unfinished recovery",
    RecoverRollback: "roll back the unfinished recovery",
    RecoverSaved: "restore the cluster from the member's snapshot",
    RecoverSnapshot: "restore the cluster from the snapshot",
    Adopt: "register the running cluster for automatic recovery",
    DeclareDead: "let automatic recovery continue without these hosts",
    PauseAgent: "pause the agent's jobs and repairs",

    // Backups.
    Setup: "set up backups",
    BackupNow: "make the agent take a backup",
    Save: "back up the cluster to the archive",
    KeepData: "keep the cluster's current data, and give up the lost writes",
    AcceptLoss: "give up the lost restore points",
    ArchiveImport: "add the copy of the member's data to the archive",
    ArchiveInit: "create the archive",
    ArchiveList: "list the restore points",
    ArchiveProbe: "diagnose the storage",
    ArchiveRekey: "add a public key to the archive",
    ArchiveVerify: "verify the archive",
    Diff: "compare the member's snapshot with the archive",
    Records: "show the job runs",

    // The member's files.
    Status: "show the state of the member's data",
    Salvage: "write the readable keys to a snapshot",
    RestoreResume: "finish the interrupted restore",
    RestoreRollback: "undo the interrupted restore",
    ChmodData: "make the data directory private",
    ChmodKey: "make the key private",
    Chown: "give the files to the data directory's owner",
    MoveManifest: "move the file out of the kubelet's manifest directory",
    RemoveFile: "forget the results of earlier checks",

    // The host.
    AgentStatus: "show whether the agent is running",
    EtcdStatus: "show the state of etcd's unit",
    ListContainers: "list the running containers",
    ContainerLog: "show the log of etcd's container",
    ListPods: "list etcd's pods",
    PodLog: "show the log of etcd's pod",
    ListMounts: "list the mounted file systems",
    KernelLog: "show the kernel's messages",
    DiskActivity: "show which processes write to the disks",
    ShowClock: "show the host's time",
    ShowClockSync: "show the state of time synchronisation",
    RenewCertificates: "renew the certificates that kubeadm manages",
}

impl Action {
    /// This action, on a host other than the present one.
    pub(crate) fn on(self, host: Host) -> Remedy {
        Remedy { parts: vec![Part::Command { action: self, host, is_shown: true }] }
    }

    /// This action for programs only, because the text describes it, as in "add --rollback".
    pub(crate) fn described(self, host: Host) -> Remedy {
        Remedy { parts: vec![Part::Command { action: self, host, is_shown: false }] }
    }

    /// Whether the action repairs this host's stopped member, and so must be able to start it.
    pub(crate) fn starts_member(self) -> bool {
        matches!(
            self,
            Self::Replace
                | Self::Recover
                | Self::RecoverNewest
                | Self::RecoverFarthest
                | Self::RecoverBeforeRestore
        )
    }

    /// Whether the action changes the membership or replaces the cluster.
    pub(crate) fn changes_members(self) -> bool {
        matches!(
            self,
            Self::MemberPromote
                | Self::MemberRemove
                | Self::MemberUpdate
                | Self::Replace
                | Self::ReplaceOther
                | Self::ReplaceHost
                | Self::ReplaceRollback
                | Self::ReplaceSeparated
                | Self::JoinNewer
                | Self::JoinOlder
                | Self::KeepNewer
                | Self::KeepOlder
                | Self::Recover
                | Self::RecoverDryRun
                | Self::RecoverNewest
                | Self::RecoverMember
                | Self::RecoverMembership
                | Self::RecoverDiverged
                | Self::RecoverSplit
                | Self::RecoverPoint
                | Self::RecoverFarthest
                | Self::RecoverBeforeRestore
                | Self::RecoverResume
                | Self::RecoverRollback
                | Self::RecoverSaved
                | Self::RecoverSnapshot
        )
    }
}

/// The remedy for entries of earlier members, which an upgrade to etcd 3.6 can list again. They exist only in
/// the database, so their removal makes every member panic, also after a restart.
pub(crate) fn renew_member_list() -> Remedy {
    remedy![
        "to write a new member list, run ",
        Action::RecoverMembership,
        ". It stops the cluster briefly. Do not use `etcdctl member remove`, because all members would crash"
    ]
}

/// The remedy for members that are stopped, lost or corrupt.
pub(crate) fn recover_cluster() -> Remedy {
    remedy![
        "run ",
        Action::Recover,
        ". This command inspects every member, finds the plan that loses the least data, and asks \
         for confirmation"
    ]
}

/// The remedy for a NOSPACE alarm that live keys cause.
pub(crate) fn make_room_for_keys() -> Remedy {
    remedy![
        rekindle_ops::cluster::live_keys::REMEDY,
        ". To list the largest prefixes, run ",
        Action::LargestPrefixes,
        ". When there is room, clear the alarm with ",
        Action::ClearNoSpace
    ]
}

/// The remedy for a cluster without a quorum.
pub(crate) fn regain_quorum() -> Remedy {
    remedy![
        "start the stopped members that still have their data. If the quorum does not return, ",
        recover_cluster()
    ]
}

/// The remedy for a cluster whose state is unknown, because members do not answer.
pub(crate) fn check_silent_members() -> Remedy {
    remedy![
        "log in to the members' hosts and check etcd. If the cluster answers there, repair the \
         network. If etcd is only slow, wait. If etcd or the hosts are down, ",
        recover_cluster()
    ]
}

/// The remedy for a host whose member has a successor on another host.
pub(crate) fn turn_host_off() -> Remedy {
    remedy![
        "turn the old host off. Another host has taken its place, and has its member's name. Do not \
         start or replace etcd on the old host"
    ]
}

/// The remedy for a user whose command would interfere with an automatic recovery.
pub(crate) fn do_not_intervene() -> Remedy {
    remedy![
        "do not intervene while the agents recover the cluster. Run ",
        Action::Check,
        " to see their progress and whether they need help"
    ]
}

/// The host on which a command must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// The host that gives the advice.
    Here,
    /// The host of the member that the advice is about. If it names none, the user must choose.
    OfMember,
    /// The host of every member.
    Each,
    /// The host of every running member on the side of a split with this index.
    OfSide(usize),
}

/// Text with the commands that it suggests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub(crate) struct Remedy {
    parts: Vec<Part>,
}

/// A piece of a [`Remedy`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Text, or advice that is already complete.
    Complete(Advice),
    /// A command that the advisor completes.
    Command { action: Action, host: Host, is_shown: bool },
}

impl Remedy {
    /// Appends text, an action or another remedy.
    pub(crate) fn then(mut self, more: impl Into<Self>) -> Self {
        self.parts.extend(more.into().parts);
        self
    }

    pub(crate) fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The suggested actions, in the order of the text.
    pub(crate) fn actions(&self) -> impl Iterator<Item = Action> {
        self.parts.iter().filter_map(|part| match part {
            Part::Complete(_) => None,
            Part::Command { action, .. } => Some(*action),
        })
    }

    /// The remedy up to its first displayed command, if it displays several. The reason for that
    /// command must therefore come before it.
    pub(crate) fn first_step(&self) -> Option<Self> {
        let is_shown = |part: &Part| matches!(part, Part::Command { is_shown: true, .. });
        let (first, rest) = self.parts.split_at(self.parts.iter().position(is_shown)? + 1);
        rest.iter().any(is_shown).then(|| Self { parts: first.to_vec() })
    }

    pub(crate) fn suggests(&self, wanted: Action) -> bool {
        self.actions().any(|action| action == wanted)
    }
}

impl From<Advice> for Remedy {
    fn from(advice: Advice) -> Self {
        Self { parts: vec![Part::Complete(advice)] }
    }
}

impl From<&str> for Remedy {
    fn from(text: &str) -> Self {
        Advice::from(text).into()
    }
}

impl From<Action> for Remedy {
    fn from(action: Action) -> Self {
        action.on(Host::Here)
    }
}
