//! The options of a restore, checked against each other and against the local etcd.

use super::history::KeepHistory;
use super::options::RestoreOptions;
use super::peer_urls::are_same_peers;
use super::separate_hosts::is_placeholder;
use crate::access::mounts::{FSTAB, fstab_mount_points, mount_points};
use crate::local_etcd::LocalEtcd;
use crate::local_etcd::manifest::Manifest;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_client::TlsFiles;
use rekindle_config::etcd_flags::forces_new_cluster;
use rekindle_datadir::Place;
use rekindle_etcd::restore::{BumpRequest, LeaseAction};
use rekindle_etcd::{InitialCluster, Revision, Url};
use std::path::{Path, PathBuf};

/// etcdutl's default member name, followed by its default peer URL.
const DEFAULT_NAME: &str = "default";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// The validated options of a restore.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RestoreSettings {
    pub initial_cluster: InitialCluster,
    /// The `--initial-cluster-token` value. The local etcd's token is never used: it belongs to the
    /// old cluster, and etcd ignores it after the first start.
    pub token: Option<String>,
    /// The token from which only the member IDs are derived.
    pub member_token: Option<String>,
    pub root_password_hash: Option<String>,
    pub directories: TargetDirectories,
    pub bump: BumpRequest,
    /// The highest known revision, if the coordinator of a multi-host restore supplied it.
    pub highest_revision: Option<Revision>,
    pub leases: LeaseAction,
    pub keep_history: KeepHistory,
    /// The quota from the flag or the local etcd.
    pub quota: Option<u64>,
    /// The peer certificate and key from the local etcd, used to probe peer URLs.
    pub peer_identity: TlsFiles,
    /// Whether the settings of the local etcd were merged in.
    pub has_local_etcd: bool,
}

/// The data directories that a restore creates.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TargetDirectories {
    /// The directories of a single member.
    One { name: String, data_dir: PathBuf, wal_dir: Option<PathBuf> },
    /// One data directory for each member, under this parent directory.
    All(PathBuf),
}

/// Merges command-line flags with the local etcd's settings, and rejects contradictions.
struct FlagMerger<'a> {
    local: Option<&'a LocalEtcd>,
}

impl<'a> FlagMerger<'a> {
    /// Reads a setting from the local etcd. A value that the local etcd does not determine is an error
    /// unless `is_optional` is set.
    fn local_setting<T>(
        &self,
        is_optional: bool,
        read: impl Fn(&'a LocalEtcd) -> Result<Option<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        match self.local.map(read) {
            Some(Err(_)) if is_optional => Ok(None),
            listed => listed.unwrap_or(Ok(None)),
        }
    }

    /// Whether the local etcd sets the flag, even if its value cannot be determined.
    fn local_has_flag(&self, flag: &str) -> bool {
        self.local.is_some_and(|local| local.mentions_flag(flag))
    }

    /// Refuses to use the default of a setting that the user expects from the local etcd.
    fn ensure_no_local(&self, flag: &str) -> Result<(), Failure> {
        self.local
            .map_or(Ok(()), |local| Err(local.unresolved_error(flag, "this flag is not set there")))
    }

    fn merge_text(&self, flag: &str, given: Option<&String>) -> Result<Option<String>, Failure> {
        let listed = self.local_setting(given.is_some(), |local| local.setting(flag))?;
        match (given, listed) {
            (Some(given), Some(listed)) if given != listed => {
                Err(self.conflict_error(flag, given, listed))
            }
            _ => Ok(given.map(String::as_str).or(listed).map(str::to_owned)),
        }
    }

    fn merge_path(&self, flag: &str, given: Option<&PathBuf>) -> Result<Option<PathBuf>, Failure> {
        let listed = self.local_setting(given.is_some(), |local| local.directory(flag))?;
        match (given, listed) {
            (Some(given), Some(listed)) if !is_same_path(given, &listed) => {
                Err(self.conflict_error(flag, &given.to_string_lossy(), &listed.to_string_lossy()))
            }
            (given, listed) => Ok(given.cloned().or(listed)),
        }
    }

