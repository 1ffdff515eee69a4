//! Fixed scenarios, each for a fault that few seeds reach.

#![cfg(test)]

use super::administrator::{Administrator, words};
use super::model::Model;
use super::world::Mishap;
use crate::engine::plan::{Claim, Reason};
use parking_lot::Mutex;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice::Advice;
use std::time::Duration;

/// The models of some seeds that have an archive and three or more members.
fn clusters() -> impl Iterator<Item = Mutex<Model>> {
    let models = (1..40).map(|seed| Mutex::new(Model::new(seed)));
    let models = models.inspect(|model| model.lock().set_up());
    models.filter(|model| {
        let model = model.lock();
        model.archive.is_some() && model.data(2).members.len() > 2
    })
}

/// Runs a command, which must break no invariant.
fn run(model: &Mutex<Model>, here: usize, line: &str) -> Result<(), Failure> {
    let result = Administrator::new(model).run(&(here, words(line)), None);
    let model = model.lock();
    assert!(
        model.fault.is_none(),
        "{:?}
{}",
        model.fault,
        model.story.join(
            "
"
        )
    );
    result
}

fn succeeds(model: &Mutex<Model>, here: usize, line: &str) -> bool {
    run(model, here, line).is_ok()
}

fn assert_refused(model: &Mutex<Model>, here: usize, line: &str, reason: Reason) {
    assert!(!succeeds(model, here, line), "{line}");
    let model = model.lock();
    assert!(model.told.objects(reason), "{reason:?}\n{}", model.story.join("\n"));
}

/// Like [`clusters`], with the members' machines.
fn clusters_with_members() -> impl Iterator<Item = (Mutex<Model>, Vec<usize>)> {
    clusters().map(|model| {
        let members = model.lock().select(|it| it.is_running && !it.is_unrelated);
        (model, members)
    })
}

fn crash(model: &mut Model, members: &[usize]) {
    for at in members {
        (model.machines[*at].is_running, model.machines[*at].is_enabled) = (false, false);
    }
    model.settle();
}

/// The data of a running member is read after the cluster's revision, so it may seem to be ahead.
#[test]
fn a_stale_list_in_a_running_member_does_not_overrule_the_cluster() {
    for model in clusters() {
        model.lock().has_stale_lists = true;
        assert!(succeeds(&model, 2, "recover archive@0 --all-members --allow-healthy-cluster"));
    }
}

/// The archive and the data of a stopped member list the old addresses.
#[test]
fn running_members_at_new_addresses_need_no_exclusion() {
    for (model, stops) in clusters().zip([false, true].into_iter().cycle()) {
        let first = model.lock().machines.len();
        while !model.lock().renumber() {}
        if stops {
            model.lock().damage(first, 6, 0);
        }
        let hosts = (first + 1..model.lock().machines.len()).map(|at| format!(",h{at}"));
        let line = format!("recover --all-members --host=here{}", String::from_iter(hosts));
        assert_refused(&model, first, &line, Reason::AddressesChanged);
        let line = format!("{line} --from=m{first}");
        assert!(succeeds(&model, first, &line), "{}", model.lock().story.join("\n"));
    }
}

#[test]
fn a_rollback_does_not_give_up_writes_that_only_the_archive_has() {
    for model in clusters() {
        let restore = "recover archive@0 --all-members --allow-healthy-cluster --resume=recover-7";
        assert!(succeeds(&model, 2, restore));
        {
            let mut model = model.lock();
            model.write();
            model.back_up();
            for at in model.select(|it| it.is_running && !it.is_unrelated) {
                model.damage(at, 0, 0);
                model.machines[at].is_enabled = false;
            }
            model.settle();
            model.accept_destruction();
        }
        succeeds(&model, 2, "recover --resume=recover-7 --rollback");
    }
}

#[test]
fn members_with_different_revisions_at_one_index_are_not_started() {
    for (model, members) in clusters_with_members() {
        model.lock().machines[3].data.as_mut().unwrap().has_skipped = true;
        crash(&mut model.lock(), &members);
        assert_refused(&model, 2, "recover --all-members", Reason::StoppedMembersDiverged);
        assert!(succeeds(&model, 2, "recover --all-members --from=m2"));
    }
}

