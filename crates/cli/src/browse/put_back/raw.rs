//! Restores keys directly into etcd. Each key has its own transaction, which succeeds only if the
//! key is unchanged since planning.

use super::super::live::Live;
use super::super::open::{Hear, Opened};
use super::super::shown::key_bytes;
use super::{
    PutBackArgs, check_all_are_there, check_none_is_missing, left_text, say, selection, shown,
};
use crate::connect::{connect, explain};
use crate::failure::{Code, Failure};
use crate::output::{self, Halt, until_enough};
use crate::terminal::{Calls, confirm, stop_flag};
use rekindle_browse::{
    Entry, Extent, Keyspace, Namespaces, Reason, Selection, Wanted, left_out, printable,
};
use rekindle_client::{Client, Compare, CompareIs, Op, Put, Txn};
use std::collections::{BTreeMap, BTreeSet};

type Entries = BTreeMap<Box<[u8]>, Entry>;

/// A key to write.
struct Step {
    key: Box<[u8]>,
    then: Entry,
    /// The key's modification revision at planning time, or 0 if it was missing.
    seen: i64,
}

pub(super) fn run(args: &PutBackArgs, source: &Opened) -> Result<(), Failure> {
    let (then, now) = read(args, source)?;
    if then.is_empty() {
        return Err(Failure::new(Code::NotFound, "no matching keys found in the backup").remedy(
            "list the keys with `rekindle keys`, or add --prefix to match keys by prefix",
        ));
    }
    let steps = plan(then, &now);
    let client = crate::discovery::one_cluster(connect(&args.reach.connect)?.client);
    let client = Calls::new(stop_flag()?)?.wait(client)?.disconnected();
    let mut plan = match client.members().first() {
        Some(member) => format!("Plan for {}:\n", member.endpoint()),
        None => String::new(),
    };
    for step in &steps {
        let (what, name) = (if step.seen == 0 { "create" } else { "update" }, printable(&step.key));
        let lease = if step.then.lease == 0 {
            ""
        } else {
            " (without its original lease, so the key will not expire)"
        };
        plan += &format!("  {what}  {name}{lease}\n");
    }
    if steps.is_empty() {
        plan += "nothing to restore\n";
    }
    if args.dry_run {
        output::print(&plan)?;
    } else {
        eprint!("{plan}");
    }
    if steps.is_empty() {
        return Ok(());
    }
    let decoder = args.kubernetes.decoder()?;
    if steps.iter().any(|step| decoder.key(&step.key).is_some()) {
        eprintln!(
            "warning: --as raw bypasses the Kubernetes API: the objects are not validated, \
                   and their owner references keep the old UIDs"
        );
    }
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        confirm(&format!("Keys that will be written: {}.", steps.len()))?;
    }
    write(&client, &steps)
}

/// Returns the selected keys from the backup and from the running cluster.
fn read(args: &PutBackArgs, source: &Opened) -> Result<(Entries, Entries), Failure> {
    let typed: BTreeSet<Vec<u8>> = args.what.iter().map(|key| key_bytes(key).to_vec()).collect();
    let are_keys = args.prefix || typed.iter().any(|key| key.starts_with(b"/"));
    if are_keys && args.choice.is_made() {
        return Err(Failure::usage(
            "etcd keys cannot be combined with flags that select Kubernetes objects",
        )
        .remedy("remove -n, -A, -l and --kind, or select objects such as `deploy/web -n shop`"));
    }
    if args.prefix && typed.contains(&Vec::new()) {
        return Err(Failure::usage("an empty prefix is not allowed, because it matches every key")
            .remedy("use `rekindle recover` or `rekindle restore` to restore a whole cluster"));
    }
    if !are_keys && let Some(selection) = selection(args, source)? {
        let objects = of_objects(args, source, &selection)?;
        // An argument that matches no object may be a key that looks like one, such as job/42.
        if !objects.0.is_empty() || args.choice.is_made() {
            return Ok(objects);
        }
    }
    let wanted = match args.prefix {
        true => Wanted::Below(typed.iter().cloned().collect()),
        false => Wanted::Keys(typed.clone()),
    };
    let then = all_of(&wanted, |_| true, |each| source.each(&wanted, each))?;
    let is_there = |typed: &Vec<u8>| match args.prefix {
        true => then.keys().any(|key| key.starts_with(typed)),
        false => then.contains_key(typed.as_slice()),
    };
    if !then.is_empty() {
        let missing = typed.iter().filter(|typed| !is_there(typed));
        check_none_is_missing(missing.map(|typed| printable(typed)).collect())?;
    }
    let now = as_it_is(args, &then)?;
    Ok((then, now))
}

/// Reads the current state of the keys in `then` from the cluster.
fn as_it_is(args: &PutBackArgs, then: &Entries) -> Result<Entries, Failure> {
    let wanted = Wanted::Keys(then.keys().map(|key| key.to_vec()).collect());
    let live = Live::connect(&args.reach.connect)?;
    all_of(&wanted, |_| true, |each| live.each(&wanted, each))
}