    /// The initial cluster from the flag or the local etcd. The flag may list more members, because
    /// kubeadm writes only those that existed when the host joined.
    fn merge_cluster(&self, given: Option<&String>) -> Result<Option<InitialCluster>, Failure> {
        let is_optional = given.is_some() || !self.local_has_flag("initial-cluster");
        let listed = self.local_setting(is_optional, |local| local.setting("initial-cluster"))?;
        let (Some(given), Some(listed)) = (given, listed) else {
            return given.map(String::as_str).or(listed).map(parse_cluster).transpose();
        };
        let (cluster, known) = (parse_cluster(given)?, parse_cluster(listed)?);
        let is_given = |(name, urls)| {
            member_name_at(&cluster, urls)
                .is_some_and(|given| given == name || is_placeholder(given))
        };
        // The local etcd may also list members that were removed since. Only its own member must be given.
        let own_name = self.local.and_then(|local| local.flag("name"));
        let own_name = own_name.filter(|own_name| known.peer_urls(own_name).is_some());
        if !known
            .iter()
            .filter(|(name, _)| own_name.is_none_or(|own_name| own_name == *name))
            .all(is_given)
        {
            return Err(self.conflict_error("initial-cluster", given, listed));
        }
        Ok(Some(cluster))
    }

    fn conflict_error(&self, flag: &str, given: &str, listed: &str) -> Failure {
        let source = self.local.map(LocalEtcd::description).unwrap_or_default();
        let message = format!("--{flag} is \"{given}\", but {source} sets it to \"{listed}\"");
        Failure::refused(message)
            .remedy(format!("remove --{flag}, or set the same value in {source}"))
    }
}

impl RestoreSettings {
    pub(crate) fn new(
        context: &Context,
        options: &RestoreOptions,
        local: Option<&LocalEtcd>,
    ) -> Result<Self, Failure> {
        let merger = FlagMerger { local };
        let peer_file = |flag| local.and_then(|local| local.path_flag(flag));
        let peer_identity = TlsFiles {
            cert: peer_file("peer-cert-file"),
            key: peer_file("peer-key-file"),
            ..TlsFiles::default()
        };
        let (initial_cluster, directories) = match &options.target.members {
            Some(directory) => {
                let cluster =
                    merger.merge_cluster(options.target.initial_cluster.as_ref())?.ok_or_else(
                        || Failure::usage("--members requires --initial-cluster with all members"),
                    )?;
                (cluster, TargetDirectories::All(directory.clone()))
            }
            None => resolve_single_member(options, &merger)?,
        };
        if let Some(local) = local.filter(|_| initial_cluster.iter().count() > 1) {
            ensure_keeps_members(local)?;
        }
        let quota = match options.checks.quota_backend_bytes {
            Some(quota) => Some(quota),
            None => local_quota(context, local)?,
        };
        Ok(Self {
            initial_cluster,
            token: options.target.initial_cluster_token.clone(),
            member_token: options.target.member_token.clone(),
            root_password_hash: options.root_password_hash.clone(),
            directories,
            bump: parse_bump(options.revisions.bump_revision, options.revisions.mark_compacted)?,
            highest_revision: options.revisions.highest_revision.and_then(Revision::new),
            leases: options.leases,
            keep_history: KeepHistory::from_flags(
                options.revisions.compact,
                options.revisions.compact_revision,
            ),
            quota,
            peer_identity,
            has_local_etcd: local.is_some(),
        })
    }
}

/// With `--force-new-cluster`, each restored member would become a cluster of its own.
fn ensure_keeps_members(local: &LocalEtcd) -> Result<(), Failure> {
    if !forces_new_cluster(&local.flags_on_host()) {
        return Ok(());
    }
    let message = format!(
        "{} has --force-new-cluster, so etcd would drop all other members when it starts",
        local.description()
    );
    Err(Failure::refused(message)
        .remedy("remove --force-new-cluster from etcd's settings, and run this command again"))
}

fn local_quota(context: &Context, local: Option<&LocalEtcd>) -> Result<Option<u64>, Failure> {
    const FLAG: &str = "quota-backend-bytes";
    let Some(local) = local else { return Ok(super::quota::configured_bytes(context)) };
    let Some(text) = local.flag(FLAG) else {
        return match local.mentions_flag(FLAG) {
            true => Err(local.unresolved_error(FLAG, "a script sets this flag")),
            false => Ok(None),
        };
    };
    if text.contains('$') {
        return Err(
            local.unresolved_error(FLAG, &format!("the value \"{text}\" contains a variable"))
        );
    }
    let fault = || {
        Failure::usage(format!(
            "invalid --quota-backend-bytes in {}: \"{text}\"",
            local.description()
        ))
    };
    super::quota::parse_setting(text).map(Some).ok_or_else(fault)
}

