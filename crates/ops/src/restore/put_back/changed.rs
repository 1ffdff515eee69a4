//! `put-back --until`: finds the objects that changed in the period. Each is reverted, or listed with a reason.

use super::period::nothing_changed;
use super::{BackupObjects, PutBackOptions, may_match, read_objects};
use crate::inspect::browse::halt::ignore_early_stop;
use crate::inspect::browse::history::HistoryReport;
use crate::inspect::browse::open::BrowseSource;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::points::Catalog;
use rekindle_browse::undo::containers_of;
use rekindle_browse::{
    KeyFilter, Keyspace, RestoreScope, Revert, Selection, SkipReason, field_managers, has_ended,
    printable, skip_reason,
};
use rekindle_k8s::{Object, ObjectKey, is_transient};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

type Objects = BTreeMap<ObjectKey, Object>;

/// The last versions of the objects that were deleted in the period.
#[derive(Default)]
struct LastVersions {
    /// Each with its revision. An object that was not written in the period has none.
    found: BTreeMap<ObjectKey, (i64, Object)>,
    has_gap: bool,
}

impl LastVersions {
    fn read(
        [start, end]: [&BrowseSource; 2],
        selection: &Selection,
        deleted: &BTreeSet<&ObjectKey>,
    ) -> Result<Self, Failure> {
        let Some(point) = end.archived().filter(|_| !deleted.is_empty()) else {
            return Ok(Self::default());
        };
        let (from, history) =
            (start.revision()?, HistoryReport::of_point(point, &Catalog::read(&point.archive)?)?);
        let name = |key: &[u8]| selection.decoder.key(key).filter(|name| deleted.contains(name));
        let mut found = BTreeMap::new();
        let errors = point.archive.scan_versions(
            &history.timelines,
            from,
            |key| name(key).is_some(),
            |_, kv, _| {
                // The deletion itself ends a pod.
                let object = selection
                    .decoder
                    .decode(kv.key, kv.value, 0)
                    .ok()
                    .filter(|it| !it.is_terminating());
                if let Some((name, object)) = name(kv.key).zip(object)
                    && found.get(&name).is_none_or(|(revision, _)| *revision < kv.mod_revision)
                {
                    found.insert(name, (kv.mod_revision, object));
                }
            },
        )?;
        Ok(Self {
            found,
            has_gap: !errors.is_empty() || history.gaps.iter().any(|gap| gap.last > from),
        })
    }

    /// Why a deleted object is not created again. `before` is its version at the restore point.
    fn skip_reason(
        &self,
        key: &ObjectKey,
        before: &Object,
        scope: RestoreScope,
    ) -> Option<SkipReason> {
        let last = self.found.get(key).map_or(before, |(_, last)| last);
        let restart = last.value.pointer("/spec/restartPolicy");
        let can_end = last.kind == "Job" || restart.is_some_and(|policy| policy != "Always");
        let of_work = if has_ended(last) {
            Some(SkipReason::Finished)
        } else {
            (can_end && self.has_gap).then_some(SkipReason::MayHaveFinished)
        };
        skip_reason(last, scope).or(of_work)
    }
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
    /// Gives custom resources the API version that they have `after` the period. Without a conversion webhook,
    /// the API server changes nothing else either.
    fn convert(
        &self,
        context: &Context,
        end: &BrowseSource,
        selection: &Selection,
        before: &mut Objects,
        after: &Objects,
    ) -> Result<(), Failure> {
        let moved = before.iter_mut().filter_map(|(key, object)| {
            let version =
                Some(&after.get(key)?.api_version).filter(|it| **it != object.api_version)?;
            Some((containers_of(key).last().filter(|_| key.is_custom())?, object, version))
        });
        let moved: Vec<_> = moved.collect();
        let keys = moved.iter().map(|(definition, ..)| definition.clone()).collect();
        let definitions = self.read_cluster_scoped(context, end, selection, &keys)?;
        for (definition, object, version) in moved {
            if definitions
                .get(&definition)
                .is_some_and(|it| it.value["spec"]["conversion"]["strategy"] == "None")
                && let Some(field) = object.value.get_mut("apiVersion")
            {
                *field = version.as_str().into();
                object.api_version.clone_from(version);
            }
        }
        Ok(())
    }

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
        let mut before = read_objects(context, start, selection, &keys)?;
        self.convert(context, end, selection, &mut before, &after)?;
        let deleted = before.keys().filter(|key| after.get(key).is_none_or(Object::is_terminating));
        let last = LastVersions::read([start, end], selection, &deleted.collect())?;
        let mut revert = Revert { changed: BTreeMap::new(), manager: options.manager.clone() };
        let (mut managers, mut has_manager) = (BTreeSet::new(), false);
        for (key, before) in before {
            let after = after.remove(&key).filter(|object| !object.is_terminating());
            let versions = || [Some(&before), after.as_ref()].into_iter().flatten();
            if !versions().any(|object| may_match(selection, object)) {
                continue;
            }
            let concerns = after.as_ref().and_then(|after| revert.concerns(&before, after));
            managers.extend(after.iter().flat_map(|after| field_managers(after, "")));
            has_manager |= concerns == Some(true);
            let reason = match &after {
                _ if !versions().all(|it| it.is_whole) => Some(SkipReason::Unreadable),
                Some(after) if after.api_version != before.api_version => {
                    Some(SkipReason::ApiVersion)
                }
                Some(_) if concerns.is_none() => continue,
                Some(_) if before.helm_status().is_some() => Some(SkipReason::HelmRelease),
                Some(after) => skip_reason(after, self.scope).and(skip_reason(&before, self.scope)),
                None => last
                    .skip_reason(&key, &before, self.scope)
                    .or(revert.manager.as_ref().map(|_| SkipReason::Deleted)),
            };
            if let Some(reason) = reason {
                self.left_out.push((key, reason));
            } else {
                self.objects.insert(key.clone(), before);
                revert.changed.insert(key, after);
            }
        }
        // The objects of users come first, because the plan names only some.
        let mut created =
            Vec::from_iter(after.into_iter().filter(|(_, it)| selection.matches_labels(Some(it))));
        created.sort_by_key(|(_, object)| skip_reason(object, self.scope).is_some());
        self.left_out.extend(created.into_iter().map(|(key, _)| (key, SkipReason::Created)));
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
