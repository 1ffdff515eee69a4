//! Verifies that every member reports the HashKV of the restored data.

use super::Recovery;
use crate::failure::{Code, Failure};
use crate::member::Staged;
use rekindle_client::Member;
use rekindle_recovery::health::{Observed, ObservedMember};

/// The result of verifying the members.
pub(super) struct Proof {
    /// Number of members that reported the expected hash.
    pub proven: usize,
    /// The members that could not be verified, each with the reason.
    pub unknown: Vec<String>,
}

impl Recovery<'_> {
    /// Requests the HashKV of each listed member, at the endpoint where that member responded.
    pub(super) fn prove(&self, staged: &Staged, observed: &Observed) -> Result<Proof, Failure> {
        let listed = observed.members.iter().flat_map(|it| it.client_urls.iter().cloned());
        let client = self.client.with_more(listed)?;
        let mut proof = Proof { proven: 0, unknown: Vec::new() };
        for member in &observed.members {
            let best = member.best();
            let is_it =
                |it: &&Member| best.is_some_and(|seen| it.endpoint().to_string() == seen.endpoint);
            let found = match (best.map(|seen| &seen.read), client.members().iter().find(is_it)) {
                // The member may hang, and waiting for it again would delay the whole recovery.
                (Some(Err(why)), _) => Err(why.clone()),
                (_, Some(asked)) => self.has(staged, member, asked)?,
                (_, None) => Err("the member advertises no client URL".to_owned()),
            };
            match found {
                Ok(()) => proof.proven += 1,
                Err(why) => proof.unknown.push(format!("{}: {why}", member.label())),
            }
        }
        Ok(proof)
    }

    /// Compares one member's hash. A mismatch is the outer error, and the inner error says why no
    /// comparison was possible.
    fn has(
        &self,
        staged: &Staged,
        member: &ObservedMember,
        asked: &Member,
    ) -> Result<Result<(), String>, Failure> {
        let hash = asked.hash_kv_at_head(staged.revision);
        let said = match self.calls.wait(async { Ok::<_, Failure>(hash.await) })? {
            Ok(said) => said,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let answered = (said.header.cluster_id, said.header.member_id);
        let status = member.status().map(|it| (it.header.cluster_id, it.header.member_id));
        if status.is_some_and(|expected| expected != answered) {
            return Ok(Err(format!("a different member answered at {}", asked.endpoint())));
        }
        if said.hash == staged.hash {
            return Ok(Ok(()));
        }
        if said.compact_revision != staged.compact_revision {
            return Ok(Err(format!(
                "the member was compacted to revision {} after the restore, so its hash cannot be \
                 compared",
                said.compact_revision
            )));
        }
        let what = format!(
            "HashKV mismatch: {} reports {} at revision {}, but the restored data has {}",
            member.label(),
            said.hash,
            staged.revision,
            staged.hash
        );
        Err(Failure::new(Code::BadData, what).remedy(
            "do not let clients use this cluster. Keep the old data directories (*.fenced-ID), \
             and restore from another restore point",
        ))
    }
}