/// Returns the keys of the selected objects from the backup and the cluster. Selecting a whole
/// namespace includes the Namespace itself, and skips the same transient objects as the API method.
/// Undecodable objects are still written, byte for byte.
fn of_objects(
    args: &PutBackArgs,
    source: &Opened,
    selection: &Selection,
) -> Result<(Entries, Entries), Failure> {
    let wanted = selection.wanted();
    let namespace = match &selection.namespaces {
        Namespaces::One(name) if selection.targets.is_empty() => {
            format!("{}/namespaces/{name}", selection.decoder.prefix())
        }
        _ => String::new(),
    };
    let is_meant = |key: &[u8]| key == namespace.as_bytes() || selection.key(key).is_some();
    let mut then = all_of(&wanted, is_meant, |each| source.each(&wanted, each))?;
    let mut left: BTreeMap<Reason, Vec<String>> = BTreeMap::new();
    then.retain(|key, entry| {
        let Some(named) = selection.key(key) else { return true };
        let value = entry.value.as_deref().unwrap_or_default();
        let object = selection.decoder.decode(key, value, entry.mod_revision).ok();
        let why = object.as_ref().filter(|_| selection.targets.is_empty());
        let why = why.and_then(|object| left_out(object, Extent::Lasting));
        let why = why.filter(|reason| *reason != Reason::Unreadable);
        let is_meant = selection.has(object.as_ref());
        if let Some(reason) = why.filter(|_| is_meant) {
            left.entry(reason).or_default().push(shown(&named));
        }
        is_meant && why.is_none()
    });
    eprint!("{}", left_text(&left));
    let named: Vec<_> = then.keys().filter_map(|key| selection.key(key)).collect();
    check_all_are_there(selection, named.iter())?;
    let now = as_it_is(args, &then)?;
    Ok((then, now))
}

/// Collects the keys and values that `read` yields and `is_meant` accepts.
fn all_of(
    wanted: &Wanted,
    is_meant: impl Fn(&[u8]) -> bool,
    read: impl FnOnce(&mut Hear<'_>) -> Result<(), Halt>,
) -> Result<Entries, Failure> {
    let mut keyspace = Keyspace::with_values(wanted.clone());
    until_enough(read(&mut |key, kv| {
        if is_meant(kv.key) {
            keyspace.add(key, kv);
        }
        Ok(())
    }))?;
    Ok(keyspace.finish())
}

fn plan(then: Entries, now: &Entries) -> Vec<Step> {
    let differs = |(key, then): (Box<[u8]>, Entry)| {
        let live = now.get(&key);
        let is_same = live.is_some_and(|live| live.value == then.value);
        let seen = live.map_or(0, |live| live.mod_revision);
        (!is_same).then_some(Step { key, then, seen })
    };
    then.into_iter().filter_map(differs).collect()
}

fn write(client: &Client, steps: &[Step]) -> Result<(), Failure> {
    let calls = Calls::new(stop_flag()?)?;
    let (mut done, mut changed) = (0, Vec::new());
    for Step { key, then, seen } in steps {
        let value = then.value.as_deref().unwrap_or_default().to_vec();
        let unchanged = Compare::mod_revision(key.to_vec(), CompareIs::Equal, *seen);
        let txn = Txn::new().when(unchanged).then(Op::Put(Put::new(key.to_vec(), value)));
        let written = calls.wait(async { client.txn(txn).await.map_err(explain) });
        let so_far = format!(
            "restored {done} of {} keys; run the command again to restore the rest",
            steps.len()
        );
        let written = written.map_err(|failure| match failure.code {
            Code::Interrupted => Failure::new(Code::Interrupted, format!("interrupted: {so_far}")),
            _ => failure.and(&so_far),
        })?;
        if written.succeeded {
            say(&printable(key));
            done += 1;
        } else {
            changed.push(printable(key));
        }
    }
    eprintln!("restored {done} of {} keys", steps.len());
    if changed.is_empty() {
        return Ok(());
    }
    let what = format!(
        "these keys were not restored, because they were modified after the plan was created:\n  \
         {}",
        changed.join("\n  ")
    );
    Err(Failure::new(Code::Failed, what)
        .remedy("run the command again to create a new plan for the remaining keys"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_is_written_where_it_was_seen() {
        let entries = |all: &[(&str, &str, i64)]| {
            let entry = |&(key, value, mod_revision): &(&str, &str, i64)| {
                let value = Some(value.as_bytes().into());
                (key.as_bytes().into(), Entry { mod_revision, value, ..Entry::default() })
            };
            all.iter().map(entry).collect::<Entries>()
        };
        let then = entries(&[("a", "1", 2), ("b", "1", 3), ("c", "1", 4)]);
        let steps = plan(then, &entries(&[("a", "1", 7), ("b", "2", 8), ("d", "1", 9)]));
        let seen: Vec<_> = steps.iter().map(|step| (&step.key[..], step.seen)).collect();
        assert_eq!(seen, [(&b"b"[..], 8), (&b"c"[..], 0)]);
    }
}
