//! Chooses the `--host` values with which a suggested `rekindle recover` reaches each member.

use crate::url::host_of;

/// The value of `--host` for the host on which the command runs.
pub const LOCAL_HOST: &str = "here";

/// A member whose host a command must reach.
#[derive(Clone, Copy, Debug)]
pub struct MemberHost<'a> {
    /// The member's name, which may be empty.
    pub name: &'a str,
    /// The member's URLs. The first one gives its address.
    pub urls: &'a [String],
    /// Whether the member is known to run on this host.
    pub is_local: bool,
}

/// Returns the ssh destination of each member, or [`LOCAL_HOST`]. `None` if it is unknown.
pub fn destinations(members: &[MemberHost<'_>]) -> Vec<Option<String>> {
    let address = |member: &MemberHost<'_>| ssh_host(member.urls.first()?).map(str::to_owned);
    let host = |member: &MemberHost<'_>| {
        let own = address(member);
        let is_shared = members.iter().filter(|other| address(other) == own).count() > 1;
        let is_loopback = member.urls.first().is_some_and(|url| is_loopback(url));
        match own {
            _ if member.is_local || (is_loopback && !is_shared) => Some(LOCAL_HOST.to_owned()),
            // A shared address does not identify a member, but an ssh alias can.
            _ if is_shared && is_host_name(member.name) => Some(member.name.to_owned()),
            own => own,
        }
    };
    members.iter().map(host).collect()
}

/// Whether a URL or endpoint names `localhost`, `127.0.0.1` or `::1`. Other loopback addresses
/// count as hosts of their own.
pub fn is_loopback(url: &str) -> bool {
    matches!(ssh_host(url), Some("localhost" | "127.0.0.1" | "::1"))
}

/// Extracts the host from a URL or endpoint, in the form that ssh accepts.
fn ssh_host(url: &str) -> Option<&str> {
    Some(host_of(url)).filter(|host| is_host_name(host))
}

/// Whether ssh reads `text` as a host, and not as an option or a user.
fn is_host_name(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || ".-_:".contains(letter);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}
