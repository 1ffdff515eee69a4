//! Completes the remedies of automatic recovery. The configuration names the cluster and its hosts.

use super::local_state::auto_recovery;
use crate::advice::{Topic, advise_unobserved};
use crate::member::MemberOptions;
use crate::remedy::{Action, Remedy};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::advice::Advice;

pub(super) fn advise(context: &Context, remedy: &Remedy) -> Advice {
    advise_about(context, remedy, None)
}

/// Like [`advise`], for commands that act on `subject`.
pub(super) fn advise_about(context: &Context, remedy: &Remedy, subject: Option<&str>) -> Advice {
    let hosts = auto_recovery(context).into_iter().flat_map(|(_, settings)| &settings.hosts);
    let peers = hosts.map(|host| (host.name.clone(), host.peer_urls.clone())).collect();
    let topic = Topic { subject, ..Topic::default() };
    advise_unobserved(
        context,
        &ConnectOptions::default(),
        &MemberOptions::default(),
        peers,
        remedy,
        topic,
    )
}

/// Adds the commands to a failure of the code that reads the ledger, which knows no configuration.
pub(super) fn add_commands(context: &Context, failure: Failure) -> Failure {
    let remedy = match failure.kind {
        FailureKind::UnknownCluster => remedy![
            "run ",
            Action::Adopt,
            " when the cluster is healthy. Until then, recover manually with ",
            Action::Recover
        ],
        FailureKind::InvalidLedger => remedy![
            failure.remedy.clone().unwrap_or_default(),
            ". Use ",
            Action::Recover,
            " until then"
        ],
        _ => return failure,
    };
    failure.remedy(advise(context, &remedy))
}
