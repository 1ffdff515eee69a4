//! `rekindle reconfigure`: decides before each start how this host's etcd must start.

mod rendezvous;

use super::member::{LocalMember, MemberArgs, data_dir};
use super::participant;
use crate::args::keys::ReadKeyArgs;
use crate::args::{Args, Command, ConnectArgs, StoreArgs};
use crate::ops::access::cluster::connect;
use crate::ops::calls::CallRunner;
use crate::ops::error::Failure;
use crate::ops::restore::append_archive_flags;
use crate::ops::time::parse_duration;
use crate::{output, terminal};
use clap::{Args as ClapArgs, Parser};
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_etcd::InitialCluster;
use rekindle_protocol::exit::Code;
use rekindle_recovery::health::{ObservedCluster, ObservedMember, observe};
use rekindle_recovery::host::env_var_name;
use rekindle_recovery::plan::reconfigure::{
    ArchiveState, ClusterAnswer, LocalData, NoteState, StartDecision, decide_start,
    describe_if_ahead,
};
use rekindle_recovery::plan::replace::ListedMember;
use rendezvous::{CandidateArchives, NewestPoint, Rendezvous};
use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Decide how this host's etcd must start (for ExecStartPre in its systemd unit)
///
/// A member with intact data starts unchanged. For a member without data, there are three cases. If
/// the member has been added to a running cluster, it joins that cluster. If the archive has never
/// contained a cluster, the member starts a new cluster. If all hosts have reported in the
/// archive's storage that their data is lost, the member is restored from the archive. In every
/// other case, the command fails and prints what to do, and etcd does not start.
///
/// With --env-file, ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_STATE are written to a file for
/// the unit's EnvironmentFile=.
#[derive(Debug, ClapArgs)]
pub(crate) struct ReconfigureArgs {
    /// Archive to restore from. It is also used to check whether a cluster existed before [default:
    /// all configured archives]
    pub archive: Option<String>,
    /// All members of a new or restored cluster, as NAME=PEER-URL,...
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: String,
    /// Write etcd's startup settings to this environment file
    #[arg(long = "env-file", alias = "environment", value_name = "FILE")]
    pub environment: Option<PathBuf>,
    /// Start a new, empty cluster although no archive is configured. Use it only if no cluster
    /// existed before
    #[arg(long = "allow-new-cluster", alias = "allow-fresh")]
    pub allow_fresh: bool,
    /// In a restore, write only the current version of each key, and mark all history as compacted.
    #[arg(long)]
    pub compact: bool,
    /// Database size limit that etcd will run with, in bytes. The restore is refused if the
    /// database is larger. Defaults to the quota in the manifest or systemd unit. If neither sets a
    /// quota, etcd's default of 2 GiB is used, unless the backup is already larger
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for the responses of the other members
    #[arg(long = "peer-timeout", alias = "answer-within", value_name = "DURATION", value_parser = parse_duration, default_value = "5s")]
    pub answer_within: Duration,
    #[command(flatten)]
    pub member: MemberArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

impl ReconfigureArgs {
    fn archives(&self, rendezvous: Rendezvous) -> CandidateArchives {
        let configured = crate::ops::configured::cluster().into_iter().flat_map(|it| &it.archives);
        let places = match &self.archive {
            Some(place) => vec![place.clone()],
            None => configured.map(|archive| archive.place.clone()).collect(),
        };
        CandidateArchives {
            locations: places,
            rendezvous,
            store: self.store.clone(),
            keys: self.keys.clone(),
        }
    }
}

impl ReconfigureArgs {
    /// Startup settings of a member that starts together with all other members.
    fn bootstrap_settings(&self, state: &str) -> Vec<(&'static str, String)> {
        let cluster = ("initial-cluster", self.initial_cluster.clone());
        vec![cluster, ("initial-cluster-state", state.to_owned())]
    }
}

pub(crate) fn run(args: &ReconfigureArgs) -> Result<(), Failure> {
    let here = args.member.resolve_paths(&args.connect)?;
    participant::ensure_may_start(&here)?;
    let bad = |fault| Failure::usage(format!("invalid --initial-cluster: {fault}"));
    let cluster = InitialCluster::parse(&args.initial_cluster).map_err(bad)?;
    if cluster.peer_urls(&here.name).is_none() {
        return Err(Failure::usage(format!(
            "member {} is missing from --initial-cluster",
            here.name
        )));
    }
    let archives = args.archives(Rendezvous::new(&cluster).map_err(bad)?);
    let local_data = inspect_data_dir(&here)?;
    let mut answer = query_cluster(args)?;
    if is_ahead(&local_data, &answer) {
        // Members that have just started may have reported a stale revision. They have since served
        // a linearizable read, so a second query is current.
        answer = query_cluster(args)?;
    }
    let alone = (&local_data, &answer) == (&LocalData::Empty, &ClusterAnswer::Unavailable);
    let (known, point) = match alone {
        // The archives do not affect the decision in this case.
        false => (ArchiveState::NoArchive, None),
        true => archives.find_prior_cluster(&here.name)?,
    };
    let start = decide_start(&local_data, &answer, &known, &here.peer_urls, args.allow_fresh);
    let (word, settings) = match start {
        StartDecision::Bootstrap => {
            participant::ensure_no_prior_cluster(&here)?;
            ("fresh", args.bootstrap_settings("new"))
        }
        StartDecision::Restart => {
            if let LocalData::Member { cluster, .. } = local_data {
                archives.report_data_present(&here.name, cluster);
            }
            ("restart", Vec::new())
        }
        StartDecision::Join => {
            // A member that joins acknowledges writes, so it must not be restored from this point
            // later.
            if let (ClusterAnswer::Serving { cluster, .. }, (Some(point), _)) =
                (&answer, archives.newest_point())
            {
                let (revision, cluster) = (point.revision, *cluster);
                let note_state = NoteState::Restored { revision, cluster };
                let _ = archives.rendezvous.publish_note(&point.archive, &here.name, note_state);
            }
            participant::record_join(&here)?;
            ("join", join_settings(&here, &answer))
        }
        StartDecision::Restore => {
            participant::ensure_no_auto_recovery(&here)?;
            restore(args, &here, &archives.rendezvous, point.as_ref())?;
            ("restore", args.bootstrap_settings("existing"))
        }
        StartDecision::Wait(why) => {
            let what = format!("{}: {why}", here.name);
            return Err(Failure::new(Code::Transient, what).remedy(
                "wait for the next start of etcd, which repeats this check. If the other \
                         hosts will not return, run `rekindle recover`",
            ));
        }
        StartDecision::Refuse(why, remedy) => {
            return Err(Failure::refused(format!("{}: {why}", here.name)).remedy(remedy));
        }
    };
    if let Some(path) = &args.environment {
        write_environment(path, &settings)?;
    }
    output::print(&format!("{}: {word}\n", here.name))
}

fn inspect_data_dir(here: &LocalMember) -> Result<LocalData, Failure> {
    if let Some(id) = fence_at(&RealDisk, &here.paths)? {
        return Ok(LocalData::Fenced(id));
    }
    if !data_dir::has_member_data(&here.paths)? {
        return Ok(LocalData::Empty);
    }
    let database = here.paths.data_dir.join("member/snap/db");
    let has_database = database.try_exists();
    let has_database =
        has_database.map_err(|error| Failure::io("inspecting", &database, &error))?;
    let metadata =
        data_dir::wal_metadata(&data_dir::wal_directory(&here.paths)).filter(|_| has_database);
    let revision = data_dir::revision(&here.paths);
    Ok(metadata.map_or(LocalData::Unreadable, |found| LocalData::Member {
        cluster: found.cluster.0,
        id: found.member.0,
        revision,
    }))
}

/// Whether the local data has a higher revision than the running cluster.
fn is_ahead(local_data: &LocalData, answer: &ClusterAnswer) -> bool {
    match (local_data, answer) {
        (LocalData::Member { revision: own, .. }, ClusterAnswer::Serving { revision, .. }) => {
            describe_if_ahead(*own, *revision).is_some()
        }
        _ => false,
    }
}

/// Queries the cluster. Only an available cluster counts, because the member list is unreliable
/// without a quorum.
fn query_cluster(args: &ReconfigureArgs) -> Result<ClusterAnswer, Failure> {
    let calls = CallRunner::new(terminal::stop_flag()?)?;
    let client = connect(&args.connect)?.client;
    let look = || {
        let observed = observe(&client, args.answer_within, false);
        calls.wait(async { Ok::<_, Failure>(observed.await) })
    };
    let serves = |it: &ObservedCluster| it.members.iter().any(ObservedMember::is_serving);
    let mut observed = look()?;
    if serves(&observed) && observed.list_error.is_some() {
        // The cluster became available between two requests, so the member list can be read now.
        observed = look()?;
    }
    if let (true, Some(cluster)) = (serves(&observed), observed.cluster) {
        let revision = observed.revision();
        let listed = observed.members.into_iter().filter(|member| !member.peer_urls.is_empty());
        let member = |it: ObservedMember| ListedMember {
            id: it.id.unwrap_or_default(),
            has_started: !it.client_urls.is_empty(),
            name: it.name,
            peer_urls: it.peer_urls,
            is_voter: it.is_voter,
        };
        return Ok(ClusterAnswer::Serving {
            cluster,
            revision,
            members: listed.map(member).collect(),
        });
    }
    if let (true, Some(why)) = (serves(&observed), &observed.list_error) {
        let what = format!("cannot get the member list, although the cluster is available: {why}");
        return Err(Failure::refused(what).remedy(
            "add --user with the name and password of an etcd user that may list members, or set \
             both in the configuration",
        ));
    }
    // An endpoint that rejects our credentials is still a cluster, and must not count as absent.
    let barred =
        observed.members.iter().flat_map(|member| &member.probes).find(|it| it.is_rejected);
    match barred.and_then(|it| it.read.as_ref().err().map(|why| (&it.endpoint, why))) {
        Some((endpoint, why)) => Err(Failure::refused(format!(
            "cannot determine whether the cluster is available: {endpoint} rejected the request: \
             {why}"
        ))
        .remedy(
            "check --cacert, --cert, --key and --user, or the same settings in the configuration",
        )),
        None => Ok(ClusterAnswer::Unavailable),
    }
}

/// Restores the member from the newest point. All hosts compute the same plan, and so the same
/// cluster.
fn restore(
    args: &ReconfigureArgs,
    here: &LocalMember,
    rendezvous: &Rendezvous,
    point: Option<&NewestPoint>,
) -> Result<(), Failure> {
    let Some(point) = point else {
        return Err(Failure::usage("no archive was given to restore from"));
    };
    let mut words: Vec<OsString> = ["rekindle", "restore"].map(OsString::from).to_vec();
    words.push(point.archive.store().location().into());
    let mut add = |flag: &str, value: OsString| words.extend([OsString::from(flag), value]);
    add("--to-revision", point.revision.to_string().into());
    add("--timeline", point.timeline.to_string().into());
    // Fix the highest revision, because each host could otherwise find a different one.
    add("--highest-revision", point.revision.to_string().into());
    add("--name", here.name.clone().into());
    add("--initial-cluster", args.initial_cluster.clone().into());
    add("--data-dir", here.paths.data_dir.clone().into());
    if let Some(wal) = &here.paths.wal {
        add("--wal-dir", wal.wal_dir.clone().into());
    }
    append_archive_flags(&args.store, &args.keys, &mut words);
    words.extend(["--yes".into()]);
    let parsed = Args::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?;
    let Command::Restore(mut restore) = parsed.command else {
        return Err(Failure::usage("internal error: the arguments are not a restore command"));
    };
    restore.compact = args.compact;
    restore.quota_backend_bytes = here.quota().or(args.quota_backend_bytes);
    // `Restoring` allows a retry after a failure. `Restored` prevents a second restore from the
    // same point.
    rendezvous.publish_note(&point.archive, &here.name, NoteState::Restoring(point.revision))?;
    crate::ops::restore::run(&restore)?;
    let LocalData::Member { cluster, .. } = inspect_data_dir(here)? else {
        return Err(Failure::new(
            Code::Failed,
            format!("{}: the data directory has no member data after the restore", here.name),
        ));
    };
    let note_state = NoteState::Restored { revision: point.revision, cluster };
    Ok(rendezvous.publish_note(&point.archive, &here.name, note_state)?)
}

fn join_settings(here: &LocalMember, answer: &ClusterAnswer) -> Vec<(&'static str, String)> {
    let ClusterAnswer::Serving { members, .. } = answer else { return Vec::new() };
    let pairs = members.iter().flat_map(|it| {
        let own = it.peer_urls.iter().any(|url| here.peer_urls.contains(url));
        let name = match (own, &*it.name) {
            (true, _) => here.name.clone(),
            (false, "") => format!("m{:x}", it.id),
            (false, name) => name.to_owned(),
        };
        it.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    vec![
        ("initial-cluster", pairs.collect::<Vec<_>>().join(",")),
        ("initial-cluster-state", "existing".to_owned()),
    ]
}

fn write_environment(path: &Path, settings: &[(&'static str, String)]) -> Result<(), Failure> {
    let failed = |error| Failure::io("writing", path, &error);
    let part = path.with_added_extension("part");
    let mut file = std::fs::File::create(&part).map_err(failed)?;
    for (flag, value) in settings {
        writeln!(file, "{}={value}", env_var_name(flag)).map_err(failed)?;
    }
    file.sync_all().map_err(failed)?;
    std::fs::rename(&part, path).map_err(failed)
}
