//! Restores keys directly into etcd. A key is written only if it is unchanged since planning.

use super::addresses::ensure_reserved;
use super::omissions::{LEASE, REVISIONS};
use super::read::sample_cluster;
use super::report::{Item, Outcome, Report};
use super::text::{plan_title, skipped_text};
use super::write::{KeyWrite, WriteResult, write_keys};
use super::{
    PutBackOptions, build_selection, ensure_all_in_backup, ensure_none_missing, format_object_key,
    is_named, period,
};
use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::inspect::browse::objects::names_built_in_types;
use crate::inspect::browse::open::{BrowseSource, RecordVisitor};
use crate::inspect::browse::period::PeriodEnd;
use crate::inspect::browse::prefix::Subject;
use crate::inspect::browse::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::{count, name_some};
use crate::source::at_rest::is_kms;
use rekindle_browse::undo::{ClusterState, KeyState, UndoSkip, containers_of, is_container};
use rekindle_browse::{
    Entry, KeyFilter, Keyspace, Namespaces, ObjectAction, RestoreScope, Selection, SkipReason,
    printable, skip_reason,
};
use rekindle_k8s::{Decoder, Keys, encryption_key_of};
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

type Entries = BTreeMap<Box<[u8]>, Entry>;

/// The selected keys of the backup.
struct Backup {
    /// The options, with which a suggested command selects the same Kubernetes cluster.
    options: PutBackOptions,
    decoder: Decoder,
    entries: Entries,
    /// A filter that includes the keys.
    key_filter: KeyFilter,
    /// The selection, if the arguments are objects.
    selection: Option<Selection>,
    /// The objects that the selection leaves out.
    skipped: Vec<Item>,
}

fn item_of(write: &KeyWrite<'_>, current: &Entries) -> Item {
    let action = match write.mod_revision {
        0 => ObjectAction::Create,
        _ => ObjectAction::Update(Vec::new()),
    };
    let lease = has_lease(write.state, current).then_some(LEASE);
    Item::new(printable(&write.state.key), action, lease.into_iter().chain([REVISIONS]).collect())
}

/// Whether a key has a lease in the backup or in the cluster. A write would make it permanent.
fn has_lease(state: &KeyState, current: &Entries) -> bool {
    state.entry.lease != 0 || current.get(&state.key).is_some_and(|live| live.lease != 0)
}