/// The items of a comma-separated list of URLs, without trailing slashes.
fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(|item| item.trim().trim_end_matches('/'))
}

fn parse_cluster(text: &str) -> Result<InitialCluster, Failure> {
    InitialCluster::parse(&list_items(text).collect::<Vec<_>>().join(","))
        .map_err(|fault| Failure::usage(format!("invalid --initial-cluster: {fault}")))
}

fn resolve_single_member(
    options: &RestoreOptions,
    merger: &FlagMerger<'_>,
) -> Result<(InitialCluster, TargetDirectories), Failure> {
    let (name, advertised, cluster) = member_identity(options, merger)?;
    let Some(listed) = cluster.peer_urls(&name) else {
        return Err(Failure::refused(format!(
            "--name is \"{name}\", which is not in --initial-cluster \"{cluster}\""
        ))
        .remedy("set --name to the member's name in --initial-cluster, or etcd will not start"));
    };
    if let Some(advertised) = advertised.filter(|advertised| !is_same_member(advertised, listed)) {
        let text = |urls: &[Url]| urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",");
        return Err(Failure::refused(format!(
            "--initial-advertise-peer-urls is \"{}\", but --initial-cluster has \"{}\" for {name}",
            text(&advertised),
            text(listed)
        ))
        .remedy(
            "use the same peer URLs in both flags. A host name also works if it resolves to the \
             same IP address",
        ));
    }
    let data_dir = merger.merge_path("data-dir", options.target.data_dir.as_ref())?;
    if data_dir.is_none() {
        merger.ensure_no_local("data-dir")?;
    }
    let data_dir = data_dir.unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")));
    let wal_dir = match merger.local_has_flag("wal-dir") {
        true => merger.merge_path("wal-dir", options.target.wal_dir.as_ref())?,
        false => options.target.wal_dir.clone(),
    };
    let mounts_wal = |local: &&LocalEtcd| local.manifest().is_some_and(Manifest::mounts_wal);
    if let Some(local) = merger.local.filter(mounts_wal).filter(|_| wal_dir.is_none()) {
        return Err(local.unresolved_error("wal-dir", "a separate volume is mounted at member/wal"));
    }
    Ok((cluster, TargetDirectories::One { name, data_dir, wal_dir }))
}

/// The member's name in the cluster, its peer URLs if they are stated, and the cluster.
fn member_identity(
    options: &RestoreOptions,
    merger: &FlagMerger<'_>,
) -> Result<(String, Option<Vec<Url>>, InitialCluster), Failure> {
    const URLS: &str = "initial-advertise-peer-urls";
    let name = merger.merge_text("name", options.target.name.as_ref())?;
    let cluster = merger.merge_cluster(options.target.initial_cluster.as_ref())?;
    let given = options.target.initial_advertise_peer_urls.as_ref();
    // A member list has the URLs too.
    let listed =
        merger.local_setting(given.is_some() || cluster.is_some(), |it| it.setting(URLS))?;
    if let (Some(given), Some(listed)) = (given, listed)
        && !is_same_member(&parse_urls(given)?, &parse_urls(listed)?)
    {
        return Err(merger.conflict_error(URLS, given, listed));
    }
    let advertised = given.map(String::as_str).or(listed).map(parse_urls).transpose()?;
    let at_urls = cluster.as_ref().zip(advertised.as_ref());
    let name = match (name, at_urls.and_then(|(cluster, urls)| member_name_at(cluster, urls))) {
        (_, Some(found)) if is_placeholder(found) => found.to_owned(),
        (Some(name), _) => name,
        (None, Some(found)) if merger.local.is_none() => found.to_owned(),
        (None, _) => DEFAULT_NAME.to_owned(),
    };
    let cluster = match (cluster, &advertised) {
        (Some(cluster), _) => cluster,
        (None, Some(urls)) => {
            let parts: Vec<_> = urls.iter().map(|url| format!("{name}={url}")).collect();
            parse_cluster(&parts.join(","))?
        }
        (None, None) => {
            // If etcd listens on all addresses, it advertises that of the default route instead.
            let listens_at = merger.local.and_then(|local| local.flag("listen-peer-urls"));
            if listens_at.is_some_and(|urls| urls.contains("//0.0.0.0:")) {
                merger.ensure_no_local(URLS)?;
            }
            parse_cluster(&format!("{name}={DEFAULT_PEER_URL}"))?
        }
    };
    Ok((name, advertised, cluster))
}

