//! Finds the files that the agent's user cannot use, and the commands that repair them.
//!
//! The agent's user is the owner of the state directory. The kernel decides what that user may do,
//! so ACLs and the rules of network file systems count.

use super::storage::fixed_prefix;
use crate::access::agent::state_owner;
use crate::local_etcd::unit_properties;
use crate::runtime::error::{Failure, FailureKind};
use rekindle_archive::{Location, is_archive_folder};
use rekindle_config::{Config, fill_pattern};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::is_private_name;
use rekindle_os::fs::is_partial;
use rekindle_os::text::escape_controls;
use rekindle_os::user::User;
use rekindle_protocol::exit::Code;
use rustix::fs::{Access, AtFlags, CWD};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time limit for the search. A large archive on a slow mount is searched only in part.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of paths in a command. With more, it names the directories that contain them.
const MAX_NAMED_PATHS: usize = 6;

/// A directory that the agent writes to.
struct Tree {
    root: PathBuf,
    content: Content,
}

enum Content {
    State,
    Archive,
    /// Snapshots among other files. The path is one snapshot's name, relative to the root.
    Snapshots(PathBuf),
}

impl Content {
    /// Whether the agent uses the file or directory at this relative path.
    fn includes(&self, path: &Path, is_directory: bool) -> bool {
        let text = path.to_string_lossy();
        let parent = path.parent().unwrap_or(Path::new("")).to_string_lossy();
        match self {
            Self::State if parent.is_empty() => {
                ["clusters", "config.yaml", "agent.id", "agent.lock"].contains(&&*text)
                    || text.ends_with(".json")
            }
            Self::State => !path.file_name().is_some_and(is_private_name) && !is_partial(path),
            Self::Archive if is_directory => is_archive_folder(&text),
            Self::Archive if parent.is_empty() => text == "archive.json",
            // A temporary file is never read.
            Self::Archive => !text.contains('#'),
            Self::Snapshots(sample) => {
                let name = text.strip_suffix(".part").unwrap_or(&text);
                let mut candidates = sample.ancestors().map(Path::to_string_lossy);
                candidates.any(|candidate| differs_only_in_digits(&candidate, name))
            }
        }
    }

    /// The access that the agent needs to a file. It opens lock files for writing.
    fn file_access(&self) -> Access {
        match self {
            Self::State => Access::READ_OK | Access::WRITE_OK,
            Self::Archive | Self::Snapshots(_) => Access::READ_OK,
        }
    }
}

fn differs_only_in_digits(one: &str, other: &str) -> bool {
    let is_alike = |(a, b): (u8, u8)| a == b || a.is_ascii_digit() && b.is_ascii_digit();
    one.len() == other.len() && one.bytes().zip(other.bytes()).all(is_alike)
}

/// How the agent's user gets access to a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Repair {
    /// Add these permissions to an ACL. For a path that other programs use too.
    Grant(&'static str),
    ChangeOwner,
    ChangeMode,
    /// The owner and the mode are right, so the mount or a security module denies the access.
    Unknown,
}

struct Problem {
    path: PathBuf,
    repair: Repair,
    /// The path to repair instead, if there are many problems.
    container: PathBuf,
}

/// The files that the agent's user cannot use.
#[derive(Debug)]
pub struct UnusableFiles {
    /// A description, with examples.
    pub message: String,
    /// What to do, with the commands.
    pub remedy: Advice,
}

impl From<UnusableFiles> for Failure {
    fn from(files: UnusableFiles) -> Self {
        Self::new(Code::Failed, files.message)
            .of_kind(FailureKind::PermissionDenied)
            .remedy(files.remedy)
    }
}

/// The agent's user with the privileges of its service, if this process may act as that user.
pub(super) fn user_to_check(config: &Config) -> Option<User> {
    let (id, group) = state_owner(config)?;
    let own = rustix::process::geteuid();
    if !own.is_root() && own.as_raw() != id {
        return None;
    }
    let mut user = User::find(id, group);
    let unit = unit_properties("rekindle.service", "User,AmbientCapabilities,SupplementaryGroups");
    if unit.get("User") == Some(&user.name) {
        let capabilities = unit.get("AmbientCapabilities").unwrap_or_default();
        user.reads_all_files = capabilities.contains("cap_dac_read_search");
        user.add_groups(unit.get("SupplementaryGroups").unwrap_or_default().split_whitespace());
    }
    Some(user)
}

