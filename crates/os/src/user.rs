//! Runs a function with the permissions of another user.

use rustix::thread::{CapabilitySet, CapabilitySets, Gid, Uid};
use std::ffi::CString;
use std::io;

/// A user account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user ID.
    pub id: u32,
    /// The login name, or the ID if the account has no entry in the user database.
    pub name: String,
    /// The primary group, followed by the supplementary groups.
    pub groups: Vec<u32>,
    /// Whether the user's process has `CAP_DAC_READ_SEARCH`.
    pub reads_all_files: bool,
}

impl User {
    /// Looks up a user. `fallback_group` is the group of an account that has no entry.
    pub fn find(id: u32, fallback_group: u32) -> Self {
        let Ok(Some(account)) = nix::unistd::User::from_uid(id.into()) else {
            let groups = vec![fallback_group];
            return Self { id, name: id.to_string(), groups, reads_all_files: false };
        };
        let name = CString::new(account.name.clone()).unwrap_or_default();
        let others = nix::unistd::getgrouplist(&name, account.gid).unwrap_or_default();
        let groups = [account.gid].into_iter().chain(others).map(u32::from).collect();
        Self { id, name: account.name, groups, reads_all_files: false }
    }

    /// Adds supplementary groups by name or ID. Unknown names are ignored.
    pub fn add_groups<'a>(&mut self, groups: impl Iterator<Item = &'a str>) {
        let by_name = |name: &str| Some(nix::unistd::Group::from_name(name).ok()??.gid.as_raw());
        self.groups
            .extend(groups.filter_map(|group| group.parse().ok().or_else(|| by_name(group))));
    }

    /// The argument of `chown` that names this user and the primary group.
    pub fn owner_argument(&self) -> String {
        // `chown` cannot look up the group of a numeric user.
        match self.groups.first() {
            Some(group) if self.name == self.id.to_string() => format!("{}:{group}", self.id),
            _ => format!("{}:", self.name),
        }
    }

    /// Looks up a user by login name.
    pub fn named(name: &str) -> Option<Self> {
        let account = nix::unistd::User::from_name(name).ok()??;
        Some(Self::find(account.uid.into(), account.gid.into()))
    }

    /// Runs `work` on a thread that has this user's permissions. Other threads are not affected.
    ///
    /// # Errors
    /// This process may not change its user.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        if rustix::process::geteuid().as_raw() == self.id {
            return Ok(work());
        }
        std::thread::scope(|threads| {
            let thread = threads.spawn(|| self.apply_to_thread().map(|()| work()));
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn apply_to_thread(&self) -> io::Result<()> {
        let groups: Vec<_> = self.groups.iter().copied().map(Gid::from_raw).collect();
        rustix::thread::set_thread_groups(&groups)?;
        if let Some(&group) = groups.first() {
            rustix::thread::set_thread_res_gid(group, group, group)?;
        }
        rustix::thread::set_keep_capabilities(self.reads_all_files)?;
        let user = Uid::from_raw(self.id);
        rustix::thread::set_thread_res_uid(user, user, user)?;
        if self.reads_all_files {
            let kept = CapabilitySet::DAC_READ_SEARCH;
            let sets = CapabilitySets {
                effective: kept,
                permitted: kept,
                inheritable: CapabilitySet::empty(),
            };
            rustix::thread::set_capabilities(None, sets)?;
        }
        Ok(())
    }
}