/// The name of the member that has these peer URLs. The same spelling takes precedence. Otherwise
/// they must resolve to the URLs of exactly one member.
fn member_name_at<'a>(cluster: &'a InitialCluster, urls: &[Url]) -> Option<&'a str> {
    if let Some((name, _)) = cluster.iter().find(|(_, listed)| *listed == urls) {
        return Some(name);
    }
    let mut matches = cluster.iter().filter(|(_, listed)| is_same_member(listed, urls));
    let (name, _) = matches.next()?;
    matches.next().is_none().then_some(name)
}

fn is_same_member(one: &[Url], other: &[Url]) -> bool {
    let [one, other] = [one, other].map(|urls| urls.iter().map(Url::as_str).collect::<Vec<_>>());
    are_same_peers(&one, &other)
}

fn parse_urls(text: &str) -> Result<Vec<Url>, Failure> {
    let urls: Result<Vec<_>, _> = list_items(text).map(Url::parse).collect();
    let mut urls = urls.map_err(|fault| {
        Failure::usage(format!("invalid --initial-advertise-peer-urls: {fault}"))
    })?;
    urls.sort();
    Ok(urls)
}

/// Validates `--bump-revision` and `--mark-compacted`. As in etcdutl, both or neither must be
/// given; `--bump-revision 0` alone declines the automatic bump.
pub fn parse_bump(amount: Option<u64>, mark_compacted: bool) -> Result<BumpRequest, Failure> {
    match (amount, mark_compacted) {
        (None, false) => Ok(BumpRequest::Automatic),
        (Some(0), false) => Ok(BumpRequest::Never),
        (Some(amount), true) if amount > 0 => Ok(BumpRequest::By(amount)),
        (Some(_), false) => Err(Failure::usage("--bump-revision requires --mark-compacted")),
        (_, true) => {
            Err(Failure::usage("--mark-compacted requires a --bump-revision greater than 0"))
        }
    }
}