/// Checks the agent's state, local archives and snapshots, and the files that the configuration at
/// `path` names. Returns `None` if all are usable, or if the agent runs as root.
///
/// # Errors
/// Root may not act as the agent's user, as in a container without `CAP_SETUID`.
pub fn find_unusable_files(config: &Config, path: &Path) -> Result<Option<UnusableFiles>, Failure> {
    let Some(user) = user_to_check(config) else { return Ok(None) };
    let path = std::path::absolute(path).unwrap_or_default();
    let trees = trees_of(config);
    let search = || {
        let deadline = Instant::now() + TIME_LIMIT;
        let mut search = Search { user: &user, deadline, problems: Vec::new() };
        for tree in &trees {
            search.check_tree(tree);
        }
        if !user.reads_all_files {
            for input in config.input_files().into_iter().chain([path.as_path()]) {
                // `init` puts the agent's own keys and credentials next to the configuration.
                search.check_input(input, input.parent() == path.parent() && input != path);
            }
        }
        search.problems
    };
    let problems = user.run(search).map_err(|error| {
        let message = format!("cannot check the permissions of user {}: {error}", user.name);
        Failure::new(Code::Failed, message).remedy("run the command as that user")
    })?;
    Ok((!problems.is_empty()).then(|| describe(&user, &problems)))
}

fn trees_of(config: &Config) -> Vec<Tree> {
    let mut trees = vec![Tree { root: config.state.clone(), content: Content::State }];
    let directory = |location: &str| match Location::parse(location) {
        Ok(Location::Directory(path)) => Some(path),
        _ => None,
    };
    for cluster in &config.clusters {
        let archives = cluster.archives.iter().filter_map(|archive| directory(&archive.place));
        // A directory that is not an archive may hold anything, and must keep its owner.
        let archives =
            archives.filter(|root| !matches!(root.join("archive.json").try_exists(), Ok(false)));
        trees.extend(archives.map(|root| Tree { root, content: Content::Archive }));
        trees.extend(cluster.snapshots.iter().flat_map(|job| &job.to).filter_map(|pattern| {
            let root = directory(fixed_prefix(pattern))?;
            let sample = directory(&fill_pattern(pattern, jiff::Timestamp::now()).ok()?)?;
            let content = Content::Snapshots(sample.strip_prefix(&root).ok()?.to_owned());
            Some(Tree { root, content })
        }));
    }
    trees
}

/// Runs with the permissions of `user`.
struct Search<'a> {
    user: &'a User,
    deadline: Instant,
    problems: Vec<Problem>,
}

fn is_denied(path: &Path, access: Access) -> bool {
    let result = rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS);
    result == Err(Errno::ACCESS)
}

impl Search<'_> {
    fn add(&mut self, path: &Path, repair: Repair) {
        self.problems.push(Problem { path: path.to_owned(), repair, container: path.to_owned() });
    }

    /// Checks that the user can enter the directories above `path`.
    fn check_parents(&mut self, path: &Path) -> bool {
        let mut parents: Vec<_> = path.ancestors().skip(1).collect();
        parents.retain(|parent| is_denied(parent, Access::EXEC_OK));
        let Some(outermost) = parents.last() else { return true };
        if outermost.metadata().is_err() {
            self.add(outermost, Repair::Unknown);
            return false;
        }
        for parent in parents.iter().rev() {
            self.add(parent, Repair::Grant("x"));
        }
        false
    }

    fn check_input(&mut self, path: &Path, is_agents_own: bool) {
        self.check_parents(path);
        if is_denied(path, Access::READ_OK) {
            match path.symlink_metadata() {
                Ok(found) if is_agents_own && found.is_file() => {
                    self.add_own(path, path, &found);
                }
                _ => self.add(path, Repair::Grant("r")),
            }
        }
    }

    fn check_tree(&mut self, tree: &Tree) {
        if !self.check_parents(&tree.root) {
            return;
        }
        let directory_access = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
        if is_denied(&tree.root, directory_access) {
            // `chown -R` does not follow a link.
            let root = tree.root.canonicalize().unwrap_or_else(|_| tree.root.clone());
            match (root.metadata(), &tree.content) {
                (Err(_), _) => self.add(&root, Repair::Unknown),
                (Ok(_), Content::Snapshots(_)) => self.add(&root, Repair::Grant("rwx")),
                (Ok(found), _) => self.add_own(&root, &root, &found),
            }
        }
        let mut pending = vec![PathBuf::new()];
        while let Some(folder) = pending.pop() {
            // Other checks report a directory that cannot be read for another reason.
            for entry in tree.root.join(&folder).read_dir().into_iter().flatten().flatten() {
                if Instant::now() > self.deadline {
                    return;
                }
                let Ok(found) = entry.metadata() else { continue };
                let relative = folder.join(entry.file_name());
                if found.is_symlink() || !tree.content.includes(&relative, found.is_dir()) {
                    continue;
                }
                let access =
                    if found.is_dir() { directory_access } else { tree.content.file_access() };
                if is_denied(&entry.path(), access) {
                    let container = tree.root.join(relative.iter().next().unwrap_or_default());
                    self.add_own(&entry.path(), &container, &found);
                } else if found.is_dir() {
                    pending.push(relative);
                }
            }
        }
    }

    /// Adds a problem with a path that should belong to the agent.
    fn add_own(&mut self, path: &Path, container: &Path, found: &Metadata) {
        let needed_mode = if found.is_dir() { 0o700 } else { 0o400 };
        let has_owner = found.uid() == self.user.id;
        let has_mode =
            found.mode() & needed_mode == needed_mode && (!has_owner || found.mode() & 0o200 != 0);
        let repairs = [
            (!has_owner, Repair::ChangeOwner),
            (!has_mode, Repair::ChangeMode),
            (has_owner && has_mode, Repair::Unknown),
        ];
        for (_, repair) in repairs.into_iter().filter(|(is_needed, _)| *is_needed) {
            let container = container.to_owned();
            self.problems.push(Problem { path: path.to_owned(), repair, container });
        }
    }
}

