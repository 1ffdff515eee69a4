//! Faults of the recovery procedures. The disaster test must find them without a scenario for any.

use super::bugs::Bug;

/// `tests` has the arguments of `cargo xtask disasters` that select the seeds which can reach a bug.
pub const BUGS: &[Bug] = &[
    Bug {
        name: "a named restore point only restarts the members",
        file: "crates/recovery/src/engine/survey/mod.rs",
        right: "is_some_and(|backup| backup.is_explicit);",
        wrong: "is_some_and(|backup| backup.is_explicit && self.hosts.is_empty());",
        tests: &["--with=GoesBack"],
    },
    Bug {
        name: "members at new addresses are only started",
        file: "crates/recovery/src/engine/real/transport.rs",
        right: "report.has_moved = addresses::has_moved(&report);",
        wrong: "report.has_moved = addresses::has_moved(&report) && report.name.is_empty();",
        tests: &["--with=m0=NewAddress m1=NewAddress", "--without=GoesBack"],
    },
    Bug {
        name: "a recovery succeeds although an alarm rejects all writes",
        file: "crates/recovery/src/acceptance.rs",
        right: "Ok(alarms) if alarms.is_empty() => {",
        wrong: "Ok(alarms) if alarms.len() < 9 => {",
        tests: &["--with=NoSpace", "--with=m1=Intact m2=Intact", "--with=m0=Lost"],
    },
    Bug {
        name: "a host without the configuration cannot take part",
        file: "crates/recovery/src/engine/real/routes.rs",
        right: "    // A search does not find a stopped etcd in every unit",
        wrong: "    if !commands.is_empty() {\n        return commands;\n    }\n    // A search does not find a stopped etcd in every unit",
        tests: &["--with=Kubelet", "--with=m1=Lost", "--without=agents=All"],
    },
    Bug {
        name: "doctor names no recovery command for an outage",
        file: "crates/recovery/src/doctor/checks/verdict.rs",
        right: "remedy![doubt, repair]",
        wrong: "remedy![doubt, finding.remedy.clone(), repair]",
        tests: &["--with=voters=3", "--with=Crashed", "--with=Intact", "--without=Restarts"],
    },
    Bug {
        name: "automatic recovery does not follow a manual recovery",
        file: "crates/recovery/src/engine/execute/history.rs",
        right: "        if is_own && matches!(",
        wrong: "        if !is_own && matches!(",
        tests: &["--with=Automatic", "--with=GoesBack"],
    },
    Bug {
        name: "members that restarted empty count as a quorum",
        file: "crates/recovery/src/engine/plan/choice.rs",
        right: "backup.filter(|backup| backup.revision > best.revision);",
        wrong: "backup.filter(|backup| backup.revision.min(0) > best.revision);",
        tests: &[
            "--with=Static",
            "--with=m0=Lost m1=Lost m2=Lost Restarts",
            "--without=Reconfigure",
            "--without=backup=None",
        ],
    },
    Bug {
        name: "etcd 3.5.16 is expected to add a member while another is down",
        file: "crates/recovery/src/etcd_calls/view.rs",
        right: "    version < Version::new(3, 5, 30)\n",
        wrong: "    version < Version::new(3, 0, 0)\n",
        tests: &[
            "--with=voters=5 etcd-3.5-old",
            "--with=m0=Lost m1=Lost m2=Intact m3=Intact m4=Intact",
        ],
    },
];
