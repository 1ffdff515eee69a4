//! The commands for endpoints that belong to separate clusters. Their member lists do not lead to
//! the other clusters' hosts, so the endpoints do.

use super::Advisor;
use super::flags::{flag, known_or, value_flag};
use crate::health::Side;
use crate::remedy::input;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::{MemberHost, destinations};
use rekindle_os::url::{host_of, is_loopback_host};
use rekindle_protocol::suggestion::Argument;
use std::collections::BTreeSet;

impl Advisor<'_> {
    pub(super) fn sides(&self) -> &[Side] {
        self.observed.split.as_ref().map_or(&[], |split| &split.sides)
    }

    pub(super) fn save_each_side(&self) -> Vec<ShellCommand> {
        (0..self.sides().len().max(1)).map(|index| self.save_side(index)).collect()
    }

    pub(super) fn save_side(&self, index: usize) -> ShellCommand {
        let endpoint = self.sides().get(index).map(|side| &*side.endpoint);
        self.at_endpoint("save", endpoint).arg("--allow-no-quorum").arg(snapshot_name(index))
    }

    /// The command with which a host of another side joins this one.
    pub(super) fn join_side(&self, index: usize) -> ShellCommand {
        self.at_endpoint("replace", self.sides().get(index).map(endpoint_for_other_hosts))
    }

    fn at_endpoint(&self, subcommand: &'static str, endpoint: Option<&str>) -> ShellCommand {
        let endpoint = known_or(endpoint.filter(|url| !url.is_empty()), input::MEMBER_URL);
        self.rekindle(subcommand, Some(value_flag("endpoints", endpoint)))
    }

    pub(super) fn diff_sides() -> ShellCommand {
        ShellCommand::rekindle("diff").args([0, 1].map(snapshot_name))
    }

    /// The flags with which `recover` works on the host of each side.
    pub(super) fn side_flags(&self) -> Vec<Argument> {
        let Some(split) = &self.observed.split else { return Vec::new() };
        let configured = self.context.cluster().and_then(|cluster| cluster.member.as_ref());
        let own = self.local.map(|local| &*local.name).or(configured.map(|member| &*member.name));
        let own = own.or_else(|| self.etcd?.flag("name"));
        let members = split.sides.iter().flat_map(|side| {
            side.running.iter().map(move |(name, urls)| MemberHost {
                name,
                urls,
                is_local: Some(&**name) == own && !split.shares_name(side),
            })
        });
        let hosts = destinations(&members.collect::<Vec<_>>());
        let is_unique =
            |host: &&String| hosts.iter().flatten().filter(|it| it == host).count() == 1;
        let mut flags = Vec::new();
        for (host, number) in hosts.iter().zip(1..) {
            let host = host.as_ref().filter(is_unique).cloned();
            let host = host.map_or_else(|| input::numbered_host(number), Into::into);
            flags.push(value_flag("host", host));
        }
        // Copies list the peer URL of their original, at which `recover` would expect one more host.
        let urls = split.sides.iter().filter_map(|side| side.peer_urls.first());
        let copied = urls.clone().filter(|url| urls.clone().filter(|it| it == url).count() > 1);
        let copied: BTreeSet<_> = copied.collect();
        flags.extend(copied.into_iter().map(|url| flag("exclude-member", url).into()));
        flags
    }
}

/// On another host, a loopback address leads to that host's own member.
fn endpoint_for_other_hosts(side: &Side) -> &str {
    let mut urls = std::iter::once(&side.endpoint).chain(&side.client_urls);
    urls.find(|url| !is_loopback_host(host_of(url))).unwrap_or(&side.endpoint)
}

fn snapshot_name(index: usize) -> String {
    format!("split-{}.db", index + 1)
}
