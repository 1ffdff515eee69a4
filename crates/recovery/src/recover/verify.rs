//! Verifies that every member reports the HashKV of the restored data.

use super::{Recovery, in_parallel};
use crate::health::{ObservedCluster, ObservedMember};
use crate::member::StagedSummary;
use rekindle_client::Member;
use rekindle_ops::error::Failure;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;

/// The result of verifying the members.
pub(super) struct HashVerification {
    /// Number of members that reported the expected hash.
    pub verified: usize,
    /// The members that could not be verified, each with the reason.
    pub unverified: Vec<String>,
}

impl Recovery<'_> {
    /// Requests the HashKV of each listed member, at the endpoint where that member responded.
    pub(super) fn verify_hashes(
        &self,
        staged: &StagedSummary,
        observed: &ObservedCluster,
    ) -> Result<HashVerification, Failure> {
        let listed = observed.members.iter().flat_map(|it| it.client_urls.iter().cloned());
        let client = self.client.with_more(listed)?;
        let results = in_parallel(&observed.members, |_, member| {
            let best = member.best_probe();
            let is_probed = |it: &&Member| {
                best.is_some_and(|probe| it.endpoint().to_string() == probe.endpoint)
            };
            match (best.map(|probe| &probe.read), client.members().iter().find(is_probed)) {
                // The member may hang, and waiting for it again would delay the whole recovery.
                (Some(Err(why)), _) => Ok(Err(why.clone())),
                (_, Some(target)) => self.verify_member_hash(staged, member, target),
                (_, None) => Ok(Err("the member advertises no client URL".to_owned())),
            }
        });
        let mut verification = HashVerification { verified: 0, unverified: Vec::new() };
        for (member, found) in observed.members.iter().zip(results) {
            match found? {
                Ok(()) => verification.verified += 1,
                Err(why) => verification
                    .unverified
                    .push(format!("{}: {why}", escape_controls(&member.label()))),
            }
        }
        Ok(verification)
    }

    /// Compares one member's hash. A mismatch is the outer error, and the inner error says why no
    /// comparison was possible.
    fn verify_member_hash(
        &self,
        staged: &StagedSummary,
        member: &ObservedMember,
        target: &Member,
    ) -> Result<Result<(), String>, Failure> {
        let hash = target.hash_kv_at_head(staged.revision);
        let reported = match self.calls.wait(async { Ok::<_, Failure>(hash.await) })? {
            Ok(reported) => reported,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let answered = (reported.header.cluster_id, reported.header.member_id);
        let status = member.status().map(|it| (it.header.cluster_id, it.header.member_id));
        if status.is_some_and(|expected| expected != answered) {
            return Ok(Err(format!("a different member answered at {}", target.endpoint())));
        }
        if reported.hash == staged.hash {
            return Ok(Ok(()));
        }
        if reported.compact_revision != staged.compact_revision {
            return Ok(Err(format!(
                "the member was compacted to revision {} after the restore, so its hash cannot be \
                 compared",
                reported.compact_revision
            )));
        }
        let message = format!(
            "HashKV mismatch: {} reports {} at revision {}, but the restored data has {}",
            member.label(),
            reported.hash,
            staged.revision,
            staged.hash
        );
        Err(Failure::new(Code::BadData, message).remedy(
            "do not let clients use this cluster. Keep the old data directories (*.fenced-ID), \
             and restore from another restore point",
        ))
    }
}
