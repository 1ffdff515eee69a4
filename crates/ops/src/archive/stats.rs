//! `rekindle archive stats`: reports an archive's contents and storage use.

use crate::access::archive::open_archive;
use crate::access::key_files::unlock;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::runtime::text::group_digits;
use crate::runtime::time::now;
use rekindle_archive::format::ObjectKind;
use rekindle_archive::{AgeUsage, KindUsage, Stats, stats};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use serde::Serialize;

/// The options of `rekindle archive stats`.
#[derive(Clone, Debug, clap::Args)]
pub struct StatsOptions {
    /// Archive directory or URL.
    pub archive: String,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Measures the archive. The status is an error if an object is unreadable.
pub fn run(context: &Context, options: &StatsOptions) -> Result<Outcome, Failure> {
    let stats = stats(
        &unlock(
            context,
            open_archive(context, &options.archive, &options.store.with_read_cache())?,
            &options.keys,
        )?,
        now(),
    )?;
    let status = match stats.unreadable {
        0 => Ok(()),
        count => {
            let message = format!("cannot read {} in the archive", text::count(count, "object"));
            Err(Failure::new(Code::BadData, message).remedy(advice!(
                "run ",
                suggest::verify_archive(),
                " to list the unreadable objects and the affected restore points"
            )))
        }
    };
    Ok(Outcome::new(&StatsReport(&stats), status))
}

/// Returns `large / small`, or `None` if `small` is 0.
fn ratio(large: u64, small: u64) -> Option<f64> {
    (small > 0).then(|| large as f64 / small as f64)
}

/// The contents and storage use of an archive.
struct StatsReport<'a>(&'a Stats);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatsJson {
    stored: u64,
    logical: u64,
    dead: u64,
    bases_size: u64,
    compression: Option<f64>,
    sharing: Option<f64>,
    saved: Option<f64>,
    unreadable: u64,
    kinds: Vec<KindJson>,
    ages: Vec<AgeJson>,
}

#[derive(Serialize)]
struct KindJson {
    kind: String,
    objects: u64,
    stored: u64,
    logical: u64,
    dead: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AgeJson {
    days_max: Option<u32>,
    bases: u64,
    bases_size: u64,
    stored: u64,
}

fn stats_json(stats: &Stats) -> StatsJson {
    let data = stats.kinds.iter().filter(|kind| kind.logical > 0).map(|kind| kind.stored).sum();
    StatsJson {
        stored: stats.stored(),
        logical: stats.logical(),
        dead: stats.dead(),
        bases_size: stats.bases_bytes,
        compression: ratio(stats.logical(), data),
        sharing: ratio(stats.bases_bytes, stats.logical()),
        saved: ratio(stats.bases_bytes, stats.stored()),
        unreadable: stats.unreadable,
        kinds: stats.kinds.iter().map(kind_json).collect(),
        ages: stats.ages.iter().map(age_json).collect(),
    }
}

impl Report for StatsReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("stored", "Stored bytes"),
        ("logical", "Record bytes"),
        ("dead", "Dead bytes"),
        ("basesSize", "Bytes of all bases"),
        ("compression", "Compression"),
        ("sharing", "Sharing"),
        ("saved", "Times smaller than snapshots"),
        ("unreadable", "Unreadable"),
    ];
    const COLUMNS: &'static [&'static str] = &["stored", "logical", "dead", "basesSize"];

    fn json(&self) -> impl Serialize {
        stats_json(self.0)
    }

    fn text(&self) -> String {
        let Self(stats) = self;
        let StatsJson { stored, logical, dead, compression, saved, .. } = stats_json(stats);
        let unused = match dead {
            0 => "none".to_owned(),
            _ => format!(
                "about {} of old etcd data that no base backup needs",
                text::format_bytes(dead)
            ),
        };
        let mut data = match logical {
            0 => "none stored".to_owned(),
            _ => format!(
                "{} of keys and values in this archive, before compression",
                text::format_bytes(logical)
            ),
        };
        if let Some(ratio) = compression.filter(|ratio| *ratio > 1.0) {
            data += &format!(" (compression makes them {ratio:.1} times smaller)");
        }
        let mut bases = match stats.bases_bytes {
            0 => "0 B in total".to_owned(),
            bytes => format!(
                "{} of keys and values (the sum of all base backups, before deduplication and \
                 compression)",
                text::format_bytes(bytes)
            ),
        };
        if let Some(ratio) = saved.filter(|ratio| *ratio > 1.0) {
            bases += &format!(" (the archive is {ratio:.1} times smaller)");
        }
        let lines = [
            ("stored", text::format_bytes(stored)),
            ("unused", unused),
            ("etcd data", data),
            ("base backups", bases),
        ];
        let kinds: Vec<_> = stats.kinds.iter().map(kind_row).collect();
        let ages: Vec<_> = stats.ages.iter().map(age_row).collect();
        text::key_value_lines(&lines)
            + &text::table(&["KIND", "OBJECTS", "STORED", "UNCOMPRESSED", "UNUSED"], &kinds)
            + &text::table(&["AGE", "BASE BACKUPS", "SIZE", "STORED"], &ages)
    }
}

fn kind_row(kind: &KindUsage) -> Vec<String> {
    let bytes = |count: u64| if count > 0 { text::format_bytes(count) } else { "-".to_owned() };
    vec![
        plural_name(kind.kind),
        group_digits(kind.objects),
        text::format_bytes(kind.stored),
        bytes(kind.logical),
        bytes(kind.dead),
    ]
}

fn plural_name(kind: ObjectKind) -> String {
    match kind {
        ObjectKind::Witness => "member hashes".to_owned(),
        ObjectKind::Files => "host files".to_owned(),
        kind => format!("{kind}s"),
    }
}

fn kind_json(kind: &KindUsage) -> KindJson {
    KindJson {
        kind: kind.kind.to_string(),
        objects: kind.objects,
        stored: kind.stored,
        logical: kind.logical,
        dead: kind.dead,
    }
}

fn age_row(age: &AgeUsage) -> Vec<String> {
    let days = match age.max_days {
        Some(1) => "up to 1 day".to_owned(),
        Some(days) => format!("up to {days} days"),
        None => "older".to_owned(),
    };
    vec![
        days,
        group_digits(age.bases),
        text::format_bytes(age.bases_bytes),
        text::format_bytes(age.stored),
    ]
}

fn age_json(age: &AgeUsage) -> AgeJson {
    AgeJson {
        days_max: age.max_days,
        bases: age.bases,
        bases_size: age.bases_bytes,
        stored: age.stored,
    }
}
