//! Restores keys directly into etcd. A key is written only if it is unchanged since planning.

use super::addresses::ensure_reserved;
use super::omissions::{LEASE, REVISIONS};
use super::read::sample_cluster;
use super::report::{Item, Outcome, Report};
use super::text::skipped_text;
use super::write::{KeyWrite, WriteResult, write_keys};
use super::{
    PutBackOptions, build_selection, ensure_all_in_backup, ensure_none_missing, format_object_key,
    period,
};
use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::inspect::browse::open::{BrowseSource, RecordVisitor};
use crate::inspect::browse::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::{count, name_some};
use rekindle_browse::undo::{ClusterState, KeyState, UndoSkip, containers_of, is_container};
use rekindle_browse::{
    Entry, KeyFilter, Keyspace, Namespaces, ObjectAction, RestoreScope, Selection, SkipReason,
    printable, skip_reason,
};
use rekindle_k8s::{Decoder, encryption_key_of};
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

type Entries = BTreeMap<Box<[u8]>, Entry>;

fn item_of(write: &KeyWrite<'_>) -> Item {
    let action = match write.mod_revision {
        0 => ObjectAction::Create,
        _ => ObjectAction::Update(Vec::new()),
    };
    let lease = (write.state.entry.lease != 0).then_some(LEASE);
    Item::new(printable(&write.state.key), action, lease.into_iter().chain([REVISIONS]).collect())
}

pub(super) fn run(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
    end: Option<&BrowseSource>,
) -> Result<(), Failure> {
    let mut skipped = Vec::new();
    let decoder = options.kubernetes.decoder(source)?;
    let (mut backup, key_filter) =
        read_selected(context, options, (source, &decoder), &mut skipped)?;
    if backup.is_empty() {
        return Err(Failure::new(Code::NotFound, "no matching keys found in the backup").remedy(
            options.list_remedy(context).then(", or add --prefix to match keys by prefix"),
        ));
    }
    let live = LiveCluster::connect(context, &options.access.connect)?;
    let mut left: BTreeMap<SkipReason, Vec<String>> = BTreeMap::new();
    let mut after = None;
    if let Some(end) = end {
        let is_selected =
            |key: &[u8]| backup.contains_key(key) || (options.prefix && key_filter.matches(key));
        let changed =
            collect_entries(&key_filter, is_selected, |each| end.for_each(&key_filter, each))?;
        for key in changed.keys().filter(|key| !backup.contains_key(*key)) {
            left.entry(SkipReason::Created).or_default().push(printable(key));
        }
        backup.retain(|key, entry| value_of(&changed, key) != entry.value.as_deref());
        if backup.is_empty() && left.is_empty() {
            return Err(period::nothing_changed());
        }
        after = Some(changed);
    }
    let states = backup.into_iter().map(|(key, entry)| KeyState::new(&decoder, &key, entry));
    let (terminating, backup): (Vec<_>, Vec<_>) = states.partition(KeyState::is_terminating);
    let current = read_current(&live, &decoder, backup.iter().chain(&terminating))?;
    ensure_containers_stay(&decoder, (&backup, &terminating), &current)?;
    let (steps, conflicts): (Vec<_>, Vec<_>) =
        plan_writes(&backup, &current).into_iter().partition(|write| {
            let key = &write.state.key;
            after.as_ref().is_none_or(|after| value_of(after, key) == value_of(&current, key))
        });
    let terminating = terminating.iter().map(|state| (SkipReason::WasTerminating, state));
    for (reason, state) in
        terminating.chain(conflicts.iter().map(|it| (SkipReason::ChangedLater, it.state)))
    {
        left.entry(reason).or_default().push(printable(&state.key));
    }
    let target = live.endpoint();
    let mut plan = format!("Plan for {target}:\n");
    for (reason, names) in &left {
        skipped.extend(
            names.iter().map(|it| Item::new(it.clone(), ObjectAction::Skip(*reason), Vec::new())),
        );
    }
    plan += &skipped_text(&left);
    for step in &steps {
        let (message, name) =
            (if step.mod_revision == 0 { "create" } else { "update" }, printable(&step.state.key));
        let lease = if step.state.entry.lease == 0 {
            ""
        } else {
            " (without its original lease, so the key will not expire)"
        };
        plan += &format!("  {message}  {name}{lease}\n");
    }
    if steps.is_empty() {
        plan += "nothing to restore\n";
    }
    let items = steps.iter().map(item_of).chain(skipped).collect();
    let mut report = Report { context, options, target, items };
    report.show_plan(&plan)?;
    if steps.is_empty() {
        return report.finish(Ok(()));
    }
    if steps.iter().any(|step| step.state.name.is_some()) {
        context.warn(
            "--as raw bypasses the Kubernetes API, so the objects are not validated. If an object's owner now has a new UID, Kubernetes may delete the object",
        );
    }
    warn_of_encryption_keys(context, options, (&live, &decoder), &steps)?;
    let mut result = Ok(());
    if !options.dry_run {
        if !options.yes {
            result = context.confirm(&format!("Keys that will be written: {}.", steps.len()));
        }
        result = result.and_then(|()| apply_writes(&mut report, (&live, &decoder), &steps));
    }
    report.finish(result)
}