pub(super) fn run(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
    end: Option<&PeriodEnd>,
) -> Result<(), Failure> {
    let Backup { options, decoder, entries: mut backup, key_filter, selection, mut skipped } =
        read_selected(context, options, source)?;
    let options = &options;
    if backup.is_empty() {
        return Err(Failure::new(Code::NotFound, "no matching keys found in the backup").remedy(
            options.list_remedy(context).then(", or add --prefix to match keys by prefix"),
        ));
    }
    let live = LiveCluster::connect(context, &options.access.connect)?;
    let mut left: BTreeMap<SkipReason, Vec<String>> = BTreeMap::new();
    let mut after = None;
    if let Some(end) = end {
        let is_in_range = |key: &[u8]| key_filter.matches(key) && !decoder.is_foreign(key);
        let is_selected =
            |key: &[u8]| backup.contains_key(key) || (options.prefix && is_in_range(key));
        let read = |each: &mut RecordVisitor<'_>| end.source.for_each(&key_filter, each);
        let changed = collect_entries(&key_filter, is_selected, read)?;
        for key in changed.keys().filter(|key| !backup.contains_key(*key)) {
            left.entry(SkipReason::Created).or_default().push(printable(key));
        }
        let is_changed =
            |key: &[u8], entry: &Entry| value_of(&changed, key) != entry.value.as_deref();
        if left.is_empty() && !backup.iter().any(|(key, entry)| is_changed(key, entry)) {
            return Err(period::nothing_changed());
        }
        // A key that has changed since the archive's end may have changed in the period.
        backup.retain(|key, entry| end.is_early || is_changed(key, entry));
        after = Some(changed);
    }
    let states = backup.into_iter().map(|(key, entry)| KeyState::new(&decoder, &key, entry));
    let (terminating, backup): (Vec<_>, Vec<_>) = states.partition(KeyState::is_terminating);
    let current = read_current(&live, &decoder, backup.iter().chain(&terminating))?;
    ensure_containers_stay(&decoder, (&backup, &terminating), &current)?;
    let (mut steps, mut doubt) = (plan_writes(&backup, &current), None);
    steps.retain(|KeyWrite { state, .. }| {
        let at_end = after.as_ref().map(|after| value_of(after, &state.key));
        let reason = match at_end {
            _ if has_lease(state, &current) && !options.drop_leases => SkipReason::Lease,
            Some(value) if value == Some(state.value()) => {
                doubt = Some(period::ends_early());
                return false;
            }
            Some(value) if value != value_of(&current, &state.key) => SkipReason::ChangedLater,
            _ => return true,
        };
        left.entry(reason).or_default().push(printable(&state.key));
        false
    });
    let mut named = BTreeSet::new();
    for state in &terminating {
        left.entry(SkipReason::WasTerminating).or_default().push(printable(&state.key));
        let object = selection.as_ref().zip(state.name.as_ref());
        if end.is_none() && object.map_or(!options.prefix, |(all, name)| is_named(all, name)) {
            named.insert(printable(&state.key));
        }
    }
    for (reason, names) in &left {
        skipped.extend(names.iter().map(|name| Item {
            is_named: named.contains(name),
            ..Item::new(name.clone(), ObjectAction::Skip(*reason), Vec::new())
        }));
    }
    let target = live.endpoint();
    let has_objects = backup.iter().chain(&terminating).any(|state| state.name.is_some());
    let prefix = has_objects.then(|| decoder.prefix());
    let plan = plan_title(&target, prefix) + &skipped_text(&left) + &steps_text(&steps, &current);
    let items = steps.iter().map(|step| item_of(step, &current)).chain(skipped).collect();
    let mut report = Report { context, options, target, prefix, items, doubt };
    report.show_plan(&plan)?;
    // An earlier run may have written these Services, and failed to confirm their addresses.
    let is_present = |it: &&KeyState| value_of(&current, &it.key) == Some(it.value());
    let present = backup.iter().filter(|it| it.is_service() && !options.dry_run).filter(is_present);
    let check_present = || ensure_reserved(context, (&live, &decoder), &Vec::from_iter(present));
    if steps.is_empty() {
        return report.finish(check_present());
    }
    if steps.iter().any(|step| step.state.name.is_some()) {
        context.warn(
            "--as raw bypasses the Kubernetes API, so the objects are not validated. If an object's owner now has a new UID, Kubernetes may delete the object",
        );
    }
    check_encryption_keys(context, options, (&live, &decoder), &steps)?;
    let mut result = Ok(());
    if !options.dry_run {
        if !options.yes {
            result = context.confirm(&format!("Keys that will be written: {}.", steps.len()));
        }
        result = result.and_then(|()| apply_writes(&mut report, (&live, &decoder), &steps));
    }
    report.finish(result.and_then(|()| check_present()))
}

fn steps_text(steps: &[KeyWrite<'_>], current: &Entries) -> String {
    if steps.is_empty() {
        return "nothing to restore\n".to_owned();
    }
    let line = |step: &KeyWrite<'_>| {
        let action = if step.mod_revision == 0 { "create" } else { "update" };
        let lease = if has_lease(step.state, current) {
            " (without its lease, so the key will not expire)"
        } else {
            ""
        };
        format!("  {action}  {}{lease}\n", printable(&step.state.key))
    };
    steps.iter().map(line).collect()
}

fn value_of<'a>(entries: &'a Entries, key: &[u8]) -> Option<&'a [u8]> {
    entries.get(key)?.value.as_deref()
}