/// Resolves the data and WAL directories to absolute paths without symbolic links, and detects
/// mount points.
pub fn resolve_directories(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Place, Failure> {
    let data_dir = real_path(data_dir)?;
    if data_dir.parent().is_none() {
        return Err(Failure::usage("--data-dir must not be the root directory")
            .remedy("use a dedicated directory, such as /var/lib/etcd"));
    }
    let wal_dir = wal_dir.map(real_path).transpose()?;
    if let Some(wal_dir) = &wal_dir
        && (data_dir.starts_with(wal_dir) || wal_dir.starts_with(data_dir.join("member/snap")))
    {
        let message = format!(
            "--wal-dir {} and --data-dir {} overlap",
            wal_dir.display(),
            data_dir.display()
        );
        return Err(Failure::usage(message));
    }
    let fstab = std::fs::read_to_string(FSTAB).unwrap_or_default();
    let at_boot: Vec<_> = fstab_mount_points(&fstab).collect();
    Ok(Place::new(&data_dir, wal_dir.as_deref(), &mount_points()?).with_boot_mounts(&at_boot))
}

/// Whether two paths name the same file, whatever their spelling and symbolic links. The file need
/// not exist.
pub fn is_same_path(one: &Path, other: &Path) -> bool {
    one == other || real_path(one).is_ok_and(|one| real_path(other).is_ok_and(|other| one == other))
}

/// Canonicalizes `path`. If it does not exist yet, canonicalizes its nearest existing ancestor and
/// appends the rest.
pub fn real_path(path: &Path) -> Result<PathBuf, Failure> {
    let failure = |error| Failure::io("resolving", path, &error);
    let absolute = std::path::absolute(path).map_err(failure)?;
    let mut missing = Vec::new();
    let mut known = absolute.as_path();
    loop {
        match known.canonicalize() {
            Ok(mut real) => {
                real.extend(missing.iter().rev());
                return Ok(real);
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                match (known.parent(), known.file_name()) {
                    (Some(parent), Some(name)) => {
                        missing.push(name.to_owned());
                        known = parent;
                    }
                    _ => return Err(failure(error)),
                }
            }
            Err(error) => return Err(failure(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_etcd::{Selector, selected};
    use crate::restore::data_dir::{RevisionOptions, TargetOptions};
    use crate::runtime::recording::{Answer, RecordingUi};
    use rekindle_protocol::exit::Code;

    /// Validates the options that `flags`, a list of names and values, describes.
    fn validate(flags: &str, local: Option<&LocalEtcd>) -> Result<RestoreSettings, Failure> {
        let words: Vec<_> = flags.split_whitespace().collect();
        let value = |flag| words.windows(2).find(|pair| pair[0] == flag).map(|pair| pair[1]);
        let options = RestoreOptions {
            target: TargetOptions {
                name: value("--name").map(Into::into),
                initial_cluster: value("--initial-cluster").map(Into::into),
                initial_advertise_peer_urls: value("--initial-advertise-peer-urls").map(Into::into),
                data_dir: value("--data-dir").map(Into::into),
                members: value("--members").map(Into::into),
                ..TargetOptions::default()
            },
            revisions: RevisionOptions {
                bump_revision: value("--bump-revision").map(|amount| amount.parse().unwrap()),
                mark_compacted: words.contains(&"--mark-compacted"),
                ..RevisionOptions::default()
            },
            ..RestoreOptions::default()
        };
        RestoreSettings::new(&RecordingUi::with_context(Answer::No).1, &options, local)
    }

    fn check_refused(flags: &str, want: &str) {
        assert_eq!(validate(flags, None).unwrap_err().message, want, "{flags}");
    }

    #[test]
    fn uses_etcdutl_defaults() {
        let options = validate("", None).unwrap();
        assert_eq!(options.initial_cluster.to_string(), "default=http://localhost:2380");
        let name = "default".to_owned();
        let data_dir = PathBuf::from("default.etcd");
        assert_eq!(options.directories, TargetDirectories::One { name, data_dir, wal_dir: None });
        assert_eq!((options.token, options.bump), (None, BumpRequest::Automatic));
    }

    #[test]
    fn a_name_and_urls_alone_make_a_cluster_of_one() {
        let options =
            validate("--name n1 --initial-advertise-peer-urls http://h:2,http://h:1", None);
        assert_eq!(options.unwrap().initial_cluster.to_string(), "n1=http://h:1,n1=http://h:2");
    }

    #[test]
    fn without_a_name_the_peer_urls_select_the_member() {
        let flags = "--initial-cluster n1=http://h:1,n2=http://h:2 --data-dir d --initial-advertise-peer-urls";
        let found = validate(&format!("{flags} http://h:2"), None).unwrap().directories;
        assert_eq!(
            found,
            TargetDirectories::One { name: "n2".into(), data_dir: "d".into(), wal_dir: None }
        );
        assert_eq!(validate(&format!("{flags} http://h:3"), None).unwrap_err().code, Code::Refused);
    }

    /// The member gets the URL of `--initial-cluster`, as with etcdutl, so all hosts agree on its ID.
    #[test]
    fn a_peer_may_be_a_name_in_one_flag_and_an_address_in_the_other() {
        for (listed, advertised) in [("localhost", "127.0.0.1"), ("127.0.0.1", "localhost")] {
            let cluster = format!("n1=http://127.0.0.2:1,n2=http://{listed}:1");
            for name in ["--name n2", ""] {
                let flags = format!(
                    "{name} --initial-cluster {cluster} --initial-advertise-peer-urls http://{advertised}:1"
                );
                let settings = validate(&flags, None).unwrap();
                assert_eq!(settings.initial_cluster.to_string(), cluster);
                let (name, data_dir) = ("n2".into(), "n2.etcd".into());
                let want = TargetDirectories::One { name, data_dir, wal_dir: None };
                assert_eq!(settings.directories, want);
            }
        }
    }

    #[test]
    fn contradictions_are_refused_with_both_values() {
        check_refused(
            "--name n3 --initial-cluster n1=http://h:1,n2=http://h:2",
            "--name is \"n3\", which is not in --initial-cluster \"n1=http://h:1,n2=http://h:2\"",
        );
        check_refused(
            "--name n1 --initial-cluster n1=http://h:1 --initial-advertise-peer-urls http://h:9",
            "--initial-advertise-peer-urls is \"http://h:9\", but --initial-cluster has \
             \"http://h:1\" for n1",
        );
        check_refused("--members d", "--members requires --initial-cluster with all members");
        check_refused(
            "--initial-cluster n1=h:1",
            "invalid --initial-cluster: invalid peer URL for member n1 in the initial cluster: URL \"h:1\" has no scheme",
        );
    }

    #[test]
    fn a_symbolic_link_is_the_same_path_as_its_target() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::create_dir(path("disk")).unwrap();
        std::os::unix::fs::symlink("disk", path("link")).unwrap();
        assert!(is_same_path(&path("link/etcd/"), &path("disk/etcd")));
        assert!(!is_same_path(&path("link/etcd"), &path("etcd")));
    }

    #[test]
    fn bump_requires_mark_compacted() {
        let bump = |flags| validate(flags, None).map(|options| options.bump);
        assert_eq!(bump("--bump-revision 0"), Ok(BumpRequest::Never));
        assert_eq!(bump("--bump-revision 9 --mark-compacted"), Ok(BumpRequest::By(9)));
        check_refused("--bump-revision 9", "--bump-revision requires --mark-compacted");
        check_refused(
            "--mark-compacted",
            "--mark-compacted requires a --bump-revision greater than 0",
        );
        let zero = "--bump-revision 0 --mark-compacted";
        check_refused(zero, "--mark-compacted requires a --bump-revision greater than 0");
    }

    #[test]
    fn manifest_supplies_defaults_and_rejects_conflicts() {
        let yaml = "
kind: Pod
spec:
  containers:
  - name: etcd
    command: [etcd, --name=cp, --initial-cluster=cp=https://h:2380, --data-dir=/var/lib/etcd,
              --initial-advertise-peer-urls=https://h:2380, --quota-backend-bytes=8589934592]
";
        let file = std::env::temp_dir().join(format!("manifest-{}.yaml", std::process::id()));
        std::fs::write(&file, yaml).unwrap();
        let selector = Selector { from_manifest: Some(&file), ..Selector::default() };
        let context = RecordingUi::with_context(Answer::No).1;
        let manifest = selected(&context, selector).unwrap().unwrap();
        std::fs::remove_file(&file).unwrap();
        let filled = validate("", Some(&manifest)).unwrap();
        assert_eq!(filled.initial_cluster.to_string(), "cp=https://h:2380");
        assert_eq!(filled.quota, Some(8 << 30));
        let (name, data_dir) = ("cp".to_owned(), PathBuf::from("/var/lib/etcd"));
        assert_eq!(filled.directories, TargetDirectories::One { name, data_dir, wal_dir: None });
        for same in [
            "--name cp",
            "--data-dir /var/lib/etcd/",
            "--data-dir /var//lib/./etcd",
            "--initial-advertise-peer-urls https://h:2380/",
            "--initial-cluster cp=https://h:2380/",
        ] {
            assert!(validate(same, Some(&manifest)).is_ok(), "{same}");
        }
        let refused = validate("--name other", Some(&manifest)).unwrap_err();
        let want =
            format!("--name is \"other\", but manifest {} sets it to \"cp\"", file.display());
        assert_eq!(refused.message, want);

        let more = "--initial-cluster cp=https://h:2380,cp2=https://i:2380";
        let cluster = validate(more, Some(&manifest)).unwrap().initial_cluster;
        assert_eq!(cluster.to_string(), "cp=https://h:2380,cp2=https://i:2380");
        for other in ["cp=https://h:1,cp2=https://i:2", "cp2=https://i:2"] {
            let refused =
                validate(&format!("--initial-cluster {other}"), Some(&manifest)).unwrap_err();
            let want = format!(
                "--initial-cluster is \"{other}\", but manifest {} sets it to \
                 \"cp=https://h:2380\"",
                file.display()
            );
            assert_eq!((refused.code, refused.message), (Code::Refused, want));
        }
    }
}
