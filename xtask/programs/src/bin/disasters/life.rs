//! The life of a cluster: its installation, the ordinary events, and the disasters.

use crate::choices::{Choices, Dice, Disaster, Disk, Event, Interference};
use crate::disaster::{Aftermath, Episode};
use crate::history::LEASE;
use crate::invariants::{Invariant, Violation};
use crate::setup::{IDENTITY, Setup, configure_password};
use crate::world::{DATA_DIR, PASSWORDS, WAIT_TIMEOUT, World, log, poll};
use crate::writer::Writer;
use age::secrecy::ExposeSecret;
use rekindle_client::Compaction;
use std::fs;
use std::sync::atomic::Ordering;

/// Number of writes between two events.
const WRITES: usize = 10;

/// Starts the cluster and its backups, and lets the events and the disasters happen.
pub fn live(setup: &Setup<'_>, choices: &Choices, dice: Dice) -> Result<(), Violation> {
    let (world, deployment) = (setup.world, &choices.deployment);
    let joins_late = choices.life.contains(&Event::MemberAdded);
    let founders = deployment.voters - usize::from(joins_late);
    setup.install(founders);
    let start_agents = |hosts: std::ops::Range<usize>| {
        hosts.filter(|host| deployment.has_agent(*host)).for_each(|host| world.start_agent(host));
    };
    start_agents(0..founders);
    back_up(world, 4 * WRITES)?;
    (founders..deployment.hosts()).for_each(|host| setup.join(host));
    start_agents(founders..deployment.hosts());
    pass_time(setup, &choices.life, dice)?;
    let mut aftermath = Episode::play(world, &choices.disaster)?;
    if let Some(second) = choices.second.as_ref().filter(|_| aftermath == Aftermath::Recovered) {
        log("the second incident");
        pass_time(setup, &second.administration, dice)?;
        aftermath = Episode::play(world, &second.disaster)?;
    }
    if aftermath == Aftermath::DataLost {
        log("no further incident, because the history does not show which keys are left");
        return Ok(());
    }
    choices.comeback.map_or(Ok(()), |comeback| comeback.play(world))
}

fn pass_time(setup: &Setup<'_>, events: &[Event], dice: Dice) -> Result<(), Violation> {
    for event in events {
        log(format!("event: {event:?}"));
        happen(setup, *event, dice)?;
        setup.world.write(0, WRITES);
    }
    Ok(())
}

/// Makes some writes, and waits until the archive has them, if there is one.
pub fn back_up(world: &World, writes: usize) -> Result<crate::history::Tip, Violation> {
    let tip = world.write(0, writes);
    if !world.deployment.has_archive() {
        return Ok(None);
    }
    world.back_up(tip).map(|()| tip).map_err(|why| Invariant::Afterwards.broken(why))
}

fn happen(setup: &Setup<'_>, event: Event, dice: Dice) -> Result<(), Violation> {
    let world = setup.world;
    let archive = world.archive();
    let rekindle = |args: &str| {
        world.rekindle(args).map(drop).map_err(|why| Invariant::Afterwards.broken(why))
    };
    let mut first = Writer::new(world, 0);
    let mut disaster = Disaster::none(world.hosts.len());
    match event {
        // The member has joined already.
        Event::MemberAdded => {}
        Event::Leases => {
            let grant = async |client: &rekindle_client::Client| {
                if !client.lease_ids().await?.contains(&LEASE) {
                    client.lease_grant(LEASE, 86_400).await?;
                }
                Ok(())
            };
            poll(WAIT_TIMEOUT, || first.call(grant)).unwrap();
            world.has_lease.store(true, Ordering::SeqCst);
        }
        Event::Compaction => {
            let compact = || {
                world.write(0, 1);
                first.call(async |client| {
                    client
                        .compact(client.linearizable_revision().await?, Compaction::Finished)
                        .await
                })
            };
            poll(WAIT_TIMEOUT, compact).unwrap();
        }
        Event::Prune => {
            rekindle(&format!("save {archive}"))?;
            rekindle(&format!("archive prune {archive} --keep-last 1 --pitr-window 0 --yes"))?;
        }
        Event::PasswordChanged => {
            let [old, new] = PASSWORDS;
            setup.etcdctl(&format!(
                "--user=root:{old} user passwd root --interactive=false <<END\n{new}\nEND"
            ));
            configure_password(world, 1);
        }
        Event::KeyChanged => {
            let key = age::x25519::Identity::generate();
            rekindle(&format!("archive rekey {archive} --add {} --yes", key.to_public()))?;
            for host in (0..world.hosts.len()).filter(|host| world.is_configured(*host)) {
                fs::write(world.node(host).path(IDENTITY), key.to_string().expose_secret())
                    .unwrap();
            }
        }
        Event::EmptySpool => {
            for host in world.agents() {
                world.kill_agent(host);
                world.node(host).run("rm -rf /var/lib/rekindle/clusters/main/spool");
                world.start_agent(host);
            }
        }
        Event::OldDataDeleted => {
            for host in world.running() {
                world
                    .node(host)
                    .run(&format!("rm -rf {DATA_DIR}.fenced-* {DATA_DIR}/member.fenced-*"));
            }
        }
        Event::BadNetwork => bad_network(world)?,
        Event::MemberReplaced => {
            disaster.hosts[dice.below("replaced", world.deployment.voters)].disk = Disk::Lost;
            Episode::play(world, &disaster)?;
        }
        Event::EarlierRecovery => {
            disaster.hosts.iter_mut().for_each(|faults| faults.disk = Disk::Lost);
            Episode::play(world, &disaster)?;
        }
        Event::EarlierRollback => {
            let line = dice.below("earlier rollback", 20);
            let interference = Some((Interference::Rollback, line));
            Episode::play(world, &Disaster { is_pitr: true, interference, ..disaster })?;
        }
    }
    Ok(())
}

/// Cuts off each member in turn, and then slows one disk. The change log must have no gap.
fn bad_network(world: &World) -> Result<(), Violation> {
    let voters = world.deployment.voters;
    let mut samples = vec![back_up(world, 1)?];
    for host in 0..voters {
        for is_cut_off in [true, false] {
            world.hosts[host].is_cut_off.store(is_cut_off, Ordering::SeqCst);
            world.apply_partition();
            samples
                .push(world.write(if is_cut_off { (host + 1) % voters } else { host }, WRITES / 2));
        }
    }
    world.node(0).run(
        "strace -f -qq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=250000 \
         -p $(cat /run/etcd.pid) >/dev/null 2>&1 & echo $! >/run/strace.pid",
    );
    samples.push(world.write(0, WRITES));
    world.node(0).run("kill $(cat /run/strace.pid)");
    back_up(world, 1)?;
    for tip in samples.into_iter().flatten().filter(|_| world.deployment.has_change_log()) {
        let write = world.history().write(tip).clone();
        let point = format!("{}@{:016x}:{}", world.archive(), write.cluster, write.revision);
        let found = world.tip_in(&point);
        if found != Ok(Some(tip)) {
            return Err(
                Invariant::Afterwards.broken(format!("{point} is not write {tip}: {found:?}"))
            );
        }
    }
    Ok(())
}
