//! `put-back --until`: finds what changed between the restore point and a later one.

use super::{BackupObjects, PutBackOptions, read_objects};
use crate::inspect::browse::halt::ignore_early_stop;
use crate::inspect::browse::open::{BrowseSource, FLUSH_TIMEOUT};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::ArchivePoint;
use crate::source::point::{absolute_point, parse_selector};

use crate::runtime::time::{format_time, now};

use rekindle_archive::points::Position;
use rekindle_browse::{
    KeyFilter, Keyspace, RestoreScope, Revert, Selection, SkipReason, field_managers, printable,
    skip_reason,
};
use rekindle_k8s::{Object, ObjectKey, is_transient};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the restore point at the end of the period, if there is `--until`.
pub(super) fn open_end(
    context: &Context,
    options: &PutBackOptions,
    start: &BrowseSource,
) -> Result<Option<BrowseSource>, Failure> {
    let Some(until) = &options.until else { return Ok(None) };
    let context = &context.without_repeats();
    let point = start.archived().ok_or_else(|| {
        Failure::usage("--until requires an archive, because it reads two restore points")
            .remedy("give ARCHIVE@POINT with a point before the change, or remove --until")
    })?;
    let (location, cluster) = (point.archive.store().location(), point.entry.header.facts.cluster);
    let open = |at: &str| {
        options.access.open(context, Path::new(&format!("{location}@{at}")), &options.store)
    };
    let until = absolute_point(until, &jiff::Zoned::now())?;
    let selector = parse_selector(&until, now()).ok();
    if let Some(Position::Time(time)) = selector.as_ref().map(|it| it.at) {
        if time > now() {
            return Err(Failure::usage(format!("--until is in the future: {}", format_time(time)))
                .remedy("use `--until latest` for everything up to the archive's end"));
        }
        // Continuous backup may not have uploaded the last changes yet.
        while let Some(newest) =
            open(&cluster.to_string())?.archived().filter(|it| it.time() < time)
        {
            let age = Duration::from_millis(now().0.abs_diff(time.0));
            if age >= FLUSH_TIMEOUT {
                context.warn(format!(
                    "the archive's last change is from {}. Later ones are not reverted",
                    format_time(newest.time())
                ));
                break;
            }
            context.calls()?.sleep(POLL_INTERVAL)?;
        }
    }
    // The name of a restore point takes no cluster ID.
    let end = if selector.is_some() { open(&format!("{cluster}:{until}"))? } else { open(&until)? };
    let is_later = |end: &ArchivePoint| {
        end.entry.header.facts.cluster == cluster && end.revision() > point.revision()
    };
    if !end.archived().is_some_and(is_later) {
        return Err(Failure::usage(format!(
            "--until must be later than the restore point, which is revision {} ({})",
            point.revision(),
            format_time(point.time())
        ))
        .remedy(
            "give ARCHIVE@POINT with a point before the change, and --until with a time after it",
        ));
    }
    Ok(Some(end))
}

/// The modification revision of each selected key.
fn read_revisions(
    source: &BrowseSource,
    selection: &Selection,
) -> Result<BTreeMap<Box<[u8]>, i64>, Failure> {
    let is_meant = |name: ObjectKey| !selection.targets.is_empty() || !is_transient(&name);
    let mut keyspace = Keyspace::keys_only(selection.key_filter());
    ignore_early_stop(source.for_each(&selection.key_filter(), &mut |record, kv| {
        if selection.match_key(kv.key).is_some_and(is_meant) {
            keyspace.add(record, kv);
        }
        Ok(())
    }))?;
    Ok(keyspace.finish().into_iter().map(|(key, entry)| (key, entry.mod_revision)).collect())
}

impl BackupObjects {
    /// Reads the selected objects that have something to revert.
    pub(super) fn read_changed(
        &mut self,
        (context, options): (&Context, &PutBackOptions),
        [start, end]: [&BrowseSource; 2],
        selection: &Selection,
    ) -> Result<(), Failure> {
        let (earlier, later) = (read_revisions(start, selection)?, read_revisions(end, selection)?);
        let names: Vec<_> = earlier.keys().filter_map(|key| selection.match_key(key)).collect();
        super::ensure_all_in_backup(selection, names.iter(), &options.list_remedy(context))?;
        let keys =
            earlier.keys().chain(later.keys()).filter(|key| earlier.get(*key) != later.get(*key));
        let keys = KeyFilter::Keys(keys.map(|key| key.to_vec()).collect());
        let mut after = read_objects(context, end, selection, &keys)?;
        let mut revert = Revert { changed: BTreeMap::new(), manager: options.manager.clone() };
        let (mut managers, mut has_manager) = (BTreeSet::new(), false);
        for (key, before) in read_objects(context, start, selection, &keys)? {
            let after = after.remove(&key).filter(|object| !object.is_terminating());
            let versions = || [Some(&before), after.as_ref()].into_iter().flatten();
            if !versions().any(|object| selection.matches_labels(Some(object))) {
                continue;
            }
            let is_readable = |it: &Object| it.is_whole && it.api_version == before.api_version;
            let reasons: Option<Vec<_>> =
                versions().map(|it| skip_reason(it, self.scope)).collect();
            let concerns = after.as_ref().map(|after| revert.concerns(&before, after));
            managers.extend(after.iter().flat_map(|after| field_managers(after, "")));
            has_manager |= concerns == Some(Some(true));
            let reason = match &after {
                _ if !versions().all(is_readable) => Some(SkipReason::Unreadable),
                Some(_) if concerns == Some(Some(false)) => continue,
                Some(_) if before.helm_status().is_some() => Some(SkipReason::HelmRelease),
                None if revert.manager.is_some() && reasons.is_none() => Some(SkipReason::Deleted),
                _ => reasons.and_then(|reasons| reasons.first().copied()),
            };
            if let Some(reason) = reason {
                self.left_out.push((key, reason));
            } else {
                self.objects.insert(key.clone(), before);
                revert.changed.insert(key, after);
            }
        }
        after.retain(|_, it| {
            selection.matches_labels(Some(it)) && skip_reason(it, self.scope).is_none()
        });
        self.left_out.extend(after.into_keys().map(|key| (key, SkipReason::Created)));
        if let Some(manager) =
            revert.manager.as_ref().filter(|_| !has_manager && !managers.is_empty())
        {
            let message = format!(
                "no change in this period is known to be from the field manager {manager:?}"
            );
            let managers = printable(Vec::from_iter(managers).join(", ").as_bytes());
            return Err(Failure::new(Code::NotFound, message).remedy(format!(
                "use a manager of the changed objects ({managers}), or remove --manager"
            )));
        }
        if self.objects.is_empty() && self.left_out.is_empty() {
            return Err(nothing_changed());
        }
        // The scope has been applied to both versions of each object.
        (self.revert, self.scope) = (Some(revert), RestoreScope::All);
        Ok(())
    }
}

pub(super) fn nothing_changed() -> Failure {
    Failure::new(Code::NotFound, "no selected object or key was changed in this period")
        .remedy("check the selection, the restore point and --until")
}