fn value_of<'a>(entries: &'a Entries, key: &[u8]) -> Option<&'a [u8]> {
    entries.get(key)?.value.as_deref()
}

/// Warns of values whose encryption key the API server may have lost.
fn warn_of_encryption_keys(
    context: &Context,
    options: &PutBackOptions,
    (live, decoder): (&LiveCluster, &Decoder),
    steps: &[KeyWrite<'_>],
) -> Result<(), Failure> {
    let encrypted =
        || steps.iter().map(|it| it.state).filter(|it| encryption_key_of(it.value()).is_some());
    let present = Decoder::new(decoder.prefix()).with_keys(options.kubernetes.present_keys()?);
    let mut cluster = ClusterState::new(present, Vec::new());
    sample_cluster((live, decoder), &mut cluster, encrypted())?;
    let doubtful =
        encrypted().filter(|it| cluster.format_fault(it, None) == Some(UndoSkip::EncryptionKey));
    let names: Vec<_> = doubtful.map(|state| printable(&state.key)).collect();
    if !names.is_empty() {
        context.warn(format!(
            "no existing object uses the encryption key of {}. If the API server has lost that \
             key, every request that lists this resource type will fail",
            name_some(&names)
        ));
    }
    Ok(())
}

/// Returns the selected keys from the backup, and a filter that includes them. Adds the objects that
/// are left out to `skipped`.
fn read_selected(
    context: &Context,
    options: &PutBackOptions,
    (source, decoder): (&BrowseSource, &Decoder),
    skipped: &mut Vec<Item>,
) -> Result<(Entries, KeyFilter), Failure> {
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
    if !are_keys && let Some(selection) = build_selection(options, source, decoder)? {
        let objects = read_object_keys(context, options, source, &selection, skipped)?;
        // An argument that matches no object may be a key that looks like one, such as job/42.
        if !objects.is_empty() || options.filter.is_set() {
            return Ok((objects, selection.key_filter()));
        }
    }
    let key_filter = match options.prefix {
        true => KeyFilter::Prefixes(typed.iter().cloned().collect()),
        false => KeyFilter::Keys(typed.clone()),
    };
    let backup = collect_entries(&key_filter, |_| true, |each| source.for_each(&key_filter, each))?;
    let exists = |typed: &Vec<u8>| match options.prefix {
        true => backup.keys().any(|key| key.starts_with(typed)),
        false => backup.contains_key(typed.as_slice()),
    };
    if !backup.is_empty() {
        let missing = typed.iter().filter(|typed| !exists(typed));
        ensure_none_missing(
            missing.map(|typed| printable(typed)).collect(),
            &options.list_remedy(context),
        )?;
    }
    Ok((backup, key_filter))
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
        if let Some(reason) = why.filter(|_| is_selected) {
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
    if let Some(unchecked) = ensure_reserved(context, cluster, &services)? {
        context.warn(unchecked);
    }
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
        return Ok(());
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