/// Refuses the values whose encryption key the API server has lost. Without its configuration, and with
/// KMS, that cannot be known, so the user is warned.
fn check_encryption_keys(
    context: &Context,
    options: &PutBackOptions,
    (live, decoder): (&LiveCluster, &Decoder),
    steps: &[KeyWrite<'_>],
) -> Result<(), Failure> {
    let encrypted =
        || steps.iter().map(|it| it.state).filter(|it| encryption_key_of(it.value()).is_some());
    let present = options.kubernetes.present_keys()?;
    let is_known = !Keys::default().has_all(&present);
    let mut cluster = ClusterState::new(decoder.clone().with_keys(present), Vec::new());
    sample_cluster((live, decoder), &mut cluster, encrypted())?;
    let doubtful =
        encrypted().filter(|it| cluster.format_fault(it, None) == Some(UndoSkip::EncryptionKey));
    let is_lost = |state: &&KeyState| {
        is_known && encryption_key_of(state.value()).is_some_and(|key| !is_kms(&key))
    };
    let name = |state: &KeyState| printable(&state.key);
    let lost = Vec::from_iter(doubtful.clone().filter(is_lost).map(name));
    if !lost.is_empty() {
        return Err(Failure::refused(format!(
            "the API server cannot decrypt {}. Every request that lists this resource type would fail",
            name_some(&lost)
        ))
        .remedy(
            "add the old key to the API server's EncryptionConfiguration, and run the command \
             again. Or remove --as raw, so that the API server encrypts the objects again",
        ));
    }
    let names = Vec::from_iter(doubtful.map(name));
    if !names.is_empty() {
        context.warn(format!(
            "no existing object uses the encryption key of {}. If the API server has lost that \
             key, every request that lists this resource type will fail",
            name_some(&names)
        ));
    }
    Ok(())
}

/// Reads the selected keys from the backup.
fn read_selected(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
) -> Result<Backup, Failure> {
    let filter = if options.prefix { KeyFilter::prefix } else { KeyFilter::single };
    let typed = options.what.iter().map(|key| TypedKey::new(key).resolve(&[source], filter));
    let typed: BTreeSet<_> = typed.collect::<Result<_, _>>()?;
    let are_keys = options.prefix || typed.iter().any(|key| key.starts_with(b"/"));
    if are_keys && options.filter.is_set() {
        return Err(Failure::usage(
            "etcd keys cannot be combined with flags that select Kubernetes objects",
        )
        .remedy("remove -n, -A, -l and --kind, or select objects such as `deploy/web -n shop`"));
    }
    if options.prefix && typed.contains(&Vec::new()) {
        return Err(Failure::usage("an empty prefix is not allowed, because it matches every key")
            .remedy("use `rekindle recover` or `rekindle restore` to restore a whole cluster"));
    }
    let key_filter = match options.prefix {
        true => KeyFilter::Prefixes(typed.iter().cloned().collect()),
        false => KeyFilter::Keys(typed.clone()),
    };
    let is_built_in = names_built_in_types(&options.what);
    let may_be_objects = !are_keys && (is_built_in.is_some() || options.what.is_empty());
    let read_objects = || {
        let (decoder, options) = options.resolve(context, source, Subject::Objects)?;
        let Some(selection) = build_selection(&options, source, &decoder)? else { return Ok(None) };
        let mut skipped = Vec::new();
        let entries = read_object_keys(context, &options, source, &selection, &mut skipped)?;
        let (key_filter, selection) = (selection.key_filter(), Some(selection));
        let backup = Backup { options, decoder, entries, key_filter, selection, skipped };
        Ok::<_, Failure>(
            Some(backup).filter(|it| !it.entries.is_empty() || it.options.filter.is_set()),
        )
    };
    // An argument that matches no object may be a key that looks like one, such as job/42.
    let are_objects_first =
        may_be_objects && (options.filter.is_set() || is_built_in == Some(true));
    if are_objects_first && let Some(backup) = read_objects()? {
        return Ok(backup);
    }
    let (decoder, resolved) = options.resolve(context, source, Subject::Keys(&key_filter))?;
    let is_own = |key: &[u8]| !decoder.is_foreign(key);
    let entries = collect_entries(&key_filter, is_own, |each| source.for_each(&key_filter, each))?;
    let exists = |typed: &Vec<u8>| match options.prefix {
        true => entries.keys().any(|key| key.starts_with(typed)),
        false => entries.contains_key(typed.as_slice()),
    };
    if !entries.is_empty() {
        let missing = typed.iter().filter(|typed| !exists(typed));
        ensure_none_missing(
            missing.map(|typed| printable(typed)).collect(),
            &options.list_remedy(context),
        )?;
    } else if may_be_objects
        && !are_objects_first
        && let Some(backup) = read_objects()?
    {
        return Ok(backup);
    }
    let (selection, skipped) = (None, Vec::new());
    Ok(Backup { options: resolved, decoder, entries, key_filter, selection, skipped })
}

/// Reads the current state of the given keys, and of the namespaces that they are in.
fn read_current<'a>(
    live: &LiveCluster,
    decoder: &Decoder,
    backup: impl Iterator<Item = &'a KeyState>,
) -> Result<Entries, Failure> {
    let mut keys = BTreeSet::new();
    for state in backup {
        let namespace = state.name.as_ref().and_then(|name| name.namespace.as_ref());
        keys.extend(
            namespace.map(|it| format!("{}/namespaces/{it}", decoder.prefix()).into_bytes()),
        );
        keys.insert(state.key.to_vec());
    }
    let key_filter = KeyFilter::Keys(keys);
    // A busy cluster may have compacted its revision while the backup was read.
    live.refresh();
    collect_entries(&key_filter, |_| true, |each| live.for_each(&key_filter, each))
}

