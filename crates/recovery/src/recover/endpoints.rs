//! Finds endpoints of the other members if the only known one is that of this host's member, as on a
//! kubeadm host. That member may be stopped, or may have to be replaced.

use super::Recovery;
use super::finish::member_at;
use crate::member::{HostReport, LocalMember, data_dir};
use crate::replace::peers::with_other_members;
use rekindle_ops::error::Failure;
use rekindle_os::hosts::is_loopback;

impl Recovery<'_> {
    /// This host's member, if no endpoint of another member is known.
    fn only_known_member(&self) -> Option<&LocalMember> {
        self.local.as_ref().filter(|_| self.has_one_endpoint)
    }

    /// Adds the endpoints of the running members that this host's settings or data name.
    pub(super) fn find_running_members(&mut self) -> Result<(), Failure> {
        let is_stopped = |local: &&LocalMember| !data_dir::is_running(&local.paths).unwrap_or(true);
        let Some(local) = self.only_known_member().filter(is_stopped) else { return Ok(()) };
        let search = with_other_members(self.context, local, self.client.disconnected());
        if let Ok(client) = self.calls.wait(async { Ok::<_, Failure>(search.await) })? {
            self.client = client;
        }
        Ok(())
    }

    /// Adds the endpoints that the other hosts advertise.
    pub(super) fn add_advertised_endpoints(&mut self, reports: &[HostReport]) {
        let Some(local) = self.only_known_member() else { return };
        let is_out_of_reach = |report: &HostReport| {
            let member = self.first_observed.get().and_then(|it| member_at(it, &report.peer_urls));
            member.is_some_and(|member| member.is_unchecked)
        };
        let others =
            reports.iter().filter(|it| it.peer_urls != local.peer_urls && !is_out_of_reach(it));
        let urls = others.flat_map(|report| &report.client_urls).filter(|url| !is_loopback(url));
        if let Ok(client) = self.client.with_more(urls) {
            self.client = client;
        }
    }
}
