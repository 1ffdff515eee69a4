//! Restores keys directly into etcd. Each key has its own transaction, which succeeds only if the
//! key is unchanged since planning.

use super::omissions::{LEASE, REVISIONS};
use super::report::{Item, Outcome, Report};
use super::{
    PutBackOptions, build_selection, ensure_all_in_backup, ensure_none_missing, format_object_key,
    skipped_text,
};
use crate::access::cluster::{connect, explain};
use crate::browse::halt::{Halt, ignore_early_stop};
use crate::browse::live::LiveCluster;
use crate::browse::open::{BrowseSource, RecordVisitor};
use crate::browse::render::key_bytes;
use crate::context::Context;
use crate::error::Failure;
use rekindle_browse::{
    Entry, KeyFilter, Keyspace, Namespaces, ObjectAction, RestoreScope, Selection, SkipReason,
    printable, skip_reason,
};
use rekindle_client::{Client, Compare, CompareIs, Op, Put, Txn};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

type Entries = BTreeMap<Box<[u8]>, Entry>;

/// A key to write.
struct KeyWrite {
    key: Box<[u8]>,
    backup_entry: Entry,
    /// The key's modification revision at planning time, or 0 if it was missing.
    mod_revision: i64,
}

impl KeyWrite {
    fn item(&self) -> Item {
        let action = match self.mod_revision {
            0 => ObjectAction::Create,
            _ => ObjectAction::Update(Vec::new()),
        };
        let lease = (self.backup_entry.lease != 0).then_some(LEASE);
        Item::new(printable(&self.key), action, lease.into_iter().chain([REVISIONS]).collect())
    }
}

pub(super) fn run(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
) -> Result<(), Failure> {
    let mut skipped = Vec::new();
    let (backup, current) = read_selected(context, options, source, &mut skipped)?;
    if backup.is_empty() {
        return Err(Failure::new(Code::NotFound, "no matching keys found in the backup").remedy(
            options.list_remedy(context).then(", or add --prefix to match keys by prefix"),
        ));
    }
    let steps = plan_writes(backup, &current);
    let client = crate::access::discovery::single_cluster_client(
        context,
        connect(context, &options.access.connect)?.client,
    );
    let client = context.calls()?.wait(client)?.disconnected();
    let target = client.members().first().map(|member| member.endpoint().to_string());
    let mut plan = target.as_ref().map(|it| format!("Plan for {it}:\n")).unwrap_or_default();
    for step in &steps {
        let (message, name) =
            (if step.mod_revision == 0 { "create" } else { "update" }, printable(&step.key));
        let lease = if step.backup_entry.lease == 0 {
            ""
        } else {
            " (without its original lease, so the key will not expire)"
        };
        plan += &format!("  {message}  {name}{lease}\n");
    }
    if steps.is_empty() {
        plan += "nothing to restore\n";
    }
    let items = steps.iter().map(KeyWrite::item).chain(skipped).collect();
    let mut report = Report { context, options, target: target.unwrap_or_default(), items };
    report.show_plan(&plan)?;
    if steps.is_empty() {
        return report.finish(Ok(()));
    }
    let decoder = options.kubernetes.decoder()?;
    if steps.iter().any(|step| decoder.key(&step.key).is_some()) {
        context.warn(
            "--as raw bypasses the Kubernetes API: the objects are not validated, \
                   and their owner references keep the old UIDs",
        );
    }
    let mut result = Ok(());
    if !options.dry_run {
        if !options.yes {
            result = context.confirm(&format!("Keys that will be written: {}.", steps.len()));
        }
        result = result.and_then(|()| apply_writes(&mut report, &client, &steps));
    }
    report.finish(result)
}

/// Returns the selected keys from the backup and from the running cluster. Adds the objects that
/// are left out to `skipped`.
fn read_selected(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
    skipped: &mut Vec<Item>,
) -> Result<(Entries, Entries), Failure> {
    let typed: BTreeSet<Vec<u8>> = options.what.iter().map(|key| key_bytes(key).to_vec()).collect();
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
    if !are_keys && let Some(selection) = build_selection(options, source)? {
        let objects = read_object_keys(context, options, source, &selection, skipped)?;
        // An argument that matches no object may be a key that looks like one, such as job/42.
        if !objects.0.is_empty() || options.filter.is_set() {
            return Ok(objects);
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
    let current = read_current(context, options, &backup)?;
    Ok((backup, current))
}

/// Reads the current state of the keys in `backup` from the cluster.
fn read_current(
    context: &Context,
    options: &PutBackOptions,
    backup: &Entries,
) -> Result<Entries, Failure> {
    let key_filter = KeyFilter::Keys(backup.keys().map(|key| key.to_vec()).collect());
    let live = LiveCluster::connect(context, &options.access.connect)?;
    collect_entries(&key_filter, |_| true, |each| live.for_each(&key_filter, each))
}

/// Returns the keys of the selected objects from the backup and the cluster. Selecting a whole
/// namespace includes the Namespace itself, and skips the same transient objects as the API method.
/// Undecodable objects are still written, byte for byte.
fn read_object_keys(
    context: &Context,
    options: &PutBackOptions,
    source: &BrowseSource,
    selection: &Selection,
    skipped: &mut Vec<Item>,
) -> Result<(Entries, Entries), Failure> {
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
    let current = read_current(context, options, &backup)?;
    Ok((backup, current))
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

fn plan_writes(backup: Entries, current: &Entries) -> Vec<KeyWrite> {
    let differs = |(key, backup): (Box<[u8]>, Entry)| {
        let live = current.get(&key);
        let is_same = live.is_some_and(|live| live.value == backup.value);
        let seen = live.map_or(0, |live| live.mod_revision);
        (!is_same).then_some(KeyWrite { key, backup_entry: backup, mod_revision: seen })
    };
    backup.into_iter().filter_map(differs).collect()
}

fn apply_writes(
    report: &mut Report<'_>,
    client: &Client,
    steps: &[KeyWrite],
) -> Result<(), Failure> {
    let context = report.context;
    let calls = context.calls()?;
    let (mut done, mut changed) = (0, Vec::new());
    for (index, KeyWrite { key, backup_entry: backup, mod_revision: seen }) in
        steps.iter().enumerate()
    {
        let value = backup.value.as_deref().unwrap_or_default().to_vec();
        let unchanged = Compare::mod_revision(key.to_vec(), CompareIs::Equal, *seen);
        let txn = Txn::new().when(unchanged).then(Op::Put(Put::new(key.to_vec(), value)));
        let written = calls.wait(async { client.txn(txn).await.map_err(explain) });
        let progress_note = format!(
            "restored {done} of {} keys; run the command again to restore the rest",
            steps.len()
        );
        let written = written.map_err(|failure| match failure.code {
            Code::Interrupted => {
                Failure::new(Code::Interrupted, format!("interrupted: {progress_note}"))
            }
            _ => failure.append(&progress_note),
        })?;
        if written.succeeded {
            report.record(index, Outcome::Restored);
            done += 1;
        } else {
            report.record(index, Outcome::Conflict);
            changed.push(printable(key));
        }
    }
    context.info(format!("restored {done} of {} keys", steps.len()));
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
        let steps = plan_writes(backup, &entries(&[("a", "1", 7), ("b", "2", 8), ("d", "1", 9)]));
        let seen: Vec<_> = steps.iter().map(|step| (&step.key[..], step.mod_revision)).collect();
        assert_eq!(seen, [(&b"b"[..], 8), (&b"c"[..], 0)]);
    }
}