/// The archive lists the members of its last backup.
#[test]
fn a_stalled_cluster_that_has_grown_since_its_backup_is_not_stopped() {
    for (model, members) in clusters_with_members() {
        {
            let mut model = model.lock();
            model.archive.iter_mut().flatten().for_each(|point| point.members.truncate(2));
            crash(&mut model, &[2]);
            model.machines[2].data = None;
            members.iter().for_each(|at| model.machines[*at].stalled_until = Duration::MAX);
        }
        assert_refused(&model, 3, "recover --all-members", Reason::ServiceUnknown);
    }
}

#[test]
fn a_member_with_an_unreadable_disk_joins_no_other_cluster() {
    for (model, _) in clusters_with_members() {
        crash(&mut model.lock(), &[2]);
        model.lock().machines[2].is_unreadable = true;
        assert_refused(&model, 2, "replace --endpoints=h1", Reason::ForeignCluster);
    }
}

#[test]
fn the_plan_for_a_chosen_member_states_what_only_the_archive_has() {
    for (model, members) in clusters_with_members() {
        model.lock().revert(&members);
        model.lock().settle();
        (0..20).for_each(|_| model.lock().write());
        assert!(succeeds(&model, 2, "recover --all-members --from=m2 --allow-healthy-cluster"));
    }
}

#[test]
fn a_rollback_without_old_data_states_its_loss() {
    for (model, members) in clusters_with_members() {
        crash(&mut model.lock(), &members);
        members.iter().for_each(|at| model.lock().machines[*at].data = None);
        assert!(succeeds(&model, 2, "recover --all-members --resume=recover-7"));
        model.lock().write();
        assert!(succeeds(
            &model,
            2,
            "recover --resume=recover-7 --rollback --allow-healthy-cluster"
        ));
        let model = model.lock();
        let is_stated = model.told.claims.iter().any(|it| matches!(it, Claim::UncomparedRollback));
        assert!(is_stated, "{}", model.story.join("\n"));
    }
}

#[test]
fn the_backup_is_a_choice_if_the_members_have_different_writes() {
    for (model, members) in clusters_with_members() {
        {
            let mut model = model.lock();
            crash(&mut model, &members);
            (model.machines[2].data, model.machines[2].initial_cluster) = (None, vec![2]);
            model.start_step(2, false);
            model.settle();
            model.machines[2].data.as_mut().unwrap().cluster = model.data(3).cluster;
            (0..20).for_each(|_| model.write());
            crash(&mut model, &[2]);
        }
        let failure = run(&model, 3, "recover --all-members").unwrap_err();
        let mut arguments =
            failure.remedy.iter().flat_map(Advice::suggestions).flat_map(|it| &it.argv);
        assert!(arguments.any(|it| it.text() == "--from=backup"), "{failure}");
    }
}

#[test]
fn the_data_of_a_source_that_dies_during_its_restore_is_not_lost() {
    let mut kept = 0;
    for (model, members) in clusters_with_members() {
        let newest = {
            let mut model = model.lock();
            model.has_capture = false;
            model.write();
            crash(&mut model, &members);
            members.iter().filter(|at| **at != 3).for_each(|at| model.machines[*at].data = None);
            model.data(3).writes.clone()
        };
        for changes in 1..=2 * members.len() {
            let model = Mutex::new(model.lock().clone());
            let mishap = Some((changes, Mishap::HostDies));
            let _ = Administrator::new(&model).run(&(2, words("recover --all-members")), mishap);
            let has_copy = model.lock().machines[2].current_copies().next().is_some();
            if has_copy && model.lock().machines[3].is_gone {
                kept += 1;
                let is_recovered = succeeds(&model, 2, "recover --all-members --exclude-member=m3");
                let model = model.lock();
                let has_all = is_recovered && model.data(2).writes.starts_with(&newest);
                assert!(has_all, "{}", model.story.join("\n"));
            }
        }
    }
    assert!(kept > 0);
}
