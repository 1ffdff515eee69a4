//! Adds `doctor`'s comparisons with the archives and the settings to a health check.

use super::CheckOptions;
use crate::doctor::find_contradictions;
use crate::health::{
    Contradictions, Finding, FindingKind, Health, ObservedCluster, Verdict, defer_to,
};
use crate::remedy::Action;
use rekindle_client::Client;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use std::time::Duration;
use tokio::sync::oneshot;

/// Timeout for a comparison. A storage that hangs must not hide the state of the members.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Compares the cluster. The result is incomplete if that takes too long.
pub(super) fn find(
    context: &Context,
    options: &CheckOptions,
    calls: &CallRunner,
    client: &Client,
    observed: &ObservedCluster,
) -> Result<Contradictions, Failure> {
    let (sender, receiver) = oneshot::channel();
    let (context, options) = (context.clone(), options.clone());
    let (client, observed) = (client.disconnected(), observed.clone());
    std::thread::spawn(move || {
        let CheckOptions { connect, timeout, .. } = options;
        sender.send(find_contradictions(&context, &connect, &client, observed, timeout)).ok()
    });
    calls.wait(async {
        let found = tokio::time::timeout(TIMEOUT, receiver).await.ok().and_then(Result::ok);
        Ok::<_, Failure>(found.and_then(Result::ok).unwrap_or_default())
    })
}

/// Puts the contradictions in place of the findings that report the same with less evidence.
pub(super) fn add(found: &Contradictions, health: &mut Health) {
    let mut added = Vec::new();
    for (kind, what) in &found.findings {
        let is_replaced = |other: &FindingKind| {
            other == kind || (*kind == FindingKind::Split && *other == FindingKind::WentBack)
        };
        health.findings.retain(|finding| !is_replaced(&finding.kind));
        defer_to(&mut health.findings, kind);
        let remedy = remedy![
            "do not restart or replace a member yet. Run ",
            Action::Doctor,
            " on this host, which prints the steps"
        ];
        added.push(Finding::new(kind.clone(), what, remedy));
        health.verdict = health.verdict.max(Verdict::Degraded);
    }
    health.findings.splice(..0, added);
}
