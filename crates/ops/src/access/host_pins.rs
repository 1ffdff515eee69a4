//! Selects the key pins that apply to a command.
//!
//! A host trusts one set of keys for each archive. If its agent has pinned the archive, every command checks and updates
//! the agent's pin, whichever spool the command stages its files in.

use super::agent::AgentWriter;
use super::key_pin::KeyPin;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{Archive, Recipient};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use std::path::{Path, PathBuf};

/// This host's pins of an archive whose keys have passed the check.
#[derive(Debug)]
pub struct HostPins(Vec<KeyPin>);

impl HostPins {
    /// Refuses an archive whose keys differ from `given` (the `--fingerprint` value), else from the configured
    /// fingerprint, else from the pinned one. `spool` is the command's own.
    pub fn check(
        context: &Context,
        spool: &Path,
        archive: &Archive,
        given: Option<Fingerprint>,
    ) -> Result<Self, Failure> {
        let expected = context.fingerprint(given, archive.store());
        let writers = AgentWriter::find(context, archive.store().location());
        let mut spools = pinning_spools(&writers, archive.store().location());
        if given.is_none() && writers.iter().any(|writer| writer.spool == spool) {
            spools.clear();
        }
        if spools.is_empty() || (given.is_some() && !spools.iter().any(|known| known == spool)) {
            spools.push(spool.to_owned());
        }
        let pins = spools.iter().map(|spool| KeyPin::check(spool, archive, expected));
        pins.collect::<Result<_, _>>().map(Self).map_err(|failure| match writers.first() {
            Some(writer) if given.is_none() => with_agent_remedy(failure, archive, writer),
            _ => failure,
        })
    }

    /// See [`KeyPin::with_recipients`].
    #[must_use]
    pub(crate) fn with_recipients(self, recipients: &[Recipient]) -> Self {
        Self(self.0.into_iter().map(|pin| pin.with_recipients(recipients)).collect())
    }

    /// See [`KeyPin::recipients`].
    pub(crate) fn recipients(&self) -> Option<&[Recipient]> {
        self.0.iter().find_map(KeyPin::recipients)
    }

    /// See [`KeyPin::kept_recipients`]. `spool` is the command's own, and counts only if the agent has no pin.
    pub(crate) fn kept_recipients(
        context: &Context,
        spool: &Path,
        settings: &rekindle_config::Archive,
    ) -> Option<Vec<Recipient>> {
        let mut spools =
            pinning_spools(&AgentWriter::find(context, &settings.place), &settings.place);
        if spools.is_empty() {
            spools.push(spool.to_owned());
        }
        spools.iter().find_map(|spool| KeyPin::kept_recipients(spool, settings))
    }

    /// Records the keys. Call this after a successful write.
    pub fn save(&self, context: &Context) -> Result<(), Failure> {
        self.0.iter().try_for_each(|pin| pin.save(context))
    }

    /// See [`KeyPin::ensure_not_pinned`].
    pub(crate) fn ensure_none(
        context: &Context,
        spool: &Path,
        location: &str,
    ) -> Result<(), Failure> {
        let mut spools = pinning_spools(&AgentWriter::find(context, location), location);
        spools.push(spool.to_owned());
        spools.iter().try_for_each(|spool| KeyPin::ensure_not_pinned(spool, location))
    }

    /// Makes this host's agent accept the keys and recipients that `archive rekey` has just set. A pin moves only if it matches the
    /// keys that were replaced. Returns whether the agent needs nothing else.
    pub(crate) fn follow_rekey(
        context: &Context,
        before: &Archive,
        after: &Archive,
        recipients: &[Recipient],
    ) -> Result<bool, Failure> {
        let location = after.store().location();
        let writers = AgentWriter::find(context, location);
        let spools = pinning_spools(&writers, location);
        for spool in &spools {
            KeyPin::check(spool, before, None)?;
            KeyPin::check(spool, after, Some(after.fingerprint()))?
                .with_recipients(recipients)
                .save(context)?;
        }
        Ok(!spools.is_empty() && !writers.iter().any(|writer| writer.has_fingerprint))
    }
}

/// The writers' spools that have a pin for `location`, and that this user can read.
fn pinning_spools(writers: &[AgentWriter], location: &str) -> Vec<PathBuf> {
    let spools = writers.iter().map(|writer| writer.spool.clone());
    spools
        .filter(|spool| KeyPin::find_file(spool, location).is_ok_and(|pin| pin.is_some()))
        .collect()
}

/// The action that makes a host accept the archive's present keys, as the end of a sentence. `writer` is its agent, if known.
pub(crate) fn confirmation_advice(archive: &Archive, writer: Option<&AgentWriter>) -> Advice {
    let fingerprint = archive.fingerprint();
    let save = ShellCommand::rekindle("save")
        .location(archive.store().location())
        .flag("--fingerprint", fingerprint);
    let save = match writer {
        Some(writer) if writer.has_fingerprint => {
            let config = writer.config.display();
            return format!(
                "set the archive's fingerprint in {config} to {fingerprint}, and reload the agent"
            )
            .into();
        }
        Some(writer) => writer.add_flags(save),
        None => save,
    };
    advice!("run ", save.purpose("trust the archive's new keys on this host"))
}

/// Replaces the advice to add `--fingerprint`, a flag that neither `init` nor the agent has.
pub(crate) fn with_agent_remedy(
    failure: Failure,
    archive: &Archive,
    writer: &AgentWriter,
) -> Failure {
    // The other failures are about unusable pin files.
    if failure.code != rekindle_protocol::exit::Code::Refused {
        return failure;
    }
    failure.remedy(advice!("confirm the change with the owner of the archive's keys. If rekindle archive rekey printed \
         exactly this fingerprint, ", confirmation_advice(archive, Some(writer))))
}
