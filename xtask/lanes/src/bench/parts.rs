//! The parts of the benchmark. Each runs on its own, and has its own sections of the page.

use anyhow::Result;

use super::report::{self, Finding, Section};
use super::{
    Bench, cost, dashboard, distant, follow, full_size, hash_checks, importing, levels, long_log,
};
use super::{many_clusters, minutes, requests, resident, salvage, undo, week};

/// Receives the rows of a part as they are measured.
pub type Found<'a> = &'a mut dyn FnMut(Finding);

pub struct Part {
    /// The value of `--only`.
    pub name: &'static str,
    pub sections: &'static [Section],
    /// The programs in `xtask/programs` that the part runs.
    pub programs: &'static [&'static str],
    pub run: fn(&Bench<'_>, Found<'_>) -> Result<()>,
}

/// The part that compares single commands with etcd's tools.
pub const COMMANDS: &str = "commands";

/// All parts, in the order of the page.
pub const PARTS: &[Part] = &[
    Part {
        name: COMMANDS,
        sections: &[
            report::COMPARED,
            report::ALONE,
            report::MEMORY,
            report::SIZES,
            report::EXPLAINED,
        ],
        programs: &["fill", "limits", "drain", "churn", "a_log", "many_bases", "changes"],
        run: |bench, found| bench.commands(found),
    },
    Part {
        name: "scaling",
        sections: &[report::SCALING],
        programs: &["fill"],
        run: |bench, found| bench.scaling(found),
    },
    Part {
        name: "long log",
        sections: &[long_log::SECTION],
        programs: &["fill", "limits", "a_log"],
        run: |bench, found| bench.long_log(found),
    },
    Part {
        name: "long import",
        sections: &[importing::SECTION],
        programs: &["fill", "changes"],
        run: |bench, found| bench.long_import(found),
    },
    Part {
        name: "capture load",
        sections: &[follow::UNDER_LOAD],
        programs: &["puts", "drain_watch"],
        run: |bench, found| bench.under_load(found),
    },
    Part {
        name: "catch-up",
        sections: &[follow::CATCH_UP],
        programs: &["puts", "drain", "limits"],
        run: |bench, found| bench.catch_up(found),
    },
    Part {
        name: "write latency",
        sections: &[cost::LATENCY],
        programs: &["fill", "puts", "drain"],
        run: |bench, found| {
            bench.cost()?.into_iter().for_each(found);
            Ok(())
        },
    },
    Part {
        name: "data loss",
        sections: &[follow::OTHER],
        programs: &["puts"],
        run: |bench, found| bench.loss_takeover_and_lag(found),
    },
    Part {
        name: "log size",
        sections: &[follow::LOG_SIZE],
        programs: &["kubernetes", "a_log"],
        run: |bench, found| bench.kubernetes_log().map(found),
    },
    Part {
        name: week::NAME,
        sections: &[week::SECTION],
        programs: &["kubernetes", "a_log"],
        run: |bench, found| bench.week(found),
    },
    Part {
        name: distant::NAME,
        sections: &[distant::SECTION],
        programs: &["fill"],
        run: |bench, found| bench.distant(found),
    },
    Part {
        name: "many clusters",
        sections: &[many_clusters::SECTION],
        programs: &[],
        run: |bench, found| bench.many_clusters().map(found),
    },
    Part {
        name: "dashboard",
        sections: &[dashboard::SECTION],
        programs: &["fleet"],
        run: |bench, found| bench.dashboard(found),
    },
    Part {
        name: full_size::NAME,
        sections: &[full_size::SECTION],
        programs: &["fill"],
        run: |bench, found| bench.full_size(bench.size(), found),
    },
    Part {
        name: "hash checks",
        sections: &[hash_checks::SECTION],
        programs: &[],
        run: |bench, found| bench.hash_checks(bench.size(), found),
    },
    Part {
        name: "S3 requests",
        sections: &[requests::SECTION],
        programs: &[],
        run: |bench, found| {
            bench.s3_requests()?.into_iter().for_each(found);
            Ok(())
        },
    },
    Part {
        name: "capture memory",
        sections: &[resident::SECTION],
        programs: &[],
        run: |bench, found| {
            let mut sizes = resident::TRANSACTION_SIZES.into_iter();
            sizes.try_for_each(|puts| bench.resident_memory(puts).map(&mut *found))
        },
    },
    Part {
        name: salvage::NAME,
        sections: &[salvage::SECTION],
        programs: &["fill"],
        run: |bench, found| bench.salvage(bench.size(), found),
    },
    Part {
        name: undo::NAME,
        sections: &[undo::SECTION],
        programs: &["kubernetes", "a_log"],
        run: |bench, found| bench.undo(found),
    },
    Part {
        name: "archive size",
        sections: &[minutes::SECTION],
        programs: &["kubernetes", "levels"],
        run: |bench, found| bench.minutes(found),
    },
    Part {
        name: "compression",
        sections: &[levels::SECTION],
        programs: &["fill", "kubernetes", "levels"],
        run: |bench, found| bench.levels(found),
    },
];