/// Refuses to write into a namespace or CRD that is terminating, or that is missing and was already
/// terminating in the backup. Kubernetes would delete the objects again.
fn ensure_containers_stay(
    decoder: &Decoder,
    (backup, terminating): (&[KeyState], &[KeyState]),
    current: &Entries,
) -> Result<(), Failure> {
    let needed: BTreeSet<_> =
        backup.iter().flat_map(|it| &it.name).flat_map(containers_of).collect();
    let is_going = |key: &[u8], entry: &Entry| {
        let name = decoder.key(key).filter(|name| needed.contains(name))?;
        decoder.is_terminating(key, entry.value.as_deref()?)?.then_some(name)
    };
    let gone = terminating.iter().filter(|state| !current.contains_key(&state.key));
    let mut gone = gone.filter_map(|state| state.name.clone().filter(is_container));
    let going = || current.iter().find_map(|(key, entry)| is_going(key, entry));
    let Some(name) = gone.next().or_else(going) else { return Ok(()) };
    let undo = ShellCommand::rekindle("undo").input(Input::ARCHIVE);
    let undo = undo.arg(format_object_key(&name)).arg("--include-terminating");
    Err(Failure::refused(format!(
        "{} is terminating in the backup or in the cluster, so Kubernetes would delete the objects again",
        format_object_key(&name)
    ))
    .remedy(advice!("run ", undo.purpose("undo the deletion"), ", or use an earlier restore point")))
}

/// Returns the keys of the selected objects from the backup. Selecting a whole
/// namespace includes the Namespace itself, and skips the same transient objects as the API method.
/// Undecodable objects are still written, byte for byte.
fn read_object_keys(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
    selection: &Selection,
    skipped: &mut Vec<Item>,
) -> Result<Entries, Failure> {
    let key_filter = selection.key_filter();
    let namespace = match &selection.namespaces {
        Namespaces::One(name) if selection.targets.is_empty() => {
            format!("{}/namespaces/{name}", selection.decoder.prefix())
        }
        _ => String::new(),
    };
    let is_selected =
        |key: &[u8]| key == namespace.as_bytes() || selection.match_key(key).is_some();
    let mut backup =
        collect_entries(&key_filter, is_selected, |each| source.for_each(&key_filter, each))?;
    let mut left: BTreeMap<SkipReason, Vec<String>> = BTreeMap::new();
    backup.retain(|key, entry| {
        let Some(named) = selection.match_key(key) else { return true };
        let value = entry.value.as_deref().unwrap_or_default();
        let object = selection.decoder.decode(key, value, entry.mod_revision).ok();
        let why = object.as_ref().filter(|_| selection.targets.is_empty());
        let why = why.and_then(|object| skip_reason(object, RestoreScope::Durable));
        let why = why.filter(|reason| *reason != SkipReason::Unreadable);
        let is_selected = selection.matches_labels(object.as_ref());
        let has_unknown_labels = !is_selected && object.is_none();
        let unreadable = has_unknown_labels.then_some(SkipReason::Unreadable);
        if let Some(reason) = why.filter(|_| is_selected).or(unreadable) {
            skipped.push(Item::new(printable(key), ObjectAction::Skip(reason), Vec::new()));
            left.entry(reason).or_default().push(format_object_key(&named));
        }
        is_selected && why.is_none()
    });
    context.show(&skipped_text(&left));
    let named: Vec<_> = backup.keys().filter_map(|key| selection.match_key(key)).collect();
    ensure_all_in_backup(selection, named.iter(), &options.list_remedy(context))?;
    Ok(backup)
}