fn describe(user: &User, problems: &[Problem]) -> UnusableFiles {
    let paths: BTreeSet<_> = problems.iter().map(|problem| &problem.path).collect();
    let first = problems.first().map(|problem| problem.path.to_string_lossy()).unwrap_or_default();
    let others = match paths.len() {
        0 | 1 => String::new(),
        2 => " and 1 other path".to_owned(),
        count => format!(" and {} other paths", count - 1),
    };
    let message = format!(
        "permission denied: the agent's user {} cannot use {}{others}",
        user.name,
        escape_controls(&first)
    );
    let repairs: BTreeSet<_> = problems.iter().map(|problem| problem.repair).collect();
    let commands = repairs.iter().filter_map(|repair| command(user, *repair, problems));
    let commands: Vec<_> = commands.collect();
    if commands.is_empty() {
        let remedy = "check the mount's options and the log of SELinux or AppArmor. A FUSE mount \
                      requires allow_other";
        return UnusableFiles { message, remedy: remedy.into() };
    }
    let commands = Advice::sequence(commands, "give the agent's user access to its files");
    let mut remedy = advice!("run ", commands, " as root");
    if paths.iter().any(|path| may_lack_owners(path)) {
        remedy = remedy.then(format!(
            ". If the mount has no file owners, set its uid option to {} instead",
            user.id
        ));
    }
    UnusableFiles { message, remedy }
}

/// Whether a path is on a FUSE, SMB or FAT mount, which may ignore `chown`.
fn may_lack_owners(path: &Path) -> bool {
    // The magic numbers of statfs(2).
    const KINDS: [u64; 5] = [0x6573_5546, 0xff53_4d42, 0xfe53_4d42, 0x4d44, 0x2011_bab0];
    rustix::fs::statfs(path).is_ok_and(|found| KINDS.contains(&(found.f_type as u64)))
}

fn command(user: &User, repair: Repair, problems: &[Problem]) -> Option<ShellCommand> {
    let problems = problems.iter().filter(|problem| problem.repair == repair);
    let mut paths: BTreeSet<_> = problems.clone().map(|problem| &problem.path).collect();
    if paths.len() > MAX_NAMED_PATHS {
        paths = problems.map(|problem| &problem.container).collect();
    }
    let command = match repair {
        Repair::Grant(permissions) => {
            ShellCommand::new("setfacl").arg("-m").arg(format!("u:{}:{permissions}", user.name))
        }
        Repair::ChangeOwner => ShellCommand::new("chown").arg("-R").arg(user.owner_argument()),
        Repair::ChangeMode => ShellCommand::new("chmod").args(["-R", "u+rwX"]),
        Repair::Unknown => return None,
    };
    Some(paths.iter().fold(command, |command, path| command.location(path.display())))
}