/// Collects the keys and values that `read` yields and `is_selected` accepts.
fn collect_entries(
    key_filter: &KeyFilter,
    is_selected: impl Fn(&[u8]) -> bool,
    read: impl FnOnce(&mut RecordVisitor<'_>) -> Result<(), Halt>,
) -> Result<Entries, Failure> {
    let mut keyspace = Keyspace::with_values(key_filter.clone());
    ignore_early_stop(read(&mut |key, kv| {
        if is_selected(kv.key) {
            keyspace.add(key, kv);
        }
        Ok(())
    }))?;
    Ok(keyspace.finish())
}

fn plan_writes<'a>(backup: &'a [KeyState], current: &Entries) -> Vec<KeyWrite<'a>> {
    let differs = |state: &'a KeyState| {
        let live = current.get(&state.key);
        let is_same = live.is_some_and(|live| live.value == state.entry.value);
        (!is_same).then(|| KeyWrite { state, mod_revision: live.map_or(0, |it| it.mod_revision) })
    };
    backup.iter().filter_map(differs).collect()
}

fn apply_writes(
    report: &mut Report<'_>,
    cluster: (&LiveCluster, &Decoder),
    steps: &[KeyWrite<'_>],
) -> Result<(), Failure> {
    let context = report.context;
    let (mut changed, mut taken, mut services) = (Vec::new(), Vec::new(), Vec::new());
    write_keys(cluster, steps, |index, result| {
        let state = steps[index].state;
        let is_written = matches!(result, WriteResult::Written(_));
        report.record(index, if is_written { Outcome::Restored } else { Outcome::Conflict });
        match result {
            WriteResult::Written(_) => services.extend(state.is_service().then_some(state)),
            WriteResult::Conflict => changed.push(printable(&state.key)),
            WriteResult::AddressInUse => taken.push(printable(&state.key)),
        }
    })?;
    let done = steps.len() - changed.len() - taken.len();
    context.info(format!("restored {done} of {}", count(steps.len(), "key")));
    let reserved = ensure_reserved(context, cluster, &services);
    if !taken.is_empty() {
        let message = format!(
            "these keys were not restored, because another object has their IP address or node port: {}",
            name_some(&taken)
        );
        return Err(Failure::new(Code::Failed, message).remedy(
            "choose one:\n  - Delete the object that has the address (for Services, see `kubectl get services -A`). Then run the command again.\n  - Create the Service with another address.",
        ));
    }
    if changed.is_empty() {
        return reserved;
    }
    let message = format!(
        "these keys were not restored, because they were modified after the plan was created:\n  \
         {}",
        changed.join("\n  ")
    );
    Err(Failure::new(Code::Failed, message)
        .remedy("run the command again to create a new plan for the remaining keys"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_only_changed_keys_with_their_mod_revision() {
        let entries = |all: &[(&str, &str, i64)]| {
            let entry = |&(key, value, mod_revision): &(&str, &str, i64)| {
                let value = Some(value.as_bytes().into());
                (key.as_bytes().into(), Entry { mod_revision, value, ..Entry::default() })
            };
            all.iter().map(entry).collect::<Entries>()
        };
        let backup = entries(&[("a", "1", 2), ("b", "1", 3), ("c", "1", 4)]);
        let state =
            |(key, entry): (Box<[u8]>, Entry)| KeyState::new(&Decoder::default(), &key, entry);
        let backup: Vec<_> = backup.into_iter().map(state).collect();
        let steps = plan_writes(&backup, &entries(&[("a", "1", 7), ("b", "2", 8), ("d", "1", 9)]));
        let seen: Vec<_> =
            steps.iter().map(|step| (&step.state.key[..], step.mod_revision)).collect();
        assert_eq!(seen, [(&b"b"[..], 8), (&b"c"[..], 0)]);
    }
}
